//! Holds commands of remote clients until the log can take them. A refusal would make a client
//! send its command again and again.

use bytes::Bytes;

use super::Replica;
use super::admission::{Admission, Source};
use super::output::End;
use crate::memory::{Claim, Pool};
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
    /// As [`submit`](Self::submit), for a client that retries.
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
        let refusal = match self.admission(&command, Source::Client) {
            Admission::Log => {
                let previous = self.raft.last();
                if let Some(id) = self.log(&[], command.clone(), None, timeout, waiter) {
                    self.note_commuted(previous, id);
                    self.slow_commands.note_logged(id.index, &command);
                }
                return;
            }
            Admission::Evaluate => return self.queue_evaluation(command, timeout, waiter),
            Admission::Join(id) => {
                if let Some(earlier) = self.writes.add(id, self.ticks + timeout, waiter) {
                    self.refuse(earlier, End::Unknown(Doubt::Timeout));
                }
                return;
            }
            Admission::Refuse(end) => return self.ended.push((waiter, end)),
            Admission::AwaitTurn => {
                self.slow_commands.note_waiting(&command);
                End::Busy
            }
            Admission::Hold(end) => end,
        };
        self.evaluations.note_held(&command);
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

    /// Submits the held commands that need not wait any longer, and refuses those that may not.
    pub(super) fn release_held(&mut self) {
        for mut waiting in std::mem::take(&mut self.held.commands) {
            match (
                waiting.deadline.saturating_sub(self.ticks),
                waiting.waiter.take(),
            ) {
                (0, None) => {}
                (_, None) => self.held.commands.push(waiting),
                (0, Some(waiter)) => match self.admission(&waiting.command, Source::Client) {
                    // The client waits as for a command in the log, and its retry keeps this place.
                    Admission::AwaitTurn => {
                        self.refuse(waiter, End::Unknown(Doubt::Timeout));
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
