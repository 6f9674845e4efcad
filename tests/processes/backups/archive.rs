//! The log archive beside scheduled backups, and recovery from it.

use std::fs;
use std::path::{Path, PathBuf};
use std::process::{Command, Output};

use raftkv::raft::NodeId;

use super::scheduled::{await_rotation, backups, reported, start};
use super::{refused, said};
use crate::common::processes::{Cluster, kvcli, kvnode, text};
use crate::common::{http, wait_for};

/// Nodes compact their logs after a few writes.
const SHORT_LOG: [&str; 2] = ["--snapshot-log-bytes", "100000"];

fn started(size: u64, options: &[&str]) -> (Cluster, PathBuf) {
    let (cluster, directory) = start(size, "backups", options);
    cluster.await_that("the first backups", || {
        (1..=size).all(|id| !backups(&directory, id).is_empty())
    });
    (cluster, directory)
}

fn inspect(path: &Path) -> Command {
    let mut command = kvnode();
    command.arg("inspect").arg(path);
    command
}

/// The index and the time of the entries with a key that begins with `key`.
fn entries(path: &Path, key: &str) -> Vec<(String, String)> {
    let output = inspect(path).args(["--key", key]).output().unwrap();
    let columns = |line: &str| {
        let words = Vec::from_iter(line.split_whitespace());
        (words[0].into(), words[2].into())
    };
    text(&output.stdout).lines().skip(1).map(columns).collect()
}

/// Writes a key, and returns the index and the time of its entry once that is archived.
fn archived_put(cluster: &Cluster, directory: &Path, key: &str) -> (String, String) {
    cluster.clerk().put(key, "v").unwrap();
    cluster.await_that("the entry is archived", || !entries(directory, key).is_empty());
    entries(directory, key).remove(0)
}

/// Writes about a megabyte that cannot be compressed.
fn write_much(cluster: &Cluster) {
    let (clerk, mut state) = (cluster.clerk(), 1_u64);
    for _ in 0..10 {
        let byte = |_| {
            state = state.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
            (state >> 56) as u8
        };
        clerk.put("large", Vec::from_iter((0..100_000).map(byte))).unwrap();
    }
}

/// Writes until node 1 has compacted the entry of `key`. Calls `pace` after every 8 MiB, so that
/// the caller can wait for the archive: a compaction that overtook the archive would leave a gap.
fn compact_past(cluster: &Cluster, key: &str, mut pace: impl FnMut()) {
    let clerk = cluster.clerk();
    cluster.await_that("the log is compacted", || {
        (0..8).for_each(|_| clerk.put("large", vec![0; 1 << 20]).unwrap());
        pace();
        entries(&cluster.data(1), key).is_empty()
    });
}

/// The keys before a point, or what the command has printed if it failed.
fn keys_before(from: &Path, point: &[&str]) -> Result<String, Output> {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("backup");
    let output = kvnode().arg("backup").arg(from).arg(&file).args(point).output().unwrap();
    if !output.status.success() {
        assert!(!file.exists());
        return Err(output);
    }
    let keys = said(kvcli().arg("--backup").arg(&file).args(["scan", "--prefix", "k"]));
    Ok(keys.replace(" v\n", " "))
}

fn archive_of(directory: &Path, id: NodeId) -> PathBuf {
    let paths = fs::read_dir(directory).unwrap().map(|it| it.unwrap().path());
    let mut own = paths.filter(|it| it.to_str().unwrap().contains(&format!("-node{id}-")));
    own.find(|it| it.is_dir()).unwrap()
}

fn log_files(archive: &Path) -> Vec<PathBuf> {
    let paths = fs::read_dir(archive).unwrap().map(|it| it.unwrap().path());
    let mut files = Vec::from_iter(paths.filter(|it| it.extension().is_none()));
    files.sort();
    files
}

fn first_index(log_file: &Path) -> u64 {
    let name = log_file.file_name().unwrap().to_str().unwrap();
    name[4..24].parse().unwrap()
}

