//! A repair that is killed at any point can be repeated, and gives the same result.

use std::fs;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use raftkv::testkit::scaled;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::data_dirs::contents;
use super::undo::{compact, fill, incomplete, last_id, said, succeeded};
use crate::common::processes::{Cluster, kvcli, kvnode, text};

/// Runs a command, and kills it when a thread makes one of these system calls for the `nth` time.
fn killed_at(calls: &str, nth: u64, command: &Command) -> Output {
    let mut strace = Command::new("strace");
    strace.args(["-f", "-qq", "-o", "/dev/null", "-e", &format!("trace={calls}")]);
    strace.args(["-e", &format!("inject={calls}:signal=KILL:when={nth}"), "--"]);
    strace.arg(command.get_program()).args(command.get_args());
    strace.envs(command.get_envs().filter_map(|(name, value)| Some((name, value?))));
    strace.current_dir(command.get_current_dir().unwrap_or(Path::new("."))).output().unwrap()
}

fn export(backup: &Path) -> String {
    succeeded(kvcli().arg("--backup").arg(backup).arg("export").output().unwrap())
}

/// The keys of a data directory.
fn keys_in(data: &Path) -> String {
    let directory = tempfile::tempdir().unwrap();
    let file = directory.path().join("keys.backup");
    succeeded(kvnode().arg("backup").arg(data).arg(&file).output().unwrap());
    export(&file)
}

#[test]
#[ignore = "needs strace"]
fn an_offline_repair_that_is_killed_anywhere_can_be_repeated() {
    let mut cluster = Cluster::start_newest(1, &[]);
    cluster.clerk().put("saved", "value").unwrap();
    let backup = cluster.back_up("early.backup");
    cluster.clerk().put("later", "value").unwrap();
    cluster.kill([1]).unwrap();
    let (old, all) = (contents(&cluster.data(1)), keys_in(&cluster.data(1)));

    let data = cluster.dir().join("repaired");
    let members = format!("1={}", cluster.address(1));
    let (file, dir) = (backup.to_str().unwrap(), data.to_str().unwrap());
    let restore = ["restore", file, "--data", dir, "--id", "1", "--cluster", &members];
    let repairs = [
        (restore.to_vec(), None, export(&backup)),
        ([&restore[..], &["--replace"]].concat(), Some("before-restore"), export(&backup)),
        (vec!["recover", dir, "--yes"], Some("before-recover"), all),
    ];

    let mut random = ChaCha8Rng::seed_from_u64(1);
    for (words, aside, expected) in repairs {
        let mut kills = 0;
        // Most writes only fill the new log with zeros.
        for (calls, stride) in [("/^rename", 1), ("/^unlink", 1), ("fsync", 1), ("/^pwrite", 60)] {
            let mut nth = 0;
            loop {
                nth += 1 + random.next_u64() % (stride * scaled(5, 1));
                let _ = fs::remove_dir_all(&data);
                fs::create_dir(&data).unwrap();
                for (name, bytes) in old.iter().filter(|_| aside.is_some()) {
                    fs::write(data.join(name), bytes).unwrap();
                }

                let first = killed_at(calls, nth, kvnode().args(&words));
                let again = kvnode().args(&words).output().unwrap();
                let at = format!("{words:?}, killed at {calls} {nth}");
                assert!(again.status.success(), "it cannot be repeated: {at}: {again:?}");
                assert_eq!(keys_in(&data), expected, "{at}");
                if let Some(aside) = aside {
                    assert!(contents(&data.join(aside)) == old, "files are lost: {at}");
                    assert!(!data.join(format!("{aside}-2")).exists(), "it ran twice: {at}");
                }
                if first.status.code().is_some() {
                    assert!(first.status.success(), "{at}: {first:?}");
                    break;
                }
                kills += 1;
            }
        }
        assert!(kills >= 5, "{words:?} was killed only {kills} times");
    }
}

fn files_in(directory: &Path) -> Vec<PathBuf> {
    let files = fs::read_dir(directory).unwrap().map(|file| file.unwrap().path());
    files.filter(|path| path.to_str().unwrap().contains("/undo-")).collect()
}

/// `kvcli undo` in a directory, which is also its temporary one.
fn undo(cluster: &Cluster, directory: &Path, words: &[&str]) -> Command {
    let mut command = cluster.cli();
    command.current_dir(directory).env("TMPDIR", directory).arg("undo").args(words);
    command
}

