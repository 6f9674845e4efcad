//! A node that starts with most of its log on disk, and reads it in order to apply it.

use super::harness::take_entries;
use crate::raft::{Config, Configuration, Entry, EntryId, HardState, Index, Payload, Raft};
use crate::raft::{SnapshotMeta, StoredSnapshot};

fn entry(index: Index) -> Entry {
    Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Empty }
}

/// A follower with five entries, of which it has loaded only the first and the last.
fn replaying() -> Raft {
    let config = Config::new(1, Configuration::of_voters(1..=3), 7);
    let hard_state = HardState { term: 1, vote: None };
    Raft::restore_abridged(config, hard_state, None, vec![entry(1), entry(5)])
}

#[test]
fn a_replay_awaits_the_disk_until_the_committed_entries_are_read() {
    let mut raft = replaying();
    assert!(!raft.awaits_log_read(), "nothing is committed");

    raft.restore_commit(3);
    assert!(raft.needs_log_read() && raft.awaits_log_read());

    let read = raft.take_log_read().unwrap();
    assert!(!raft.needs_log_read() && raft.awaits_log_read());

    raft.log_read(&read, vec![entry(2), entry(3)]);
    assert!(!raft.awaits_log_read());
    assert_eq!(take_entries(&mut raft, usize::MAX), [1, 2, 3].map(entry));
}

#[test]
fn a_node_depends_on_a_read_until_its_state_machine_has_the_entries() {
    let mut raft = replaying();
    raft.restore_commit(2);
    let read = raft.take_log_read().unwrap();
    assert!(raft.depends_on(&read));

    raft.log_read(&read, vec![entry(2)]);
    assert_eq!(take_entries(&mut raft, usize::MAX), [1, 2].map(entry));
    assert!(!raft.depends_on(&read));
}

#[test]
fn a_snapshot_makes_a_read_obsolete_and_the_replay_continues_after_it() {
    let mut raft = replaying();
    raft.restore_commit(2);
    let read = raft.take_log_read().unwrap();

    let configuration = raft.configuration().clone();
    let meta = SnapshotMeta { last: entry(3).id, time_ms: 0, configuration };
    assert!(raft.install(StoredSnapshot { meta, bytes: 100 }));
    assert!(!raft.depends_on(&read));

    raft.log_read(&read, Vec::new());
    raft.restore_commit(5);
    assert_eq!(raft.take_log_read().map(|read| read.from), Some(4));
}
