//! Data directories that a node must not use: it says why and what to do, and leaves them as they
//! are.

use std::collections::BTreeMap;
use std::fs;
use std::net::TcpListener;
use std::path::Path;

use raftkv::kv::Kv;
use raftkv::testkit::{End, free_addresses};

use super::settings::{message, refusal};
use crate::common::processes::{Cluster, kvnode};
use crate::common::subject::{Subject, on_store_and_bank};

const SEGMENT: &str = "log-00000000000000000001";

/// Where the records of a segment begin.
const FIRST_RECORD: usize = 4096;

/// Every file of a directory but the lock, which holds a process id.
pub fn contents(dir: &Path) -> BTreeMap<String, Vec<u8>> {
    let files = fs::read_dir(dir).unwrap().map(|file| file.unwrap());
    files
        .filter(|file| file.file_name() != "lock" && file.path().is_file())
        .map(|file| {
            let name = file.file_name().into_string().unwrap();
            (name, fs::read(file.path()).unwrap())
        })
        .collect()
}

/// A stopped node with something in its directory.
pub fn stopped() -> Cluster {
    stopped_node::<Kv>()
}

fn stopped_node<S: Subject>() -> Cluster {
    let mut cluster = Cluster::of::<S>(1, &[]);
    let clerk = cluster.client();
    for number in 0..10 {
        clerk.put(format!("key-{number}"), "value").unwrap();
    }
    assert!(cluster.stop(1).unwrap().status.success());
    cluster
}

/// How `kvnode` ends that has these options and the directory of node 1.
fn refused_dir(cluster: &Cluster, options: &[&str]) -> End {
    let mut command = kvnode();
    refusal(command.arg("--data").arg(cluster.data(1)).args(options))
}

/// With the right settings the node starts and has what it had.
fn still_works(cluster: &mut Cluster) {
    cluster.restart([1]).unwrap();
    let clerk = cluster.client();
    for number in 0..10 {
        assert_eq!(clerk.get(format!("key-{number}")), Ok(Some("value".into())));
    }
}

#[test]
fn a_foreign_directory_is_refused_and_left_as_it_is() {
    let mut cluster = stopped();
    let before = contents(&cluster.data(1));
    let own = format!("1={}", cluster.address(1));
    let other = format!("2={}", free_addresses(1).unwrap()[0]);
    let cases: [(&[&str], &[&str]); 3] = [
        (
            &["--id", "2", "--cluster", &other],
            &["it belongs to node 1, and this is node 2", "another directory"],
        ),
        (
            &["--id", "1", "--cluster", &own, "--cluster-name", "blue"],
            &["cluster \"raftkv\"", "cluster \"blue\"", "another directory"],
        ),
        (
            &["--id", "1", "--cluster", &own, "--max-value-bytes", "1000"],
            &[
                "\"max_value_bytes=8388608\"",
                "\"max_value_bytes=1000\"",
                "Run the node with the settings that the directory was made with",
            ],
        ),
    ];
    for (options, expected) in cases {
        let end = refused_dir(&cluster, options);
        assert_eq!(end.status.code(), Some(4), "{options:?}: {end:#?}");
        for part in expected {
            assert!(message(&end).contains(part), "{part}: {end:#?}");
        }
    }
    assert!(contents(&cluster.data(1)) == before, "the directory has changed");
    still_works(&mut cluster);
}

#[test]
fn a_directory_of_another_format_is_refused_and_left_as_it_is() {
    let mut cluster = stopped();
    let path = cluster.data(1).join("identity");
    let original = fs::read(&path).unwrap();
    let mut other = original.clone();
    other[8] += 1;
    let checksum = crc32c::crc32c(&other[..4092]);
    other[4092..4096].copy_from_slice(&checksum.to_le_bytes());
    fs::write(&path, &other).unwrap();
    let before = contents(&cluster.data(1));
    let end = refusal(&mut cluster.command(1));
    assert_eq!(end.status.code(), Some(4), "{end:#?}");
    assert!(message(&end).contains("it has the format 4"), "{end:#?}");
    assert!(message(&end).contains("Run the version of kvnode that wrote it"));
    assert!(contents(&cluster.data(1)) == before, "the directory has changed");
    fs::write(&path, original).unwrap();
    still_works(&mut cluster);
}