/// The index of the last entry in the first backup of node 1, from its audit record.
fn first_backup_index(cluster: &Cluster) -> u64 {
    wait_for(|| {
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        let record = log.lines().find(|it| it.contains("event=backup outcome=ok"));
        let index = record.and_then(|it| it.rsplit_once(" index=")?.1.parse().ok());
        index.ok_or("no backup is logged")
    })
}

#[test]
fn after_all_nodes_are_lost_the_backup_directory_restores_any_moment() {
    let (mut cluster, directory) = started(3, &[]);
    archived_put(&cluster, &directory, "k1");
    let leader = cluster.leader();
    cluster.kill([leader]).unwrap();
    archived_put(&cluster, &directory, "k2");
    cluster.restart([leader]).unwrap();
    let (index, time) = archived_put(&cluster, &directory, "k3");
    cluster.kill(1..=3).unwrap();
    (1..=3).for_each(|id| cluster.lose_data(id).unwrap());
    assert_eq!(keys_before(&directory, &[]).unwrap(), "k1 k2 k3 ");
    assert_eq!(keys_before(&directory, &["--before-index", &index]).unwrap(), "k1 k2 ");
    let early = keys_before(&directory, &["--before-time", "2020-01-01T00:00:00Z"]);
    refused(&early.unwrap_err(), 2, "--before-index can be");
    let shown = said(&mut inspect(&directory));
    assert!(shown.contains("\nwindow     from entry ") && !shown.contains("\ngap "), "{shown}");

    let members = Vec::from_iter((1..=3).map(|id| format!("{id}={}", cluster.address(id))));
    for id in 1..=3 {
        let mut restore = kvnode();
        restore.arg("restore").arg(&directory).arg("--data").arg(cluster.data(id));
        restore.args(["--id", &id.to_string(), "--cluster", &members.join(",")]);
        let shown = said(restore.args(["--before-time", &time]));
        assert!(shown.contains("first cut"), "{shown}");
    }
    cluster.restart(1..=3).unwrap();
    assert_eq!(said(cluster.cli().arg("scan")), "k1 v\nk2 v\n");
    cluster.await_that("the restore is audited", || {
        let log = |id| fs::read_to_string(cluster.log(id)).unwrap();
        (1..=3).any(|id| log(id).contains("event=restore outcome=ok"))
    });

    // The directory now has two histories with the same indexes.
    cluster.await_that("a second lineage", || backups(&directory, 1).len() == 2);
    let output = keys_before(&directory, &[]).unwrap_err();
    refused(&output, 2, "several clusters");
    let named = text(&output.stderr).lines().skip(1);
    let named = named.map(|line| line.split_whitespace().next().unwrap());
    let mut states = Vec::from_iter(named.map(|it| keys_before(it.as_ref(), &[]).unwrap()));
    states.sort();
    assert_eq!(states, ["k1 k2 ", "k1 k2 k3 "]);
    assert_eq!(keys_before(&directory, &["--before-time", &time]).unwrap(), "k1 k2 ");
    let shown = inspect(&directory).output().unwrap();
    assert_eq!(text(&shown.stdout).matches("\nwindow ").count(), 2);
}

#[test]
fn a_point_before_the_log_of_a_data_directory_comes_from_its_archive() {
    let (cluster, directory) = started(1, &SHORT_LOG);
    archived_put(&cluster, &directory, "k1");
    let (index, time) = archived_put(&cluster, &directory, "k2");
    let mut rounds = 0..;
    compact_past(&cluster, "k2", || {
        archived_put(&cluster, &directory, &format!("round{}:", rounds.next().unwrap()));
    });
    for point in [["--before-index", &index], ["--before-time", &time]] {
        assert_eq!(keys_before(&cluster.data(1), &point).unwrap(), "k1 ");
    }
    fs::rename(&directory, cluster.dir().join("moved")).unwrap();
    let lost = keys_before(&cluster.data(1), &["--before-index", &index]);
    refused(&lost.unwrap_err(), 2, "it does not have the state");
}