/// The keys of a cluster, without their revisions.
fn keys_of(cluster: &Cluster) -> Vec<serde_json::Value> {
    let line = |line: &str| {
        let mut record: serde_json::Value = serde_json::from_str(line).unwrap();
        let is_kept = |name: &str| !["created", "modified", "version"].contains(&name);
        record.as_object_mut().unwrap().retain(|name, _| is_kept(name));
        record
    };
    said(cluster, &["export"]).lines().map(line).collect()
}

#[test]
#[ignore = "needs strace"]
fn an_undo_that_is_killed_anywhere_can_be_repeated_without_the_log() {
    let cluster = Cluster::start_newest(1, &[]);
    fill(&cluster, "app/", 3000);
    let mut redis = cluster.redis(1);
    let members = String::from_iter((0..3000).map(|n| format!(" m{n}")));
    for command in [&format!("SADD app/set{members}"), "SELECT 3", "RPUSH list x y"] {
        assert!(!redis.ask(command).starts_with('-'), "{command}");
    }
    let expected = keys_of(&cluster);

    let mut random = ChaCha8Rng::seed_from_u64(2);
    let mut without_log = 0;
    for round in 0..scaled(6, 30) {
        match round % 2 {
            0 => assert_eq!(redis.ask("FLUSHALL"), "+OK\r\n"),
            _ => _ = said(&cluster, &["delete", "--prefix", "app/"]),
        }
        let (id, directory) = (last_id(&cluster), tempfile::tempdir().unwrap());
        let mut command = undo(&cluster, directory.path(), &[&id, "--yes"]);
        let (calls, mut nth) = match round % 4 {
            0 => ("/^rename", 1),
            // The first one is for the downloaded snapshot, the second for the saved keys.
            3 => ("/^unlink", 2),
            _ => ("/^send", 1 + random.next_u64() % 24),
        };
        let mut first = killed_at(calls, nth, &command);
        let has_written = || cluster.clerk().get("app/0").unwrap().is_some();
        // The number of requests before the first write depends on the earlier deletions.
        while calls == "/^send" && without_log == 0 && !first.status.success() && !has_written() {
            assert!(first.status.code().is_none(), "{nth}: {first:?}");
            // With its files, an undo sends fewer requests.
            files_in(directory.path()).iter().for_each(|file| fs::remove_file(file).unwrap());
            nth += 4;
            first = killed_at(calls, nth, &command);
        }

        if has_written() && first.status.code().is_none() && without_log < scaled(1, 4) {
            compact(&cluster);
            without_log += 1;
        }
        if first.status.code().is_none() {
            let again = command.output().unwrap();
            assert!(again.status.success(), "it cannot be repeated: {calls} {nth}: {again:?}");
        }
        assert!(keys_of(&cluster) == expected, "keys stay lost after {calls} {nth}");
        // The deletions of earlier rounds had the same keys, so they get files too.
        let mut files = files_in(directory.path());
        files.retain(|path| path.to_str().unwrap().contains(&format!("-{id}.")));
        assert_eq!(files, [] as [PathBuf; 0]);
    }
    assert!(without_log > 0, "no undo was killed after its first write");
}