fn a_log_damaged_in_the_middle_is_neither_truncated_nor_used<S: Subject>() {
    let mut cluster = stopped_node::<S>();
    let path = cluster.data(1).join(SEGMENT);
    let original = fs::read(&path).unwrap();
    // In the header of the first record, in its payload, and the header of the segment itself.
    for place in [FIRST_RECORD + 5, FIRST_RECORD + 40, 100] {
        let mut damaged = original.clone();
        damaged[place] ^= 1;
        fs::write(&path, &damaged).unwrap();
        let before = contents(&cluster.data(1));
        let end = refusal(&mut cluster.command(1));
        assert_eq!(end.status.code(), Some(4), "{end:#?}");
        let expected = format!("{} is damaged at offset", path.display());
        assert!(message(&end).contains(&expected), "{end:#?}");
        assert!(message(&end).contains("restore the directory from a copy"));
        assert!(contents(&cluster.data(1)) == before, "the directory has changed");
    }
    fs::write(&path, original).unwrap();
    still_works(&mut cluster);
}
on_store_and_bank!(a_log_damaged_in_the_middle_is_neither_truncated_nor_used);

fn a_lost_vote_file_is_not_recreated<S: Subject>() {
    let mut cluster = stopped_node::<S>();
    let path = cluster.data(1).join("vote");
    let original = fs::read(&path).unwrap();
    fs::remove_file(&path).unwrap();
    let before = contents(&cluster.data(1));
    let end = refusal(&mut cluster.command(1));
    assert_ne!(end.status.code(), Some(0), "{end:#?}");
    assert!(message(&end).contains("vote"), "{end:#?}");
    assert!(contents(&cluster.data(1)) == before, "the directory has changed");
    fs::write(&path, original).unwrap();
    still_works(&mut cluster);
}
on_store_and_bank!(a_lost_vote_file_is_not_recreated);

#[test]
fn a_directory_in_use_is_refused_and_its_node_does_not_notice() {
    let cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    let other = format!("1={}", free_addresses(1).unwrap()[0]);
    let end = refused_dir(&cluster, &["--id", "1", "--cluster", &other]);
    assert_eq!(end.status.code(), Some(3), "{end:#?}");
    for part in ["is in use", "process ", "Stop that one first"] {
        assert!(message(&end).contains(part), "{end:#?}");
    }
    assert_eq!(clerk.get("key"), Ok(Some("value".into())));
}

#[test]
fn a_port_in_use_is_refused_and_the_directory_stays_usable() {
    let mut cluster = stopped();
    let before = contents(&cluster.data(1));
    let listener = TcpListener::bind(cluster.address(1)).unwrap();
    let end = refusal(&mut cluster.command(1));
    assert_eq!(end.status.code(), Some(5), "{end:#?}");
    let expected = format!("cannot listen on {}", cluster.address(1));
    assert!(message(&end).contains(&expected), "{end:#?}");
    assert!(message(&end).contains("choose another port"));
    assert!(contents(&cluster.data(1)) == before, "the directory has changed");
    drop(listener);
    still_works(&mut cluster);
}

#[test]
fn a_file_in_place_of_the_directory_is_refused_and_left_as_it_is() {
    let dir = tempfile::tempdir().unwrap();
    let file = dir.path().join("file");
    fs::write(&file, "something").unwrap();
    let list = format!("1={}", free_addresses(1).unwrap()[0]);
    for data in [file.clone(), file.join("below")] {
        let mut command = kvnode();
        command.args(["--id", "1", "--cluster", &list, "--data"]);
        let end = refusal(command.arg(&data));
        assert_eq!(end.status.code(), Some(1), "{end:#?}");
        assert!(message(&end).contains("cannot create the data directory"));
        assert!(message(&end).contains("choose another directory"), "{end:#?}");
    }
    assert_eq!(fs::read(&file).unwrap(), b"something");
}

fn a_node_stops_when_its_files_are_moved_away<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    cluster.client().put("k", "v").unwrap();
    let (data, aside) = (cluster.data(1), cluster.dir().join("aside"));
    std::fs::rename(data.join("vote"), &aside).unwrap();
    cluster.end(1).unwrap();
    let log = std::fs::read_to_string(cluster.log(1)).unwrap();
    assert!(log.contains("its vote was moved or deleted"), "{log}");
    std::fs::rename(&aside, data.join("vote")).unwrap();
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.client().get("k").unwrap().unwrap(), "v");
}
on_store_and_bank!(a_node_stops_when_its_files_are_moved_away);

fn a_node_stops_when_a_copy_takes_the_place_of_its_files<S: Subject>() {
    let mut cluster = Cluster::of::<S>(1, &[]);
    let (identity, copy) = (cluster.data(1).join("identity"), cluster.dir().join("copy"));
    // The node opens the file at its first check.
    cluster.await_that("the node stops", || {
        std::fs::copy(&identity, &copy).unwrap();
        std::fs::rename(&copy, &identity).unwrap();
        let log = std::fs::read_to_string(cluster.log(1)).unwrap();
        log.contains("its identity was moved or deleted")
    });
    cluster.end(1).unwrap();
}
on_store_and_bank!(a_node_stops_when_a_copy_takes_the_place_of_its_files);
