//! `kvcli undo`, and `kvcli backup` of an earlier moment, against running clusters.

use std::collections::BTreeMap;
use std::process::{Command, Output};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use raftkv::kv::Life;

use super::tls;
use crate::common::processes::{Cluster, kvcli, text};
use crate::common::wait_for;

pub fn succeeded(output: Output) -> String {
    assert!(output.status.success(), "{output:?}");
    text(&output.stdout).into()
}

/// The answer of an undo that has skipped a key.
pub fn incomplete(output: Output) -> String {
    assert!(
        output.status.code() == Some(1) && text(&output.stderr).contains("is kept"),
        "{output:?}"
    );
    text(&output.stdout).into()
}

pub fn said(cluster: &Cluster, words: &[&str]) -> String {
    succeeded(cluster.run(words))
}

/// The fields of each row that `undo` lists.
fn listed(mut kvcli: Command) -> Vec<BTreeMap<String, String>> {
    let field = |field: &str| field.split_once('=').map(|(k, v)| (k.into(), v.into())).unwrap();
    let rows = succeeded(kvcli.arg("undo").output().unwrap());
    rows.lines().map(|row| row.split(' ').map(field).collect()).collect()
}

pub fn last_id(cluster: &Cluster) -> String {
    listed(cluster.cli()).pop().unwrap()["id"].clone()
}

/// Writes the keys `{prefix}0` and so on.
pub fn fill(cluster: &Cluster, prefix: &str, count: usize) {
    let mut redis = cluster.redis(cluster.leader());
    for chunk in Vec::from_iter(0..count).chunks(1000) {
        let pairs = String::from_iter(chunk.iter().map(|n| format!(" {prefix}{n} v{n}")));
        assert_eq!(redis.ask(&format!("MSET{pairs}")), "+OK\r\n");
    }
}

#[test]
fn a_deletion_of_several_entries_is_undone_under_writes_and_after_a_leader_change() {
    const KEYS: usize = 30_000;
    let mut cluster = Cluster::start_newest(3, &[]);
    fill(&cluster, "app/", KEYS);
    let before = cluster.status(cluster.leader()).last_index;
    assert_eq!(said(&cluster, &["delete", "--prefix", "app/"]).trim(), KEYS.to_string());
    let old_leader = cluster.leader();
    assert!(cluster.status(old_leader).last_index > before + 3, "it took one entry");
    cluster.kill([old_leader]).unwrap();
    let clerk = cluster.clerk();
    clerk.put("app/7", "later").unwrap();

    let is_done = AtomicBool::new(false);
    let appended = thread::scope(|scope| {
        let writer = scope.spawn(|| {
            let appends = (0..100_000).take_while(|_| !is_done.load(Ordering::SeqCst));
            appends.inspect(|_| _ = clerk.append("app/log", "x").unwrap()).count()
        });
        let rows = listed(cluster.cli());
        let undone = rows.first().map(|row| cluster.run(&["undo", &row["id"], "--yes"]));
        is_done.store(true, Ordering::SeqCst);

        assert_eq!(rows.len(), 1, "{rows:?}");
        assert_eq!((&*rows[0]["start"], &rows[0]["keys"]), ("app/", &KEYS.to_string()));
        let expected = format!("restored={} leased=0 existing=1 equal=0 written=1\n", KEYS - 1);
        assert_eq!(incomplete(undone.unwrap()), expected);
        writer.join().unwrap()
    });

    assert_eq!(clerk.get("app/7"), Ok(Some("later".into())));
    assert_eq!(clerk.get("app/29999"), Ok(Some("v29999".into())));
    assert_eq!(clerk.get("app/log").unwrap().unwrap().len(), appended);
    assert_eq!(said(&cluster, &["count"]).trim(), (KEYS + 1).to_string());
}

