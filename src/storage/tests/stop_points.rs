//! Backups and recoveries that stop before an entry.

use super::repairs::lived;
use super::stored_states::entries_of;
use super::story::*;
use super::*;
use crate::storage::{StoredState, Survivor};

/// The entries 6 to 20 with snapshots at 7 and 15. Term 2 has replaced the entries from 10 on.
fn compacted() -> (SimDisk, Memory) {
    let (disk, mut memory) = (SimDisk::new(1), Memory::default());
    let (mut storage, _) = open(&disk);
    for (term, indexes) in [(1, 1..=15), (2, 10..=20)] {
        for write in indexes.map(|index| write(term, index, 1, 100)) {
            storage.write(&write).unwrap();
            memory = memory.after(&write);
        }
    }
    for index in [7, 15] {
        take(&storage.snapshots(), memory.id_at(index), 100).unwrap();
    }
    assert!(storage.cut(7).unwrap() > 0);
    (disk, memory)
}

fn assert_stops_from(earliest: Index, disk: SimDisk, memory: &Memory) {
    let disk = Arc::new(disk);
    for (index, log_memory) in (0..=22).flat_map(|it| [(it, usize::MAX), (it, 0)]) {
        let mut state = StoredState::read(disk.clone(), log_memory).unwrap();
        let stopped = state.stop_before(index).map_err(|error| error.to_string());
        let hint = format!("the earliest point is before entry {earliest}");
        assert!(index >= earliest || stopped.as_ref().is_err_and(|why| why.contains(&hint)));
        let is_accepted = stopped.is_ok();
        assert_eq!(is_accepted, (earliest..=21).contains(&index), "before {index}");
        let last = if is_accepted { index as usize - 1 } else { 20 };
        let base = if last < 15 { 7 } else { 15 };
        assert_eq!(state.base().index, base as u64);
        assert!(log_memory > 0 || state.entries().len() <= 3);
        assert!(entries_of(&state) == memory.entries[base..last], "wrong entries before {index}");
    }
}

#[test]
fn a_state_can_stop_before_each_entry_after_the_older_snapshot_and_before_no_other() {
    let (disk, memory) = compacted();
    assert_stops_from(8, disk, &memory);
}

#[test]
fn a_damaged_older_snapshot_is_no_base_for_a_stop() {
    let (disk, memory) = compacted();
    disk.flip_bit("snapshot-00000000000000000007-1", 200, 0);
    assert_stops_from(16, disk, &memory);
}

#[test]
fn a_recovery_keeps_the_term_of_the_entries_that_it_leaves_out() {
    let disk = lived();
    disk.take_away("vote");
    let mut survivor = Survivor::find_on(Arc::new(disk.clone()), small(), usize::MAX).unwrap();
    assert!(survivor.stop_before(1).is_err());
    survivor.stop_before(2).unwrap();
    assert!(survivor.snapshot().is_none());
    survivor.recover("host:1", |out| out.write_all(b"state")).unwrap();
    let (_, recovered) = open(&disk);
    assert_eq!((recovered.base, recovered.hard_state.term), (id(2, 1), 4));
}
