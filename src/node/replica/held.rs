//! Holds commands of remote clients until the log can take them. A refusal would make a client
//! send its command again and again.

use bytes::Bytes;

use super::Replica;
use super::output::End;
use crate::memory::plan::UNSYNCED_LOG;
use crate::memory::pressure::Pressure;
use crate::memory::{Claim, Pool};
use crate::raft::RoleName;
use crate::wire::client::Doubt;

/// Limits the number of small commands too, since each tick and each write looks at all.
const HELD_OVERHEAD: usize = 8 << 10;

/// How long a command that waits for its user's slow commands keeps its place without a waiter.
const RETRY_WAIT_MS: u64 = 2000;

/// Commands in arrival order.
#[derive(Debug)]
pub(super) struct Held<W> {
    commands: Vec<Waiting<W>>,
    memory: Pool,
}

#[derive(Debug)]
struct Waiting<W> {
    command: Bytes,
    /// In ticks.
    deadline: u64,
    /// `None` between two attempts of the client.
    waiter: Option<W>,
    claim: Claim,
}

impl<W> Held<W> {
    pub fn new(memory: &Pool) -> Self {
        Self {
            commands: Vec::new(),
            memory: memory.clone(),
        }
    }
}

impl<W> Replica<W> {
    /// As [`submit`](Self::submit), for a client that retries. A retry waits for the entry of its
    /// first copy. A command is held during compaction, during an evaluation, while the leader's
    /// disk is behind, behind its user's [slow commands](super::slow_commands), and until a new
    /// leader has set the Unix clock.
    pub(crate) fn submit_or_hold(&mut self, command: Bytes, timeout: u64, waiter: W) {
        let is_earlier_copy = |it: &&mut Waiting<W>| it.waiter.is_none() && it.command == command;
        if self.slow_commands.must_wait(&command)
            && let Some(place) = self.held.commands.iter_mut().find(is_earlier_copy)
        {
            (place.deadline, place.waiter) = (self.ticks + timeout, Some(waiter));
            return;
        }
        self.admit_or_hold(command, timeout, waiter, None);
    }

    /// A command that was held before brings its `claim`, so that a full pool cannot refuse it.
    fn admit_or_hold(&mut self, command: Bytes, timeout: u64, waiter: W, claim: Option<Claim>) {
        if self.must_evaluate(&command) {
            return self.queue_evaluation(command, timeout, waiter);
        }
        let in_progress = self.retries.find(&self.raft, self.applying, &command);
        if let Some(id) = in_progress.filter(|_| !self.stopped) {
            let earlier = self.writes.add(id, self.ticks + timeout, waiter);
            let superseded = End::Unknown(Doubt::Timeout);
            self.ended
                .extend(earlier.map(|waiter| (waiter, superseded)));
            return;
        }
        let is_behind = || self.slow_commands.must_wait(&command).then_some(End::Busy);
        let Some(refusal) = self.obstacle(&command).or_else(is_behind) else {
            let previous = self.raft.last();
            if let Some(id) = self.submit(command.clone(), timeout, waiter) {
                self.note_commuted(previous, id);
                self.slow_commands.note_logged(id.index, &command);
            }
            return;
        };
        self.evaluations.note_held(&command);
        if self.slow_commands.must_wait(&command) {
            self.slow_commands.note_waiting(&command);
        }
        match claim.or_else(|| self.held.memory.claim(command.len() + HELD_OVERHEAD)) {
            Some(claim) => self.held.commands.push(Waiting {
                command,
                deadline: self.ticks + timeout,
                waiter: Some(waiter),
                claim,
            }),
            None => drop(self.refuse(waiter, refusal)),
        }
    }

    /// If the command has to wait, its answer in case it cannot.
    fn obstacle(&self, command: &[u8]) -> Option<End> {
        if self.stopped || self.disk_health.is_full() {
            None
        } else if self.resources.delays(command) {
            Some(End::NoSpace)
        } else if self.awaits_unix_offset()
            || self.raft.role() == RoleName::Leader
                && self.snapshot_pressure() == Pressure::Critical
        {
            Some(End::Busy)
        } else {
            (self.has_backlog(UNSYNCED_LOG) || self.awaits_round(command)).then_some(End::Busy)
        }
    }

    /// Submits the held commands that need not wait any longer, and refuses those that may not.
    pub(super) fn release_held(&mut self) {
        for mut waiting in std::mem::take(&mut self.held.commands) {
            match (
                waiting.deadline.saturating_sub(self.ticks),
                waiting.waiter.take(),
            ) {
                (0, None) => {}
                (_, None) => self.held.commands.push(waiting),
                // The client waits on as for a command in the log, and its retry keeps this place.
                (0, Some(waiter)) if self.slow_commands.must_wait(&waiting.command) => {
                    self.refuse(waiter, End::Unknown(Doubt::Timeout));
                    waiting.deadline = self.ticks + RETRY_WAIT_MS / self.raft.tick_ms().max(1);
                    self.held.commands.push(waiting);
                }
                (0, Some(waiter)) => {
                    self.refuse(waiter, self.obstacle(&waiting.command).unwrap_or(End::Busy));
                }
                (timeout, Some(waiter)) => {
                    self.admit_or_hold(waiting.command, timeout, waiter, Some(waiting.claim));
                }
            }
        }
    }
}
