//! Snapshots (paper section 7): a follower that needs entries which are gone.

use super::harness::{
    Cluster, EXECUTION, PARTS, SNAPSHOT_BYTES, envelope, take_entries, take_messages, take_write,
};
use crate::raft::{
    Capacity, Config, EntryId, Envelope, Message, NodeId, Raft, SnapshotMeta, StoredSnapshot,
};

/// Three nodes that keep nothing of the log that a snapshot covers, and send small parts.
pub(super) fn cluster() -> Cluster {
    cluster_with(|_| {})
}

pub(super) fn cluster_with(adjust: impl Fn(&mut Config)) -> Cluster {
    Cluster::with(3, |config: &mut Config| {
        config.trailing_bytes = 0;
        config.snapshot_part_bytes = 100;
        config.snapshot_window_bytes = 300;
        adjust(config);
    })
}

/// Cuts a follower off. The others execute more commands and take snapshots of all of them. Returns
/// the leader and the follower.
pub(super) fn fall_behind(cluster: &mut Cluster) -> (NodeId, NodeId) {
    let leader = cluster.elect();
    cluster.propose(leader, "a");
    cluster.settle();
    let behind = (1..=3).find(|id| *id != leader).expect("two followers");
    cluster.isolate(behind);
    for command in ["b", "c", "d"] {
        cluster.propose(leader, command);
        cluster.settle();
    }
    cluster.take_snapshot(leader);
    (leader, behind)
}

pub(super) fn all_have(cluster: &Cluster, commands: &[&str]) -> bool {
    (1..=3).all(|id| cluster.executed(id) == commands)
}

pub(super) fn parts(cluster: &mut Cluster, lose: impl Fn(u64) -> bool) -> Vec<u64> {
    let mut offsets = Vec::new();
    for _ in 0..200 {
        for node in cluster.nodes.values_mut() {
            node.raft.tick();
        }
        cluster.settle_for(|envelope: &Envelope| match envelope.message {
            Message::Snapshot { offset, .. } => {
                offsets.push(offset);
                !lose(offsets.len() as u64)
            }
            _ => true,
        });
    }
    offsets
}

#[test]
fn a_follower_behind_the_compacted_log_gets_the_snapshot_and_later_entries() {
    let mut cluster = cluster();
    let (leader, _) = fall_behind(&mut cluster);
    assert_eq!(cluster.node(leader).first_index(), cluster.node(leader).commit() + 1);
    cluster.heal();
    cluster.until("the snapshot has arrived", |c| all_have(c, &["a", "b", "c", "d"]));
    let leader = cluster.elect();
    cluster.propose(leader, "e");
    cluster.until("the log flows again", |c| all_have(c, &["a", "b", "c", "d", "e"]));
}

#[test]
fn without_loss_each_snapshot_chunk_is_sent_once_within_the_window() {
    let mut cluster = cluster();
    fall_behind(&mut cluster);
    cluster.heal();
    let offsets = parts(&mut cluster, |_| false);
    let once: Vec<u64> = (0..SNAPSHOT_BYTES / 100).map(|part| part * 100).collect();
    assert_eq!(offsets, once);
}

#[test]
fn lost_chunks_are_resent_from_the_followers_offset() {
    let mut cluster = cluster();
    fall_behind(&mut cluster);
    cluster.heal();
    let offsets = parts(&mut cluster, |number| number % 4 == 3);
    assert!(all_have(&cluster, &["a", "b", "c", "d"]), "{offsets:?}");
    let parts = SNAPSHOT_BYTES / 100;
    assert!((offsets.len() as u64) < 4 * parts, "{offsets:?}");
}

#[test]
fn a_receiver_that_restarts_midway_gets_the_snapshot_from_the_beginning() {
    let mut cluster = cluster();
    let (_, behind) = fall_behind(&mut cluster);
    cluster.heal();
    // The first two parts arrive. The third and all that follow are lost.
    let offsets = parts(&mut cluster, |number| number > 2);
    assert!(offsets.starts_with(&[0, 100, 200]), "{offsets:?}");
    cluster.crash(behind);
    cluster.restart(behind);
    cluster.until("it has all", |c| all_have(c, &["a", "b", "c", "d"]));
}

