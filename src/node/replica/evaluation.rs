//! Queues the commands that the leader must [evaluate](StateMachine::evaluate) before it logs them.
//!
//! An evaluation is valid only for the state at the end of the log, and for one cluster time. So
//! while a round runs, the end of the log is *reserved*: other commands are held, and the results
//! are appended with the time at which the round began. Rounds therefore never conflict, however
//! contended their keys are. If the log has changed all the same, the round is repeated.
//!
//! A long round admits the commands that [commute](StateMachine::commutes_with_evaluation) with it,
//! so that leases are renewed. Only its first result is then logged: those commands may have ended
//! its session, and the later results assume that it is executed.
//!
//! Each user has a queue, and [`Turns`] chooses among them.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use super::output::End;
use super::turns::{Turns, User, user_of};
use crate::machine::StateMachine;
use crate::memory::{Claim, Pool, Purpose};
use crate::raft::{Entry, EntryId, Index, RoleName, Term};
use crate::wire::client::Doubt;

/// Limits the number of small commands too.
const OVERHEAD: usize = 8 << 10;
/// A round that takes longer loses its reservation, so that other commands go on. The longest
/// script must fit: it would be repeated for as long as other commands arrive.
const MAX_ROUND_MS: u64 = 20_000;
/// After this time, a round admits the commands that commute with it.
const LONG_ROUND_MS: u64 = 100;
/// A queued command is dropped this long after its deadline, even between two rounds.
const MAX_LATE_MS: u64 = 3500;

/// One user's commands.
#[derive(Debug)]
struct Queue<W> {
    /// In arrival order, each with its number and its deadline in ticks. Never empty.
    commands: VecDeque<(u64, Bytes, u64, W)>,
    bytes: usize,
}

#[derive(Debug)]
pub(super) struct Evaluations<W> {
    is_needed: fn(&[u8]) -> bool,
    commutes: fn(&[u8], u32) -> bool,
    queues: BTreeMap<User, Queue<W>>,
    /// The bytes of all queues.
    memory: Claim,
    arrived: u64,
    turns: Turns,
    /// The tick at which the current round loses its reservation.
    reserved_until: Option<u64>,
    round_began_ms: u64,
    /// The entry that the current round's results may follow.
    base: EntryId,
}

/// What a round starts from.
#[derive(Debug)]
pub struct Round {
    /// The entries that the copy of the state machine has yet to apply.
    pub(crate) unapplied: Vec<Entry>,
    pub(crate) commands: Vec<(u64, Bytes)>,
    /// The commands that enter the log just before the round's last result.
    pub(crate) parts: Vec<Bytes>,
    term: Term,
    pub(crate) last: EntryId,
    pub(crate) time_ms: u64,
}

impl<W> Evaluations<W> {
    pub fn of<S: StateMachine>(memory: &Pool) -> Self {
        Self {
            memory: memory.charge(0),
            is_needed: S::needs_evaluation,
            commutes: S::commutes_with_evaluation,
            ..Self::default()
        }
    }

    pub fn is_reserved(&self) -> bool {
        self.reserved_until.is_some()
    }

    /// Notes a command that needs no evaluation, but has to wait.
    pub fn note_held(&mut self, command: &[u8]) {
        if self.is_reserved() {
            self.turns.note_waiting(user_of(command));
        }
    }

    /// Takes the user's oldest command if its number and deadline meet the condition. Returns its
    /// deadline and waiter.
    fn pop_if(&mut self, user: User, is_due: impl FnOnce(u64, u64) -> bool) -> Option<(u64, W)> {
        let commands = &mut self.queues.get_mut(&user)?.commands;
        let (_, command, deadline, waiter) = commands.pop_front_if(|it| is_due(it.0, it.2))?;
        self.release(user, &command);
        Some((deadline, waiter))
    }

    /// Takes the newest command of the user with the most bytes, while the pool is exceeded. The
    /// only queued command stays, or a script above the pool's limit could never run.
    fn pop_excess(&mut self) -> Option<W> {
        let count = || {
            self.queues
                .values()
                .map(|it| it.commands.len())
                .sum::<usize>()
        };
        let has_excess = self.memory.pool().is_exceeded() && count() > 1;
        let queues = has_excess.then_some(&mut self.queues)?;
        let (&user, queue) = queues.iter_mut().max_by_key(|(_, queue)| queue.bytes)?;
        let (_, command, _, waiter) = queue.commands.pop_back()?;
        self.release(user, &command);
        Some(waiter)
    }

    /// Accounts for a command that has left its queue.
    fn release(&mut self, user: User, command: &Bytes) {
        let queue = self.queues.get_mut(&user).expect("the user has a queue");
        queue.bytes -= command.len() + OVERHEAD;
        (self.memory).resize(self.memory.amount() - command.len() - OVERHEAD);
        if queue.commands.is_empty() {
            self.queues.remove(&user);
        }
    }
}