#[test]
fn an_entry_has_the_same_time_on_every_member_and_in_the_archive() {
    let (mut cluster, directory) = started(3, &[]);
    for round in 0..2 {
        archived_put(&cluster, &directory, &format!("early{round}"));
        said(cluster.cli().arg("snapshot"));
    }
    archived_put(&cluster, &directory, "k");
    cluster
        .await_that("all have it", || (1..=3).all(|id| entries(&cluster.data(id), "k").len() == 1));
    cluster.kill(1..=3).unwrap();
    // As if this node's clock were in 1970.
    let wrong = String::from_iter((1..100).map(|term| format!("{term} 0 0\n")));
    fs::write(cluster.data(2).join("clock"), wrong).unwrap();
    for id in 1..=3 {
        assert_eq!(entries(&cluster.data(id), "k"), entries(&directory, "k"), "times differ");
    }
}

#[test]
fn an_archive_that_cannot_be_written_stops_no_write_and_gets_a_gap() {
    let (cluster, directory) = started(1, &SHORT_LOG);
    let (before, _) = archived_put(&cluster, &directory, "k1");
    let (archive, aside) = (archive_of(&directory, 1), cluster.dir().join("aside"));
    cluster.freeze(1);
    fs::rename(&archive, &aside).unwrap();
    fs::write(&archive, "not a directory").unwrap();
    cluster.node(1).signal("CONT").unwrap();
    cluster.await_that("the failure is logged", || {
        cluster.clerk().put("other", "v").unwrap();
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        log.contains("the log is not archived")
    });
    cluster.clerk().put("k2", "v").unwrap();
    let (within, _) = entries(&cluster.data(1), "k2").remove(0);
    compact_past(&cluster, "k2", || {});
    cluster.freeze(1);
    fs::remove_file(&archive).unwrap();
    fs::rename(&aside, &archive).unwrap();
    cluster.node(1).signal("CONT").unwrap();

    cluster.await_that("an extra backup", || !backups(&archive, 1).is_empty());
    cluster.await_that("doctor's report", || cluster.doctor().contains("archive has a gap"));
    let metrics = http::get(cluster.address(1), "/metrics").text();
    assert!(metrics.contains("\nraftkv_archive_gaps 1\n"), "{metrics}");
    archived_put(&cluster, &directory, "k3");
    assert!(said(&mut inspect(&directory)).contains("\ngap        entries "));
    assert_eq!(keys_before(&directory, &[]).unwrap(), "k1 k2 k3 ");
    assert_eq!(keys_before(&directory, &["--before-index", &before]).unwrap(), "");
    let after = (within.parse::<u64>().unwrap() + 1).to_string();
    let lost = keys_before(&directory, &["--before-index", &after]);
    refused(&lost.unwrap_err(), 2, "it does not have the state");
}

#[test]
fn a_damaged_archive_is_never_replayed_past_the_damage() {
    let (mut cluster, directory) = started(1, &[]);
    archived_put(&cluster, &directory, "k1");
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    let (index, _) = archived_put(&cluster, &directory, "k2");
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    archived_put(&cluster, &directory, "k3");
    cluster.kill([1]).unwrap();
    let files = log_files(&archive_of(&directory, 1));
    let file = files.iter().rfind(|it| first_index(it) <= index.parse().unwrap()).unwrap();
    let mut bytes = fs::read(file).unwrap();
    bytes[4096] ^= 1;
    fs::write(file, bytes).unwrap();
    refused(&keys_before(&directory, &[]).unwrap_err(), 4, "cannot be read");
    assert_eq!(inspect(&directory).output().unwrap().status.code(), Some(4));
    let intact = first_index(file).to_string();
    assert_eq!(keys_before(&directory, &["--before-index", &intact]).unwrap(), "k1 ");
}

