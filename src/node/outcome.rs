//! Request outcomes, and their delivery to clients.

use std::fmt;
use std::time::Duration;

use super::replica::output::End;
use super::replica::resources::Space;
use super::runtime::sync::{Receiver, bounded};
use crate::machine::{OVER_QUOTA, OVER_SHARE, StateMachine};
use crate::net::{Replies, ReplyTo, RequestInfo};
use crate::raft::EntryId;
use crate::storage::Shortage;
use crate::wire::client::{Answer, DISK_FULL, NotLeader, UnknownCause};

/// How a command or a query ended.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome<R> {
    /// Executed; this is the state machine's reply.
    Reply(R),
    /// Refused, not executed: the state machine's gate does not admit it.
    Invalid(String),
    /// Not executed here, and perhaps never.
    Ended(End),
}

/// Receives a request's outcome exactly once. If it is dropped instead, a local client sees a
/// shutdown, and a remote client waits for its timeout or for the connection to close.
pub enum Waiter<R> {
    /// A client on a connection.
    Remote(ReplyTo),
    /// A client in this process. Must not block: the caller may hold the machine lock.
    Local(Box<dyn FnOnce(Outcome<R>) + Send>),
}

impl<R> Waiter<R> {
    /// The request's kind and arrival time, if metrics count it.
    pub(super) fn asked(&self) -> Option<RequestInfo> {
        match self {
            Self::Remote(to) => to.asked(),
            Self::Local(_) => None,
        }
    }

    /// Whether the client's connection has closed.
    pub(super) fn has_left(&self) -> bool {
        match self {
            Self::Remote(to) => to.has_left(),
            Self::Local(_) => false,
        }
    }
}

/// A command that [`Handle::start`](super::Handle::start) has appended to the log.
pub struct Pending<R> {
    pub(super) id: EntryId,
    pub(super) outcome: Receiver<Outcome<R>>,
}

impl<R> fmt::Debug for Pending<R> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Pending").field("id", &self.id).finish_non_exhaustive()
    }
}

impl<R> Pending<R> {
    /// The command's entry. If another entry commits at its index, the command was not executed.
    pub fn id(&self) -> EntryId {
        self.id
    }

    /// Waits up to `timeout` for the outcome. The command also has its own deadline.
    pub fn wait(&self, timeout: Duration) -> Outcome<R> {
        receive(&self.outcome, timeout)
    }
}

/// A channel for one outcome, and the waiter that sends it there.
pub(super) fn channel<R: Send + 'static>() -> (Waiter<R>, Receiver<Outcome<R>>) {
    let (sender, outcome) = bounded(1);
    // Sending fails only if the receiver has given up.
    let respond = move |outcome| drop(sender.try_send(outcome));
    (Waiter::Local(Box::new(respond)), outcome)
}

pub(super) fn receive<R>(outcome: &Receiver<Outcome<R>>, timeout: Duration) -> Outcome<R> {
    use crossbeam::channel::RecvTimeoutError::{Disconnected, Timeout};
    outcome.recv_timeout(timeout).unwrap_or_else(|error| {
        Outcome::Ended(End::Unknown(match error {
            Timeout => UnknownCause::Timeout,
            // The waiter was dropped: the node stopped.
            Disconnected => UnknownCause::ShuttingDown,
        }))
    })
}

/// Ends the request with a reply.
pub(super) fn reply<S: StateMachine>(
    waiter: Waiter<S::Reply>,
    reply: S::Reply,
    replies: &mut Replies,
) {
    match waiter {
        Waiter::Remote(to) => to.queue(encode::<S>(&reply), replies),
        Waiter::Local(respond) => respond(Outcome::Reply(reply)),
    }
}

pub(super) fn encode<S: StateMachine>(reply: &S::Reply) -> Answer {
    // Preallocate: a scan page has megabytes.
    let mut bytes = Vec::with_capacity(S::weight(reply));
    S::encode_reply(reply, &mut bytes);
    Answer::Reply(bytes.into())
}

/// The answer for a request that was not executed. `shortage` is why the disk is full.
pub(super) fn answer(
    end: End,
    id: crate::raft::NodeId,
    shortage: Option<Shortage>,
    address_of: impl Fn(crate::raft::NodeId) -> Option<String>,
) -> Answer {
    match end {
        End::NotLeader { role, term, leader } => Answer::NotLeader(NotLeader {
            id,
            role,
            term,
            leader: leader.and_then(|leader| Some((leader, address_of(leader)?))),
        }),
        // `Shared::answer_to_end` answers `NotYet` itself if a member holds the version back.
        End::Busy | End::NotYet { .. } => Answer::Busy,
        End::NoSpace => Answer::NoSpace(match shortage {
            Some(shortage) => format!("on node {id} {}", shortage.reason),
            // Space has been freed since the refusal.
            None => format!("the disk of node {id} is no longer full: try again"),
        }),
        End::OverShare { percent, pause } => Answer::Invalid(format!(
            "{OVER_SHARE}: this user's writes and scripts may take {percent}% of the cluster's \
             time. Try again in {} s, or ask an administrator to change that with kvcli user limit",
            pause.as_secs()
        )),
        End::Unknown(cause) => Answer::Unknown(cause),
    }
}

/// The answer for a growing command that these nodes have no room for.
pub(super) fn without_space(space: Space, nodes: Vec<crate::raft::NodeId>) -> Answer {
    let nodes: Vec<String> = nodes.iter().map(|id| format!("node {id}")).collect();
    let nodes = nodes.join(" and ");
    match space {
        // A snapshot or a defragmentation is in progress, and the disk may have plenty of room.
        Space::Enough | Space::Compacting => Answer::Busy,
        Space::NoMemory => Answer::Invalid(format!(
            "{OVER_QUOTA}: the resident memory of {nodes} is near the limit. Delete keys and lower \
             the quota, or add memory; kvcli doctor shows the sizes"
        )),
        Space::Low => Answer::Invalid(format!(
            "{DISK_FULL}: only the reserve for snapshots and deletes is left on {nodes}. Delete \
             keys, or enlarge the disk"
        )),
    }
}

/// Receives the answer to a request. Must not block.
pub type AnswerCallback = Box<dyn FnOnce(Answer) + Send>;
