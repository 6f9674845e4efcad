//! Confirms that this node's state is current, before the node grants anything from it.
//!
//! The node asks the leader for its revision with a linearizable read that begins after the request
//! arrived, and waits until it has applied that revision. Its users then include every change that
//! was acknowledged before the request. Requests that wait together share one read. The read is an
//! ordinary [query](StateMachine::revision_query), so a leader of an older version answers it too.
//!
//! This file decides; [`confirmer`](super::confirmer) carries the reads to the leader.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::net::Patience;
use crate::node::runtime::sync::{AtomicBool, Mutex, Nudger};
use crate::node::shared::Hub;
use crate::raft::NodeId;
use crate::wire::client::Answer;

/// How many requests may wait: as many as there may be watches, and a login for each client.
const MAX_WAITING: usize = 65_536 + 4096;

/// How long [`Patience::Brief`] is. Clients and health checks give a node one second.
const BRIEF: Duration = Duration::from_millis(600);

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
/// [`Hub::finish_confirmation`]. Reads may overlap or get lost.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct LeaderRead {
    /// The node to ask; it may be this one.
    pub leader: NodeId,
    /// The query.
    pub query: Bytes,
    /// The last request that arrived before the read began.
    ticket: u64,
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
}

struct Waiting {
    ticket: u64,
    arrived: Duration,
    patience: Patience,
    /// The revision to apply; `None` until the leader has answered.
    revision: Option<u64>,
    then: Box<dyn FnOnce(Result<(), Stale>) + Send>,
}

impl Waiting {
    /// Why the request fails now, if it does.
    fn failure(&self, now: Duration, leader: Result<NodeId, Stale>) -> Option<Stale> {
        let limit = match (self.patience, leader) {
            (Patience::Brief, Ok(_)) => BRIEF,
            (Patience::WhileLed(limit), Ok(_))
            | (Patience::AcrossElections(limit), Ok(_) | Err(Stale::NoLeader)) => limit,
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
        self.is_awaited
            .store(!queue.waiting.is_empty(), Ordering::SeqCst);
        result
    }
}

impl<S: StateMachine> Hub<S> {
    /// Calls `then` once this node has applied everything that was acknowledged before this call,
    /// or with the reason why it has not. `then` runs within any step and must not block.
    pub fn confirm(
        &self,
        patience: Patience,
        then: impl FnOnce(Result<(), Stale>) + Send + 'static,
    ) {
        if S::revision_query().is_none() {
            return then(self.followed_leader().map(drop));
        }
        let mut request = Waiting {
            ticket: 0,
            arrived: self.uptime(),
            patience,
            revision: None,
            then: Box::new(then),
        };
        if let Some(stale) = request.failure(request.arrived, self.followed_leader()) {
            return (request.then)(Err(stale));
        }
        let refused = self.confirmations.change(|queue| {
            // Checked under the lock: after the stop, no tick would end the request.
            if self.is_stopping() {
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
            None => self.confirmations.wake(),
        }
    }

    /// The read that waiting requests need; `None` if none does, or no leader is heard.
    pub fn begin_confirmation(&self) -> Option<LeaderRead> {
        let queue = self.confirmations.queue.lock();
        let ticket = queue
            .waiting
            .back()
            .filter(|last| last.revision.is_none())?
            .ticket;
        drop(queue);
        Some(LeaderRead {
            leader: self.followed_leader().ok()?,
            query: S::revision_query()?,
            ticket,
        })
    }

    /// Takes the answer to a read that this hub began. Returns false if another read is needed.
    pub fn finish_confirmation(&self, read: &LeaderRead, answer: &Answer) -> bool {
        let Answer::Reply(reply) = answer else {
            return false;
        };
        let Some(revision) = S::revision_in(reply) else {
            return false;
        };
        self.leader_has(read, revision);
        true
    }

    pub(crate) fn leader_has(&self, read: &LeaderRead, revision: u64) {
        for request in &mut self.confirmations.queue.lock().waiting {
            // A later request may follow a change that the read has missed.
            if request.ticket <= read.ticket {
                request.revision.get_or_insert(revision);
            }
        }
        self.release_confirmed();
    }

    /// Ends the requests whose revision is applied.
    pub(crate) fn release_confirmed(&self) {
        if !self.confirmations.is_awaited() {
            return;
        }
        let replica = self.replica();
        if replica.is_abandoned() {
            return;
        }
        // The core learns the applied index after the users at that index are published.
        let applied = self.files.history.to_client(replica.raft().applied_index());
        drop(replica);
        let is_applied = |it: &&Waiting| it.revision.is_some_and(|revision| revision <= applied);
        let confirmed = self.confirmations.change(|queue| {
            let count = queue.waiting.iter().take_while(is_applied).count();
            let confirmed: Vec<_> = queue.waiting.drain(..count).collect();
            queue.current_at = queue.current_at.max(confirmed.last().map(|it| it.arrived));
            confirmed
        });
        for request in confirmed {
            (request.then)(Ok(()));
        }
    }

    /// Ends the requests that can wait no longer.
    pub(crate) fn expire_confirmations(&self) {
        let (now, leader) = (self.uptime(), self.followed_leader());
        let mut failed = Vec::new();
        self.confirmations.change(|queue| {
            for request in std::mem::take(&mut queue.waiting) {
                match request.failure(now, leader) {
                    Some(stale) => failed.push((request, stale)),
                    None => queue.waiting.push_back(request),
                }
            }
        });
        for (request, stale) in failed {
            (request.then)(Err(stale));
        }
    }

    /// Whether the state was current less than an election timeout ago.
    pub(crate) fn was_confirmed_recently(&self) -> bool {
        let current_at = self.confirmations.queue.lock().current_at;
        current_at.is_some_and(|at| self.uptime() < at + self.config.timing.election)
    }

    /// The leader whose log this node follows. A removed node or a partitioned learner remembers
    /// its last leader indefinitely, so knowing one is not enough.
    pub(crate) fn followed_leader(&self) -> Result<NodeId, Stale> {
        let replica = self.replica();
        let raft = replica.raft();
        if replica.is_abandoned() {
            return Err(Stale::Stopping);
        }
        if raft.is_removed() {
            return Err(Stale::Removed);
        }
        raft.leader()
            .filter(|_| raft.hears_leader())
            .ok_or(Stale::NoLeader)
    }
}
