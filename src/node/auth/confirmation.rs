//! Confirms that this node's state is current, before the node grants anything from it.
//!
//! The node asks the leader for its revision with a linearizable read that begins after the request
//! arrived, and waits until it has applied that revision. Its users then include every change that
//! was acknowledged before the request. Requests that wait together share one read. The read is an
//! ordinary [query](StateMachine::revision_query).
//!
//! This file decides; [`confirmer`](super::confirmer) carries the reads to the leader.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::net::ConfirmTimeout;
use crate::node::runtime::sync::{AtomicBool, Mutex, Nudger};
use crate::raft::NodeId;
use crate::users::ConnectionIdentity;

/// How many requests may wait: as many as there may be watches, and a login for each client.
const MAX_WAITING: usize = 65_536 + 4096;

/// How long [`ConfirmTimeout::Brief`] is. Clients and health checks give a node one second.
pub(super) const BRIEF: Duration = Duration::from_millis(600);

/// Why a node cannot confirm that its state is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum Stale {
    /// It is stopping, or its replica has diverged.
    #[error("this node is stopping")]
    Stopping,
    /// It is no longer a member.
    #[error("this node was removed from the cluster")]
    Removed,
    /// It has not heard a leader for an election timeout.
    #[error("this node hears no leader")]
    NoLeader,
    /// The read got no answer in time.
    #[error("the leader has not confirmed a read in time")]
    NoAnswer,
    /// It has not applied the leader's revision in time.
    #[error("this node lags behind the leader's log")]
    Lagging,
    /// Too many requests are waiting.
    #[error("this node is overloaded")]
    Overloaded,
}

impl Stale {
    /// The error for a client.
    pub(crate) fn refusal(self) -> String {
        format!("{self}, so it cannot confirm access: try another node, or again with a quorum")
    }
}

/// A read that the caller sends to the leader as a node, and then passes to
/// `Shared::finish_confirmation`. Reads may overlap or get lost.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LeaderRead {
    /// The node to ask; it may be this one.
    pub leader: NodeId,
    /// The query.
    pub query: Bytes,
    /// The last request that arrived before the read began.
    pub(super) ticket: u64,
}

/// The user of a login or a token, for a request that needs nothing else to be current.
pub(crate) enum Subject {
    Name(String),
    Identity(ConnectionIdentity),
}

#[derive(Default)]
pub(crate) struct Confirmations {
    queue: Mutex<Queue>,
    /// Whether any request waits. Checked after each batch, without the lock.
    is_awaited: AtomicBool,
    pub nudger: Mutex<Option<Nudger>>,
}

#[derive(Default)]
struct Queue {
    /// In order of arrival.
    waiting: VecDeque<Waiting>,
    last_ticket: u64,
    /// The uptime at which the last confirmed request arrived.
    current_at: Option<Duration>,
    /// The least timeout of a request that is not [brief](ConfirmTimeout::Brief).
    allowance: Duration,
}

struct Waiting {
    ticket: u64,
    arrived: Duration,
    patience: ConfirmTimeout,
    /// Set while the [lookahead](super::lookahead) may confirm the request.
    subject: Option<Subject>,
    /// The revision to apply; `None` until the leader has answered.
    revision: Option<u64>,
    then: Box<dyn FnOnce(Result<(), Stale>) + Send>,
}

impl Waiting {
    /// Why the request fails now, if it does.
    fn failure(
        &self,
        now: Duration,
        leader: Result<NodeId, Stale>,
        allowance: Duration,
    ) -> Option<Stale> {
        let limit = match (self.patience, leader) {
            (ConfirmTimeout::Brief, Ok(_)) => BRIEF,
            (ConfirmTimeout::WhileLed(limit), Ok(_))
            | (ConfirmTimeout::AcrossElections(limit), Ok(_) | Err(Stale::NoLeader)) => {
                limit.max(allowance)
            }
            (_, Err(stale)) => return Some(stale),
        };

        let late = self.revision.map_or(Stale::NoAnswer, |_| Stale::Lagging);
        (now.saturating_sub(self.arrived) >= limit).then(|| leader.err().unwrap_or(late))
    }
}

impl Confirmations {
    pub fn is_awaited(&self) -> bool {
        self.is_awaited.load(Ordering::SeqCst)
    }

    pub fn wake(&self) {
        if let Some(nudger) = &*self.nudger.lock() {
            nudger.nudge();
        }
    }

