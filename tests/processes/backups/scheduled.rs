//! Backups that a node writes by itself, with `--backup-dir`.

use std::fs;
use std::os::unix::fs::{PermissionsExt, symlink};
use std::path::{Path, PathBuf};
use std::process::Command;

use raftkv::raft::NodeId;
use raftkv::wire::replica::gauge;

use super::{refused, said};
use crate::common::http;
use crate::common::processes::{Cluster, kvcli, kvnode, text};

const OFTEN: [&str; 4] = ["--backup-interval", "1s", "--backup-keep", "2"];

/// Starts nodes that share a backup directory.
pub fn start(size: u64, directory: &str, options: &[&str]) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::not_started(size);
    let directory = cluster.dir().join(directory);
    for id in 1..=size {
        cluster.give(id, &["--backup-dir", directory.to_str().unwrap()]);
        cluster.give(id, options);
    }
    cluster.restart(1..=size).unwrap();
    (cluster, directory)
}

/// A node's backups, oldest first.
pub fn backups(directory: &Path, id: NodeId) -> Vec<PathBuf> {
    let entries = fs::read_dir(directory).into_iter().flatten();
    let names = entries.map(|entry| entry.unwrap().file_name().into_string().unwrap());
    let names = names.filter(|it| it.contains(&format!("-node{id}-")) && it.ends_with(".backup"));
    let mut files: Vec<_> = names.map(|name| directory.join(name)).collect();
    files.sort();
    files
}

/// Waits until a node has written and deleted a backup that did not exist before.
pub fn await_rotation(cluster: &Cluster, directory: &Path, id: NodeId) {
    let (before, mut next) = (backups(directory, id), None);
    cluster.await_that("a new backup is written and deleted", || {
        let now = backups(directory, id);
        if next.is_none() {
            next = now.iter().find(|file| !before.contains(file)).cloned();
        }
        next.as_ref().is_some_and(|file| !now.contains(file))
    });
}

pub fn reported(cluster: &Cluster, id: NodeId, name: &str) -> Option<u64> {
    let status = cluster.clerk().status_of(&cluster.address(id).to_string());
    status.ok()?.gauge(name)
}

fn age_metric(cluster: &Cluster) -> f64 {
    let page = http::get(cluster.address(1), "/metrics").text();
    let (_, rest) = page.split_once("\nraftkv_backup_age_seconds ").expect(&page);
    rest.lines().next().unwrap().parse().unwrap()
}

fn value_in(file: &Path) -> String {
    said(kvcli().arg("--backup").arg(file).args(["get", "k"]))
}

/// The name that this backup would have at another time.
fn dated(file: &Path, time: &str, extension: &str) -> PathBuf {
    let name = file.file_name().unwrap().to_str().unwrap();
    let (_, series) = name.split_once("Z-").unwrap();
    file.with_file_name(format!("raftkv-{time}-{series}{extension}"))
}

#[test]
fn scheduled_backups_are_private_and_retention_deletes_only_their_own_files() {
    let (mut cluster, directory) = start(1, "backups", &OFTEN);
    cluster.clerk().put("k", "v").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.kill([1]).unwrap();
    let newest = backups(&directory, 1).pop().unwrap();
    assert_eq!(value_in(&newest), "v");
    let log = fs::read_to_string(cluster.log(1)).unwrap();
    assert!(log.contains("event=backup outcome=ok"), "{log}");
    for path in [&directory, &newest] {
        assert_eq!(fs::metadata(path).unwrap().permissions().mode() & 0o077, 0);
    }

    let of_node_2 = dated(&newest, "20200101T000000Z", "");
    let of_node_2 = of_node_2.to_str().unwrap().replace("-node1-", "-node2-");
    let others = [
        directory.join("monday.backup"),
        dated(&newest, "20200101T000000Z", ".keep"),
        PathBuf::from(format!("{of_node_2}.new")),
        PathBuf::from(of_node_2),
    ];
    let own = ["", ".new"].map(|extension| dated(&newest, "20200101T000000Z", extension));
    for file in others.iter().chain(&own) {
        fs::copy(&newest, file).unwrap();
    }
    cluster.restart([1]).unwrap();
    await_rotation(&cluster, &directory, 1);
    assert!(cluster.stop(1).unwrap().status.success());
    assert!(others.iter().all(|file| file.exists()));
    assert!(!own.iter().any(|file| file.exists()));
    assert!(backups(&directory, 1).len() >= 2);
}

