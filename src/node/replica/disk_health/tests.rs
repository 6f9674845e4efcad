//! Replicas whose disks do what the test says.

use super::*;
use crate::node::{ReadyFilter, Replica};
use crate::raft::{Config, Configuration, EntryId, Envelope, HardState, Index, Payload};

const SIZE: u64 = 3;

struct Cluster {
    replicas: Vec<Replica<&'static str>>,
    /// The write that each replica has handed out, and that is not on its disk.
    writes: Vec<Option<Write>>,
    /// The nodes whose disks do nothing.
    hung: Vec<NodeId>,
    full: Vec<NodeId>,
    /// The nodes that receive no messages.
    down: Vec<NodeId>,
    /// The leader whose entries reach nobody.
    congested: Option<NodeId>,
    notices: Vec<(NodeId, DiskNotice)>,
}

impl Cluster {
    fn without_leader(size: u64, start: impl Fn(NodeId, Config) -> Raft) -> Self {
        let replica = |id| {
            let config = Config::new(id, Configuration::of_voters(1..=size), id);
            Replica::new(start(id, config), 10, None)
        };
        Self {
            replicas: (1..=size).map(replica).collect(),
            writes: vec![None; size as usize],
            hung: Vec::new(),
            full: Vec::new(),
            down: Vec::new(),
            congested: None,
            notices: Vec::new(),
        }
    }

    /// Node 1 leads after a restart, with 20 entries that are only on its disk. The others have
    /// the first `lengths` of them. No read of that disk returns.
    fn restarted(lengths: &[Index]) -> Self {
        let entry =
            |index| Entry { id: EntryId { term: 1, index }, time_ms: 0, payload: Payload::Empty };
        let mut cluster = Self::without_leader(lengths.len() as u64 + 1, |id, config| {
            let entries = match id {
                1 => vec![entry(1), entry(20)],
                _ => (1..=lengths[id as usize - 2]).map(entry).collect(),
            };
            let hard_state = HardState { term: 1, vote: None };
            Raft::restore_abridged(config, hard_state, None, entries)
        });
        for _ in 0..cluster.stall_ticks() {
            cluster.replica(1).tick();
            cluster.settle();
        }
        assert_eq!(cluster.leader(), Some(1));
        cluster
    }

    fn new() -> Self {
        let start = |_, config| Raft::new(config, HardState::default(), Vec::new());
        let mut cluster = Self::without_leader(SIZE, start);
        while cluster.leader().is_none() {
            cluster.tick();
        }
        cluster.settle();
        cluster
    }

    fn replica(&mut self, id: NodeId) -> &mut Replica<&'static str> {
        &mut self.replicas[id as usize - 1]
    }

    /// The leader of the highest term.
    fn leader(&self) -> Option<NodeId> {
        let rafts = self.replicas.iter().map(Replica::raft);
        let leaders = rafts.filter(|raft| raft.role() == RoleName::Leader);
        leaders.max_by_key(|raft| raft.term()).map(Raft::id)
    }

    /// Carries messages and writes until there are none.
    fn settle(&mut self) {
        loop {
            let mut messages: Vec<Envelope> = Vec::new();
            for at in 0..self.replicas.len() {
                let id = at as NodeId + 1;
                if let Some(write) = self.writes[at].take_if(|_| !self.hung.contains(&id)) {
                    self.replicas[at].durable(write.id);
                }
                let wanted = match self.writes[at] {
                    None => ReadyFilter::WRITE,
                    Some(_) => ReadyFilter::MESSAGES,
                };
                let ready = self.replicas[at].output(wanted);
                messages.extend(ready.messages);
                let notices = ready.disk_notices.into_iter();
                self.notices.extend(notices.map(|notice| (id, notice)));
                if ready.write.is_some() {
                    self.writes[at] = ready.write;
                }
            }
            let at_rest = |(at, write): (usize, &Option<Write>)| {
                write.is_none() || self.hung.contains(&(at as NodeId + 1))
            };
            if messages.is_empty() && self.writes.iter().enumerate().all(at_rest) {
                return;
            }
            messages.retain(|message| !self.down.contains(&message.to));
            let is_append = |sent: &Envelope| matches!(sent.message, Message::Append { .. });
            messages.retain(|sent| self.congested != Some(sent.from) || !is_append(sent));
            for message in messages {
                self.replica(message.to).step(message);
            }
        }
    }

    fn tick(&mut self) {
        for at in 0..self.replicas.len() {
            self.replicas[at].note_disk(DiskState {
                is_full: self.full.contains(&(at as NodeId + 1)),
                write: self.writes[at].as_ref().map(|write| write.id),
            });
            self.replicas[at].tick();
        }
        self.settle();
    }

    fn put(&mut self, at: NodeId) -> bool {
        let accepted = self.replica(at).submit("command".into(), 100, "waiter");
        self.settle();
        accepted.is_some()
    }

    /// Lets the time pass that `count` writes need to count as stalled.
    fn wait_stalls(&mut self, count: u64) {
        (0..count * self.stall_ticks()).for_each(|_| self.tick());
    }

    fn assert_node_1_is_replaced(&mut self, case: impl fmt::Debug) {
        let next = self.leader().expect("the others can elect one");
        assert_ne!(next, 1, "it still leads: {case:?}");
        assert!(self.put(next), "{case:?}");
        let raft = self.replica(next).raft();
        assert_eq!(raft.commit(), raft.last().index, "{case:?}");
    }

    fn stall_ticks(&self) -> u64 {
        DiskHealth::default().stall_ticks(self.replicas[0].raft())
    }
}

