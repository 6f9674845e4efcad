//! The state machine and its lock.

use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;

use super::answers::Answers;
use super::applier::Applier;
use super::early::{self, Early};
use super::marker::Observations;
use super::tracker::Tracker;
use crate::machine::{Gate, StateMachine};
use crate::node::metrics::charge::{Meter, Place};
use crate::node::outcome::Waiter;
use crate::node::replica::apply_batch::{
    ApplyBatch, ApplyBudget, ApplyBudgets, ApplyScope, ReadyReads,
};
use crate::node::runtime::stall::Stall;
use crate::node::runtime::sync::Mutex;
use crate::node::shared::Shared;
use crate::node::{auditor, store};
use crate::raft::{Index, LoggedConfiguration, Payload, SnapshotMeta};
use crate::users::Users;

/// After this time, the rest of a batch goes to the `apply` thread. Short commands can do much
/// work, such as filling a large value, so the size of a batch does not bound its time.
const LONGEST_INLINE: Duration = Duration::from_millis(10);

/// The state machine, and what other threads can read without its lock.
pub(crate) struct ApplyState<S: StateMachine> {
    pub(super) machine: Mutex<Machine<S>>,
    /// Copied after each batch, so that a status never waits for the machine lock.
    pub(super) gauges: Mutex<Vec<(&'static str, u64)>>,
    gate: Gate,
    pub is_store: bool,
    pub tracker: Tracker,
    pub(super) early: Early<S::Reply>,
    pub observations: Observations,
    pub event_loop_stall: Stall,
    /// Detects a command that takes long without being declared slow, and so blocks lease renewals.
    pub command_stall: Stall,
    /// Set at each tick of a defragmentation, so that the `apply` thread does a slice of it.
    pub is_slice_due: AtomicBool,
}

impl<S: StateMachine> ApplyState<S> {
    pub fn new(machine: Machine<S>) -> Self {
        Self {
            gauges: Mutex::new(machine.state.gauges()),
            gate: machine.state.gate(),
            is_store: store::of(&machine.state).is_some(),
            machine: Mutex::new(machine),
            tracker: Tracker::default(),
            early: Early::default(),
            observations: Observations::default(),
            event_loop_stall: Stall::default(),
            command_stall: Stall::default(),
            is_slice_due: AtomicBool::new(false),
        }
    }

    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    pub fn gauges(&self) -> Vec<(&'static str, u64)> {
        self.gauges.lock().clone()
    }

    #[cfg(any(test, feature = "unstable"))]
    pub fn installing(&self) -> Option<SnapshotMeta> {
        let machine = self.machine.lock();
        let (batch, _) = machine.taken.as_ref()?;
        batch.install.clone()
    }

    #[cfg(any(test, feature = "unstable"))]
    pub fn executed(&self) -> crate::raft::EntryId {
        self.machine.lock().applier.last()
    }

    /// The latest events, and the index up to which they go.
    pub fn latest_events(&self) -> (Index, S::Events) {
        self.with_position(|machine, index| (index, machine.events()))
    }

    /// Calls `read` with the machine and its applied index.
    pub fn with_position<T>(&self, read: impl FnOnce(&S, Index) -> T) -> T {
        let machine = self.machine.lock();
        read(&machine.state, machine.applier.last().index)
    }

    /// Copies the state. `members` gives the configuration at the applied index, if it is known.
    pub fn copy(
        &self,
        members: impl FnOnce(Index) -> Option<LoggedConfiguration>,
    ) -> Option<StateCopy<S>> {
        let machine = Some(self.machine.lock()).filter(|machine| !machine.is_invalid)?;
        let last = machine.applier.last();
        let meta = SnapshotMeta {
            last,
            time_ms: machine.applier.time_ms(),
            configuration: members(last.index).filter(|logged| !logged.configuration.is_empty())?,
        };
        let state = machine.state.snapshot();
        Some(StateCopy { meta, state })
    }

    pub fn with_machine<T>(&self, read: impl FnOnce(&S) -> T) -> T {
        read(&self.machine.lock().state)
    }

    /// `None` if another thread keeps the machine for longer than `wait`, or a snapshot has replaced
    /// only a part of it.
    pub fn try_with_position<T>(
        &self,
        wait: Duration,
        read: impl FnOnce(&S, Index) -> T,
    ) -> Option<T> {
        // Even a wait of no time would yield the CPU.
        let machine =
            if wait.is_zero() { self.machine.try_lock() } else { self.machine.try_lock_for(wait) };
        let machine = machine.filter(|machine| !machine.is_invalid)?;
        Some(read(&machine.state, machine.applier.last().index))
    }
}

/// The state machine and its position in the log.
pub(crate) struct Machine<S: StateMachine> {
    pub(super) state: S,
    pub(super) applier: Applier,
    /// A batch that is taken but not applied: the rest of a slow one, or any in the simulator.
    pub(super) taken: Option<(ApplyBatch<Waiter<S::Reply>>, ApplyBudget)>,
    pub(super) answers: Answers,
    /// Whether the last batch took too long to apply inline.
    pub(super) slow: bool,
    /// The time spent on each command since the last report to the replica.
    pub(super) apply_times: Vec<(Index, Duration)>,
    /// Set if installing a snapshot has failed. Nothing may use the state until the node stops.
    pub(super) is_invalid: bool,
}

impl<S: StateMachine> Machine<S> {
    pub fn new(state: S, applier: Applier) -> Self {
        Self {
            state,
            applier,
            taken: None,
            answers: Answers::new(),
            slow: false,
            apply_times: Vec::new(),
            is_invalid: false,
        }
    }

