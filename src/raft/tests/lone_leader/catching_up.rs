//! Node 3 needs entries that have left the leader's memory. It gets them from the leader's disk, or
//! gets a snapshot (paper 7).

use super::*;
use crate::raft::{Change, SnapshotMeta, StoredSnapshot};

/// The last entry of a [`spilled`] log.
const LAST: Index = 4;

/// A leader whose entries are only on its disk, and those entries. Node 2 has them all, and node 3
/// has not answered yet.
fn spilled(config: Config) -> (Raft, Vec<Entry>) {
    let mut raft = elected(config, &[]);
    raft.limit_log_memory(0);
    while raft.last().index < LAST {
        raft.propose("command".into()).unwrap();
    }
    let log = replicate(&mut raft, &[2]);
    assert_eq!(raft.first_index(), LAST + 1);
    (raft, log)
}

/// Commits one more entry without node 3.
fn commit_one(raft: &mut Raft) {
    raft.propose("command".into()).unwrap();
    replicate(raft, &[2]);
}

/// Takes a snapshot of the whole log. Returns its last entry.
fn take_snapshot(raft: &mut Raft) -> EntryId {
    let last = raft.last();
    let meta = SnapshotMeta { last, time_ms: 0, configuration: raft.configuration().clone() };
    raft.snapshot_taken(StoredSnapshot { meta, bytes: 1000 });
    last
}

/// The entries that the leader sends now.
fn entries_sent(raft: &mut Raft) -> Vec<Entry> {
    let appends = sent(raft).into_iter().filter_map(|(_, message)| match message {
        Message::Append { entries, .. } => Some(entries),
        _ => None,
    });
    appends.flatten().collect()
}

/// The last entries of the snapshots that are in flight after the leader's next output.
fn snapshots_sent(raft: &mut Raft) -> Vec<EntryId> {
    sent(raft);
    raft.snapshots_sending().iter().map(|(_, _, snapshot)| snapshot.meta.last).collect()
}

#[test]
fn entries_are_read_from_disk_one_read_at_a_time_and_only_if_they_can_be_sent() {
    let (mut raft, log) = spilled(Config { max_inflight_messages: 1, ..config(3) });
    assert!(!raft.needs_log_read(), "the match point is unknown");

    give(&mut raft, 3, Message::Accepted { matched: 1 });
    assert!(raft.needs_log_read());
    let read = raft.take_log_read().unwrap();
    assert_eq!((read.to, read.from), (3, 2));
    assert!(!raft.needs_log_read(), "one is in flight");

    raft.log_read(&read, log[1..3].to_vec());
    assert_eq!(entries_sent(&mut raft), log[1..3]);
    assert!(!raft.needs_log_read(), "the window is full");

    give(&mut raft, 3, Message::Accepted { matched: 3 });
    assert_eq!(entries_sent(&mut raft), [], "the last entry is not in memory either");
    assert_eq!(raft.take_log_read().map(|read| read.from), Some(LAST));
}

#[test]
fn entries_from_disk_are_dropped_if_the_follower_has_moved_on_meanwhile() {
    let (mut raft, log) = spilled(config(3));
    give(&mut raft, 3, Message::Accepted { matched: 1 });
    let read = raft.take_log_read().unwrap();

    give(&mut raft, 3, Message::Accepted { matched: 2 });
    raft.log_read(&read, log[1..].to_vec());
    assert_eq!(entries_sent(&mut raft), []);
    assert_eq!(raft.take_log_read().map(|read| read.from), Some(3));
}

#[test]
fn a_follower_waits_for_the_leaders_disk_until_it_is_silent_for_an_election_timeout() {
    let (mut raft, _) = spilled(config(3));
    assert!(!raft.awaits_log_read(), "the match point is unknown");

    give(&mut raft, 3, Message::Accepted { matched: 1 });
    assert!(raft.awaits_log_read(), "the read is queued");

    raft.take_log_read().unwrap();
    pass(&mut raft, config(3).election_ticks - 1, &[2]);
    assert!(raft.awaits_log_read(), "the read is in flight");

    pass(&mut raft, 1, &[2]);
    assert!(!raft.awaits_log_read());
}