#[test]
fn an_outdated_snapshot_is_refused_before_its_data_is_stored() {
    let mut cluster = cluster();
    let (leader, _) = fall_behind(&mut cluster);
    cluster.heal();
    cluster.until("all have it", |c| all_have(c, &["a", "b", "c", "d"]));
    cluster.settle();
    let leader_term = cluster.node(leader).term();
    let follower = (1..=3).find(|id| *id != leader).expect("two followers");
    let snapshot = cluster.node(leader).newest_snapshot().cloned();
    let StoredSnapshot { meta, bytes } = snapshot.expect("it was taken");
    let last = meta.last.index;
    cluster.node(follower).step(Envelope {
        from: leader,
        from_dir: leader.into(),
        to: follower,
        to_dir: Some(follower.into()),
        term: leader_term,
        message: Message::Snapshot { meta, bytes, offset: 0, data: vec![0; 100].into() },
    });
    let raft = cluster.node(follower);
    let output = raft.output(Capacity::EVERYTHING);
    assert!(output.to_store.is_empty());
    let answers: Vec<Message> = output.messages.into_iter().map(|e| e.message).collect();
    assert_eq!(answers, [Message::Accepted { matched: last }]);
}

#[test]
fn a_leader_asks_for_a_new_snapshot_in_place_of_a_lost_one() {
    let mut cluster = cluster();
    let (leader, _) = fall_behind(&mut cluster);
    let lost = cluster.node(leader).newest_snapshot().cloned().expect("it was taken");
    cluster.node(leader).snapshot_lost(&lost);
    assert_eq!(cluster.node(leader).newest_snapshot(), None);

    cluster.heal();
    cluster.until("the request", |cluster| cluster.nodes[&leader].wants_snapshot);
    cluster.take_snapshot(leader);
    cluster.until("all have it", |cluster| all_have(cluster, &["a", "b", "c", "d"]));
}

#[test]
fn a_snapshot_that_a_campaigning_node_refused_is_stored_when_it_comes_again() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    let snapshot = cluster.node(leader).newest_snapshot().cloned().expect("it was taken");
    let StoredSnapshot { meta, bytes } = snapshot.clone();
    let whole = Message::Snapshot { meta, bytes, offset: 0, data: vec![0; bytes as usize].into() };
    let raft = cluster.node(behind);
    let whole = envelope(leader, behind, raft.term(), whole);

    raft.step(whole.clone());
    assert_eq!(raft.output(PARTS).to_store.len(), 1);
    (0..2 * raft.election_ticks()).for_each(|_| raft.tick());
    assert!(!raft.install(snapshot.clone()));

    raft.step(whole);
    assert_eq!(raft.output(PARTS).to_store.len(), 1);
    assert!(raft.install(snapshot));
}

#[test]
fn a_snapshot_that_comes_too_late_is_not_installed() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    let snapshot = cluster.node(leader).newest_snapshot().cloned();
    let snapshot = snapshot.expect("it was taken");
    cluster.heal();
    cluster.until("all have it", |c| all_have(c, &["a", "b", "c", "d"]));
    assert!(!cluster.node(behind).install(snapshot));
    assert_eq!(cluster.node(behind).output(EXECUTION).install, None);
}

#[test]
fn an_append_from_below_the_snapshot_counts_as_matching_and_drops_nothing() {
    let mut cluster = cluster();
    let (leader, _) = fall_behind(&mut cluster);
    let follower = cluster
        .nodes
        .keys()
        .copied()
        .find(|id| *id != leader && !cluster.cut.contains(&(leader, *id)));
    let follower = follower.expect("one is connected");
    cluster.until("it has executed all", |c| c.executed(follower).len() == 4);
    cluster.take_snapshot(follower);
    let (term, last) = (cluster.node(leader).term(), cluster.node(follower).last());
    let entries = Vec::new();
    let prev = EntryId { term: 1, index: 1 };
    let append = Message::Append { prev, entries, commit: 1 };
    cluster.node(follower).step(Envelope {
        from: leader,
        from_dir: leader.into(),
        to: follower,
        to_dir: Some(follower.into()),
        term,
        message: append,
    });
    let raft = cluster.node(follower);
    assert_eq!((raft.last(), raft.fault()), (last, None));
    let answers: Vec<Message> = take_messages(raft).into_iter().map(|e| e.message).collect();
    assert_eq!(answers, [Message::Accepted { matched: 1 }]);
}