    pub fn users(&self) -> Users {
        self.state.users()
    }

    /// The command that a leader proposes by itself, and its cluster time. A pending fork comes
    /// first, as soon as the cluster version allows it.
    pub(super) fn next_command(&self, fork: Option<Bytes>) -> Option<(u64, Bytes)> {
        match fork {
            Some(fork) => (S::level_of(&fork) <= self.state.level()).then_some((0, fork)),
            None => self.state.due(),
        }
    }

    /// Applies the entries, then answers reads. Returns the reads that exceeded the budget. An
    /// inline batch leaves its rest in `taken` once too much time has `elapsed`, or at a slow
    /// command. An entry is audited before its client gets the reply.
    pub(super) fn apply_and_read(
        &mut self,
        shared: &Shared<S>,
        work: ApplyBatch<Waiter<S::Reply>>,
        budget: &ApplyBudget,
        elapsed: impl Fn() -> Duration,
    ) -> ReadyReads<Waiter<S::Reply>> {
        let meter = Meter::begin(shared);
        let place = if work.leads { Place::LeadersLog } else { Place::FollowersLog };
        let mut now = if work.entries.is_empty() { Duration::ZERO } else { elapsed() };
        let mut entries = work.entries.into_iter();
        let is_inline = budget.takes == ApplyScope::Short;
        let mut is_first = true;
        let tracked = shared.execution.tracker.batch();

        while let Some((next, _)) = entries.as_slice().first() {
            let is_slow = matches!(&next.payload, Payload::Command(command) if S::is_slow(command));
            let has_begun = !std::mem::take(&mut is_first);
            let is_overdue = has_begun && now > LONGEST_INLINE;
            if is_inline && (is_slow || is_overdue) {
                let rest = ApplyBatch { install: None, entries: entries.collect(), ..work };
                self.taken = Some((rest, ApplyBudgets::default().own));
                return ReadyReads::default();
            }

            tracked.enter(next.id);
            let Some((entry, waiter)) = entries.next() else {
                break;
            };

            let has_early_replies = is_slow
                && early::begin(shared, &self.state, entry.id.index, entries.as_mut_slice());
            if has_early_replies || is_slow && is_overdue {
                // Send the replies so far, so that their clients do not also wait for this slow
                // command. A client that waits for the reply to a renewal sends no further one, and
                // its lease could expire.
                self.release_replies(shared);
                self.answers.replies.flush();
                now = elapsed();
            }

            let mut apply = || self.applier.apply_entry(&mut self.state, &entry);
            let result = if S::QUICK && !is_slow {
                shared.execution.command_stall.track(apply)
            } else {
                apply()
            };
            if has_early_replies {
                early::end(shared, entries.as_mut_slice());
            }

            if let (Some(result), Payload::Command(command)) = (result, &entry.payload) {
                let before = std::mem::replace(&mut now, elapsed());
                meter.charge(place, command, now - before);
                self.apply_times.push((entry.id.index, now - before));

                let records = self.state.take_audit_records();
                if !records.is_empty() {
                    auditor::applied(shared, &entry, waiter.as_ref(), records);
                }
                if let Some(garbage) = self.state.take_garbage() {
                    // If the thread cannot start, this thread frees the garbage.
                    let _ = std::thread::Builder::new().name("free".into()).spawn(|| drop(garbage));
                }
                if let (Some(waiter), Payload::Command(command)) = (waiter, entry.payload) {
                    self.answers.hold::<S>(waiter, command, result);
                }
                if self.answers.is_full() {
                    self.release_replies(shared);
                }
            }
        }

        // A read that kills the node must not be blamed on the last entry.
        drop(tracked);

        let mut reads = work.reads;
        if !reads.is_empty() && self.answers.has_held() {
            self.release_replies(shared);
        }
        if !reads.large.is_empty() {
            // Write replies must not wait for large reads.
            self.answers.replies.flush();
        }
        let answers = &mut self.answers;
        let ran = |query: &Bytes, took| meter.charge(Place::State, query, took);
        reads.answer(&self.state, work.now_ms, budget, elapsed, ran, |waiter, query, answer| {
            answers.add::<S>(waiter, query, answer)
        });
        reads
    }

    /// Publishes the gauges before it queues the held replies, so that a client which has the reply
    /// to a write finds that write in the statistics.
    fn release_replies(&mut self, shared: &Shared<S>) {
        let mut gauges = self.state.gauges();
        gauges.extend(self.state.counters());
        *shared.execution.gauges.lock() = gauges;
        self.answers.release();
    }

    /// Copies the gauges, users, index offset and checkpoint to `shared`, so that other threads can
    /// read them without waiting for a batch. Call after each batch, or the copies stay outdated.
    pub(super) fn publish(&mut self, shared: &Shared<S>) {
        // Publishing the users closes a removed user's connections, which would lose held replies.
        self.release_replies(shared);

        let (state, last) = (&mut self.state, self.applier.last());
        shared.known_users.set_applied(last, state.users());
        shared.lineage.note_index_offset(last.index, state.index_offset());
        if let Some(checkpoint) = state.take_checkpoint() {
            shared.verification.put(checkpoint);
        }
    }
}

/// A copy of the state for a snapshot, made in O(1) between two commands.
pub(crate) struct StateCopy<S: StateMachine> {
    pub meta: SnapshotMeta,
    pub state: S::Snapshot,
}