#[test]
fn a_damaged_backup_is_set_aside_and_replaced() {
    let (mut cluster, directory) = started(1, &[]);
    write_much(&cluster);
    cluster.clerk().put("k", "v").unwrap();
    cluster.kill([1]).unwrap();
    fs::remove_dir_all(&directory).unwrap();
    cluster.restart([1]).unwrap();
    cluster.await_that("a large backup", || !backups(&directory, 1).is_empty());
    cluster.kill([1]).unwrap();
    let file = backups(&directory, 1).remove(0);
    let mut bytes = fs::read(&file).unwrap();
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    fs::write(&file, bytes).unwrap();
    cluster.restart([1]).unwrap();
    cluster.await_that("the damage is found", || file.with_extension("damaged").exists());
    cluster.await_that("another backup", || {
        keys_before(&directory, &[]).is_ok_and(|keys| keys == "k ")
    });
}

#[test]
fn a_clean_stop_archives_the_last_write() {
    let (mut cluster, directory) = started(1, &[]);
    cluster.clerk().put("k", "v").unwrap();
    assert!(cluster.stop(1).unwrap().status.success());
    assert_eq!(keys_before(&directory, &[]).unwrap(), "k ");
}

#[test]
fn the_archive_keeps_to_its_size_and_still_restores_the_last_moments() {
    let (cluster, directory) = started(1, &["--backup-archive-size", "2MiB"]);
    (0..5).for_each(|_| write_much(&cluster));
    archived_put(&cluster, &directory, "k");
    let archive = archive_of(&directory, 1);
    cluster.await_that("a backup leads to the end", || {
        keys_before(&directory, &[]).is_ok_and(|keys| keys == "k ")
    });
    let sizes = log_files(&archive).into_iter().filter_map(|it| it.metadata().ok());
    assert!(sizes.map(|it| it.len()).sum::<u64>() < (2 << 20) + (64 << 10), "the size is exceeded");
    cluster.await_that("the gap is reported", || reported(&cluster, 1, "archive_gaps") == Some(1));
    assert_eq!(backups(&directory, 1).len(), 1);
    cluster.await_that("doctor's report", || cluster.doctor().contains("the log archive is full"));
}

/// Mounts a file system of 8 MiB until the result is dropped.
fn small_disk(directory: &Path) -> impl Sized {
    fs::create_dir(directory).unwrap();
    said(Command::new("mount").args(["-t", "tmpfs", "-o", "size=8m", "backups"]).arg(directory));
    scopeguard::guard(directory.to_owned(), |directory| {
        let _ = Command::new("umount").arg("--lazy").arg(directory).status();
    })
}

#[test]
#[ignore = "needs mount"]
fn the_archive_gives_its_space_to_a_backup_that_needs_it() {
    let mut cluster = Cluster::not_started(1);
    let directory = cluster.dir().join("backups");
    let _disk = small_disk(&directory);
    cluster.give(1, &["--backup-dir", directory.to_str().unwrap()]);
    cluster.restart([1]).unwrap();
    cluster.await_that("the first backup", || !backups(&directory, 1).is_empty());
    said(cluster.cli().args(["history", "1MiB"]));
    (0..3).for_each(|_| write_much(&cluster));
    archived_put(&cluster, &directory, "k");
    cluster.kill([1]).unwrap();
    fs::write(directory.join("filler"), vec![1; 9 << 20]).unwrap_err();
    let first = backups(&directory, 1);
    cluster.give(1, &["--backup-interval", "1s"]);
    cluster.restart([1]).unwrap();
    cluster.await_that("another backup", || backups(&directory, 1) != first);
}