#[test]
fn a_flush_is_undone_with_its_databases_types_and_ttls_and_only_after_confirmation() {
    let cluster = Cluster::start_newest(1, &[]);
    let mut redis = cluster.redis(1);
    for command in ["SET a 1 EX 1000", "SELECT 3", "RPUSH list x y", "FLUSHDB", "SET b 2"] {
        assert!(!redis.ask(command).starts_with('-'), "{command}");
    }
    // Only the state within the entry has this key.
    for command in ["MULTI", "SET c 3", "FLUSHALL", "EXEC"] {
        assert!(!redis.ask(command).starts_with('-'), "{command}");
    }

    let rows = listed(cluster.cli());
    let summary = rows.iter().map(|row| (&*row["db"], &*row["keys"]));
    assert_eq!(Vec::from_iter(summary), [("3", "1"), ("0", "1"), ("3", "2")]);
    let (flushdb, flushall) = (&*rows[0]["id"], &*rows[1]["id"]);
    assert_eq!(rows[2]["id"], flushall);

    assert_eq!(cluster.run(&["undo", flushall]).status.code(), Some(2));
    assert!(said(&cluster, &["undo", flushall, "--dry-run"]).starts_with("valid=3 "));
    for wrong in ["1", "2", "999999"] {
        let refused = cluster.run(&["undo", wrong, "--yes"]);
        assert!(text(&refused.stderr).contains("no deletion has the id"), "{refused:?}");
    }
    assert_eq!(redis.ask("DBSIZE"), ":0\r\n");

    assert_eq!(
        said(&cluster, &["--db", "0", "undo", flushall, "--yes"]),
        "restored=1 leased=0 existing=0 equal=0 written=0\n"
    );
    assert_eq!(redis.ask("DBSIZE"), ":0\r\n");
    said(&cluster, &["undo", flushall, "--yes", "--db", "3"]);
    assert_eq!(redis.ask("EXISTS b c list"), ":2\r\n");
    said(&cluster, &["undo", flushdb, "--yes"]);
    assert_eq!(redis.ask("LLEN list"), ":2\r\n");
    redis.ask("SELECT 0");
    let ttl: u64 = redis.ask("TTL a").trim_matches([':', '\r', '\n']).parse().unwrap();
    assert!((500..=1000).contains(&ttl), "{ttl}");
}

#[test]
fn only_an_administrator_may_undo_and_a_refused_deletion_is_not_offered() {
    let (cluster, dir) = tls::start(3, &[]);
    let login = |user: &str| {
        let mut kvcli = cluster.cli();
        kvcli.arg("--tls-ca").arg(dir.join("ca.pem"));
        if !user.is_empty() {
            kvcli.args(["--user", user]).env("RAFTKV_PASSWORD", "the-password");
        }
        kvcli.env("RAFTKV_NEW_PASSWORD", "the-password");
        kvcli
    };
    let run = |user, words: &[&str]| login(user).args(words).output().unwrap();
    succeeded(run("", &["user", "add", "root", "--admin"]));
    succeeded(run("root", &["user", "add", "ann", "--write", "a/"]));
    succeeded(run("root", &["put", "a/key", "hers"]));
    succeeded(run("root", &["put", "b/key", "his"]));
    assert!(!run("ann", &["delete", "--prefix", "b/"]).status.success());
    succeeded(run("ann", &["delete", "--prefix", "a/"]));

    let rows = listed(login("root"));
    assert_eq!(rows.len(), 1, "{rows:?}");
    assert_eq!((&*rows[0]["user"], &*rows[0]["start"]), ("ann", "a/"));

    let (id, file) = (&*rows[0]["id"], cluster.dir().join("past"));
    let backup = ["backup", file.to_str().unwrap(), "--before-index", id];
    for words in [&["undo"][..], &["undo", id, "--yes"], &backup] {
        let refused = run("ann", words);
        assert_eq!(refused.status.code(), Some(1), "{refused:?}");
        assert!(text(&refused.stderr).contains("only an administrator"), "{refused:?}");
    }
    assert!(!file.exists());
    succeeded(run("root", &["undo", id, "--yes"]));
    assert_eq!(succeeded(run("ann", &["get", "a/key"])).trim(), "hers");
}

#[test]
fn a_backup_holds_the_moment_before_an_index_or_a_time_and_takes_no_snapshot() {
    let cluster = Cluster::start_newest(3, &[]);
    let clerk = cluster.clerk();
    clerk.put("key", "first").unwrap();
    said(&cluster, &["snapshot"]);
    clerk.put("key", "second").unwrap();
    let written = jiff::Timestamp::now().as_millisecond();
    cluster.await_that("a later time", || jiff::Timestamp::now().as_millisecond() > written + 300);
    said(&cluster, &["delete", "--prefix", "k"]);
    clerk.put("key", "third").unwrap();

    let snapshots = || [1, 2, 3].map(|id| cluster.status(id).snapshot_index);
    let (before, row) = (snapshots(), listed(cluster.cli()).remove(0));
    for (name, option, point) in
        [("index", "--before-index", &row["id"]), ("time", "--before-time", &row["time"])]
    {
        let file = cluster.dir().join(name);
        said(&cluster, &["backup", file.to_str().unwrap(), option, point]);
        let read = kvcli().arg("--backup").arg(&file).args(["get", "key"]).output().unwrap();
        assert_eq!(succeeded(read).trim(), "second");
    }
    assert_eq!(snapshots(), before);

    let file = cluster.dir().join("wrong");
    for point in [["--before-index", "99999"], ["--before-time", "2999-01-01T00:00Z"]] {
        let refused = cluster.run(&["backup", file.to_str().unwrap(), point[0], point[1]]);
        assert!(!refused.status.success() && !file.exists(), "{refused:?}");
    }
}

