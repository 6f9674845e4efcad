//! Holds commands of remote clients until the disk can take them. A refusal would make a client
//! send its command again and again.

use bytes::Bytes;

use super::Replica;
use super::memory_pressure::Pressure;
use super::output::End;
use crate::raft::RoleName;
use crate::wire::client::Doubt;

/// Commands are held while this many bytes wait for the leader's disk. The next write takes them
/// all, and needs two more copies.
const BACKLOG: usize = 16 << 20;

/// The bytes of commands that may be held: all large ones that a node admits.
const MAX_HELD: usize = 36 << 20;

/// Limits the number of small commands too, since each tick and each write looks at all.
const HELD_OVERHEAD: usize = 8 << 10;

/// Commands in arrival order, each with its deadline in ticks.
#[derive(Debug)]
pub(super) struct Held<W> {
    commands: Vec<(Bytes, u64, W)>,
    bytes: usize,
}

impl<W> Default for Held<W> {
    fn default() -> Self {
        Self {
            commands: Vec::new(),
            bytes: 0,
        }
    }
}

impl<W> Replica<W> {
    /// As [`submit`](Self::submit), for a client that retries. A retry waits for the entry of its
    /// first copy. A command is held during compaction, during an evaluation, while the
    /// leader's disk is behind, and until a new leader has set the Unix clock.
    pub(crate) fn submit_or_hold(&mut self, command: Bytes, timeout: u64, waiter: W) {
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
        let Some(refusal) = self.obstacle(&command) else {
            self.submit(command, timeout, waiter);
            return;
        };
        self.evaluations.note_held(&command);
        let bytes = self.held.bytes + command.len() + HELD_OVERHEAD;
        if bytes > MAX_HELD {
            self.refuse(waiter, refusal);
            return;
        }
        self.held.bytes = bytes;
        self.held
            .commands
            .push((command, self.ticks + timeout, waiter));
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
            (self.has_backlog(BACKLOG) || self.evaluations.is_reserved()).then_some(End::Busy)
        }
    }

    /// Submits the held commands that need not wait any longer, and refuses those that may not.
    pub(super) fn release_held(&mut self) {
        for (command, deadline, waiter) in std::mem::take(&mut self.held).commands {
            match deadline.saturating_sub(self.ticks) {
                0 => drop(self.refuse(waiter, self.obstacle(&command).unwrap_or(End::Busy))),
                timeout => self.submit_or_hold(command, timeout, waiter),
            }
        }
    }
}