#[test]
fn an_undo_keeps_its_file_for_skipped_keys_and_writes_nothing_without_one() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    fill(&cluster, "app/", 3);
    clerk.put("other", "value").unwrap();
    // The file must be readable with each kind of expiry.
    let lease = clerk.lease(std::time::Duration::from_secs(3600)).unwrap();
    clerk.put_with("app/lock", "mine", raftkv::kv::Life::Lease(lease.id())).unwrap();
    for command in ["HSET app/h f v g w", "HEXPIRE app/h 9000 FIELDS 1 f", "EXPIRE app/2 9000"] {
        assert!(!cluster.redis(1).ask(command).starts_with('-'), "{command}");
    }
    said(&cluster, &["delete", "--prefix", "app/"]);
    clerk.put("app/1", "later").unwrap();
    let id = last_id(&cluster);

    // Not even root can create a file there.
    let refused = undo(&cluster, Path::new("/proc"), &[&id, "--yes"]).output().unwrap();
    assert!(text(&refused.stderr).contains("cannot be saved first"), "{refused:?}");
    assert_eq!(clerk.get("app/0"), Ok(None));

    let directory = tempfile::tempdir().unwrap();
    succeeded(undo(&cluster, directory.path(), &[&id, "--dry-run"]).output().unwrap());
    assert_eq!(files_in(directory.path()), [] as [PathBuf; 0]);

    let mut command = undo(&cluster, directory.path(), &[&id, "--yes"]);
    let done = command.current_dir("/proc").output().unwrap();
    let [file] = &files_in(directory.path())[..] else { panic!("no file is kept: {done:?}") };
    assert!(text(&done.stderr).contains(&format!("{} is kept", file.display())), "{done:?}");
    assert_eq!(fs::metadata(file).unwrap().permissions().mode() & 0o777, 0o600);
    assert_eq!(clerk.get("app/0"), Ok(Some("v0".into())));
    let read =
        |words: &[&str]| succeeded(kvcli().arg("--backup").arg(file).args(words).output().unwrap());
    assert_eq!((read(&["get", "app/1"]).trim(), read(&["count"]).trim()), ("v1", "5"));
    assert!(
        succeeded(kvnode().arg("inspect").arg(file).output().unwrap()).contains("5 in database 0")
    );

    // A pipe of that name could lead to another user.
    let saved = directory.path().join("saved");
    fs::rename(file, &saved).unwrap();
    assert!(Command::new("mkfifo").arg(file).status().unwrap().success());
    let refused = command.output().unwrap();
    assert!(text(&refused.stderr).contains("cannot be saved first"), "{refused:?}");

    let mut restore = kvnode();
    restore.arg("restore").arg(saved).arg("--data").arg(cluster.dir().join("partial"));
    let refused = restore.args(["--id", "1", "--cluster", "1=127.0.0.1:1"]).output().unwrap();
    let is_refused = text(&refused.stderr).contains("only the keys of one deletion");
    assert!(is_refused, "a node was restored from a part: {refused:?}");
}

/// Only its log tells a copy at the same address from its original. Without the log, only its
/// address does.
#[test]
fn an_undo_refuses_the_file_of_another_copy_of_its_cluster() {
    let delete = |cluster: &Cluster, keys| {
        let clerk = cluster.clerk();
        (0..keys).for_each(|key| clerk.put(format!("app/{key}"), "old").unwrap());
        said(cluster, &["delete", "--prefix", "app/"]);
        clerk.put("app/1", "keeps the file").unwrap();
        last_id(cluster)
    };
    let copy_data = |from: &Cluster, to: &Cluster| {
        let _ = fs::remove_dir_all(to.data(1));
        let copied = Command::new("cp").arg("-Rp").args([from.data(1), to.data(1)]).status();
        assert!(copied.unwrap().success());
    };

    for has_moved in [false, true] {
        let (mut original, mut copy) = (Cluster::start_newest(1, &[]), Cluster::not_started(1));
        original.kill([1]).unwrap();
        copy_data(&original, &copy);
        original.restart([1]).unwrap();

        let directory = tempfile::tempdir().unwrap();
        let first = delete(&original, 2);
        for _ in 0..2 {
            incomplete(undo(&original, directory.path(), &[&first, "--yes"]).output().unwrap());
        }
        let [file] = &files_in(directory.path())[..] else { panic!("no file is kept") };
        original.kill([1]).unwrap();

        if !has_moved {
            copy_data(&copy, &original);
        }
        let copy = if has_moved { &mut copy } else { &mut original };
        copy.restart([1]).unwrap();
        let second = delete(copy, 20);
        if has_moved {
            compact(copy);
        }
        // This stands for two deletions that have the same id.
        let name = file.to_str().unwrap().strip_suffix(&format!("{first}.backup")).unwrap();
        fs::rename(file, format!("{name}{second}.backup")).unwrap();

        let refused = undo(copy, directory.path(), &[&second, "--yes"]).output().unwrap();
        let is_refused = text(&refused.stderr).contains("another copy of this cluster");
        assert!(is_refused, "another copy's file is used: {refused:?}");
        assert_eq!(copy.clerk().get("app/0"), Ok(None));
        assert_eq!(files_in(directory.path()).len(), 1);
    }
}
