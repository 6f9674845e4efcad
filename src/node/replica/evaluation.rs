//! Queues the commands that the leader must [evaluate](StateMachine::evaluate) before it logs them.
//!
//! An evaluation is valid only for the state at the end of the log, and for one cluster time. So
//! while a round runs, the end of the log is *reserved*: other commands are held, and the results
//! are appended with the time at which the round began. Rounds therefore never conflict, however
//! contended their keys are. If the log has changed all the same, the round is repeated.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::machine::StateMachine;
use crate::raft::{Entry, EntryId, Index, RoleName, Term};
use crate::wire::client::Doubt;

/// The bytes of commands that may wait for their evaluation.
const MAX_QUEUED: usize = 36 << 20;
/// Limits the number of small commands too.
const OVERHEAD: usize = 8 << 10;
/// A round that takes longer loses its reservation, so that other commands go on.
const MAX_ROUND_MS: u64 = 3500;

#[derive(Debug)]
pub(super) struct Evaluations<W> {
    is_needed: fn(&[u8]) -> bool,
    /// In arrival order, each with its number and its deadline in ticks.
    queue: VecDeque<(u64, Bytes, u64, W)>,
    bytes: usize,
    arrived: u64,
    /// The tick at which the current round loses its reservation.
    reserved_until: Option<u64>,
}

/// What a round starts from.
#[derive(Debug)]
pub struct Round {
    /// The entries that the copy of the state machine has yet to apply.
    pub(crate) unapplied: Vec<Entry>,
    pub(crate) commands: Vec<(u64, Bytes)>,
    term: Term,
    pub(crate) last: EntryId,
    pub(crate) time_ms: u64,
}

impl<W> Evaluations<W> {
    pub fn of<S: StateMachine>() -> Self {
        Self {
            is_needed: S::needs_evaluation,
            ..Self::default()
        }
    }

    pub fn is_reserved(&self) -> bool {
        self.reserved_until.is_some()
    }

    fn pop_if(&mut self, is_due: impl FnOnce(u64, u64) -> bool) -> Option<(u64, W)> {
        let (_, command, deadline, waiter) = self.queue.pop_front_if(|it| is_due(it.0, it.2))?;
        self.bytes -= command.len() + OVERHEAD;
        Some((deadline, waiter))
    }
}

impl<W> Default for Evaluations<W> {
    fn default() -> Self {
        Self {
            is_needed: |_| false,
            queue: VecDeque::new(),
            bytes: 0,
            arrived: 0,
            reserved_until: None,
        }
    }
}

impl<W> Replica<W> {
    /// Whether this node leads, and must evaluate the command before it logs it.
    pub(super) fn must_evaluate(&self, command: &[u8]) -> bool {
        (self.evaluations.is_needed)(command)
            && self.raft.role() == RoleName::Leader
            && !self.stopped
    }

    pub(super) fn queue_evaluation(&mut self, command: Bytes, timeout: u64, waiter: W) {
        let bytes = self.evaluations.bytes + command.len() + OVERHEAD;
        let is_busy = bytes > MAX_QUEUED || self.is_forking();
        if let Some(end) = self
            .check_version(&command)
            .err()
            .or(is_busy.then_some(End::Busy))
        {
            self.refuse(waiter, end);
            return;
        }
        let all = &mut self.evaluations;
        (all.bytes, all.arrived) = (bytes, all.arrived + 1);
        all.queue
            .push_back((all.arrived, command, self.ticks + timeout, waiter));
    }

    /// Whether [`begin_round`](Self::begin_round) has anything to do.
    pub(crate) fn awaits_evaluation(&self) -> bool {
        !self.evaluations.queue.is_empty() && !self.evaluations.is_reserved()
    }

    /// Reserves the end of the log for the queued commands. `applied` is where the copy of the
    /// state machine stands.
    pub(crate) fn begin_round(&mut self, applied: Index) -> Option<Round> {
        let is_ready = self.awaits_evaluation() && self.raft.role() == RoleName::Leader;
        let last = self.raft.last();
        let unapplied = (applied + 1..=last.index).map(|index| self.raft.entry(index).cloned());
        let unapplied = is_ready.then(|| unapplied.collect::<Option<_>>())??;
        self.evaluations.reserved_until =
            Some(self.ticks + MAX_ROUND_MS / self.raft.tick_ms().max(1));
        let queued = self.evaluations.queue.iter();
        Some(Round {
            unapplied,
            commands: queued
                .map(|(number, command, ..)| (*number, command.clone()))
                .collect(),
            term: self.raft.term(),
            last,
            time_ms: self.raft.time_ms(),
        })
    }

    /// Logs the results for the first commands of a round, and ends the reservation.
    pub(crate) fn finish_round(&mut self, round: &Round, results: Vec<Bytes>) {
        self.evaluations.reserved_until = None;
        let mut last = round.last;
        for ((number, _), command) in round.commands.iter().zip(results) {
            // Each result assumes that all before it, and nothing else, has entered the log.
            if self.raft.last() != last || self.raft.term() != round.term {
                break;
            }
            let Some((deadline, waiter)) = self.evaluations.pop_if(|first, _| first == *number)
            else {
                break;
            };
            let timeout = deadline.saturating_sub(self.ticks).max(1);
            let Some(id) = self.submit_at(command, Some(round.time_ms), timeout, waiter) else {
                break;
            };
            last = id;
        }
        self.release_held();
        self.propose_timed();
    }

    /// Refuses the queued commands that are overdue, or all if this node does not lead.
    pub(super) fn expire_evaluations(&mut self) {
        let (now, leads) = (
            self.ticks,
            self.raft.role() == RoleName::Leader && !self.stopped,
        );
        self.evaluations
            .reserved_until
            .take_if(|until| !leads || *until <= now);
        let end = match leads {
            true => End::Busy,
            false if self.stopped => End::Unknown(Doubt::ShuttingDown),
            false => self.not_leader(),
        };
        // A command that outlasts its deadline in a round would never finish if it were dropped.
        let is_running = self.evaluations.is_reserved();
        while let Some((_, waiter)) = self
            .evaluations
            .pop_if(|_, until| !leads || until <= now && !is_running)
        {
            self.refuse(waiter, end);
        }
    }
}
