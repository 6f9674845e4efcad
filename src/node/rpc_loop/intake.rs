//! Batches client requests and peer messages into replica inputs.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::memory::{Claim, Pool, Purpose};
use crate::net::LARGE_REQUEST;
use crate::node::NodeError;
use crate::node::apply_loop::validation::{self, in_message};
use crate::node::apply_loop::{self};
use crate::node::lineage::conflict::stop_if_outgrown;
use crate::node::lineage::second_bootstrap::is_from_second_cluster;
use crate::node::metrics::stages::Acknowledged;
use crate::node::outcome::{Outcome, Waiter};
use crate::node::replica::Replica;
use crate::node::replica::output::{End, ReadyFilter};
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::raft::{Envelope, Index, NodeId, Raft};
use crate::wire::client::Answer;
use crate::wire::routing::Routing;

/// Collects the inputs of one event loop wake-up, and feeds them to the replica under one lock.
pub struct Intake<S: StateMachine> {
    shared: Arc<Shared<S>>,
    inputs: Vec<Input<S::Reply>>,
    /// The acknowledgements among the messages, for round-trip metrics.
    acknowledged: Vec<Acknowledged>,
    /// The queries that are not answered yet. Without a quorum they pile up.
    queries: Pool,
}

/// A query that counts against [`Intake::queries`] until it is dropped.
struct Counted {
    query: Bytes,
    _claim: Claim,
}

impl AsRef<[u8]> for Counted {
    fn as_ref(&self) -> &[u8] {
        &self.query
    }
}

enum Input<R> {
    Unreachable(NodeId),
    Message(Envelope),
    /// A command and its timeout in ticks.
    Submit(Bytes, u64, Waiter<R>),
    /// A query and its timeout in ticks.
    Query(Routing, Bytes, u64, Waiter<R>),
}

impl<S: StateMachine> Intake<S> {
    /// An empty intake.
    pub fn new(shared: Arc<Shared<S>>) -> Self {
        Self {
            queries: shared.memory.pool(Purpose::Reads),
            shared,
            inputs: Vec::new(),
            acknowledged: Vec::new(),
        }
    }

    /// No process listens at a peer's address; see [`crate::raft::Raft::report_unreachable`].
    pub fn report_unreachable(&mut self, peer: NodeId) {
        self.inputs.push(Input::Unreachable(peer));
    }

    /// Queues a peer's message. If it holds an invalid command, the node stops instead.
    pub fn message(&mut self, envelope: Envelope) {
        if !accepts(&self.shared, &envelope) {
            return;
        }
        self.acknowledged.extend(Acknowledged::by(&envelope));
        self.inputs.push(Input::Message(envelope));
    }

    /// Queues a command, or refuses it if the state machine could not execute it.
    pub fn submit(&mut self, command: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        match validation::in_request::<S>(self.shared.execution.gate(), &command) {
            Ok(()) => {
                let ticks = self.shared.timeout_ticks(timeout);
                self.inputs.push(Input::Submit(command, ticks, waiter));
            }
            Err(reason) => {
                self.shared.counters.invalid(&waiter);
                match waiter {
                    Waiter::Remote(to) => to.send(Answer::Invalid(reason)),
                    Waiter::Local(respond) => respond(Outcome::Invalid(reason)),
                }
            }
        }
    }

    /// Queues a linearizable read.
    #[cfg(any(test, feature = "unstable"))]
    pub fn query(&mut self, query: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        self.route(0, query, timeout, waiter);
    }

    /// Queues a client's read, and forwards nothing. The request's `known` field says whether a
    /// follower may answer it.
    pub fn route(
        &mut self,
        known: Index,
        query: Bytes,
        timeout: Duration,
        waiter: Waiter<S::Reply>,
    ) {
        let query = match self.queries.claim_unless_short(query.len()) {
            Ok(None) => query,
            Ok(Some(_claim)) => Bytes::from_owner(Counted { query, _claim }),
            Err(_) => return self.shared.fail_requests(vec![(waiter, End::Busy)]),
        };
        let ticks = self.shared.timeout_ticks(timeout);
        let (routing, _) = Routing::decode(known);
        self.inputs.push(Input::Query(routing, query, ticks, waiter));
    }

    /// Feeds the inputs to the replica, sends messages and applies newly committed entries.
    pub fn flush(&mut self) {
        if self.inputs.is_empty() {
            return;
        }

        let at = sync::now();
        self.shared.stages.acknowledged(&self.acknowledged, at);
        self.acknowledged.clear();

        let inputs = self.inputs.drain(..);
        let mut has_scripts = false;
        // Dropping a permit may wake the event loop, which must not happen under the lock.
        let mut needless_permits = Vec::new();
        let feed = |replica: &mut Replica<Waiter<S::Reply>>| {
            for input in inputs {
                match input {
                    Input::Unreachable(peer) => replica.report_unreachable(peer),
                    Input::Message(envelope) => replica.step(envelope),
                    Input::Submit(command, ticks, mut waiter) => {
                        // A member forwards all users' large requests on one connection, which the
                        // permits of a waiting user would block. That member holds a permit too.
                        if command.len() > LARGE_REQUEST
                            && replica.must_wait(&command)
                            && let Waiter::Remote(to) = &mut waiter
                        {
                            needless_permits.extend(to.take_members_permit());
                        }
                        replica.submit_or_hold(command, ticks, waiter);
                    }
                    Input::Query(routing, query, ticks, waiter) => match routing {
                        Routing::Leader => replica.query(query, ticks, waiter),
                        Routing::AnyNode => replica.query_anywhere(query, ticks, waiter),
                        Routing::AwaitLeader(term) => replica.await_leader(term, ticks, waiter),
                    },
                }
            }
            has_scripts = replica.may_await_evaluation();
        };

        // While a batch runs, this thread reads no heartbeats. Tracking the batch lets the ticker
        // suspend the election timer if the batch takes long.
        let batch = || apply_loop::update_and_apply(&self.shared, at, ReadyFilter::MESSAGES, feed);
        self.shared.execution.event_loop_stall.track(batch);
        if has_scripts {
            self.shared.evaluator.wake();
        }
    }
}

/// Whether a peer's message may reach the core. Stops the node if it holds an invalid command or
/// proves a rollback. Call without the replica lock, because the gate reads every command.
pub(crate) fn accepts<S: StateMachine>(shared: &Shared<S>, envelope: &Envelope) -> bool {
    if is_from_second_cluster(shared, envelope) {
        return false;
    }
    let Some(found) = in_message(shared.execution.gate(), envelope) else {
        return !stop_if_outgrown(shared, envelope);
    };

    // The core ignores the entries of a stale message, and its sender may have been repaired since.
    // Terms never decrease, so the message is still stale when the core gets it.
    if envelope.term < shared.with_raft(Raft::term) {
        return true;
    }
    shared.stop(Some(NodeError::Inadmissible(found)));
    false
}