#[test]
fn a_leader_with_a_hung_disk_transfers_leadership_once_followers_are_ahead() {
    let mut cluster = Cluster::new();
    let first = cluster.leader().expect("one leads");
    cluster.hung.push(first);
    for _ in 0..2 * cluster.stall_ticks() {
        cluster.tick();
    }
    assert_eq!(cluster.leader(), Some(first), "nothing is under way");
    assert!(cluster.put(first));
    for _ in 1..cluster.stall_ticks() {
        cluster.tick();
        assert_eq!(cluster.leader(), Some(first), "not so soon");
    }
    cluster.tick();
    let next = cluster.leader().expect("the others can elect one");
    assert_ne!(next, first);
    let ms = cluster.stall_ticks() * cluster.replicas[0].raft().tick_ms();
    let why = DiskProblem::Hangs { ms };
    let hands_over = DiskNotice::HandsOver { to: next, why };
    assert_eq!(cluster.notices, [(first, DiskNotice::Hangs { ms }), (first, hands_over)]);
    let said = cluster.notices[1].1.to_string();
    assert!(said.contains("has not returned for"), "{said}");
    assert!(cluster.put(next));
}

#[test]
fn a_leader_with_a_hung_disk_tries_each_voter_once_before_its_cooldown() {
    let attempts_if_declined_by = |count: usize| {
        let mut cluster = Cluster::new();
        let first = cluster.leader().expect("one leads");
        cluster.hung.push(first);
        assert!(cluster.put(first));
        // Between equal voters, the higher id is tried first.
        let others = (1..=SIZE).rev().filter(|id| *id != first);
        cluster.full = others.take(count).collect();
        for _ in 0..10 * cluster.stall_ticks() {
            cluster.tick();
        }
        let notices = cluster.notices.iter();
        let attempts = notices.filter(|(_, it)| matches!(it, DiskNotice::HandsOver { .. }));
        (attempts.count(), cluster.leader() == Some(first))
    };
    assert_eq!(attempts_if_declined_by(1), (2, false), "it still leads");
    assert_eq!(attempts_if_declined_by(2), (2, true));
}

#[test]
fn a_leader_with_a_hung_disk_is_replaced_although_no_follower_catches_up() {
    let mut cluster = Cluster::new();
    let first = cluster.leader().expect("one leads");
    cluster.hung.push(first);
    assert!(cluster.put(first));
    cluster.congested = Some(first);
    assert!(cluster.put(first));

    cluster.wait_stalls(3);
    let next = cluster.leader().expect("the others can elect one");
    assert_ne!(next, first, "it still leads beside lagging followers");
    assert!(cluster.put(next));
}

#[test]
fn a_restarted_leader_with_a_hung_disk_is_replaced_however_far_the_others_lag() {
    for second in [0, 1, 10, 19, 20] {
        for third in [0, 1, 10, 19, 20] {
            for pending in ["write", "read in flight", "queued read"] {
                let mut cluster = Cluster::restarted(&[second, third]);
                cluster.hung.push(1);
                match pending {
                    "write" => assert!(cluster.put(1)),
                    "read in flight" => while cluster.replica(1).take_log_read().is_some() {},
                    _ => {}
                }
                cluster.wait_stalls(3);
                cluster.assert_node_1_is_replaced((second, third, pending));
            }
        }
    }
}

#[test]
fn a_restarted_leader_with_a_hung_disk_is_replaced_although_its_best_follower_fails() {
    for length in [15, 20] {
        // A voter that is down costs no attempt.
        for (fault, stalls) in [("down", 2), ("full", 6), ("hung", 6)] {
            let mut cluster = Cluster::restarted(&[length, 10, 5, 0]);
            cluster.hung.push(1);
            assert!(cluster.put(1));
            match fault {
                "down" => cluster.down.push(2),
                "full" => cluster.full.push(2),
                _ => cluster.hung.push(2),
            }
            (1..stalls * cluster.stall_ticks()).for_each(|_| cluster.tick());
            cluster.assert_node_1_is_replaced((length, fault));
        }
    }
}