impl<W> Default for Evaluations<W> {
    fn default() -> Self {
        Self {
            is_needed: |_| false,
            commutes: |_, _| false,
            queues: BTreeMap::new(),
            memory: Pool::of(Purpose::QueuedScripts).charge(0),
            arrived: 0,
            turns: Turns::default(),
            reserved_until: None,
            round_began_ms: 0,
            base: EntryId::ZERO,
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

    /// Whether a command that needs no evaluation has to wait for the current round.
    pub(super) fn awaits_round(&self, command: &[u8]) -> bool {
        let all = &self.evaluations;
        let is_long = self.elapsed_ms() >= all.round_began_ms + LONG_ROUND_MS;
        all.is_reserved() && !(is_long && (all.commutes)(command, self.level()))
    }

    /// Notes that a command which did not [wait](Self::awaits_round) was logged after `previous`.
    pub(super) fn note_commuted(&mut self, previous: EntryId, logged: EntryId) {
        let all = &mut self.evaluations;
        if all.is_reserved() && all.base == previous {
            all.base = logged;
        }
    }

    pub(super) fn queue_evaluation(&mut self, command: Bytes, timeout: u64, waiter: W) {
        let busy = self.is_forking().then_some(End::Busy);
        if let Some(end) = self.check_version(&command).err().or(busy) {
            self.refuse(waiter, end);
            return;
        }
        let (all, user) = (&mut self.evaluations, user_of(&command));
        let queue = all.queues.entry(user).or_insert_with(|| Queue {
            commands: VecDeque::new(),
            bytes: 0,
        });
        queue.bytes += command.len() + OVERHEAD;
        (all.memory).resize(all.memory.amount() + command.len() + OVERHEAD);
        all.arrived += 1;
        all.turns.note_waiting(user);
        let deadline = self.ticks + timeout;
        queue
            .commands
            .push_back((all.arrived, command, deadline, waiter));
        while let Some(waiter) = self.evaluations.pop_excess() {
            self.refuse(waiter, End::Busy);
        }
    }

    /// Whether [`begin_round`](Self::begin_round) has anything to do.
    pub(crate) fn awaits_evaluation(&self) -> bool {
        let all = &self.evaluations;
        !all.is_reserved() && all.queues.keys().any(|user| !all.turns.is_paused(*user))
    }

    /// Whether a round may become due without a further command, because a user's pause ends.
    pub(crate) fn may_await_evaluation(&self) -> bool {
        !self.evaluations.queues.is_empty() || self.evaluations.turns.has_paused_users()
    }

    fn max_round_ticks(&self) -> u64 {
        MAX_ROUND_MS / self.raft.tick_ms().max(1)
    }

    /// Reserves the end of the log for the queued commands. `applied` is where the copy of the
    /// state machine stands.
    pub(crate) fn begin_round(&mut self, applied: Index) -> Option<Round> {
        let is_ready = self.awaits_evaluation()
            && self.raft.role() == RoleName::Leader
            && !self.awaits_unix_offset();
        let last = self.raft.last();
        let unapplied = (applied + 1..=last.index).map(|index| self.raft.entry(index).cloned());
        let unapplied = is_ready.then(|| unapplied.collect::<Option<_>>())??;
        self.evaluations.reserved_until = Some(self.ticks + self.max_round_ticks());
        self.evaluations.round_began_ms = self.elapsed_ms();
        let all = &mut self.evaluations;
        all.base = last;
        let users = all.turns.begin_round(all.queues.keys().copied().collect());
        let queued = users.iter().flat_map(|user| &all.queues[user].commands);
        Some(Round {
            unapplied,
            commands: queued
                .map(|(number, command, ..)| (*number, command.clone()))
                .collect(),
            parts: Vec::new(),
            term: self.raft.term(),
            last,
            time_ms: self.raft.time_ms(),
        })
    }

    /// Records how long the first commands of a round took.
    pub(crate) fn charge_round(&mut self, round: &Round, times: &[Duration]) {
        let now_ms = self.elapsed_ms();
        for ((_, command), took) in round.commands.iter().zip(times) {
            self.evaluations
                .turns
                .charge(user_of(command), *took, now_ms);
        }
    }

    /// Logs the results for the first commands of a round, and ends the reservation.
    pub(crate) fn finish_round(&mut self, round: &Round, results: Vec<Bytes>) {
        self.evaluations.reserved_until = None;
        let (mut last, mut left) = (self.evaluations.base, results.len());
        let (time_ms, valid) = match last == round.last {
            true => (Some(round.time_ms), results.len()),
            false => (None, 1),
        };
        for ((number, request), command) in round.commands.iter().zip(results).take(valid) {
            // Each result assumes that all before it, and nothing else, has entered the log.
            if self.raft.last() != last || self.raft.term() != round.term {
                break;
            }
            let is_next = |first, _| first == *number;
            let Some((deadline, waiter)) = self.evaluations.pop_if(user_of(request), is_next)
            else {
                break;
            };
            let timeout = deadline.saturating_sub(self.ticks).max(1);
            left -= 1;
            let parts = if left == 0 { &round.parts[..] } else { &[] };
            let Some(id) = self.submit_at(parts, command, time_ms, timeout, waiter) else {
                break;
            };
            last = id;
        }
        // Rounds may follow each other without a tick between them. The clients of these commands
        // have given up or sent another copy.
        let late = MAX_LATE_MS / self.raft.tick_ms().max(1);
        self.refuse_due_by(self.ticks.saturating_sub(late), End::Busy);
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
        self.evaluations.turns.tick(self.elapsed_ms());
        // A command that outlasts its deadline in a round would never finish if it were dropped.
        if !self.evaluations.is_reserved() {
            self.refuse_due_by(if leads { now } else { u64::MAX }, end);
        }
    }

    /// Refuses the commands at the front of each queue whose deadline is no later than `tick`.
    fn refuse_due_by(&mut self, tick: u64, end: End) {
        let users: Vec<User> = self.evaluations.queues.keys().copied().collect();
        for user in users {
            while let Some((_, waiter)) = self.evaluations.pop_if(user, |_, until| until <= tick) {
                self.refuse(waiter, end);
            }
        }
    }
}

#[cfg(test)]
mod tests;