#[test]
fn a_restart_keeps_the_backup_schedule_and_the_age_of_the_last_good_backup() {
    let (mut cluster, directory) = start(1, "backups", &["--backup-interval", "36500d"]);
    let age = |cluster: &Cluster| reported(cluster, 1, gauge::BACKUP_AGE_MS);
    cluster.await_that("the first backup", || age(&cluster).is_some());
    cluster.kill([1]).unwrap();
    let first = backups(&directory, 1).pop().unwrap();
    fs::copy(&first, dated(&first, "20200101T000000Z", "")).unwrap();
    // Neither a file from a wrong clock nor a truncated one is the last good backup.
    fs::copy(&first, dated(&first, "29990101T000000Z", "")).unwrap();
    fs::write(&first, &fs::read(&first).unwrap()[..5000]).unwrap();
    let before = backups(&directory, 1);

    cluster.restart([1]).unwrap();
    cluster.clerk().put("k", "v").unwrap();
    cluster.await_that("the age is reported", || age(&cluster).is_some());
    assert!((3e7..3e9).contains(&age_metric(&cluster)));
    assert_eq!(backups(&directory, 1), before);
}

#[test]
fn a_node_without_a_quorum_neither_writes_nor_deletes_backups() {
    let (mut cluster, directory) = start(3, "backups", &OFTEN);
    cluster.clerk().put("k", "v").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.await_that("every node has backups", || {
        (1..=3).all(|id| backups(&directory, id).len() >= 2)
    });
    cluster.kill(1..=3).unwrap();
    let before = backups(&directory, 1);
    cluster.restart([1]).unwrap();
    cluster.await_that("a backup is attempted", || {
        let failures = reported(&cluster, 1, gauge::BACKUP_FAILURES);
        failures > Some(0) || backups(&directory, 1) != before
    });
    assert_eq!(backups(&directory, 1), before, "stale data was backed up");
    assert_eq!(value_in(before.last().unwrap()), "v");

    cluster.restart([2]).unwrap();
    cluster.await_that("backups resume", || backups(&directory, 1) != before);
}

/// Starts the node as if both its volumes were missing, and then mounts that of the backups.
fn bootstrap_again_without_backups(cluster: &mut Cluster, directory: &Path) {
    let away = directory.with_extension("away");
    fs::rename(directory, &away).unwrap();
    cluster.lose_data(1).unwrap();
    cluster.restart([1]).unwrap();
    cluster.clerk().put("other", "").unwrap();
    cluster.kill([1]).unwrap();

    let _ = fs::remove_dir_all(directory);
    fs::rename(away, directory).unwrap();
    cluster.restart([1]).unwrap();
}

#[test]
fn a_cluster_that_came_back_empty_keeps_the_backups_of_its_lost_data() {
    let (mut cluster, directory) = start(1, "backups", &OFTEN);
    cluster.clerk().put("k", "v").unwrap();
    await_rotation(&cluster, &directory, 1);
    let lost = cluster.clerk().revision().unwrap();
    cluster.kill([1]).unwrap();
    let before = backups(&directory, 1);

    // Retention also keeps every backup whose index is beyond the end of the log. The new log must
    // outgrow the lost log, or that rule would keep the old backups and mask the rule under test.
    bootstrap_again_without_backups(&mut cluster, &directory);
    let clerk = cluster.clerk();
    while clerk.revision().unwrap() < 2 * lost {
        clerk.put("other", "").unwrap();
    }

    await_rotation(&cluster, &directory, 1);
    let are_kept = before.iter().all(|file| file.exists());
    assert!(are_kept, "empty backups displaced good ones");
    assert_eq!(value_in(before.last().unwrap()), "v");
}

#[test]
fn a_missing_backup_volume_is_reported_while_the_node_serves() {
    let (cluster, directory) = start(1, "volume/backups", &[]);
    cluster.clerk().put("k", "v").unwrap();
    cluster.await_that("the failure is counted and logged", || {
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        reported(&cluster, 1, gauge::BACKUP_FAILURES) > Some(0)
            && log.contains("the scheduled backup failed: cannot create")
    });
    assert_eq!(age_metric(&cluster), f64::INFINITY);
    let checked = cluster.command(1).arg("--check-config").output().unwrap();
    assert!(text(&checked.stderr).contains("backups would fail"));

    fs::create_dir(directory.parent().unwrap()).unwrap();
    cluster.await_that("a retry succeeds", || !backups(&directory, 1).is_empty());
    assert_eq!(value_in(&backups(&directory, 1)[0]), "v");
}