#[test]
fn a_node_restarts_twice_from_a_snapshot_with_its_log_after_it() {
    let mut cluster = cluster();
    let (leader, _) = fall_behind(&mut cluster);
    cluster.heal();
    cluster.until("all have it", |c| all_have(c, &["a", "b", "c", "d"]));
    let index = cluster.node(leader).commit();
    for _ in 0..2 {
        cluster.crash(leader);
        cluster.restart(leader);
        let raft = cluster.node(leader);
        assert_eq!((raft.commit(), raft.first_index()), (index, index + 1));
    }
    let leader = cluster.elect();
    cluster.propose(leader, "e");
    cluster.until("the work goes on", |c| all_have(c, &["a", "b", "c", "d", "e"]));
}

#[test]
fn log_entries_after_a_matching_snapshot_are_kept() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    let snapshot = cluster.node(leader).newest_snapshot().cloned();
    let snapshot = snapshot.expect("it was taken");
    // The follower gets the same log as entries, without word that they are committed.
    let last = cluster.node(leader).last();
    let term = cluster.node(leader).term();
    let own = cluster.node(behind).last();
    let entry = |index| crate::raft::Entry {
        id: EntryId { term, index },
        time_ms: u64::MAX,
        payload: crate::raft::Payload::Empty,
    };
    let entries = (own.index + 1..=last.index + 1).map(entry).collect();
    cluster.node(behind).step(Envelope {
        from: leader,
        from_dir: leader.into(),
        to: behind,
        to_dir: Some(behind.into()),
        term,
        message: Message::Append { prev: own, entries, commit: 0 },
    });
    let raft = cluster.node(behind);
    assert_eq!(raft.last().index, last.index + 1);
    assert!(raft.install(snapshot.clone()));
    assert_eq!(raft.last().index, last.index + 1, "what follows it stays");
    assert_eq!(raft.commit(), last.index);
    assert_eq!(raft.output(EXECUTION).install, Some(snapshot.meta));
    // None of these entries was handed to the disk, so the next write has to continue after the
    // snapshot.
    let write = take_write(raft).expect("there is something new");
    assert_eq!(write.restart, Some(last));
    assert_eq!(write.entries.len(), 1);
    assert_eq!(write.entries[0].id.index, last.index + 1);
}

#[test]
fn applied_entries_are_kept_until_they_are_handed_to_the_disk() {
    let mut cluster = cluster();
    let leader = cluster.elect();
    cluster.settle();
    let follower = (1..=3).find(|id| *id != leader).expect("two followers");
    let prev = cluster.node(leader).last();
    let entry = |index| crate::raft::Entry {
        id: EntryId { term: prev.term, index },
        time_ms: u64::MAX,
        payload: crate::raft::Payload::Empty,
    };
    let last = entry(prev.index + 3);
    let raft = cluster.node(follower);
    raft.step(Envelope {
        from: leader,
        from_dir: leader.into(),
        to: follower,
        to_dir: Some(follower.into()),
        term: prev.term,
        message: Message::Append {
            prev,
            entries: (prev.index + 1..=last.id.index).map(entry).collect(),
            commit: last.id.index,
        },
    });
    let executed = take_entries(raft, usize::MAX);
    assert_eq!(executed.last(), Some(&last));
    raft.applied(last.id.index);
    raft.snapshot_taken(StoredSnapshot {
        meta: SnapshotMeta {
            last: last.id,
            time_ms: last.time_ms,
            configuration: raft.configuration().clone(),
        },
        bytes: SNAPSHOT_BYTES,
    });
    let write = take_write(raft).expect("the entries are not on disk");
    assert_eq!((write.restart, write.entries.len()), (None, 3));
}

