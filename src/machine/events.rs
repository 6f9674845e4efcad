//! The interface through which clients watch a state machine.

use std::convert::Infallible;

use bytes::Bytes;

use crate::raft::Index;

/// A point-in-time copy of a state machine's recent events.
///
/// Clients long-poll: a *question* asks for the events of some keys after an index, and the node
/// answers when there is one or on timeout. It keeps no state between polls, so the next may go to
/// any node. Events come from applied entries only, so none is ever retracted.
///
/// The node calls these functions without holding a lock.
pub trait Events<Reply>: Send + 'static {
    /// A decoded watch request.
    type Question: Send + 'static;

    /// Decodes a watch request from untrusted bytes.
    ///
    /// # Errors
    /// A message for the client.
    fn read(question: &Bytes) -> Result<Self::Question, String>;

    /// The keys that a request watches.
    fn names(question: &Self::Question) -> Names;

    /// Calls `tell` at least once for each key with an event after `index`, in any order. Returns
    /// false if the history does not reach back that far; the node then re-evaluates all requests.
    fn since(&self, index: Index, tell: &mut dyn FnMut(&[u8])) -> bool;

    /// Answers a request; `None` if it must wait. A request that has waited only needs the events
    /// after `looked`, up to which earlier copies had no match.
    ///
    /// If needed events were compacted, reply so at once. If the request starts beyond this copy,
    /// because the client last asked a node that is ahead, it must wait.
    fn answer(&self, question: &Self::Question, looked: Option<Index>) -> Option<Reply>;

    /// Whether the request is to be [answered](Self::answer) by a
    /// [complete copy](super::StateMachine::complete_events) instead of this one.
    fn needs_complete(&self, question: &Self::Question, looked: Option<Index>) -> bool {
        let _ = (question, looked);
        false
    }

    /// The reply on timeout: the index up to which there was no match. The client resumes there, so
    /// it must not be below the request's.
    fn nothing(&self, question: &Self::Question) -> Reply;

    /// Whether a waiting request starts so far back that another node may be unable to answer it.
    /// The node then sends [`nothing`](Self::nothing) before the timeout.
    fn is_outdated(&self, question: &Self::Question) -> bool {
        let _ = question;
        false
    }
}

/// The keys that a request watches.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Names {
    /// One key. Matching it takes the same time however many requests wait.
    One(Bytes),
    /// The keys in `start..end`, in byte order.
    Range {
        /// The first key, inclusive.
        start: Bytes,
        /// The exclusive end; `None` for no upper bound.
        end: Option<Bytes>,
    },
}

/// For machines without events.
impl<Reply> Events<Reply> for () {
    type Question = Infallible;

    fn read(_: &Bytes) -> Result<Infallible, String> {
        Err("this cluster's state machine has no events to watch".to_string())
    }

    fn names(question: &Infallible) -> Names {
        match *question {}
    }

    fn since(&self, _: Index, _: &mut dyn FnMut(&[u8])) -> bool {
        true
    }

    fn answer(&self, question: &Infallible, _: Option<Index>) -> Option<Reply> {
        match *question {}
    }

    fn nothing(&self, question: &Infallible) -> Reply {
        match *question {}
    }
}
