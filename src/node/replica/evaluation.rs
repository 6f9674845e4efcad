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
//! A command without effects becomes a read with a prepared reply. It waits until a quorum has
//! confirmed the leadership and the entries that it saw are applied, and fails if the term ends.
//!
//! A [`FairQueue`] chooses among the users who are not [paused](super::turns).

use std::collections::VecDeque;
use std::time::Duration;

use bytes::Bytes;

use super::Replica;
use super::admission::{Admission, Source};
use super::apply_batch::Prepared;
use super::output::End;
use crate::machine::StateMachine;
use crate::memory::{Claim, Pool, Purpose};
use crate::raft::{Entry, EntryId, Index, RoleName, Term};
use crate::util::fair_queue::{FairQueue, User, user_of};
use crate::wire::client::UnknownCause;

/// Limits the number of small commands too.
const OVERHEAD: usize = 8 << 10;
/// A round that takes longer loses its reservation, so that other commands go on. The longest
/// script must fit: it would be repeated for as long as other commands arrive.
const MAX_ROUND_MS: u64 = 20_000;
/// After this time, a round admits the commands that commute with it.
const LONG_ROUND_MS: u64 = 100;
/// A queued command is dropped this long after its deadline, even between two rounds.
const MAX_LATE_MS: u64 = 3500;
/// A command that takes longer is slow. Users whose turn costs less share a round.
const SLOW: Duration = Duration::from_millis(100);
/// After this time a round takes no further command, because other writes wait for it.
const ROUND_TIME: Duration = Duration::from_millis(20);
/// The same while several users are active.
const SHARED_ROUND_TIME: Duration = Duration::from_millis(1);

#[derive(Debug)]
struct Queued<W> {
    number: u64,
    command: Bytes,
    /// In ticks.
    deadline: u64,
    waiter: W,
    claim: Claim,
}

#[derive(Debug)]
pub(super) struct Evaluations<W> {
    pub(super) is_needed: fn(&[u8]) -> bool,
    pub(super) commutes: fn(&[u8], u32) -> bool,
    queue: FairQueue<Queued<W>>,
    memory: Pool,
    arrived: u64,
    /// The tick at which the current round loses its reservation.
    reserved_until: Option<u64>,
    round_began_ms: u64,
    /// The entry that the current round's results may follow.
    base: EntryId,
}

/// What a round starts from.
#[derive(Debug)]
pub struct Round {
    /// The entries that the speculative state has yet to apply.
    pub(crate) unapplied: Vec<Entry>,
    pub(crate) commands: Vec<(u64, Bytes)>,
    /// The commands that enter the log just before the round's last result.
    pub(crate) parts: Vec<Bytes>,
    pub(crate) term: Term,
    pub(crate) last: EntryId,
    pub(crate) time_ms: u64,
    /// The time until the first deadline of the commands.
    pub(crate) time_left: Duration,
    /// After this time the round takes no further command.
    pub(crate) max_time: Duration,
    /// The pool for the replies that bypass the log.
    pub(crate) memory: Pool,
}

/// What an evaluated command has become.
pub(crate) enum Verdict {
    /// This command is logged, and the client gets its reply.
    Write(Bytes),
    Read {
        reply: Prepared,
        /// A command to log first, on which the reply depends.
        after: Option<Bytes>,
    },
}

impl<W> Evaluations<W> {
    pub fn of<S: StateMachine>(memory: &Pool) -> Self {
        Self {
            memory: memory.clone(),
            is_needed: S::needs_evaluation,
            commutes: S::commutes_with_evaluation,
            ..Self::default()
        }
    }

    pub fn is_needed_for(&self, command: &[u8]) -> bool {
        (self.is_needed)(command)
    }

    pub fn is_reserved(&self) -> bool {
        self.reserved_until.is_some()
    }

    /// Takes the user's oldest command if it meets the condition.
    fn pop_if(&mut self, user: User, is_due: impl FnOnce(&Queued<W>) -> bool) -> Option<Queued<W>> {
        self.queue.edit(user, |requests| requests.pop_front_if(|request| is_due(request)))
    }

    /// Takes the newest command of the user with the most bytes, while the pool is exceeded. The
    /// only queued command stays, or a script above the pool's limit could never run.
    fn pop_excess(&mut self) -> Option<W> {
        if !self.memory.is_exceeded() || self.queue.len() <= 1 {
            return None;
        }
        let user = self.queue.largest(|request| request.claim.amount())?;
        Some(self.queue.edit(user, VecDeque::pop_back)?.waiter)
    }
}

