//! Moves a node's forwarded requests to the leader that the node knows, so that they do not wait
//! for the timeout of a silent one.

use std::time::Duration;

use super::dispatcher::Dispatcher;

/// A younger attempt is not abandoned: its server may be about to answer.
pub(crate) const OVERDUE: Duration = Duration::from_millis(20);

/// How often the leader is looked up while a request is overdue.
const CHECK_INTERVAL: Duration = Duration::from_millis(5);

#[derive(Debug, Default)]
pub(crate) struct Rerouter {
    next_check: Duration,
    /// The leader at the last check.
    leader: Option<String>,
}

impl Rerouter {
    /// When to [`check`](Self::check) next.
    pub fn due<T>(&self, dispatcher: &Dispatcher<T>) -> Duration {
        // Rounded, so that the multiplexer need not set its timer for each request.
        let round = |time: Duration| time.as_millis().next_multiple_of(CHECK_INTERVAL.as_millis());
        let due = |began| Duration::from_millis(round(began + OVERDUE) as u64).max(self.next_check);
        dispatcher.oldest_start().map_or(Duration::MAX, due)
    }

    /// Takes the address of the `leader`. Returns the servers whose overdue attempts the caller
    /// should end as lost. `is_own` recognises this node, which ends its attempts itself.
    pub fn check<T>(
        &mut self,
        now: Duration,
        dispatcher: &mut Dispatcher<T>,
        leader: Option<String>,
        is_own: impl Fn(&str) -> bool,
    ) -> Vec<usize> {
        self.next_check = now + CHECK_INTERVAL;
        let is_new = std::mem::replace(&mut self.leader, leader) != self.leader;
        let leader = self.leader.as_deref();
        let Some(leader) = leader.and_then(|address| dispatcher.follow(now, address, is_new))
        else {
            return Vec::new();
        };

        let servers = dispatcher.routes().servers().iter().enumerate();
        let others = servers.filter(|(server, address)| *server != leader && !is_own(address));
        others.map(|(server, _)| server).collect()
    }
}
