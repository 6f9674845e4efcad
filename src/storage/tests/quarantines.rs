//! The file `quarantine`.

use crate::storage::QuarantineCause::{self, Conflict, Diverged, RolledBack, SecondCluster};
use crate::storage::{DamagedDir, Outcome, StoredState, Survivor, inspect, quarantine_of};

use super::repairs::{assert_rebuilt, lived, number};
use super::*;

fn quarantined(cause: QuarantineCause) -> SimDisk {
    let disk = lived();
    open(&disk).0.quarantine().impose(cause, "node 2 says so");
    disk.crash_with(Outcome::Lost)
}

#[test]
fn a_quarantine_survives_a_crash_and_is_reported_with_its_evidence() {
    for cause in [RolledBack, Diverged, SecondCluster, Conflict] {
        let disk = Arc::new(quarantined(cause));
        let error = try_open(&disk).err().expect("it is quarantined").to_string();
        assert!(error.contains("node 2 says so") && !error.contains("offset"), "{error}");
        assert_eq!(quarantine_of(disk.clone()).unwrap().unwrap().cause, cause);
        let found = inspect(disk).unwrap();
        assert_eq!((found.damage, found.start), (vec![error], None));
    }
}

#[test]
fn an_unreadable_cause_counts_as_diverged() {
    let disk = Arc::new(SimDisk::new(1));
    for text in [&b""[..], b"rolled-bacj\nevidence", b"\xff"] {
        disk.set_contents("quarantine", text);
        assert_eq!(quarantine_of(disk.clone()).unwrap().unwrap().cause, Diverged);
    }
}

#[test]
fn self_repair_keeps_no_quarantined_snapshot_and_leaves_a_second_cluster_alone() {
    let find = |disk: &SimDisk| DamagedDir::find_on(Arc::new(disk.clone()), &identity(), small());
    for disk in [RolledBack, Diverged].map(quarantined) {
        let former = number(&disk).unwrap();
        find(&disk).unwrap().unwrap().set_aside().unwrap();
        assert_rebuilt(&disk, former, None);
    }
    for disk in [SecondCluster, Conflict].map(quarantined) {
        assert!(matches!(find(&disk), Err(StorageError::WrongDirectory { .. })));
    }
}

#[test]
fn a_diverged_directory_is_neither_recovered_nor_backed_up() {
    for cause in [RolledBack, Diverged, SecondCluster, Conflict] {
        let disk = quarantined(cause);
        let stored = StoredState::read(Arc::new(disk.clone()), usize::MAX).ok();
        let survivor = Survivor::find_on(Arc::new(disk), small(), usize::MAX).ok();
        let used = [
            stored.map(|it| it.quarantined().unwrap().cause),
            survivor.map(|it| it.quarantined().unwrap().cause),
        ];
        assert_eq!(used, [(cause != Diverged).then_some(cause); 2]);
    }
}