impl<W> Default for Evaluations<W> {
    fn default() -> Self {
        Self {
            is_needed: |_| false,
            commutes: |_, _| false,
            queue: FairQueue::default(),
            memory: Pool::of(Purpose::QueuedScripts),
            arrived: 0,
            reserved_until: None,
            round_began_ms: 0,
            base: EntryId::ZERO,
        }
    }
}

impl<W> Replica<W> {
    /// Whether a command that needs no evaluation has to wait for the current round.
    pub(super) fn awaits_round(&self, command: &[u8]) -> bool {
        let is_long = self.elapsed_ms() >= self.evaluations.round_began_ms + LONG_ROUND_MS;
        self.evaluations.is_reserved() && !(is_long && self.only_renews(command))
    }

    /// Whether the command is one of those that commute with evaluations, which keep leases alive.
    pub(super) fn only_renews(&self, command: &[u8]) -> bool {
        (self.evaluations.commutes)(command, self.cluster_version())
    }

    /// For how long the current round has run.
    pub(crate) fn round_time(&self) -> Duration {
        let evaluations = &self.evaluations;
        let ms = self.elapsed_ms().saturating_sub(evaluations.round_began_ms);
        Duration::from_millis(if evaluations.is_reserved() { ms } else { 0 })
    }

    /// Notes that a command which did not [wait](Self::awaits_round) was logged after `previous`.
    pub(super) fn note_commuted(&mut self, previous: EntryId, logged: EntryId) {
        let evaluations = &mut self.evaluations;
        if evaluations.is_reserved() && evaluations.base == previous {
            evaluations.base = logged;
        }
    }

    pub(super) fn queue_evaluation(&mut self, command: Bytes, timeout: u64, waiter: W) {
        let user = self.turn_of(&command);
        let evaluations = &mut self.evaluations;
        evaluations.arrived += 1;

        let queued = Queued {
            number: evaluations.arrived,
            claim: evaluations.memory.charge(command.len() + OVERHEAD),
            command,
            deadline: self.ticks + timeout,
            waiter,
        };
        evaluations.queue.edit(user, |requests| requests.push_back(queued));

        while let Some(waiter) = self.evaluations.pop_excess() {
            self.refuse(waiter, End::Busy);
        }
    }

    /// The waiting users who are not paused, in the order of their turns.
    fn ready_users(&self) -> Vec<User> {
        let mut users = self.evaluations.queue.users();
        users.retain(|user| !self.turns.is_paused(*user));
        users
    }

    /// Whether [`begin_round`](Self::begin_round) has anything to do.
    pub(crate) fn awaits_evaluation(&self) -> bool {
        self.may_await_evaluation() && !self.ready_users().is_empty()
    }

    /// Whether a round is due, or becomes due when a user's pause ends.
    pub(crate) fn may_await_evaluation(&self) -> bool {
        !self.evaluations.is_reserved() && !self.evaluations.queue.is_empty()
    }

    fn max_round_ticks(&self) -> u64 {
        MAX_ROUND_MS / self.raft.tick_ms().max(1)
    }

    /// Reserves the end of the log for the queued commands. `applied` is where the speculative
    /// state stands.
    pub(crate) fn begin_round(&mut self, applied: Index) -> Option<Round> {
        let is_ready = self.awaits_evaluation()
            && self.raft.role() == RoleName::Leader
            && !self.awaits_unix_offset();
        if is_ready {
            // No entry may come between an evaluation and its result.
            self.ignore_outage();
        }
        let last = self.raft.last();
        let unapplied = (applied + 1..=last.index).map(|index| self.raft.entry(index).cloned());
        let unapplied = is_ready.then(|| unapplied.collect::<Option<_>>())??;

        self.evaluations.reserved_until = Some(self.ticks + self.max_round_ticks());
        self.evaluations.round_began_ms = self.elapsed_ms();
        self.evaluations.base = last;
        let evaluations = &self.evaluations;

        let mut users = self.ready_users();
        // A round's results are logged together, so a slow command also delays those before it.
        let quick_users = users.partition_point(|user| evaluations.queue.cost(*user) < SLOW);
        users.truncate(quick_users.max(1));

        let queue = &evaluations.queue;
        let queued = || users.iter().flat_map(|user| queue.items(*user));
        let deadline = queued().map(|request| request.deadline).min().unwrap_or(0);
        let ticks_left = deadline.saturating_sub(self.ticks);
        Some(Round {
            unapplied,
            commands: queued().map(|request| (request.number, request.command.clone())).collect(),
            parts: Vec::new(),
            term: self.raft.term(),
            last,
            time_ms: self.raft.time_ms(),
            time_left: Duration::from_millis(ticks_left.saturating_mul(self.raft.tick_ms().max(1))),
            max_time: if self.turns.is_shared() { SHARED_ROUND_TIME } else { ROUND_TIME },
            memory: evaluations.memory.clone(),
        })
    }