/// Deletes a key after a snapshot, and takes snapshots until none from before is left.
fn delete_and_compact(cluster: &Cluster) -> String {
    cluster.clerk().put("app/key", "value").unwrap();
    said(cluster, &["delete", "--prefix", "app/"]);
    let id = last_id(cluster);
    compact(cluster);
    id
}

/// Takes snapshots until the log has no command on the keys `app/`.
pub fn compact(cluster: &Cluster) {
    let clerk = cluster.clerk();
    cluster.await_that("the log is compacted", || {
        (0..8).for_each(|_| clerk.put("large", vec![0; 1 << 20]).unwrap());
        said(cluster, &["snapshot"]);
        !super::point_in_time::listed(cluster, &["--key", "app/"]).contains("app/")
    });
    clerk.delete("large").unwrap();
}

#[test]
fn a_point_that_is_gone_is_refused_with_what_is_left() {
    let cluster = Cluster::start_newest(1, &[]);
    let id = delete_and_compact(&cluster);
    let file = cluster.dir().join("gone");
    let backup = ["backup", file.to_str().unwrap(), "--before-index", &id];
    for words in [&["undo", &id, "--yes"][..], &backup] {
        let refused = cluster.run(words);
        assert_eq!(refused.status.code(), Some(1), "{refused:?}");
        let message = text(&refused.stderr);
        assert!(message.contains("is gone") && message.contains("is before entry"), "{message}");
    }
    assert!(listed(cluster.cli()).is_empty() && !file.exists());
    assert_eq!(cluster.clerk().get("app/key"), Ok(None));
}

#[test]
fn the_log_archive_reaches_further_than_the_log() {
    let cluster = Cluster::start_as(1, |cluster| {
        let backups = cluster.dir().join("backups");
        cluster.give(1, &["--backup-dir", backups.to_str().unwrap()]);
    });
    cluster.await_that("the first backup", || {
        let backups = cluster.dir().join("backups");
        text(&super::point_in_time::offline("inspect", &backups, &[]).stdout).contains("window")
    });
    let id = delete_and_compact(&cluster);
    assert_eq!(last_id(&cluster), id);

    fill(&cluster, "second/", 1);
    said(&cluster, &["delete", "--prefix", "second/"]);
    fill(&cluster, "later/", 1);
    cluster.await_that("the archive has the second deletion", || {
        let backups = cluster.dir().join("backups");
        let found = super::point_in_time::offline("inspect", &backups, &["--key", "later/0"]);
        text(&found.stdout).contains("later/0")
    });
    let done = cluster.run(&["undo", &id, "--yes"]);
    assert!(!text(&done.stderr).contains("may lose"), "an archived deletion is saved: {done:?}");
    succeeded(done);
    assert_eq!(cluster.clerk().get("app/key"), Ok(Some("value".into())));
}

#[test]
fn a_damaged_snapshot_is_replaced_by_an_older_one_and_more_of_the_log() {
    let cluster = Cluster::start_newest(1, &[]);
    fill(&cluster, "app/", 3);
    said(&cluster, &["snapshot"]);
    said(&cluster, &["delete", "--prefix", "app/"]);
    let id = last_id(&cluster);

    let files = std::fs::read_dir(cluster.data(1)).unwrap().map(|file| file.unwrap().path());
    let mut files = files.filter(|path| path.to_str().unwrap().contains("/snapshot-"));
    let file = std::fs::File::options().write(true).open(files.next().unwrap()).unwrap();
    std::os::unix::fs::FileExt::write_all_at(&file, b"damage", 4096 + 30).unwrap();

    // Only a dry run begins at the newest snapshot.
    let plan = cluster.run(&["undo", &id, "--dry-run"]);
    assert!(text(&plan.stderr).contains("a snapshot is skipped"), "{plan:?}");
    assert!(succeeded(plan).starts_with("valid=3 "));
    said(&cluster, &["undo", &id, "--yes"]);
    assert_eq!(cluster.clerk().get("app/2"), Ok(Some("v2".into())));
}

#[test]
fn a_snapshot_that_cannot_be_saved_does_not_give_an_empty_list() {
    let cluster = Cluster::start_newest(1, &[]);
    delete_and_compact(&cluster);
    fill(&cluster, "new/", 1);
    said(&cluster, &["delete", "--prefix", "new/"]);
    let refused = cluster.cli().arg("undo").env("TMPDIR", "/proc").output().unwrap();
    assert!(!refused.status.success() && text(&refused.stderr).contains("TMPDIR"), "{refused:?}");
}

