//! When a forwarded request is moved to another leader, prolonged or given up. Pure, so that the
//! simulator runs it too.

use std::time::Duration;

use crate::client::{Answered, CallError, Dispatcher, OVERDUE, Rerouter, Routes, Step};

/// TCP does not tell a client that has left from one that only closed its sending half. Such a
/// client counts as waiting until its request has lasted this long and the node has no leader.
pub const OUTAGE: Duration = Duration::from_millis(500);

/// The state of a request that is about to be sent late.
#[derive(Clone, Copy, Debug)]
#[non_exhaustive]
pub struct Delay {
    /// Whether an earlier attempt may have been executed.
    pub is_in_doubt: bool,
    /// Whether the request has lasted long enough to tell an outage, and has met one.
    pub is_outage: bool,
}

/// What a node adds to a [`Dispatcher`] from its own knowledge of the leader.
#[derive(Debug, Default)]
pub struct Policy {
    rerouter: Rerouter,
    /// When the node was last found without a leader.
    leaderless_at: Duration,
}

impl Policy {
    /// The dispatcher of the node that is server `own`.
    pub fn dispatcher<T>(
        routes: Routes,
        own: usize,
        timeout: Duration,
        attempt_timeout: Duration,
    ) -> Dispatcher<T> {
        let dispatcher = Dispatcher::new(routes, timeout, attempt_timeout);
        dispatcher.with_adaptive_timeouts().reading_at(own)
    }

    /// When to [look up the leader](Self::follow) next.
    pub fn due<T>(&self, dispatcher: &Dispatcher<T>) -> Duration {
        self.rerouter.due(dispatcher)
    }

    /// Takes the address of the `leader` that the node hears. Returns the servers whose attempts
    /// the caller should end as lost, if they are older than 20 ms.
    pub fn follow<T>(
        &mut self,
        now: Duration,
        dispatcher: &mut Dispatcher<T>,
        leader: Option<String>,
        is_own: impl Fn(&str) -> bool,
    ) -> Vec<usize> {
        if leader.is_none() {
            self.leaderless_at = now;
        }
        self.rerouter.check(now, dispatcher, leader, is_own)
    }

    /// Records the result of an attempt. While the node has a leader, a slow request is prolonged.
    pub fn heard<T>(
        now: Duration,
        dispatcher: &mut Dispatcher<T>,
        (id, server): (usize, usize),
        result: Result<Answered, CallError>,
        has_leader: impl FnOnce() -> bool,
    ) {
        dispatcher.prolong(now, id, result.as_ref().map(|answered| &answered.answer), has_leader);
        dispatcher.heard(now, (id, server), result);
    }

    /// [`Delay::is_outage`] for a request that `began` then.
    pub(super) fn has_met_outage(&self, began: Duration) -> bool {
        self.leaderless_at >= began + OUTAGE
    }

    /// The dispatcher's next step. A late request whose client `has_left` ends as at its deadline.
    pub fn step<T>(
        &self,
        now: impl Fn() -> Duration,
        dispatcher: &mut Dispatcher<T>,
        has_left: impl Fn(&T, Delay) -> bool,
    ) -> Option<Step<T>> {
        loop {
            let step = dispatcher.step()?;
            let Step::Ask(attempt) = &step else {
                return Some(step);
            };

            let id = attempt.request_id;
            let request = dispatcher.look_up(id).zip(dispatcher.started(id));
            let Some(((Some(context), is_in_doubt), began)) = request else {
                return Some(step);
            };

            let delay = Delay { is_in_doubt, is_outage: self.has_met_outage(began) };
            if now() < began + OVERDUE || !has_left(context, delay) {
                return Some(step);
            }
            dispatcher.give_up(now(), id);
        }
    }
}
