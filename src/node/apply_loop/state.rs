//! The state machine and its lock.

use bytes::Bytes;

use super::applier::Applier;
use crate::machine::{Gate, StateMachine};
use crate::net::{Asked, Replies};
use crate::node::outcome::{Waiter, reply};
use crate::node::replica::apply_batch::{ApplyBatch, ApplyBudget, ReadyReads};
use crate::node::runtime::sync::Mutex;
use crate::raft::{EntryId, Index, Payload, SnapshotMeta};
use crate::users::Users;

/// The state machine, and what other threads may learn of it without waiting for it.
pub(crate) struct ApplyState<S: StateMachine> {
    /// The state machine under its lock: the thread that holds the lock executes committed entries.
    pub(super) machine: Mutex<Machine<S>>,
    /// A copy of the machine's gauges, made after its last batch. A status shows the copy, because
    /// the machine's lock may be held for long and a status must not wait for it.
    pub(super) gauges: Mutex<Vec<(&'static str, u64)>>,
    gate: Gate,
}

impl<S: StateMachine> ApplyState<S> {
    pub fn new(machine: Machine<S>) -> Self {
        Self {
            gauges: Mutex::new(machine.state.gauges()),
            gate: machine.state.gate(),
            machine: Mutex::new(machine),
        }
    }

    /// Says whether the machine can execute a command, and why not.
    pub fn gate(&self) -> &Gate {
        &self.gate
    }

    pub fn gauges(&self) -> Vec<(&'static str, u64)> {
        self.gauges.lock().clone()
    }

    pub fn installing(&self) -> Option<SnapshotMeta> {
        let machine = self.machine.lock();
        machine.taken.as_ref()?.0.install.clone()
    }

    pub fn executed(&self) -> EntryId {
        self.machine.lock().applier.last()
    }

    /// The latest events, and the index up to which they go.
    pub fn latest_events(&self) -> (Index, S::Events) {
        let machine = self.machine.lock();
        (machine.applier.last().index, machine.state.events())
    }

    pub fn with_machine<T>(&self, look: impl FnOnce(&S) -> T) -> T {
        look(&self.machine.lock().state)
    }
}

/// The state machine, and how far it has come in the log.
pub(crate) struct Machine<S: StateMachine> {
    pub(super) state: S,
    pub(super) applier: Applier,
    /// The batch that was taken from the replica and is not executed yet. Threads take and execute
    /// a batch under one lock, so a thread always finds `None`; only the simulator finds a batch.
    pub(super) taken: Option<(ApplyBatch<Waiter<S::Reply>>, ApplyBudget)>,
    pub(super) replies: Replies,
    /// The requests that were answered in this batch, and what they asked for.
    pub(super) asked: Vec<(Asked, Bytes)>,
    /// Whether the last batch took longer than [`PATIENCE`].
    pub(super) slow: bool,
}

impl<S: StateMachine> Machine<S> {
    pub fn new(state: S, applier: Applier) -> Self {
        Self {
            state,
            applier,
            taken: None,
            replies: Replies::new(),
            asked: Vec::new(),
            slow: false,
        }
    }

    pub fn users(&self) -> Users {
        self.state.users()
    }

    /// The command that a leader proposes by itself, and from which cluster time on. A pending fork
    /// comes before anything else, as soon as its level is in force.
    pub(super) fn next_command(&self, fork: Option<Bytes>) -> Option<(u64, Bytes)> {
        match fork {
            Some(fork) => (S::level_of(&fork) <= self.state.level()).then_some((0, fork)),
            None => self.state.due(),
        }
    }

    /// Executes the entries, then answers reads. Returns the reads that were left because the share
    /// was used up.
    pub(super) fn execute(
        &mut self,
        work: ApplyBatch<Waiter<S::Reply>>,
        budget: &ApplyBudget,
    ) -> ReadyReads<Waiter<S::Reply>> {
        for (entry, waiter) in work.entries {
            if let Some(result) = self.applier.execute(&mut self.state, &entry)
                && let Some(waiter) = waiter
            {
                if let (Some(asked), Payload::Command(command)) = (waiter.asked(), entry.payload) {
                    self.asked.push((asked, command));
                }
                reply::<S>(waiter, result, &mut self.replies);
            }
        }
        let mut reads = work.reads;
        if !reads.large.is_empty() {
            // The replies to writes leave now: to gather the large answers may take long.
            self.replies.flush();
        }
        let (replies, asked) = (&mut self.replies, &mut self.asked);
        reads.answer(
            &self.state,
            work.now_ms,
            budget,
            |(waiter, query), answer| {
                asked.extend(waiter.asked().map(|asked| (asked, query)));
                reply::<S>(waiter, answer, replies);
            },
        );
        reads
    }
}

/// A copy of the state, and what it stands for. The copy is made in O(1) between two commands.
pub(crate) struct StateCopy<S: StateMachine> {
    pub meta: SnapshotMeta,
    pub state: S::Snapshot,
}
