//! Holds commands of remote clients until the log can take them. A refusal would make a client
//! send its command again and again.

use std::collections::VecDeque;

use bytes::Bytes;

use super::Replica;
use super::admission::{Admission, Source};
use super::output::End;
use crate::memory::{Claim, Pool};
use crate::util::fair_queue::{FairQueue, User};
use crate::wire::client::UnknownCause;

/// Limits the number of small commands too, since each tick looks at all.
const HELD_OVERHEAD: usize = 8 << 10;

/// How long a command that waits for its turn keeps its place without a waiter.
const RETRY_WAIT_MS: u64 = 2000;

#[derive(Debug)]
pub(super) struct Held<W> {
    /// By the [turn](Replica::turn_of) that they need.
    commands: FairQueue<Waiting<W>>,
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
        Self { commands: FairQueue::default(), memory: memory.clone() }
    }
}

impl<W> Replica<W> {
    /// Gives a retry the place that an earlier attempt has kept for it, or returns the waiter.
    pub(super) fn take_kept_place(
        &mut self,
        command: &Bytes,
        timeout: u64,
        waiter: W,
    ) -> Option<W> {
        if self.held.commands.is_empty() || !self.awaits_turn(command) {
            return Some(waiter);
        }
        let is_kept = |held: &&mut Waiting<W>| held.waiter.is_none() && held.command == command;
        self.held.commands.edit(self.turn_of(command), |queue| {
            let Some(place) = queue.iter_mut().find(is_kept) else {
                return Some(waiter);
            };
            place.deadline = self.ticks + timeout;
            place.waiter = Some(waiter);
            None
        })
    }

    /// Holds a command. If the pool is full, the user with the most bytes loses its newest commands,
    /// which may be this one.
    pub(super) fn hold(
        &mut self,
        command: Bytes,
        timeout: u64,
        waiter: W,
        mut claim: Option<Claim>,
        refusal: End,
    ) {
        let user = self.turn_of(&command);
        let Held { commands, memory } = &mut self.held;
        let claim = loop {
            if let Some(claim) =
                claim.take().or_else(|| memory.claim(command.len() + HELD_OVERHEAD))
            {
                break claim;
            }
            let largest = commands.largest(|held| held.claim.amount());
            let Some(other) = largest.filter(|largest| *largest != user) else {
                return self.ended.push((waiter, refusal));
            };
            let newest = commands.edit(other, VecDeque::pop_back).and_then(|held| held.waiter);
            self.ended.extend(newest.map(|waiter| (waiter, End::Busy)));
        };

        let deadline = self.ticks + timeout;
        let waiting = Waiting { command, deadline, waiter: Some(waiter), claim };
        commands.edit(user, |queue| queue.push_back(waiting));
    }

    /// Submits the held commands that need not wait any longer.
    pub(in crate::node) fn release_held(&mut self) {
        for user in self.held.commands.users() {
            let mut queue = self.held.commands.edit(user, std::mem::take);
            while !self.is_waiting(user)
                && let Some(mut held) = queue.pop_front()
            {
                match (held.deadline.saturating_sub(self.ticks), held.waiter.take()) {
                    (timeout @ 1.., Some(waiter)) => {
                        self.admit_or_hold(held.command, timeout, waiter, Some(held.claim));
                    }
                    (_, waiter) => {
                        held.waiter = waiter;
                        self.held.commands.edit(user, |kept| kept.push_back(held));
                    }
                }
            }
            if !queue.is_empty() {
                // The loop has skipped this user's commands. The user still counts as active, or
                // the others would stop taking turns while it waits.
                self.turns.note_active(user);
                self.held.commands.edit(user, |kept| {
                    kept.drain(..).rev().for_each(|held| queue.push_front(held));
                    *kept = queue;
                });
            }
        }
    }

    /// Whether admission would hold all of a user's commands again.
    fn is_waiting(&self, user: User) -> bool {
        self.turns.must_wait(user) && self.turns.exceeded_share(user).is_none()
    }

    /// Ends the overdue commands.
    pub(super) fn expire_held(&mut self) {
        for user in self.held.commands.users() {
            let mut queue: VecDeque<_> = self.held.commands.edit(user, std::mem::take);
            queue.retain_mut(|held| held.deadline > self.ticks || self.end_attempt(held));
            self.held.commands.edit(user, |kept| *kept = queue);
        }
    }

    /// Returns whether the command keeps its place for a retry.
    fn end_attempt(&mut self, held: &mut Waiting<W>) -> bool {
        let Some(waiter) = held.waiter.take() else {
            return false;
        };
        let admission = self.admission(&held.command, Source::Client);
        let end = match admission {
            // The client waits as for a command in the log.
            Admission::AwaitTurn => End::Unknown(UnknownCause::Timeout),
            Admission::Hold(end) => end,
            _ => End::Busy,
        };
        self.ended.push((waiter, end));
        held.deadline = self.ticks + RETRY_WAIT_MS / self.raft.tick_ms().max(1);
        admission == Admission::AwaitTurn
    }
}
