//! Tests of backups and of directories restored from them, with crashes in between.

use std::io::Read;

use crate::raft::Configuration;
use crate::storage::backup::{Source, copy_into};
use crate::storage::disk::DataDir;
use crate::storage::snapshot::{self, SnapshotReader};
use crate::storage::{Disk, RealDisk, restore, restore_in};

use super::crashes::{outcomes, stop_everywhere};
use super::story::*;
use super::*;

const NAME: &str = "backup";

/// A disk with nothing but the backup of a snapshot of several pieces; also returns the snapshot's
/// state.
pub(super) fn backup() -> (SimDisk, Vec<u8>) {
    let disk = SimDisk::new(31);
    let (mut storage, _) = open(&disk);
    for index in 1..=3 {
        let write = write(2, index, 1, 100);
        storage.write(&write).expect("this disk does not fail");
    }
    let snapshots = storage.snapshots();
    take(&snapshots, id(2, 3), 150_000).expect("this disk does not fail");
    let mut state = Vec::new();
    let mut reader = snapshots.open(id(2, 3)).expect("it is there");
    reader.read_to_end(&mut state).expect("it is whole");
    let backup = SimDisk::new(32);
    let file = snapshots.read_chunk(id(2, 3), 0, usize::MAX);
    backup.set_contents(NAME, &file.expect("it is there"));
    (backup, state)
}

fn dir(disk: &SimDisk) -> DataDir {
    DataDir::new(Arc::new(disk.clone()))
}

fn reader(backup: &SimDisk) -> SnapshotReader {
    let file = dir(backup).open(NAME).expect("it is there");
    snapshot::open_any(file).expect("it is whole").1
}

fn members() -> Configuration {
    Configuration::founding([1, 7].map(|id| (id, format!("host:{id}"))))
}

fn fill_from(backup: &SimDisk, disk: &SimDisk) -> Result<(), StorageError> {
    let disk = Arc::new(disk.clone());
    Source::of(identity(), reader(backup), members()).fill(disk, small()).map(drop)
}

pub(super) fn restore_from(backup: &SimDisk, disk: &SimDisk) -> Result<(), StorageError> {
    let (from, to) = (Arc::new(backup.clone()), Arc::new(disk.clone()));
    restore_in(from, NAME, to, "test", 1, members(), small()).map(drop)
}

/// Whether a node finds everything from the backup in its directory. If not, it must find no
/// snapshot at all.
pub(super) fn is_whole(disk: &SimDisk, state: &[u8]) -> bool {
    let Ok((storage, recovered)) = try_open(disk) else {
        return false;
    };
    let Some(info) = recovered.snapshot else {
        assert_eq!((recovered.base, recovered.entries), (EntryId::ZERO, vec![]));
        return false;
    };
    assert_eq!((info.meta.last, recovered.base), (id(2, 3), id(2, 3)));
    assert_eq!(info.meta.configuration.configuration, members());
    assert_eq!(recovered.hard_state, HardState { term: 2, vote: None });
    let mut found = Vec::new();
    let mut reader = storage.snapshots().open(id(2, 3)).expect("it is valid");
    reader.read_to_end(&mut found).expect("it is whole");
    assert!(found == state, "it is another state");
    true
}

#[test]
fn a_crash_leaves_a_restored_directory_complete_or_without_any_of_the_backup() {
    let (backup, state) = backup();
    // A crash may leave an incomplete directory here, because a restore writes files of other names
    // and renames them when all are complete.
    stop_everywhere(
        &SimDisk::new(33),
        20,
        |disk| fill_from(&backup, disk),
        |disk| {
            let _ = is_whole(disk, &state);
        },
    );
    let disk = SimDisk::new(34);
    fill_from(&backup, &disk).expect("this disk does not fail");
    for found in outcomes(&disk) {
        assert!(is_whole(&found, &state), "it was filled, and is not whole");
        // The directory must stay whole when the node starts again, and once more after a power
        // failure.
        assert!(is_whole(&found, &state));
        assert!(is_whole(&found.crash(), &state));
        let (mut storage, _) = open(&found);
        let next = write(3, 4, 1, 700);
        storage.write(&next).expect("this disk does not fail");
        drop(storage);
        assert_eq!(open(&found.crash()).1.entries, next.entries);
    }
}

#[test]
fn a_node_does_not_start_empty_after_an_interrupted_restore() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let (data, half) = (root.path().join("data"), root.path().join("data.new"));
    for there_already in [false, true] {
        std::fs::create_dir_all(&half).expect("it can be made");
        if there_already {
            std::fs::create_dir_all(&data).expect("it can be made");
        }
        let error = RealDisk::open(&data).expect_err("what is beside it says why");
        let message = error.to_string();
        assert!(message.contains("data.new cannot be used"), "{message}");
        assert!(message.contains("was interrupted"), "{message}");
        assert_eq!(data.exists(), there_already, "it is as it was");
        std::fs::remove_dir_all(&half).expect("it can be removed");
    }
    let disk = Arc::new(RealDisk::open(&data).expect("nothing is in the way"));
    let opened = Storage::open(disk, &identity(), small());
    drop(opened.expect("a new directory opens"));
    std::fs::create_dir_all(&half).expect("it can be made");
    drop(RealDisk::open(&data).expect("a directory in use is none that a restore was to make"));
}