    fn change<T>(&self, change: impl FnOnce(&mut Queue) -> T) -> T {
        let mut queue = self.queue.lock();
        let result = change(&mut queue);
        self.is_awaited.store(!queue.waiting.is_empty(), Ordering::SeqCst);
        result
    }

    /// Queues a request, or fails it at once.
    pub fn add(
        &self,
        subject: Option<Subject>,
        patience: ConfirmTimeout,
        arrived: Duration,
        leader: Result<NodeId, Stale>,
        is_stopping: impl FnOnce() -> bool,
        then: Box<dyn FnOnce(Result<(), Stale>) + Send>,
    ) {
        let mut request = Waiting { ticket: 0, arrived, patience, subject, revision: None, then };
        if let Some(stale) = request.failure(arrived, leader, Duration::ZERO) {
            return (request.then)(Err(stale));
        }

        let refused = self.change(|queue| {
            // Checked under the lock: after the stop, no tick would end the request.
            if is_stopping() {
                return Some((request, Stale::Stopping));
            }
            if queue.waiting.len() >= MAX_WAITING {
                return Some((request, Stale::Overloaded));
            }
            queue.last_ticket += 1;
            request.ticket = queue.last_ticket;
            queue.waiting.push_back(request);
            None
        });

        match refused {
            Some((request, stale)) => (request.then)(Err(stale)),
            None => self.wake(),
        }
    }

    /// Sets the [allowance](crate::util::latency) for the reads at the leader.
    pub fn allow(&self, allowance: Duration) {
        self.queue.lock().allowance = allowance;
    }

    /// The ticket of the newest request, if that still needs a read.
    pub fn unanswered_ticket(&self) -> Option<u64> {
        let queue = self.queue.lock();
        let last = queue.waiting.back()?;
        last.revision.is_none().then_some(last.ticket)
    }

    /// Records the revision that a read returned.
    pub fn answer(&self, read: &LeaderRead, revision: u64) {
        for request in &mut self.queue.lock().waiting {
            // A later request may follow a change that the read has missed.
            if request.ticket <= read.ticket {
                request.revision.get_or_insert(revision);
            }
        }
    }

    /// Confirms the requests whose revision is at most `applied`.
    pub fn release(&self, applied: u64) {
        let is_applied =
            |request: &&Waiting| request.revision.is_some_and(|revision| revision <= applied);
        let confirmed = self.change(|queue| {
            let count = queue.waiting.iter().take_while(is_applied).count();
            let confirmed: Vec<_> = queue.waiting.drain(..count).collect();
            queue.current_at =
                queue.current_at.max(confirmed.last().map(|request| request.arrived));
            confirmed
        });

        for request in confirmed {
            (request.then)(Ok(()));
        }
    }

    /// The newest ticket, if a request with a subject has waited since before this uptime.
    pub fn ticket_for_logins_before(&self, uptime: Duration) -> Option<u64> {
        let queue = self.queue.lock();
        let oldest = queue.waiting.iter().find(|request| request.subject.is_some())?;
        (oldest.arrived < uptime).then_some(queue.last_ticket)
    }

    /// Confirms the requests up to `ticket` whose subject is unaffected by unapplied entries. The
    /// others among them wait for the leader's revision.
    pub fn release_logins(&self, ticket: u64, is_unaffected: impl Fn(&Subject) -> bool) {
        let mut confirmed = Vec::new();
        self.change(|queue| {
            for mut request in std::mem::take(&mut queue.waiting) {
                let is_covered = request.ticket <= ticket;
                match request.subject.take_if(|_| is_covered) {
                    Some(subject) if is_unaffected(&subject) => confirmed.push(request),
                    _ => queue.waiting.push_back(request),
                }
            }
        });

        for request in confirmed {
            (request.then)(Ok(()));
        }
    }

    /// Fails the requests that can wait no longer.
    pub fn expire(&self, now: Duration, leader: Result<NodeId, Stale>) {
        let mut failed = Vec::new();
        self.change(|queue| {
            for request in std::mem::take(&mut queue.waiting) {
                match request.failure(now, leader, queue.allowance) {
                    Some(stale) => failed.push((request, stale)),
                    None => queue.waiting.push_back(request),
                }
            }
        });

        for (request, stale) in failed {
            (request.then)(Err(stale));
        }
    }

    /// The last uptime at which the state is known to have been current.
    pub fn current_at(&self) -> Option<Duration> {
        self.queue.lock().current_at
    }
}
