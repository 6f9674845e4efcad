//! Three replicas whose disks do what the test says.

use super::*;
use crate::node::{ReadyFilter, Replica};
use crate::raft::{Config, Configuration, Envelope, HardState, Write};

const SIZE: u64 = 3;

struct Trio {
    replicas: Vec<Replica<&'static str>>,
    /// The write that each replica has handed out, and that is not on its disk.
    writes: Vec<Option<Write>>,
    /// The nodes whose disks do nothing.
    hung: Vec<NodeId>,
    full: Vec<NodeId>,
    notices: Vec<(NodeId, DiskNotice)>,
}

impl Trio {
    fn new() -> Self {
        let replica = |id| {
            let config = Config::new(id, Configuration::of_voters(1..=SIZE), id);
            let raft = Raft::new(config, HardState::default(), Vec::new());
            Replica::new(raft, 10, None)
        };
        let mut trio = Self {
            replicas: (1..=SIZE).map(replica).collect(),
            writes: vec![None; SIZE as usize],
            hung: Vec::new(),
            full: Vec::new(),
            notices: Vec::new(),
        };
        while trio.leader().is_none() {
            trio.tick();
        }
        trio.settle();
        trio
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

    fn stall_ticks(&self) -> u64 {
        DiskHealth::default().stall_ticks(self.replicas[0].raft())
    }
}

#[test]
fn a_leader_with_a_hung_disk_transfers_leadership_once_followers_are_ahead() {
    let mut trio = Trio::new();
    let first = trio.leader().expect("one leads");
    trio.hung.push(first);
    for _ in 0..2 * trio.stall_ticks() {
        trio.tick();
    }
    assert_eq!(trio.leader(), Some(first), "nothing is under way");
    assert!(trio.put(first));
    for _ in 1..trio.stall_ticks() {
        trio.tick();
        assert_eq!(trio.leader(), Some(first), "not so soon");
    }
    trio.tick();
    let next = trio.leader().expect("the others can elect one");
    assert_ne!(next, first);
    let ms = trio.stall_ticks() * trio.replicas[0].raft().tick_ms();
    let why = DiskProblem::Hangs { ms };
    let hands_over = DiskNotice::HandsOver { to: next, why };
    assert_eq!(
        trio.notices,
        [(first, DiskNotice::Hangs { ms }), (first, hands_over)]
    );
    let said = trio.notices[1].1.to_string();
    assert!(said.contains("has not returned for"), "{said}");
    assert!(trio.put(next));
}

#[test]
fn a_leader_with_a_hung_disk_tries_each_voter_once_before_its_cooldown() {
    let attempts_if_declined_by = |count: usize| {
        let mut trio = Trio::new();
        let first = trio.leader().expect("one leads");
        trio.hung.push(first);
        assert!(trio.put(first));
        // Between equal voters, the higher id is tried first.
        let others = (1..=SIZE).rev().filter(|id| *id != first);
        trio.full = others.take(count).collect();
        for _ in 0..10 * trio.stall_ticks() {
            trio.tick();
        }
        let notices = trio.notices.iter();
        let attempts = notices.filter(|(_, it)| matches!(it, DiskNotice::HandsOver { .. }));
        (attempts.count(), trio.leader() == Some(first))
    };
    assert_eq!(attempts_if_declined_by(1), (2, false), "it still leads");
    assert_eq!(attempts_if_declined_by(2), (2, true));
}

#[test]
fn a_slow_disk_that_completes_its_writes_causes_no_transfer() {
    let mut trio = Trio::new();
    let leader = trio.leader().expect("one leads");
    for _ in 0..5 {
        trio.hung = vec![leader];
        assert!(trio.put(leader));
        // One tick comes before the disk is seen to have returned.
        for _ in 2..trio.stall_ticks() {
            trio.tick();
        }
        trio.hung.clear();
        trio.tick();
    }
    assert_eq!(trio.leader(), Some(leader));
    assert_eq!(trio.notices, []);
}

#[test]
fn a_leader_with_a_hung_disk_stays_if_no_majority_can_write_without_it() {
    let mut trio = Trio::new();
    let leader = trio.leader().expect("one leads");
    let other = leader % SIZE + 1;
    trio.hung = vec![leader, other];
    assert!(trio.put(leader));
    for _ in 0..3 * trio.stall_ticks() {
        trio.tick();
    }
    assert_eq!(trio.leader(), Some(leader));
    // As soon as the other one writes, it can take over.
    trio.hung = vec![leader];
    for _ in 0..2 {
        trio.tick();
    }
    assert_ne!(trio.leader(), Some(leader));
}

#[test]
fn with_all_disks_full_each_voter_is_tried_once_per_minute() {
    let mut trio = Trio::new();
    let leader = trio.leader().expect("one leads");
    trio.full = vec![1, 2, 3];
    trio.tick();
    assert!(!trio.put(leader), "there is no space");
    let ticks = COOLDOWN_MS / trio.replicas[0].raft().tick_ms();
    for _ in 0..2 * ticks - 10 {
        trio.tick();
    }
    assert_eq!(
        trio.leader(),
        Some(leader),
        "nobody without space campaigns"
    );
    let hands_over =
        |(_, notice): &&(NodeId, DiskNotice)| matches!(notice, DiskNotice::HandsOver { .. });
    let tried: Vec<_> = trio.notices.iter().filter(hands_over).collect();
    assert_eq!(tried.len(), 4, "{tried:?}");
    assert_ne!(tried[0], tried[1], "it is not the same one twice");
    // One of them has space again.
    let other = leader % SIZE + 1;
    trio.full.retain(|id| *id != other);
    for _ in 0..2 * ticks {
        trio.tick();
    }
    assert_eq!(trio.leader(), Some(other));
    assert!(trio.put(other));
}

#[test]
fn commands_wait_while_the_leaders_disk_is_behind_and_a_large_write_is_no_stall() {
    let mut trio = Trio::new();
    let leader = trio.leader().unwrap();
    let before = trio.replica(leader).raft().last().index;
    let logged = |trio: &mut Trio| trio.replica(leader).raft().commit() - before;
    trio.hung.push(leader);
    let command = bytes::Bytes::from(vec![0; 8 << 20]);
    for _ in 0..6 {
        (trio.replica(leader)).submit_or_hold(command.clone(), 1000, "put");
        trio.settle();
    }
    assert_eq!(logged(&mut trio), 2, "the backlog has no limit");
    (trio.replica(leader)).submit_or_hold(command, 1000, "one too many");
    let ended = trio.replica(leader).output(ReadyFilter::NOTHING).ended;
    assert_eq!(ended, [("one too many", crate::node::End::Busy)]);

    // One and a half times as long as a small write may take.
    (0..150).for_each(|_| trio.tick());
    assert_eq!((trio.leader(), &trio.notices[..]), (Some(leader), &[][..]));
    trio.hung.clear();
    trio.settle();
    assert_eq!(logged(&mut trio), 6);
}
