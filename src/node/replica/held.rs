//! Holds commands of remote clients until the log can take them. A refusal would make a client
//! send its command again and again.

use bytes::Bytes;

use super::Replica;
use super::admission::{Admission, Source};
use super::output::End;
use crate::memory::{Claim, Pool};
use crate::wire::client::UnknownCause;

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
pub(super) struct Waiting<W> {
    command: Bytes,
    /// In ticks.
    pub deadline: u64,
    /// `None` between two attempts of the client.
    pub waiter: Option<W>,
    claim: Claim,
}

impl<W> Held<W> {
    pub fn new(memory: &Pool) -> Self {
        Self { commands: Vec::new(), memory: memory.clone() }
    }

    /// Finds the place that an earlier attempt at `command` has kept for its retry.
    pub fn earlier_copy(&mut self, command: &Bytes) -> Option<&mut Waiting<W>> {
        self.commands.iter_mut().find(|held| held.waiter.is_none() && held.command == command)
    }

    /// Holds a command. Returns the waiter if the command has no `claim` and the pool is full.
    pub fn push(
        &mut self,
        command: Bytes,
        deadline: u64,
        waiter: W,
        claim: Option<Claim>,
    ) -> Result<(), W> {
        let Some(claim) = claim.or_else(|| self.memory.claim(command.len() + HELD_OVERHEAD)) else {
            return Err(waiter);
        };
        self.commands.push(Waiting { command, deadline, waiter: Some(waiter), claim });
        Ok(())
    }
}

impl<W> Replica<W> {
    /// Submits the held commands that need not wait any longer, and ends the overdue ones.
    pub(in crate::node) fn release_held(&mut self) {
        for mut waiting in std::mem::take(&mut self.held.commands) {
            match (waiting.deadline.saturating_sub(self.ticks), waiting.waiter.take()) {
                (0, None) => {}
                (_, None) => self.held.commands.push(waiting),
                (0, Some(waiter)) => match self.admission(&waiting.command, Source::Client) {
                    // The client waits as for a command in the log, and its retry keeps this place.
                    Admission::AwaitTurn => {
                        self.refuse(waiter, End::Unknown(UnknownCause::Timeout));
                        waiting.deadline = self.ticks + RETRY_WAIT_MS / self.raft.tick_ms().max(1);
                        self.held.commands.push(waiting);
                    }
                    Admission::Hold(end) => self.ended.push((waiter, end)),
                    _ => self.ended.push((waiter, End::Busy)),
                },
                (timeout, Some(waiter)) => {
                    self.admit_or_hold(waiting.command, timeout, waiter, Some(waiting.claim));
                }
            }
        }
    }
}
