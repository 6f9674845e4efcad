//! A follower behind a link that is slow and loses nothing.

use std::collections::{BTreeSet, VecDeque};

use super::harness::{Cluster, SNAPSHOT_BYTES};
use super::snapshots::{cluster, fall_behind};
use crate::raft::{Entry, Envelope, Index, Message, NodeId, Raft};

/// With an entry's overhead, 50 bytes.
const COMMAND: &str = "eighteen bytes ...";

/// A cluster in which appends and chunks for one follower wait in a queue, as in a socket.
struct Slow {
    cluster: Cluster,
    leader: NodeId,
    follower: NodeId,
    /// The messages on the link, each with the bytes that have yet to pass.
    queue: VecDeque<(Envelope, usize)>,
    chunk_bytes: u64,
    /// The last indexes of the snapshots of which a chunk was sent.
    snapshots: BTreeSet<Index>,
}

impl Slow {
    fn new(cluster: Cluster, leader: NodeId, follower: NodeId) -> Self {
        Self {
            cluster,
            leader,
            follower,
            queue: VecDeque::new(),
            chunk_bytes: 0,
            snapshots: BTreeSet::new(),
        }
    }

    /// The transfer of a snapshot has just begun.
    fn needing_a_snapshot() -> Self {
        let mut cluster = cluster();
        let (leader, follower) = fall_behind(&mut cluster);
        cluster.heal();
        let mut slow = Self::new(cluster, leader, follower);
        (0..10).for_each(|_| slow.tick(0));
        slow.tick(1);
        (0..10).for_each(|_| slow.tick(1));
        assert_eq!(slow.snapshots.len(), 1);
        slow
    }

    fn leader(&mut self) -> &mut Raft {
        self.cluster.node(self.leader)
    }

    /// Lets one tick pass, in which the link carries this many bytes.
    fn tick(&mut self, mut bytes: usize) {
        while let Some((_, left)) = self.queue.front_mut()
            && bytes > 0
        {
            let passed = bytes.min(*left);
            (*left, bytes) = (*left - passed, bytes - passed);
            if *left == 0 {
                let (envelope, _) = self.queue.pop_front().expect("it was just seen");
                self.cluster.node(self.follower).step(envelope);
            }
        }
        self.cluster.nodes.values_mut().for_each(|node| node.raft.tick());
        self.cluster.settle_for(|envelope| {
            let bytes = match &envelope.message {
                _ if envelope.to != self.follower => return true,
                Message::Append { entries, .. } => entries.iter().map(Entry::weight).sum(),
                Message::Snapshot { meta, data, .. } => {
                    self.snapshots.insert(meta.last.index);
                    self.chunk_bytes += data.len() as u64;
                    data.len()
                }
                _ => return true,
            };
            self.queue.push_back((envelope.clone(), bytes));
            false
        });
    }

    /// Writes 5 bytes a tick, while the link carries `rate`. A snapshot follows each entry.
    fn write(&mut self, entries: usize, rate: usize) {
        for _ in 0..entries {
            self.cluster.propose(self.leader, COMMAND);
            (0..10).for_each(|_| self.tick(rate));
            self.cluster.take_snapshot(self.leader);
        }
    }

    /// By how many entries the follower lags.
    fn lag(&mut self) -> Index {
        self.leader().last().index - self.cluster.node(self.follower).commit()
    }

    fn catch_up(&mut self, rate: usize) {
        (0..2_000).for_each(|_| self.tick(rate));
        assert_eq!(self.lag(), 0);
    }

    /// The bytes of entries in the leader's memory.
    fn retained(&mut self) -> usize {
        let raft = self.leader();
        let entries = (raft.first_index()..=raft.last().index).filter_map(|at| raft.entry(at));
        entries.map(Entry::weight).sum()
    }
}

#[test]
fn a_snapshot_is_sent_once_at_any_bandwidth() {
    // A chunk takes from 20 heartbeats to less than one.
    for rate in [1, 2, 5, 9, 20, 100] {
        let mut slow = Slow::needing_a_snapshot();
        (0..2_000).for_each(|_| slow.tick(rate));
        let sent = slow.chunk_bytes;
        // Each probe adds one byte.
        let is_once = sent < SNAPSHOT_BYTES + 100;
        assert!(is_once, "chunks were repeated: {sent} bytes at rate {rate}");
        assert_eq!(slow.lag(), 0);
    }
}

#[test]
fn one_snapshot_is_enough_if_the_link_is_faster_than_the_writes() {
    let mut slow = Slow::needing_a_snapshot();
    slow.write(100, 7);
    assert_eq!(slow.snapshots.len(), 1, "it needed another snapshot");
    assert!(slow.lag() <= 2, "{} entries behind", slow.lag());
    assert!(slow.retained() <= 100, "nothing is kept any more");
}

#[test]
fn a_follower_that_lags_in_a_burst_of_writes_gets_entries_and_no_snapshot() {
    let mut cluster = Cluster::with(3, |config| {
        (config.trailing_bytes, config.max_inflight_bytes) = (0, 100);
    });
    let leader = cluster.elect();
    let mut slow = Slow::new(cluster, leader, leader % 3 + 1);
    slow.write(15, 1);
    slow.catch_up(10);
    assert_eq!(slow.chunk_bytes, 0, "it needed a snapshot");
}

#[test]
fn entries_for_a_slow_follower_take_no_more_memory_than_a_snapshot() {
    let mut slow = Slow::needing_a_snapshot();
    for _ in 0..40 {
        slow.write(1, 1);
        let retained = slow.retained() as u64;
        assert!(retained <= SNAPSHOT_BYTES, "{retained} bytes are retained");
    }
    assert_eq!(slow.snapshots.len(), 1, "the transfer goes on");
    slow.catch_up(10);
}

#[test]
fn entries_for_a_slow_follower_stay_within_the_memory_that_the_node_allows() {
    let mut slow = Slow::needing_a_snapshot();
    slow.write(4, 1);
    let newest = slow.leader().newest_snapshot().cloned().expect("taken");
    for (most, retained) in [(200, 200), (199, 0)] {
        slow.leader().snapshot_taken_within(newest.clone(), most);
        assert_eq!(slow.retained(), retained);
    }
}

#[test]
fn a_stalled_transfer_switches_to_the_newest_snapshot() {
    let mut slow = Slow::needing_a_snapshot();
    slow.write(1, 0);
    (0..6_000).for_each(|_| slow.tick(0));
    assert_eq!(slow.snapshots.len(), 1, "a minute is not a stall");
    (0..6_100).for_each(|_| slow.tick(0));
    assert_eq!(slow.snapshots.len(), 2, "the old file is still in use");
    slow.catch_up(10);
}

#[test]
fn a_follower_that_starts_over_gets_the_newest_snapshot() {
    let mut slow = Slow::needing_a_snapshot();
    slow.write(3, 10);
    slow.cluster.crash(slow.follower);
    slow.cluster.restart(slow.follower);
    slow.catch_up(10);
    let newest = slow.leader().last().index;
    assert_eq!(slow.snapshots.last(), Some(&newest));
}
