//! Clients that wait to be told of a new leader, because theirs does not answer.

use super::Replica;
use crate::raft::Term;

/// Further clients are answered at once, and ask again.
const MAX_WAITING: usize = 16 << 10;

/// Deadlines are checked once in this many ticks.
const CHECK_TICKS: u64 = 10;

#[derive(Debug)]
pub(super) struct LeaderWaiters<W> {
    /// Each with the term that it knows, and its deadline in ticks.
    waiting: Vec<(Term, u64, W)>,
    /// The state at the last check: the leader's term or 0, and the period of `CHECK_TICKS`.
    checked: (Term, u64),
}

impl<W> Default for LeaderWaiters<W> {
    fn default() -> Self {
        Self { waiting: Vec::new(), checked: (0, 0) }
    }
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
            self.leader_waiters.waiting.push((term, deadline, waiter));
        }
    }

    /// The current term if its leader is heard; otherwise 0.
    fn leader_term(&self) -> Term {
        self.raft.term() * Term::from(self.raft.hears_leader())
    }

    pub(super) fn release_leader_waiters(&mut self) {
        if self.leader_waiters.waiting.is_empty() {
            return;
        }
        let state = (self.leader_term(), self.ticks / CHECK_TICKS);
        if std::mem::replace(&mut self.leader_waiters.checked, state) == state && !self.stopped {
            return;
        }

        let answer = self.not_leader();
        let now = self.ticks;
        let stopped = self.stopped;
        let is_due = |(term, deadline, _): &mut (Term, u64, W)| {
            *term < state.0 || *deadline <= now + CHECK_TICKS || stopped
        };
        let due = self.leader_waiters.waiting.extract_if(.., is_due);
        self.ended.extend(due.map(|(.., waiter)| (waiter, answer)));
    }
}