    /// Records how long the first commands of a round took.
    pub(crate) fn charge_round(&mut self, round: &Round, times: &[Duration]) {
        for ((_, command), took) in round.commands.iter().zip(times) {
            let user = user_of(command);
            self.evaluations.queue.charge(user, *took);
            self.turns.note_evaluated(user, command.len(), *took);
        }
    }

    /// Logs the results for the first commands of a round, and ends the reservation. Returns
    /// whether all have entered the log at the index and the time of their evaluation.
    pub(crate) fn finish_round(&mut self, round: &Round, results: Vec<Verdict>) -> bool {
        self.evaluations.reserved_until = None;
        // After a pause, `ignore_outage` may log an entry. That entry goes first, because between
        // two results it would move the later one from the index at which its script ran.
        self.ignore_outage();
        let mut last = self.evaluations.base;
        let mut unlogged = results.len();
        // If commands have commuted with the round, only its first result is still valid.
        let (time_ms, valid) =
            if last == round.last { (Some(round.time_ms), results.len()) } else { (None, 1) };

        for ((number, request), verdict) in round.commands.iter().zip(results).take(valid) {
            // Each result assumes that all before it, and nothing else, has entered the log.
            if self.raft.last() != last || self.raft.term() != round.term {
                break;
            }
            let is_next = |first: &Queued<W>| first.number == *number;
            let mut pop = |user| self.evaluations.pop_if(user, is_next);
            let Some(queued) = pop(user_of(request)).or_else(|| pop(None)) else {
                break;
            };

            let timeout = queued.deadline.saturating_sub(self.ticks).max(1);
            let parts = if unlogged == 1 { &round.parts[..] } else { &[] };
            let logged = match verdict {
                Verdict::Write(command) => {
                    self.submit_at(parts, command, time_ms, timeout, queued.waiter)
                }
                Verdict::Read { reply, after } => {
                    let seen = after.map_or(Some(last), |after| self.log_for_read(after, time_ms));
                    self.answer_after(seen, reply, timeout, queued);
                    seen
                }
            };

            let Some(id) = logged else {
                break;
            };
            last = id;
            unlogged -= 1;
        }

        // Rounds may follow each other without a tick between them. The clients of these commands
        // have given up or sent another copy.
        let late = MAX_LATE_MS / self.raft.tick_ms().max(1);
        self.refuse_due_by(self.ticks.saturating_sub(late), End::Busy);
        self.release_held();
        self.propose_timed();

        unlogged == 0 && time_ms.is_some()
    }

    fn log_for_read(&mut self, command: Bytes, time_ms: Option<u64>) -> Option<EntryId> {
        if self.admission(&command, Source::Local) != Admission::Log {
            return None;
        }
        let bytes = command.len();
        let id = self.raft.propose_at(command, time_ms).ok()?;
        self.disk_health.note_proposal(bytes);
        Some(id)
    }

    /// Turns a command into a read. `seen` is the last entry on which its reply depends; `None` if
    /// that was refused.
    fn answer_after(
        &mut self,
        seen: Option<EntryId>,
        reply: Prepared,
        timeout: u64,
        queued: Queued<W>,
    ) {
        let Some(seen) = seen else {
            self.refuse(queued.waiter, End::Busy);
            return;
        };
        if let Some(id) = self.begin_read(queued.command, timeout, queued.waiter) {
            self.reads.prepare(id, seen.index, reply);
        }
    }

    /// Refuses the queued commands that are overdue, or all if this node does not lead.
    pub(super) fn expire_evaluations(&mut self) {
        let now = self.ticks;
        let leads = self.raft.role() == RoleName::Leader && !self.stopped;
        self.evaluations.reserved_until.take_if(|until| !leads || *until <= now);

        let end = if leads {
            End::Busy
        } else if self.stopped {
            End::Unknown(UnknownCause::ShuttingDown)
        } else {
            self.not_leader()
        };

        // A command that outlasts its deadline in a round would never finish if it were dropped.
        if !self.evaluations.is_reserved() {
            self.refuse_due_by(if leads { now } else { u64::MAX }, end);
        }
    }

    /// Refuses the commands at the front of each queue whose deadline is no later than `tick`.
    fn refuse_due_by(&mut self, tick: u64, end: End) {
        for user in self.evaluations.queue.users() {
            while let Some(late) = self.evaluations.pop_if(user, |request| request.deadline <= tick)
            {
                self.refuse(late.waiter, end);
            }
        }
    }
}

#[cfg(test)]
mod tests;