#[test]
fn a_lagging_voter_does_not_campaign_without_a_quorum() {
    let mut cluster = Cluster::restarted(&[10, 10]);
    (cluster.hung, cluster.down) = (vec![1], vec![3]);
    cluster.wait_stalls(6);
    assert_eq!(cluster.leader(), Some(1));
}

#[test]
fn followers_may_catch_up_from_a_disk_that_is_full_and_slow() {
    let mut cluster = Cluster::restarted(&[10, 10]);
    (cluster.hung, cluster.full) = (vec![1], vec![1]);
    assert!(cluster.put(1));
    let last = cluster.replica(1).raft().last();
    (2..cluster.stall_ticks()).for_each(|_| cluster.tick());
    cluster.hung.clear();
    cluster.wait_stalls(6);
    assert_eq!(cluster.leader(), Some(1));
    assert_eq!(cluster.replica(1).raft().last(), last);
}

#[test]
fn a_long_wait_for_a_working_disk_adds_few_entries_and_idleness_adds_none() {
    for (mut cluster, added) in [(Cluster::restarted(&[10, 10]), 6), (Cluster::new(), 0)] {
        let before = cluster.replica(1).raft().last();
        cluster.wait_stalls(40);
        let after = cluster.replica(1).raft().last();
        assert_eq!((after.term, after.index), (before.term, before.index + added));
    }
}

#[test]
fn a_slow_disk_that_completes_its_writes_causes_no_transfer() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("one leads");
    for _ in 0..5 {
        cluster.hung = vec![leader];
        assert!(cluster.put(leader));
        // One tick comes before the disk is seen to have returned.
        for _ in 2..cluster.stall_ticks() {
            cluster.tick();
        }
        cluster.hung.clear();
        cluster.tick();
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.notices, []);
}

#[test]
fn a_leader_with_a_hung_disk_stays_if_no_majority_can_write_without_it() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("one leads");
    let other = leader % SIZE + 1;
    cluster.hung = vec![leader, other];
    assert!(cluster.put(leader));
    for _ in 0..3 * cluster.stall_ticks() {
        cluster.tick();
    }
    assert_eq!(cluster.leader(), Some(leader));
    // As soon as the other one writes, it can take over.
    cluster.hung = vec![leader];
    for _ in 0..2 {
        cluster.tick();
    }
    assert_ne!(cluster.leader(), Some(leader));
}

#[test]
fn with_all_disks_full_each_voter_is_tried_once_per_minute() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().expect("one leads");
    cluster.full = vec![1, 2, 3];
    cluster.tick();
    assert!(!cluster.put(leader), "there is no space");
    let ticks = COOLDOWN_MS / cluster.replicas[0].raft().tick_ms();
    for _ in 0..2 * ticks - 10 {
        cluster.tick();
    }
    assert_eq!(cluster.leader(), Some(leader), "nobody without space campaigns");
    let hands_over =
        |(_, notice): &&(NodeId, DiskNotice)| matches!(notice, DiskNotice::HandsOver { .. });
    let tried: Vec<_> = cluster.notices.iter().filter(hands_over).collect();
    assert_eq!(tried.len(), 4, "{tried:?}");
    assert_ne!(tried[0], tried[1], "it is not the same one twice");
    // One of them has space again.
    let other = leader % SIZE + 1;
    cluster.full.retain(|id| *id != other);
    for _ in 0..2 * ticks {
        cluster.tick();
    }
    assert_eq!(cluster.leader(), Some(other));
    assert!(cluster.put(other));
}

#[test]
fn commands_wait_while_the_leaders_disk_is_behind_and_a_large_write_is_no_stall() {
    let mut cluster = Cluster::new();
    let leader = cluster.leader().unwrap();
    let before = cluster.replica(leader).raft().last().index;
    let logged = |cluster: &mut Cluster| cluster.replica(leader).raft().commit() - before;
    cluster.hung.push(leader);
    let command = bytes::Bytes::from(vec![0; 8 << 20]);
    for _ in 0..6 {
        cluster.replica(leader).submit_or_hold(command.clone(), 1000, "put");
        cluster.settle();
    }
    assert_eq!(logged(&mut cluster), 2, "the backlog has no limit");
    cluster.replica(leader).submit_or_hold(command, 1000, "one too many");
    let ended = cluster.replica(leader).output(ReadyFilter::NOTHING).ended;
    assert_eq!(ended, [("one too many", crate::node::End::Busy)]);

    // One and a half times as long as a small write may take.
    (0..150).for_each(|_| cluster.tick());
    assert_eq!((cluster.leader(), &cluster.notices[..]), (Some(leader), &[][..]));
    cluster.hung.clear();
    cluster.settle();
    assert_eq!(logged(&mut cluster), 6);
}
