//! The [speculative state](Speculation), and how long the evaluator keeps it.
//!
//! A kept state applies each entry once. It also stops sharing its hot tree nodes with the state
//! machine, so neither has to copy them again. In return, whatever both have changed takes twice
//! the memory until the state is dropped.

use std::time::Duration;

use bytes::Bytes;

use crate::machine::At;
use crate::machine::speculation::{Evaluation, Options, Progress, Speculation};
use crate::node::replica::Replica;
use crate::raft::{Entry, Index, Payload, RoleName, Term};

/// A state that has had no round for this long is dropped.
const IDLE: Duration = Duration::from_millis(100);
/// Besides the changes of unapplied entries, a state may stop sharing about this fraction of the
/// node's memory.
const MEMORY_SHARE: u64 = 64;
/// The upper limit on that memory. Scripts wait while it is freed.
const MAX_UNSHARED: u64 = 64 << 20;
/// A write of a few dozen bytes can copy a leaf of a few KiB.
const UNSHARED_PER_BYTE: u64 = 64;

pub(super) struct State {
    machine: Box<dyn Speculation>,
    /// The term in which this node led when it made the copy. Its log only grows within that term.
    term: Term,
    /// The last entry that the state has applied.
    index: Index,
    command_bytes: u64,
    max_unshared: u64,
    /// Where the state exceeded `max_unshared`. Until the state machine has applied that entry, a
    /// new copy would only repeat the same changes.
    full_at: Option<Index>,
    /// The node's uptime at the end of the last round.
    used: Duration,
}

impl State {
    /// `machine` has applied the log up to `index`.
    pub fn new(
        machine: Box<dyn Speculation>,
        term: Term,
        index: Index,
        memory_limit: Option<u64>,
    ) -> Self {
        Self {
            machine,
            term,
            index,
            command_bytes: 0,
            max_unshared: memory_limit
                .map_or(MAX_UNSHARED, |limit| MAX_UNSHARED.min(limit / MEMORY_SHARE)),
            full_at: None,
            used: Duration::ZERO,
        }
    }

    pub fn index(&self) -> Index {
        self.index
    }

    /// Applies the entries that follow [`index`](Self::index).
    pub fn catch_up(&mut self, entries: &[Entry]) {
        for entry in entries {
            match &entry.payload {
                Payload::Command(command) => self.apply(entry.time_ms, command),
                _ => self.index += 1,
            }
        }
    }

    /// Applies a command as the next entry.
    pub fn apply(&mut self, time_ms: u64, command: &Bytes) {
        let at = self.next(time_ms);
        self.machine.apply(at, command);
        self.count(command);
    }

    /// Evaluates a command for the next entry.
    pub fn evaluate(&mut self, time_ms: u64, command: &Bytes, options: Options) -> Evaluation {
        let at = self.next(time_ms);
        let evaluation = self.machine.evaluate(at, command, options);
        if evaluation.progress == Progress::Applied {
            self.count(&evaluation.commands[0]);
        }
        evaluation
    }

    fn next(&self, time_ms: u64) -> At {
        At { index: self.index + 1, time_ms }
    }

    fn count(&mut self, command: &Bytes) {
        self.index += 1;
        self.command_bytes += command.len() as u64;
    }

    pub fn end_round(&mut self, now: Duration) {
        self.used = now;
        if self.command_bytes * UNSHARED_PER_BYTE + self.machine.changed_bytes() > self.max_unshared
        {
            self.full_at.get_or_insert(self.index);
        }
    }

    /// Whether the state is still valid, and worth its memory.
    pub fn should_stay<W>(&self, replica: &Replica<W>, now: Duration) -> bool {
        let raft = replica.raft();
        let applied = raft.applied_index();
        let is_valid = raft.role() == RoleName::Leader && raft.term() == self.term;
        let is_idle = applied >= self.index && now > self.used + IDLE;
        is_valid
            && !is_idle
            && self.full_at.is_none_or(|index| applied < index)
            // A defragmentation cannot move shared memory.
            && replica.defragmentation_effort().is_none()
            // A new copy would have fewer entries to apply. The entries that this state lacks may
            // also have freed much memory, as `FLUSHALL` does.
            && applied <= self.index
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Kv, Limits, Op};
    use crate::machine::speculation::Copied;
    use crate::node::replica::apply_batch::ApplyBudget;
    use crate::node::replica::output::ReadyFilter;
    use crate::node::replica::tests::leader;

    type Leader = Replica<&'static str>;

    /// A state that has applied a put of this length, which its leader has only logged.
    fn ahead_by(len: usize) -> (Leader, State) {
        let mut replica = leader();
        let last = replica.raft().last();
        let machine = Box::new(Copied(Kv::new(Limits::default())));
        let mut state = State::new(machine, last.term, last.index, Some(1 << 30));
        let put = Command::Execute {
            session: 1,
            seq: 1,
            lowest_unanswered: 1,
            op: Op::Put { key: "k".into(), value: vec![0; len].into() },
        };
        let command = put.to_bytes();
        state.apply(0, &command);
        state.end_round(Duration::ZERO);
        replica.propose_internal(command).unwrap();
        (replica, state)
    }

    fn apply_all(replica: &mut Leader) {
        while let Some(write) = replica.output(ReadyFilter::WRITE).write {
            replica.durable(write.id);
        }
        let _ = replica.output(ReadyFilter::work(ApplyBudget::EVERYTHING));
        replica.applied(replica.applying(), None);
    }

    #[test]
    fn an_idle_or_diverged_state_is_dropped_once_its_entries_are_applied() {
        for (len, now, is_kept) in [(1, IDLE, true), (1, 2 * IDLE, false), (1 << 19, IDLE, false)] {
            let (mut replica, state) = ahead_by(len);
            assert!(state.should_stay(&replica, now), "writes would be repeated");
            apply_all(&mut replica);
            assert_eq!(state.should_stay(&replica, now), is_kept, "{len} {now:?}");
        }
    }

    #[test]
    fn a_state_is_dropped_once_the_state_machine_has_passed_it() {
        let (mut replica, state) = ahead_by(1);
        replica.propose_internal(Command::Expire.to_bytes()).unwrap();
        assert!(state.should_stay(&replica, IDLE));
        apply_all(&mut replica);
        assert!(!state.should_stay(&replica, IDLE));
    }

    #[test]
    fn a_speculative_state_does_not_outlast_its_term() {
        let (replica, mut state) = ahead_by(1);
        state.term -= 1;
        assert!(!state.should_stay(&replica, IDLE));
    }
}