#[test]
fn a_log_that_contradicts_the_snapshot_is_reset_on_disk_too() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    let snapshot = cluster.node(leader).newest_snapshot().cloned();
    let snapshot = snapshot.expect("it was taken");
    let last = snapshot.meta.last;
    let raft = cluster.node(behind);
    assert!(raft.last().index < last.index);
    while take_write(raft).is_some() {}
    assert!(raft.install(snapshot));
    let write = take_write(raft).expect("the disk has to know");
    assert_eq!((write.restart, write.entries.len()), (Some(last), 0));
    assert_eq!(raft.last(), last);
}

/// The follower's log ends before, at or after the snapshot, matches it or not, and is in memory,
/// being written or durable.
#[test]
fn a_snapshot_is_acknowledged_once_the_log_on_disk_reaches_it() {
    for case in 0..90 {
        let (synced, length, newer_term, stage) = (case / 30, case % 5, case % 2, case % 3);
        let mut cluster = cluster();
        let (leader, behind) = fall_behind(&mut cluster);
        let snapshot = cluster.node(leader).newest_snapshot().cloned();
        let mut snapshot = snapshot.expect("it was taken");
        snapshot.meta.last.term += newer_term;
        let (raft, last) = (cluster.node(behind), snapshot.meta.last);
        let prev = raft.last();
        let entry = |index| crate::raft::Entry {
            id: EntryId { index, ..prev },
            time_ms: u64::MAX,
            payload: crate::raft::Payload::Empty,
        };
        let append = |length| Envelope {
            from: leader,
            from_dir: leader.into(),
            to: behind,
            to_dir: Some(behind.into()),
            term: last.term,
            message: Message::Append {
                prev,
                entries: (prev.index + 1..=prev.index + length).map(entry).collect(),
                commit: 0,
            },
        };
        let sync = |raft: &mut Raft| take_write(raft).map(|write| raft.durable(write.id));
        raft.step(append(synced));
        sync(raft);
        raft.step(append(length));
        let in_flight = (stage == 1).then(|| take_write(raft)).flatten();
        if stage == 2 {
            sync(raft);
        }
        take_messages(raft);
        let fits = raft.term_at(last.index) == Some(last.term);
        let acknowledges = |raft: &mut Raft| {
            let is_ack = |it: &Envelope| match it.message {
                Message::Accepted { matched } => matched >= last.index,
                _ => false,
            };
            take_messages(raft).iter().any(is_ack)
        };

        assert!(raft.install(snapshot));
        let case = format!("{synced} then {length} entries, fits: {fits}, stage {stage}");
        let is_on_disk = fits && stage == 2;
        assert_eq!(acknowledges(raft), is_on_disk, "before the sync: {case}");
        if let Some(write) = in_flight {
            raft.durable(write.id);
            assert_eq!(raft.durable_index() >= last.index, fits, "{case}");
        }
        sync(raft);
        assert_eq!(acknowledges(raft), !is_on_disk, "after the sync: {case}");
        assert_eq!(raft.durable_index(), raft.last().index, "{case}");
    }
}