#[test]
#[ignore = "needs mount"]
fn a_disk_that_is_full_for_a_moment_costs_the_archive_nothing() {
    let mut cluster = Cluster::not_started(1);
    let directory = cluster.dir().join("backups");
    let _disk = small_disk(&directory);
    cluster.restart([1]).unwrap();
    write_much(&cluster);
    cluster.kill([1]).unwrap();
    cluster.give(1, &["--backup-dir", directory.to_str().unwrap()]);
    cluster.restart([1]).unwrap();
    let backup_index = first_backup_index(&cluster);
    let (index, _) = archived_put(&cluster, &directory, "k1");
    // If the node deleted these files after the disk was filled, the next write would fit.
    cluster.await_that("the log before the backup is deleted", || {
        let files = log_files(&archive_of(&directory, 1));
        files.get(1).is_none_or(|it| first_index(it) > backup_index)
    });
    let filler = directory.join("filler");
    fs::write(&filler, vec![1; 9 << 20]).unwrap_err();
    cluster.clerk().put("k2", "v").unwrap();
    cluster.await_that("the failure is logged", || {
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        log.contains("the log is not archived")
    });
    // Room for one backup, but not for three.
    let (file, backup) =
        (fs::File::options().write(true).open(&filler).unwrap(), &backups(&directory, 1)[0]);
    file.set_len(file.metadata().unwrap().len() - 2 * backup.metadata().unwrap().len()).unwrap();
    archived_put(&cluster, &directory, "k3");
    assert_eq!(keys_before(&directory, &[]).unwrap(), "k1 k2 k3 ");
    assert_eq!(keys_before(&directory, &["--before-index", &index]).unwrap(), "");
}

#[test]
fn backups_without_their_archive_are_restored_with_a_warning() {
    let (mut cluster, directory) = started(1, &[]);
    archived_put(&cluster, &directory, "k");
    cluster.kill([1]).unwrap();
    fs::remove_dir_all(archive_of(&directory, 1)).unwrap();
    let mut backup = kvnode();
    backup.arg("backup").arg(&directory).arg(cluster.dir().join("last"));
    refused(&backup.output().unwrap(), 0, "all later writes are missing");
}

#[test]
fn the_log_before_the_oldest_backup_is_deleted() {
    let (cluster, directory) = started(1, &["--backup-interval", "1s", "--backup-keep", "3"]);
    cluster.clerk().put("k1", "v").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.clerk().put("k2", "v").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.await_that("the old entry is gone", || {
        entries(&directory, "k1").is_empty() && entries(&directory, "k2").len() == 1
    });
}

#[test]
fn inspect_reads_a_backup_and_filters_entries() {
    let cluster = Cluster::start(1);
    let mut client = cluster.redis(1);
    for command in
        ["set a:1 v", "set b:1 v", "del a:1", "select 3", "set flushall v", "flushdb", "set c v"]
    {
        client.ask(command);
    }
    let listed = |filters: &[&str]| {
        let shown = said(inspect(&cluster.data(1)).args(filters));
        let commands = shown.lines().skip(1).map(|line| line.split_once("anonymous").unwrap().1);
        Vec::from_iter(commands.map(str::trim)).join("; ")
    };
    assert_eq!(listed(&["--key", "a:"]), r#"set "a:1"; del "a:1""#);
    assert_eq!(listed(&["--command", "FLUSHDB"]), "flushdb in database 3");
    assert_eq!(listed(&["--command", "flushall"]), "");
    assert_eq!(listed(&["--user", "anonymous", "--command", "del"]), r#"del "a:1""#);
    assert_eq!(listed(&["--user", "ann"]), "");
    assert_eq!(listed(&["--key", "b", "--since", "2020-01-01T00:00:00Z"]), r#"set "b:1""#);
    assert_eq!(listed(&["--key", "b", "--until", "2020-01-01T00:00:00Z"]), "");

    let file = cluster.back_up("backup");
    let shown = said(&mut inspect(&file));
    let counts = "keys       1 in database 0\nkeys       1 in database 3\nsound";
    assert!(shown.contains(counts), "{shown}");
    refused(&inspect(&file).arg("--entries").output().unwrap(), 2, "holds no log");
    let mut bytes = fs::read(&file).unwrap();
    bytes[4096 + 20] ^= 1;
    fs::write(&file, bytes).unwrap();
    refused(&inspect(&file).output().unwrap(), 4, "checksum");
}