#[test]
fn a_failed_restore_leaves_nothing_that_blocks_a_start() {
    let root = tempfile::tempdir().expect("a directory for the test");
    let (backup, _) = backup();
    let mut bytes = backup.contents(NAME).expect("it is there");
    let middle = bytes.len() / 2;
    bytes[middle] ^= 1;
    let file = root.path().join(NAME);
    std::fs::write(&file, &bytes).expect("it can be written");
    let data = root.path().join("data");
    let error = restore(&file, &data, "new", 1, members()).expect_err("it is damaged");
    assert!(matches!(error, StorageError::Damaged { .. }), "{error}");
    let left = std::fs::read_dir(root.path()).expect("it is there");
    let left: Vec<_> = left.map(|entry| entry.expect("it is there").file_name()).collect();
    assert_eq!(left, [NAME]);
}

#[test]
fn a_backup_is_atomic_under_a_crash_at_any_step() {
    let (source, state) = backup();
    let bytes = source.contents(NAME);
    let copy = |disk: &SimDisk| {
        let source = dir(&source).open(NAME)?;
        copy_into(&source, &dir(disk), NAME)
    };
    let whole = |disk: &SimDisk| {
        let mut found = Vec::new();
        reader(disk).read_to_end(&mut found).expect("it is whole");
        assert!(found == state && disk.contents(NAME) == bytes);
    };
    stop_everywhere(&SimDisk::new(35), 5, copy, |disk| {
        if disk.list().expect("a good disk").contains(&NAME.to_string()) {
            whole(disk);
        }
    });
    let disk = SimDisk::new(36);
    copy(&disk).expect("this disk does not fail");
    outcomes(&disk).iter().for_each(whole);
}

/// A client copies a snapshot piece by piece, and over a slow network there are newer ones before
/// it has all of it.
#[test]
fn a_snapshot_being_downloaded_is_kept_until_the_client_is_idle_for_a_minute() {
    let disk = SimDisk::new(33);
    let (mut storage, _) = open(&disk);
    for index in 1..=9 {
        let write = write(1, index, 1, 100);
        storage.write(&write).expect("this disk does not fail");
    }
    let snapshots = storage.snapshots();
    let take = |index| take(&snapshots, id(1, index), LEN).expect("this disk does not fail");
    let file = |index| disk.contents(&format!("snapshot-{index:020}-1"));
    let files = || (1..7).filter_map(file).count();
    let lend = |index, offset| snapshots.lend(index, offset, 1000);
    let first = take(1);
    let (mut copy, length) = lend(1, 0).map(|(piece, len)| (piece.to_vec(), len)).unwrap();
    for index in 2..6 {
        take(index);
        // Another client copies another one to its end: that one is not kept longer than usual.
        snapshots.lend(index, 0, usize::MAX).expect("it is there");
    }
    assert_eq!((length, files()), (first.bytes, 3));
    while let Ok((piece, _)) = lend(1, copy.len() as u64)
        && !piece.is_empty()
    {
        copy.extend_from_slice(&piece);
    }
    assert_eq!(Some(copy), file(1));

    // On this disk, each change takes a millisecond.
    (0..60_000).for_each(|_| drop(snapshots.create(meta(id(1, 6)))));
    take(6);
    assert_eq!(files(), 2);
    let error = lend(1, 0).expect_err("it is gone");
    assert!(matches!(error, StorageError::NoSnapshot { .. }), "{error}");
}

/// Takes the snapshots 1 to 8, calls `after` for each, and returns those that still have a file.
fn left_of_eight(after: impl Fn(&crate::storage::Snapshots, u64)) -> Vec<u64> {
    let disk = SimDisk::new(33);
    let snapshots = open(&disk).0.snapshots();
    for index in 1..=8 {
        take(&snapshots, id(1, index), LEN).expect("this disk does not fail");
        after(&snapshots, index);
    }
    let has_file = |index: &u64| disk.contents(&format!("snapshot-{index:020}-1")).is_some();
    (1..=8).filter(has_file).collect()
}

#[test]
fn up_to_three_backups_at_once_keep_their_snapshots() {
    let left = left_of_eight(|snapshots, index| drop(snapshots.lend(index, 0, 1000).unwrap()));
    assert_eq!(left, [1, 2, 3, 7, 8]);
}

#[test]
fn a_snapshot_being_sent_is_the_last_to_be_deleted_for_space() {
    for (calls, expected) in [(0, &[2, 7, 8][..]), (1, &[2, 8]), (2, &[8])] {
        let left = left_of_eight(|snapshots, index| match index {
            1 => snapshots.keep_for_transfers(vec![id(1, 1), id(1, 2)]),
            5 => snapshots.keep_for_transfers(vec![id(1, 2)]),
            8 => (0..calls).for_each(|_| assert!(snapshots.keep_only_newest().unwrap())),
            _ => {}
        });
        assert_eq!(left, expected);
    }
}

#[test]
fn no_node_starts_empty_one_level_away_from_a_restored_directory() {
    let root = tempfile::tempdir().unwrap();
    let file = root.path().join(NAME);
    std::fs::write(&file, backup().0.contents(NAME).unwrap()).unwrap();
    let (above, data) = (root.path().join("a"), root.path().join("a/b"));
    restore(&file, &data, "test", 1, members()).unwrap();
    for (path, problem) in [
        (data.join("node"), "is inside the data directory"),
        (data.join("nodes/1"), "is inside the data directory"),
        (above, "contains the restored data directory"),
    ] {
        let error = RealDisk::open(&path).expect_err("the node starts empty");
        assert!(error.to_string().contains(problem), "{error}");
        assert!(!path.join("lock").exists());
    }
    // A nested directory that is in use already still opens.
    let used = root.path().join("used");
    restore(&file, &used, "test", 1, members()).unwrap();
    std::fs::rename(used, data.join("node")).unwrap();
    RealDisk::open(data.join("node")).unwrap();
}
