//! What the record of a clean stop proves, and for how long.

use crate::storage::clean_stop::NAME;
use crate::storage::{CleanStop, Disk, Outcome, StorageError, StoredState, inspect};

use super::story::{id, meta};
use super::*;

/// A disk with this many entries in records of their own, and the segment after each of them.
fn written(count: Index) -> (SimDisk, Storage, Vec<Vec<u8>>) {
    let disk = SimDisk::new(1);
    let options = Options::of_sizes(1 << 20, 1 << 16);
    let (mut storage, _) = Storage::open(Arc::new(disk.clone()), &identity(), options).unwrap();
    let mut states = Vec::new();
    for index in 1..=count {
        let entries = vec![entry(1, index, 100)];
        storage
            .write(&Write { id: index, hard_state: term(1, None), entries, restart: None })
            .unwrap();
        states.push(disk.contents(&segments(&disk)[0]).unwrap());
    }
    (disk, storage, states)
}

fn stop(storage: &Storage, durable: Index) {
    let stop =
        CleanStop { durable, last: id(1, durable + 2), commit: durable + 1, is_read_floor: true };
    stop.write(&storage.snapshots()).unwrap();
}

fn start(disk: &SimDisk) -> Result<Storage, StorageError> {
    let options = Options::of_sizes(1 << 20, 1 << 16);
    Storage::open(Arc::new(disk.clone()), &identity(), options).map(|(storage, _)| storage)
}

#[test]
fn a_log_is_damaged_exactly_if_it_ends_below_the_durable_index_of_a_clean_stop() {
    for durable in 1..=4 {
        let (disk, storage, states) = written(4);
        stop(&storage, durable);
        for (end, segment) in (1..).zip(&states) {
            let disk = disk.crash();
            disk.set_contents(&segments(&disk)[0], segment);
            let is_short = end < durable;

            let inspected = inspect(Arc::new(disk.clone())).unwrap();
            assert_eq!(inspected.start.is_none(), is_short, "a shortened log goes unnoticed");
            let saved = StoredState::read(Arc::new(disk.clone()), usize::MAX).unwrap();
            assert_eq!((saved.last().index, saved.damage().is_empty()), (end, !is_short));
            assert_eq!(matches!(start(&disk), Err(StorageError::Damaged { .. })), is_short);
        }
    }
}

#[test]
fn a_clean_stop_counts_once_also_after_a_power_failure() {
    let (disk, storage, states) = written(3);
    stop(&storage, 3);
    let disk = disk.crash();
    let storage = start(&disk).unwrap();
    assert!(disk.contents(NAME).is_some(), "a start that fails later would lose the record");
    assert!(CleanStop::take(&storage.snapshots()).unwrap().is_some());

    // As if a new leader had replaced the last entries by fewer.
    let disk = disk.crash_with(Outcome::Lost);
    disk.set_contents(&segments(&disk)[0], &states[0]);
    assert!(!disk.list().unwrap().contains(&NAME.into()), "the record outlives a later run");
    start(&disk).unwrap();
}

#[test]
fn a_log_that_is_reset_to_a_lower_snapshot_is_no_damage() {
    let (disk, mut storage, _) = written(4);
    let hard_state = term(2, None);
    storage.write(&Write { id: 5, hard_state, entries: Vec::new(), restart: None }).unwrap();
    storage.snapshots().create(meta(id(2, 3))).unwrap().finish().unwrap();
    stop(&storage, 4);

    let disk = disk.crash();
    start(&disk).unwrap();
    start(&disk.crash()).unwrap();
}

#[test]
fn the_commit_index_of_a_clean_stop_holds_only_for_a_log_with_its_entry() {
    for last in [1, 2].into_iter().flat_map(|term| (3..=5).map(move |index| id(term, index))) {
        let committed = if last.term == 1 && last.index <= 4 { 3 } else { 0 };
        let (disk, storage, _) = written(4);
        let stop = CleanStop { durable: 3, last, commit: 3, is_read_floor: false };
        stop.write(&storage.snapshots()).unwrap();
        let saved = StoredState::read(Arc::new(disk.crash()), usize::MAX).unwrap();
        assert_eq!(saved.committed(), committed, "{last:?}");
    }
}

#[test]
fn a_snapshot_makes_up_for_a_short_log_only_from_the_durable_index_on() {
    for (snapshot, starts) in [(4, false), (5, true), (6, true)] {
        let (disk, storage, _) = written(3);
        storage.snapshots().create(meta(id(1, snapshot))).unwrap().finish().unwrap();
        stop(&storage, 5);
        assert_eq!(start(&disk.crash()).is_ok(), starts, "a snapshot up to {snapshot}");
    }
}

#[test]
fn a_record_of_a_clean_stop_that_is_empty_or_cut_off_proves_nothing() {
    let (disk, storage, _) = written(3);
    stop(&storage, 4);
    let record = disk.contents(NAME).unwrap();
    for len in [0, record.len() - 1, record.len()] {
        let disk = disk.crash();
        disk.set_contents(NAME, &record[..len]);
        assert_eq!(start(&disk).is_ok(), len < record.len(), "{len} bytes");
    }
}