/// Only the backup thread may access the directory, which can be a hung mount.
#[test]
fn a_backup_directory_that_links_into_the_data_fails_the_backups_but_not_the_start() {
    let mut cluster = Cluster::not_started(1);
    let link = cluster.dir().join("backups");
    fs::create_dir_all(cluster.data(1)).unwrap();
    symlink(cluster.data(1), &link).unwrap();
    cluster.give(1, &["--backup-dir", link.to_str().unwrap()]);
    cluster.restart([1]).unwrap();
    cluster.await_that("the failure is logged", || {
        let log = fs::read_to_string(cluster.log(1)).unwrap();
        log.contains("backup failed: --backup-dir") && log.contains("inside the data directory")
    });
    assert!(backups(&link, 1).is_empty());
}

#[test]
fn a_backup_directory_may_be_named_through_the_parent_of_the_data_directory() {
    let cluster = Cluster::not_started(1);
    let mut command = cluster.command(1);
    command.args(["--check-config", "--backup-dir"]);
    let checked = command.arg(cluster.data(1).join("../b")).output().unwrap();
    assert!(checked.status.success(), "{checked:?}");
}

#[test]
fn backup_settings_that_would_protect_nothing_are_refused() {
    let cluster = Cluster::not_started(1);
    let inside = cluster.data(1).join("backups");
    let inside = inside.to_str().unwrap();
    let cases: [(&[&str], &str); 6] = [
        (&["--backup-archive-size=1GiB"], "needs --backup-dir"),
        (&["--backup-dir=b", "--backup-archive-size=10"], "add a unit"),
        (&["--backup-interval=1h"], "need --backup-dir"),
        (&["--backup-dir", inside], "is inside the data directory"),
        (&["--backup-dir=b", "--backup-interval=0"], "at least 1s"),
        (&["--backup-dir=b", "--backup-keep=0"], "--backup-keep"),
    ];
    for (options, message) in cases {
        let mut command = cluster.command(1);
        command.arg("--check-config").args(options);
        refused(&command.output().unwrap(), 2, message);
    }
}

#[test]
fn doctor_reports_a_cluster_that_started_empty_beside_its_old_backups() {
    let (mut cluster, directory) = start(1, "backups", &OFTEN);
    cluster.await_that("a backup", || !backups(&directory, 1).is_empty());
    let is_reported = |cluster: &Cluster| cluster.doctor().contains("started empty");
    assert!(!is_reported(&cluster));
    cluster.kill([1]).unwrap();
    let old = backups(&directory, 1);
    bootstrap_again_without_backups(&mut cluster, &directory);
    cluster.await_that("doctor's report", || is_reported(&cluster));
    old.iter().for_each(|file| fs::remove_file(file).unwrap());
    cluster.await_that("the report ends", || !is_reported(&cluster));
}

#[test]
fn a_copy_at_another_address_leaves_the_backups_and_the_archive_of_its_original() {
    let (mut cluster, directory) = start(1, "backups", &OFTEN);
    cluster.clerk().put("k", "original").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.stop(1).unwrap();
    let before = backups(&directory, 1);

    let mut copy = Cluster::not_started(1);
    let copied = Command::new("cp").arg("-aT").arg(cluster.data(1)).arg(copy.data(1)).status();
    assert!(copied.unwrap().success());
    copy.give(1, &["--backup-dir", directory.to_str().unwrap()]);
    copy.give(1, &OFTEN);
    copy.restart([1]).unwrap();
    copy.clerk().put("k", "copy").unwrap();
    await_rotation(&copy, &directory, 1);
    copy.stop(1).unwrap();
    assert!(before.iter().all(|file| file.exists()), "a copy has deleted its original's backups");
    assert!(fs::read_to_string(copy.log(1)).unwrap().contains("neither counts nor deletes"));

    // So far this is a move, whose files continue each other.
    let save = |from: &Path, name: &str| {
        let file = directory.with_file_name(name);
        (kvnode().arg("backup").arg(from).arg(&file).output().unwrap(), file)
    };
    assert_eq!(value_in(&save(&directory, "moved").1), "copy");

    cluster.restart([1]).unwrap();
    cluster.clerk().put("k", "later").unwrap();
    let lineage = cluster.status(1).gauge("lineage").unwrap();
    await_rotation(&cluster, &directory, 1);
    cluster.stop(1).unwrap();
    refused(&save(&directory, "mixed").0, 2, "of one and its copy");
    let archive = directory.join(format!("raftkv-node1-{lineage:013x}.archive"));
    assert_eq!(value_in(&save(&archive, "original").1), "later");
}
