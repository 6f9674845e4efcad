//! Clients that wait to be told of a new leader, because theirs does not answer.

use super::Replica;
use crate::raft::Term;

/// Further clients are answered at once, and ask again.
const MAX_WAITING: usize = 16 << 10;

/// Deadlines are checked once in this many ticks.
const CHECK_TICKS: u64 = 10;

#[derive(Debug)]
pub(super) struct LeaderWaiters<W> {
    waiting: Vec<LeaderWaiter<W>>,
    last_check: Check,
}

impl<W> Default for LeaderWaiters<W> {
    fn default() -> Self {
        Self { waiting: Vec::new(), last_check: Check::default() }
    }
}

#[derive(Debug)]
struct LeaderWaiter<W> {
    /// The client waits for the leader of a later term than this one.
    known_term: Term,
    /// In ticks.
    deadline: u64,
    waiter: W,
}

/// What a check of the waiters depends on. While it stays the same, they are not checked again.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Check {
    leader_term: Term,
    /// The time, in units of [`CHECK_TICKS`].
    period: u64,
}

impl<W> Replica<W> {
    /// Ends the request with [`not_leader`](Self::not_leader) once this node knows the leader of a
    /// term after `term`, or after `timeout` ticks.
    pub fn await_leader(&mut self, term: Term, timeout: u64, waiter: W) {
        let is_full = self.leader_waiters.waiting.len() >= MAX_WAITING;
        if self.leader_term() > term || is_full || self.stopped {
            self.ended.push((waiter, self.not_leader()));
        } else {
            let deadline = self.ticks + timeout;
            self.leader_waiters.waiting.push(LeaderWaiter { known_term: term, deadline, waiter });
        }
    }

    /// The current term if its leader is heard; otherwise 0.
    fn leader_term(&self) -> Term {
        if self.raft.hears_leader() { self.raft.term() } else { 0 }
    }

    pub(super) fn release_leader_waiters(&mut self) {
        if self.leader_waiters.waiting.is_empty() {
            return;
        }
        let check = Check { leader_term: self.leader_term(), period: self.ticks / CHECK_TICKS };
        if check == self.leader_waiters.last_check && !self.stopped {
            return;
        }
        self.leader_waiters.last_check = check;

        let answer = self.not_leader();
        // A waiter whose deadline could pass before the next check is answered now, not late.
        let next_check = self.ticks + CHECK_TICKS;
        let stopped = self.stopped;
        let is_due = |client: &mut LeaderWaiter<W>| {
            client.known_term < check.leader_term || client.deadline <= next_check || stopped
        };
        let due = self.leader_waiters.waiting.extract_if(.., is_due);
        self.ended.extend(due.map(|client| (client.waiter, answer)));
    }
}
