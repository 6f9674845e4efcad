//! Decides when the leader proposes the state machine's own [timed
//! command](crate::machine::StateMachine::due).
//!
//! To avoid duplicates, the leader waits until its last proposal is applied. A new leader waits for
//! the first entry of its term, which follows the proposals of earlier leaders.

use bytes::Bytes;

use crate::raft::{EntryId, Raft};

/// The pause after a proposal is applied, while clients write. During a mass expiry each proposal
/// removes many keys, and without a pause every write would wait for one.
const PAUSE_MS: u64 = 8;
/// The pauses go on for this long after a write, because the next write may follow at any moment.
const WRITER_MS: u64 = 50;

#[derive(Debug, Default)]
pub struct TimedProposal {
    /// The cluster time at which the next command is due, and the command.
    next: Option<(u64, Bytes)>,
    /// The entry that was proposed last.
    proposed: EntryId,
    /// The cluster time at which that entry was applied.
    applied_ms: Option<u64>,
    /// Until this cluster time, proposals are followed by a pause.
    pauses_until_ms: u64,
}

impl TimedProposal {
    pub fn note_proposed(&mut self, id: EntryId, raft: &Raft) {
        if id.term == self.proposed.term && id.index > self.proposed.index + 1 {
            self.pauses_until_ms = raft.time_ms() + WRITER_MS;
        }
        self.proposed = id;
        self.applied_ms = None;
    }

    pub fn note_applied(&mut self, next: Option<(u64, Bytes)>, raft: &Raft) {
        self.next = next;
        if raft.applied_index() >= self.proposed.index {
            self.applied_ms.get_or_insert(raft.time_ms());
        }
    }

    /// The command to propose now, if this node leads and the command is due.
    pub fn due(&self, raft: &Raft) -> Option<&Bytes> {
        let (from_ms, command) = self.next.as_ref()?;

        let proposed = self.proposed;
        // An entry of an earlier term lies before the first one of this term, or is lost.
        let awaited =
            if proposed.term == raft.term() { Some(proposed.index) } else { raft.leads_since() };
        let is_up_to_date = awaited.is_some_and(|index| raft.applied_index() >= index);

        let has_writers = proposed.term == raft.term()
            && (raft.last().index > proposed.index || raft.time_ms() < self.pauses_until_ms);
        let pause_ends_ms = if has_writers {
            self.applied_ms.map_or(0, |applied_ms| applied_ms + PAUSE_MS)
        } else {
            0
        };

        (is_up_to_date && raft.time_ms() >= pause_ends_ms.max(*from_ms)).then_some(command)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::{ApplyBudget, ReadyFilter, Replica};
    use crate::raft::{Config, Configuration, Entry, HardState, Payload, RoleName};

    const SECOND: u64 = 1000;

    /// A cluster of one node. Its state machine asks the leader to propose `left` commands, none of
    /// them before one second of cluster time has passed.
    struct Node {
        replica: Replica<()>,
        clock: Duration,
        left: usize,
    }

    impl Node {
        /// Starts with this log, and is elected.
        fn new(left: usize, hard_state: HardState, log: Vec<Entry>) -> Self {
            let config =
                Config { keeps_matched: true, ..Config::new(1, Configuration::of_voters([1]), 1) };
            let raft = Raft::new(config, hard_state, log);
            let mut node =
                Self { replica: Replica::new(raft, 10, None), clock: Duration::ZERO, left };
            while node.replica.raft().role() != RoleName::Leader {
                node.tick();
                node.write();
            }
            node
        }

        fn tick(&mut self) {
            self.clock += Duration::from_millis(10);
            self.replica.clock_shows(self.clock);
            self.replica.tick();
        }

        fn write(&mut self) {
            while let Some(write) = self.replica.output(ReadyFilter::WRITE).write {
                self.replica.durable(write.id);
            }
        }

        /// Executes the next entry that is committed. Returns whether it was a command.
        fn execute(&mut self) -> bool {
            self.write();
            let next = ApplyBudget { log_bytes: 1, ..ApplyBudget::EVERYTHING };
            let work = self.replica.output(ReadyFilter::work(next)).work;
            let Some((entry, _)) = work.entries.first() else {
                return false;
            };
            assert_eq!(work.entries.len(), 1);
            let is_command = matches!(entry.payload, Payload::Command(_));
            self.left = self.left.saturating_sub(usize::from(is_command));
            let next = (self.left > 0).then(|| (SECOND, Bytes::from("sweep")));
            self.replica.applied(entry.id.index, next);
            is_command
        }
    }

    #[test]
    fn a_timed_command_is_proposed_once_when_it_is_due() {
        let mut node = Node::new(3, HardState::default(), Vec::new());
        while node.replica.raft().time_ms() < SECOND {
            assert!(!node.execute(), "it is too early");
            node.tick();
        }
        let last = node.replica.raft().last().index;
        (0..10).for_each(|_| node.tick());
        let now = node.replica.raft().last().index;
        assert_eq!(now, last, "a command is proposed again before it is executed");
        // The next one follows at once: no tick is needed for it.
        assert_eq!([(); 4].map(|()| node.execute()), [true, true, true, false]);
        (0..10).for_each(|_| node.tick());
        assert!(!node.execute(), "nothing is wanted any more");
    }

    #[test]
    fn timed_commands_pause_while_a_client_writes() {
        let mut node = Node::new(10, HardState::default(), Vec::new());
        while node.replica.raft().time_ms() < SECOND {
            node.execute();
            node.tick();
        }
        node.replica.propose_internal(Bytes::from("write")).unwrap();
        // The time that a command takes does not count as a pause.
        node.tick();
        assert_eq!([(); 3].map(|()| node.execute()), [true, true, false]);
        for _ in 0..5 {
            node.tick();
            assert_eq!([(); 2].map(|()| node.execute()), [true, false]);
        }
        node.tick();
        assert_eq!([(); 4].map(|()| node.execute()), [true, true, true, false]);
    }

    #[test]
    fn a_new_leader_waits_until_its_machine_has_executed_what_earlier_ones_proposed() {
        let mut node = Node::new(1, HardState::default(), Vec::new());
        while node.replica.raft().last().index == 1 {
            node.execute();
            node.tick();
        }
        // It starts again, and leads again, with a machine that has executed nothing.
        let raft = node.replica.raft();
        let log = (1..=2).filter_map(|index| raft.entry(index).cloned());
        let mut node = Node::new(1, raft.hard_state(), log.collect());
        let executed = [(); 5].map(|()| {
            node.tick();
            node.execute()
        });
        assert_eq!(
            executed,
            [false, true, false, false, false],
            "a new leader proposes again what is in its log already"
        );
    }
}
