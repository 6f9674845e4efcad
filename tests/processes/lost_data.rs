//! A node never serves less than it has acknowledged, where its files show that.

use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use raftkv::client::Kind;
use raftkv::raft::NodeId;
use raftkv::testkit::scaled;

use crate::common::processes::{Cluster, kvnode, text};
use crate::common::subject::{Subject, on_store_and_bank};

/// Overwrites the last records with zeros, as a repair of the file system may.
fn zero_end_of_log(directory: &Path) {
    let path = directory.join("log-00000000000000000001");
    let mut bytes = fs::read(&path).unwrap();
    let end = bytes.iter().rposition(|byte| *byte != 0).unwrap();
    bytes[(end - 4096) / 4096 * 4096..].fill(0);
    fs::write(path, bytes).unwrap();
}

fn fill(cluster: &Cluster) {
    let client = cluster.client();
    (0..40).for_each(|key| client.put(format!("key-{key}"), "value").unwrap());
}

fn a_sole_node_with_a_log_shorter_than_at_its_clean_stop_does_not_start<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    fill(&cluster);
    assert!(cluster.stop(1).unwrap().status.success());
    zero_end_of_log(&cluster.data(1));

    cluster.launch([1]).unwrap();
    let end = cluster.end(1).unwrap();
    let said = end.lines.join("\n");
    assert!(!end.status.success() && said.contains("stopped cleanly with a log up to"), "{said}");
}
on_store_and_bank!(a_sole_node_with_a_log_shorter_than_at_its_clean_stop_does_not_start);

#[test]
fn what_is_left_of_a_shortened_log_can_be_saved_and_restored() {
    let mut cluster = Cluster::start(1);
    fill(&cluster);
    cluster.stop(1).unwrap();
    zero_end_of_log(&cluster.data(1));

    let inspected = kvnode().arg("inspect").arg(cluster.data(1)).output().unwrap();
    assert_eq!(inspected.status.code(), Some(4), "{inspected:?}");
    let file = cluster.dir().join("rest.backup");
    let saved = kvnode().arg("backup").args([cluster.data(1), file.clone()]).output().unwrap();
    let said = [text(&saved.stdout), text(&saved.stderr)].concat();
    assert!(said.contains("stopped cleanly"), "{said}");

    cluster.restore(&file, [1]);
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("key-0").unwrap().unwrap(), "value");
}

#[test]
fn a_member_with_a_log_shorter_than_at_its_clean_stop_is_rebuilt() {
    let mut cluster = Cluster::start_settled(3);
    fill(&cluster);
    cluster.settle();
    let before = cluster.dir_of(3, 1);
    cluster.stop(3).unwrap();
    zero_end_of_log(&cluster.data(3));

    cluster.restart([3]).unwrap();
    cluster.await_that("node 3 has a new directory", || cluster.dir_of(3, 1) != before);
}

#[test]
fn clean_stops_under_load_are_not_taken_for_damage() {
    let mut cluster = Cluster::start_settled(3);
    let directories = |cluster: &Cluster| [1, 2, 3].map(|id| cluster.dir_of(id, 1));
    let before = directories(&cluster);
    let (clerk, is_over) = (cluster.clerk(), AtomicBool::new(false));

    thread::scope(|scope| {
        let _end = scopeguard::guard((), |()| is_over.store(true, Ordering::SeqCst));
        for _ in 0..4 {
            scope.spawn(|| {
                let rounds = (0..20_000).take_while(|_| !is_over.load(Ordering::SeqCst));
                rounds.for_each(|_| drop(clerk.put("key", [0; 2000])));
            });
        }
        for round in 0..scaled(4, 20) {
            let id = if round % 2 == 0 { cluster.leader() } else { round % 3 + 1 };
            cluster.stop(id).unwrap();
            assert!(cluster.data(id).join("stopped").exists());
            cluster.restart([id]).unwrap();
            cluster.status(id);
            assert!(!cluster.data(id).join("stopped").exists(), "the record outlives a start");
        }
    });
    assert_eq!(directories(&cluster), before);
}

/// A cluster with a key, whose nodes have each written a backup into one directory.
fn backed_up(size: u64) -> (Cluster, PathBuf) {
    let mut cluster = Cluster::not_started(size);
    let directory = cluster.dir().join("backups");
    for id in cluster.ids() {
        cluster.give(id, &["--backup-dir", directory.to_str().unwrap()]);
    }
    cluster.restart(1..=size).unwrap();
    cluster.clerk().put("balance", "100").unwrap();
    cluster.await_that("a backup is written", || {
        let mut files = fs::read_dir(&directory).into_iter().flatten().flatten();
        files.any(|file| file.file_name().to_string_lossy().ends_with(".backup"))
    });
    (cluster, directory)
}

fn restart_empty(cluster: &mut Cluster, ids: &[NodeId]) {
    cluster.kill(ids.to_vec()).unwrap();
    ids.iter().for_each(|id| cluster.lose_data(*id).unwrap());
    cluster.restart(ids.to_vec()).unwrap();
}

#[test]
fn empty_nodes_found_no_cluster_beside_their_own_backups() {
    for size in [1, 3] {
        let (mut cluster, directory) = backed_up(size);
        let ids = cluster.ids();
        let file = cluster.back_up("kept");
        restart_empty(&mut cluster, &ids);

        let written = cluster.clerk_for(Duration::from_secs(4)).add("balance", 5);
        assert_eq!(written.expect_err("an empty store is served").kind(), Kind::Unavailable);
        cluster.node(1).line("founds no new one");
        let said = cluster.doctor();
        assert!(said.contains("has an empty data directory, and backups"), "{said}");

        // Both ways out work.
        cluster.kill(ids.clone()).unwrap();
        if size == 1 {
            fs::rename(&directory, directory.with_extension("old")).unwrap();
        } else {
            cluster.restore(&file, ids.clone());
        }
        cluster.restart(ids).unwrap();
        assert_eq!(cluster.clerk().add("balance", 5), Ok(if size == 1 { 5 } else { 105 }));
    }
}

#[test]
fn doctor_advises_no_restore_while_a_survivor_has_the_data() {
    let (mut cluster, _) = backed_up(3);
    cluster.settle();
    restart_empty(&mut cluster, &[1, 2]);
    cluster.await_that("an empty node finds its backups", || {
        [1, 2].iter().any(|id| cluster.status(*id).gauge("earlier_backups").is_some())
    });
    cluster.await_that("doctor names the survivor", || {
        let said = cluster.doctor();
        assert!(!said.contains("kvnode restore"), "a restore would lose writes: {said}");
        said.contains("kvnode recover")
    });
}

#[test]
fn an_empty_node_rejoins_beside_its_own_backups() {
    let (mut cluster, _) = backed_up(3);
    cluster.settle();
    let before = cluster.dir_of(3, 1);
    restart_empty(&mut cluster, &[3]);
    cluster.await_that("node 3 has a new directory", || cluster.dir_of(3, 1) != before);
    cluster.await_that("doctor forgets it", || !cluster.doctor().contains("empty data directory"));
}

#[test]
fn backups_of_another_cluster_and_an_unreadable_directory_do_not_prevent_founding() {
    let (_other, shared) = backed_up(1);
    for directory in [shared.to_str().unwrap(), "/dev/null/backups"] {
        let cluster = Cluster::start_with(1, &["--backup-dir", directory]);
        assert_eq!(cluster.clerk().add("balance", 5), Ok(5));
    }
}
