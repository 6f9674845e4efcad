//! Counts elections, snapshots and the requests of clients.

use std::any::Any;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use parking_lot::Mutex;

use crate::kv::Reply;
use crate::net::requests::{Outcome, Protocol, Requests};
use crate::net::{RequestInfo, Spans, Totals};
use crate::node::outcome::Waiter;
use crate::node::replica::output::End;
use crate::node::snapshot::trial::LastTrial;
use crate::raft::{Event, NodeId, RoleName};
use crate::users::ConnectionIdentity;

#[derive(Default)]
pub(crate) struct Counters {
    pub requests: Arc<Requests>,
    pub last_trial: LastTrial,
    seen: Mutex<Elections>,
    snapshots_taken: AtomicU64,
    /// From the copy of the state to the final rename.
    snapshot_times: Mutex<Spans>,
    snapshots_received: AtomicU64,
}

#[derive(Default)]
struct Elections {
    leader: Option<NodeId>,
    changes: u64,
    elections: u64,
}

impl Counters {
    /// A role, a term or a leader has changed.
    pub fn changed(&self, events: &[Event]) {
        let mut seen = self.seen.lock();
        for event in events {
            seen.elections += u64::from(event.role == RoleName::Candidate);
            if event.leader.is_some() && event.leader != seen.leader {
                seen.leader = event.leader;
                seen.changes += 1;
            }
        }
    }

    /// A request ends without having been executed here.
    pub fn ended<R>(&self, waiter: &Waiter<R>, end: &End) {
        let outcome = match end {
            End::NotLeader { .. } => Outcome::NotLeader,
            End::Busy | End::NotYet { .. } | End::OverShare { .. } => Outcome::Busy,
            End::NoSpace => Outcome::NoSpace,
            End::Unknown(_) => Outcome::Unknown,
        };
        self.count(waiter, outcome);
    }

    /// Counts a command that failed validation.
    pub fn invalid<R>(&self, waiter: &Waiter<R>) {
        self.count(waiter, Outcome::Invalid);
    }

    pub fn snapshot_taken(&self, took: Duration) {
        self.snapshot_times.lock().note(took.as_millis() as u64);
        self.snapshots_taken.fetch_add(1, Ordering::Relaxed);
    }

    pub fn snapshot_received(&self) {
        self.snapshots_received.fetch_add(1, Ordering::Relaxed);
    }

    fn count<R>(&self, waiter: &Waiter<R>, outcome: Outcome) {
        if let Some(asked) = native_request(waiter) {
            self.requests.count(Protocol::Native, asked.kind, outcome, Duration::ZERO);
        }
    }

    pub fn totals(&self) -> Totals {
        let seen = self.seen.lock();
        let taken = self.snapshots_taken.load(Ordering::Relaxed);
        let received = self.snapshots_received.load(Ordering::Relaxed);
        Totals {
            leader_changes: seen.changes,
            elections: seen.elections,
            snapshots: [("taken", taken), ("received", received)],
            snapshot_times: *self.snapshot_times.lock(),
            ended: self.requests.failures(),
            ..Totals::default()
        }
    }
}

/// The kind and arrival time of a native client's request; `None` for any other waiter. A forwarded
/// request is counted by the front end at its client's node.
pub(crate) fn native_request<R>(waiter: &Waiter<R>) -> Option<RequestInfo> {
    match waiter {
        Waiter::Remote(to) if to.who() != ConnectionIdentity::Node => to.asked(),
        _ => None,
    }
}

/// Recognizes the refusals of the key/value store. Other machines' replies count as successful.
pub(crate) fn outcome_of(reply: &dyn Any) -> Outcome {
    match reply.downcast_ref() {
        Some(Reply::Denied(_)) => Outcome::Denied,
        Some(Reply::Refused(_) | Reply::Failed { .. } | Reply::NoSession(_)) => Outcome::Refused,
        Some(Reply::NotYet | Reply::TooManyInFlight) => Outcome::Busy,
        Some(Reply::AnswerDropped) => Outcome::Unknown,
        _ => Outcome::Ok,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::Reason;

    #[test]
    fn hearing_the_same_leader_again_is_not_a_leader_change() {
        let counters = Counters::default();
        let event =
            |role, term, leader| Event { role, term, leader, reason: Reason::NoLeaderHeard };
        counters.changed(&[
            event(RoleName::Follower, 1, Some(2)),
            event(RoleName::PreCandidate, 1, None),
            event(RoleName::Follower, 1, Some(2)),
            event(RoleName::Candidate, 2, None),
            event(RoleName::Leader, 2, Some(1)),
        ]);
        let totals = counters.totals();
        assert_eq!((totals.leader_changes, totals.elections), (2, 1));
    }
}
