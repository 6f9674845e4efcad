//! What comes in from the network: requests of clients and messages of peers become inputs of the
//! replica.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::apply_loop::validation::{self, in_message};
use crate::node::apply_loop::{self};
use crate::node::metrics::stages::Acknowledged;
use crate::node::outcome::{Outcome, Waiter};
use crate::node::replica::output::ReadyFilter;
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::raft::{Envelope, NodeId, Raft};
use crate::wire::client::Answer;

/// Gathers what one wake-up of the event loop brings in, and puts all of it into the replica under
/// one lock.
pub struct Intake<S: StateMachine> {
    shared: Arc<Shared<S>>,
    inputs: Vec<Input<S::Reply>>,
    /// The acknowledgements among the gathered messages, by which the stages `round` and
    /// `heartbeat` are measured.
    acknowledged: Vec<Acknowledged>,
}

enum Input<R> {
    Absent(NodeId),
    Message(Envelope),
    /// A command, how many ticks it may take, and the waiter for its reply.
    Submit(Bytes, u64, Waiter<R>),
    /// A query, how many ticks it may take, and the waiter for its answer.
    Query(Bytes, u64, Waiter<R>),
}

impl<S: StateMachine> Intake<S> {
    /// An intake for the node of this hub.
    pub fn new(shared: Arc<Shared<S>>) -> Self {
        Self {
            shared,
            inputs: Vec::new(),
            acknowledged: Vec::new(),
        }
    }

    /// No process listens at a peer's address; see [`Raft::absent`](crate::raft::Raft::absent).
    pub fn absent(&mut self, peer: NodeId) {
        self.inputs.push(Input::Absent(peer));
    }

    /// A peer has sent a message. If it holds a command that this node cannot execute, the core
    /// does not see the message and the node stops; see [`admissible`](crate::node::apply_loop::validation).
    pub fn message(&mut self, envelope: Envelope) {
        if !accepts(&self.shared, &envelope) {
            return;
        }
        self.acknowledged.extend(Acknowledged::by(&envelope));
        self.inputs.push(Input::Message(envelope));
    }

    /// A client wants a command executed. A command that the state machine cannot execute is
    /// refused here: once it is in the log, no replica can go on.
    pub fn submit(&mut self, command: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        match validation::in_request(self.shared.execution.gate(), &command) {
            Ok(()) => {
                let ticks = self.shared.deadline(timeout);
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

    /// A client sends a query, which reads the state and changes nothing.
    pub fn query(&mut self, query: Bytes, timeout: Duration, waiter: Waiter<S::Reply>) {
        let ticks = self.shared.deadline(timeout);
        self.inputs.push(Input::Query(query, ticks, waiter));
    }

    /// Puts the gathered inputs into the replica, sends the messages that may leave, and executes
    /// the entries that have become committed.
    pub fn flush(&mut self) {
        if self.inputs.is_empty() {
            return;
        }
        let at = sync::now();
        self.shared.stages.acknowledged(&self.acknowledged, at);
        self.acknowledged.clear();
        let inputs = self.inputs.drain(..);
        apply_loop::update_and_apply(&self.shared, at, ReadyFilter::MESSAGES, |replica| {
            for input in inputs {
                match input {
                    Input::Absent(peer) => replica.absent(peer),
                    Input::Message(envelope) => replica.step(envelope),
                    Input::Submit(command, ticks, waiter) => {
                        replica.submit(command, ticks, waiter);
                    }
                    Input::Query(query, ticks, waiter) => replica.query(query, ticks, waiter),
                }
            }
        });
    }
}

/// Whether a peer's message may be handed to the core. If it holds a command that this node
/// could never execute, the node stops instead; see the module comment. Called without the
/// replica's lock, for the gate reads every command.
pub(crate) fn accepts<S: StateMachine>(shared: &Shared<S>, envelope: &Envelope) -> bool {
    let Some(found) = in_message(shared.execution.gate(), envelope) else {
        return true;
    };
    // The core drops a message of an earlier term without looking at its entries, so it does no
    // harm there, and its sender may have been repaired since. The node's term never goes back:
    // a message of an earlier term is still of an earlier term when the core gets it.
    if envelope.term < shared.with_raft(Raft::term) {
        return true;
    }
    shared.stop(Some(NodeError::Inadmissible(found)));
    false
}