#[test]
fn a_key_whose_lease_ends_between_the_steps_of_a_deletion_is_counted_and_saved() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    let lease = clerk.grant(std::time::Duration::from_secs(3600)).unwrap();
    clerk.put_with("app/ lock", "mine", Life::Lease(lease)).unwrap();
    fill(&cluster, "app/", raftkv::kv::MAX_DELETED);
    // This step leaves a key, and no other follows.
    assert!(clerk.delete_some("app/".into(), Some("app0".into())).unwrap().1);
    clerk.revoke(lease).unwrap();

    let id = last_id(&cluster);
    let undo = || incomplete(cluster.run(&["undo", &id, "--yes"]));
    let count = raftkv::kv::MAX_DELETED - 1;
    assert_eq!(undo(), format!("restored={count} leased=1 existing=0 equal=0 written=0\n"));
    assert_eq!(undo(), format!("restored=0 leased=1 existing={count} equal={count} written=0\n"));
}

#[test]
fn an_undo_keeps_its_file_and_exits_with_1_only_for_a_leased_or_a_differing_key() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    let leased = Life::Lease(clerk.grant(std::time::Duration::from_secs(3600)).unwrap());
    for (key, life, later, options, is_kept) in [
        ("missing", Life::UntilDeleted, None, &[][..], false),
        ("equal", Life::UntilDeleted, Some("old"), &[], false),
        ("differing", Life::UntilDeleted, Some("new"), &[], true),
        ("leased", leased, None, &[], true),
        ("attached", leased, None, &["--leased"], false),
        ("taken", leased, Some("new"), &["--leased"], true),
    ] {
        clerk.put_with(key, "old", life).unwrap();
        clerk.delete_prefix(key).unwrap();
        if let Some(value) = later {
            clerk.put(key, value).unwrap();
        }

        let (id, directory) = (last_id(&cluster), tempfile::tempdir().unwrap());
        let mut undo = cluster.cli();
        undo.current_dir(directory.path()).args(["undo", &id, "--yes"]).args(options);
        assert_eq!(undo.output().unwrap().status.code(), Some(is_kept.into()), "{key}");
        // The earlier deletions that are not back get files too.
        let files = std::fs::read_dir(directory.path()).unwrap().map(|file| file.unwrap().path());
        let files =
            files.filter(|path| path.to_str().unwrap().contains(&format!("-{id}."))).count();
        assert_eq!(files, usize::from(is_kept), "{key}");
    }
}

#[test]
fn an_undo_finds_a_deletion_only_by_its_own_id_and_database() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    clerk.delete_prefix("k").unwrap();
    let own: u64 = last_id(&cluster).parse().unwrap();
    // An id beyond the log would be refused without a replay.
    clerk.put("later", "value").unwrap();
    for (id, database, code) in [(own, "0", 0), (own, "1", 1), (own - 1, "0", 1), (own + 1, "0", 1)]
    {
        let output = cluster.run(&["undo", &id.to_string(), "--db", database, "--dry-run"]);
        assert_eq!(output.status.code(), Some(code), "{id} in {database}: {output:?}");
        assert_eq!(text(&output.stderr).contains("no deletion has the id"), code == 1);
    }
}

#[test]
fn a_backup_can_end_before_entry_2_and_after_the_last_entry_but_not_beyond_them() {
    let cluster = Cluster::start_newest(1, &[]);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    // Returns the number of keys in the backup, or `None` if the index is refused.
    let keys_before = |index: u64| {
        let directory = tempfile::tempdir().unwrap();
        let (file, index) = (directory.path().join("backup"), index.to_string());
        let output = cluster.run(&["backup", file.to_str().unwrap(), "--before-index", &index]);
        if text(&output.stderr).contains("--before-index can be 2 to") {
            assert!(output.status.code() == Some(2) && !file.exists(), "{output:?}");
            return None;
        }
        succeeded(output);
        let count = kvcli().arg("--backup").arg(&file).arg("count").output().unwrap();
        Some(succeeded(count).trim().parse::<u64>().unwrap())
    };
    assert_eq!([0, 1, 2].map(keys_before), [None, None, Some(0)]);

    // The leader logs a few entries of its own, which move the upper limit.
    let found = wait_for(|| {
        let before = cluster.status(1);
        let found = [1, 2].map(|step| keys_before(before.applied + step));
        let is_steady = cluster.status(1).last_index == before.applied;
        is_steady.then_some(found).ok_or("the log keeps growing")
    });
    assert_eq!(found, [Some(1), None]);
}