#[test]
fn nothing_of_a_term_is_executed_or_stored_before_the_term_is_durable() {
    let mut cluster = cluster();
    let leader = cluster.elect();
    cluster.settle();
    let follower = (1..=3).find(|id| *id != leader).expect("two followers");
    /// Room for everything but a write.
    const NO_WRITE: Capacity = Capacity { write: false, ..Capacity::EVERYTHING };
    let raft = cluster.node(follower);
    while !take_entries(raft, usize::MAX).is_empty() {}
    let (prev, term) = (raft.last(), raft.term() + 1);
    let last = EntryId { term, index: prev.index + 1 };
    let entry =
        crate::raft::Entry { id: last, time_ms: u64::MAX, payload: crate::raft::Payload::Empty };
    let append = Message::Append { prev, entries: vec![entry], commit: last.index };
    let snapshot = Message::Snapshot {
        meta: SnapshotMeta {
            last: EntryId { term, index: 9 },
            time_ms: u64::MAX,
            configuration: raft.configuration().clone(),
        },
        bytes: SNAPSHOT_BYTES,
        offset: 0,
        data: bytes::Bytes::from_static(b"part"),
    };
    for message in [append, snapshot] {
        raft.step(Envelope {
            from: leader,
            from_dir: leader.into(),
            to: follower,
            to_dir: Some(follower.into()),
            term,
            message,
        });
    }
    assert_eq!(raft.commit(), last.index);
    let before = raft.output(NO_WRITE);
    assert!(!before.left.entries && !before.left.parts);
    assert_eq!((before.entries.len(), before.to_store.len()), (0, 0));
    let write = take_write(raft).expect("the term and the entry");
    raft.durable(write.id);
    let left = raft.output(Capacity::NOTHING).left;
    assert!(left.entries && left.parts);
    let after = raft.output(NO_WRITE);
    assert_eq!(after.entries.last().map(|entry| entry.id), Some(last));
    assert_eq!(after.to_store.len(), 1);
}

/// When the follower does not answer, the leader requests the parts again after some heartbeats. If
/// such requests piled up for a slow disk, it would keep reading parts that are no longer needed.
#[test]
fn chunk_reads_for_a_slow_disk_are_queued_once_and_dropped_when_obsolete() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    cluster.heal();
    let raft = cluster.node(leader);
    let (from, term) = (behind, raft.term());
    let hear = |raft: &mut crate::raft::Raft, message| {
        let to = leader;
        raft.step(Envelope {
            from,
            from_dir: from.into(),
            to,
            to_dir: Some(to.into()),
            term,
            message,
        });
    };
    for _ in 0..100 {
        // The follower answers, and its log ends before the first entry that the leader holds.
        let conflict = crate::raft::Conflict { term: None, first_index: 1 };
        let prev = raft.last().index;
        hear(raft, Message::Rejected { prev, conflict });
        raft.tick();
        take_messages(raft);
    }
    let last = raft.newest_snapshot().expect("it took one").meta.last;
    let received = 100;
    hear(raft, Message::SnapshotReply { last, received });
    take_messages(raft);
    assert!(raft.output(Capacity::NOTHING).left.parts);
    let mut waiting = Vec::new();
    while let Some(request) = raft.output(PARTS).to_send {
        waiting.push(request.offset);
    }
    assert_eq!(waiting, [100, 200, 300]);
}

/// The leader repeats a part that is not answered in time. Without a check, each copy would be
/// stored.
#[test]
fn a_repeated_chunk_is_not_stored_twice_while_the_disk_is_slow() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    let term = cluster.node(leader).term();
    let snapshot = cluster.node(leader).newest_snapshot().cloned();
    let StoredSnapshot { meta, bytes } = snapshot.expect("it was taken");
    let raft = cluster.node(behind);
    let hear = |raft: &mut crate::raft::Raft, offset| {
        let (meta, data) = (meta.clone(), vec![0; 100].into());
        raft.step(Envelope {
            from: leader,
            from_dir: leader.into(),
            to: behind,
            to_dir: Some(behind.into()),
            term,
            message: Message::Snapshot { meta, bytes, offset, data },
        });
    };
    let to_store = |raft: &mut crate::raft::Raft| -> Vec<u64> {
        let parts = raft.output(PARTS).to_store;
        parts.iter().map(|part| part.offset).collect()
    };
    for offset in [0, 100, 0, 100] {
        hear(raft, offset);
    }
    assert_eq!(to_store(raft), [0, 100], "what waits");
    for offset in [0, 100, 200, 200] {
        hear(raft, offset);
    }
    assert_eq!(to_store(raft), [200], "what is being stored");
    // The answer to the part at offset 0 may get lost, so the part is stored again when it is
    // repeated.
    raft.part_stored(meta.last, 100);
    for offset in [0, 100, 200] {
        hear(raft, offset);
    }
    assert_eq!(to_store(raft), [0], "what was stored");
}