#[test]
fn the_disk_is_neither_read_nor_kept_for_a_follower_whose_next_entry_is_lost() {
    let (mut raft, _) = spilled(config(3));
    give(&mut raft, 3, Message::Accepted { matched: LAST - 1 });
    let read = raft.take_log_read().unwrap();
    raft.log_read(&read, Vec::new());
    assert!(!raft.needs_log_read());

    commit_one(&mut raft);
    let last = take_snapshot(&mut raft);
    assert_eq!(raft.common.log.compacted(), last.index);
}

#[test]
fn the_disk_keeps_entries_for_a_slow_follower_but_not_for_one_that_is_long_gone() {
    let election_ticks = 3;
    for (silent_timeouts, is_kept) in [(2, true), (100, false)] {
        let (mut raft, _) = spilled(Config { election_ticks, heartbeat_ticks: 1, ..config(3) });
        give(&mut raft, 3, Message::Accepted { matched: 1 });
        pass(&mut raft, silent_timeouts * election_ticks, &[2]);
        take_snapshot(&mut raft);
        assert!(!raft.needs_log_read(), "nothing is read while it is silent");

        pass(&mut raft, 1, &[2, 3]);
        assert_eq!(raft.needs_log_read(), is_kept);
    }
}

#[test]
fn no_snapshot_transfer_begins_for_a_follower_that_is_down() {
    let (mut raft, _) = spilled(config(3));
    pass(&mut raft, config(3).election_ticks, &[2]);
    let last = take_snapshot(&mut raft);
    assert_eq!(snapshots_sent(&mut raft), []);

    pass(&mut raft, 1, &[3]);
    assert_eq!(snapshots_sent(&mut raft), [last]);
}

#[test]
fn no_snapshot_transfer_begins_for_a_removed_member() {
    let (mut raft, _) = spilled(config(3));
    raft.change(&Change::Remove(3), false).unwrap();
    while raft.commit() < raft.last().index {
        replicate(&mut raft, &[2]);
    }

    take_snapshot(&mut raft);
    assert_eq!(snapshots_sent(&mut raft), []);
}

/// The caller takes a new snapshot for a stalled transfer, if that would be smaller.
#[test]
fn a_transfer_that_the_follower_starts_over_is_stalled_until_a_newer_snapshot_replaces_it() {
    let (mut raft, _) = spilled(config(3));
    let last = take_snapshot(&mut raft);
    assert_eq!(snapshots_sent(&mut raft), [last]);
    give(&mut raft, 3, Message::SnapshotReply { last, received: 100 });
    assert!(!raft.has_stalled_transfer());

    give(&mut raft, 3, Message::SnapshotReply { last, received: 0 });
    assert_eq!(snapshots_sent(&mut raft), [last]);
    assert!(raft.has_stalled_transfer());

    commit_one(&mut raft);
    let newer = take_snapshot(&mut raft);
    assert_eq!(snapshots_sent(&mut raft), [newer]);
    assert!(!raft.has_stalled_transfer());
}

/// A leader with too many uncommitted entries refuses writes, so no write would reveal that its
/// disk hangs. The wait makes the node log a no-op instead.
#[test]
fn uncommitted_entries_wait_for_the_leaders_disk_during_a_snapshot_transfer() {
    let (mut raft, _) = spilled(config(3));
    pass(&mut raft, config(3).election_ticks, &[2]);
    let last = take_snapshot(&mut raft);
    sent(&mut raft);
    pass(&mut raft, 1, &[2, 3]);
    assert_eq!(snapshots_sent(&mut raft), [last]);
    assert!(!raft.awaits_log_read(), "everything is committed");

    raft.propose("command".into()).unwrap();
    assert!(raft.awaits_log_read());

    pass(&mut raft, config(3).election_ticks, &[2]);
    assert!(!raft.awaits_log_read(), "the receiver is silent");
}
