//! Direct access from a plug-in protocol to its own node, without a connection.

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use crate::memory::Memory;
use crate::net::requests::Requests;
use crate::net::stats::Times;
use crate::net::{ConfirmTimeout, LoginCallback};
use crate::raft::{Index, NodeId, Term};
use crate::users::ConnectionIdentity;

/// Receives a copy of the machine's events, and the applied index. Must not block.
pub(crate) type OnEvents = Box<dyn FnOnce(Index, Box<dyn Any + Send>) + Send>;
/// Receives whether the node has confirmed that its state is current. Must not block.
pub(crate) type OnConfirmed = Box<dyn FnOnce(bool) + Send>;
type Identity = (NodeId, Term, u64);

/// What a node that starts or leaves may serve.
#[cfg_attr(not(feature = "cli"), allow(dead_code))]
pub(crate) trait Lifecycle: Send + Sync {
    /// Whether the node has had no leader since its start.
    fn is_starting(&self) -> bool;
    /// Whether the node knows that it is no longer a member.
    fn is_removed(&self) -> bool;
    /// For how long the node has neither led nor heard a leader.
    fn leaderless_time(&self) -> Duration;
    /// The index that the node must have applied for a read that no leader confirms. `None` if the
    /// node is removed, or cannot tell which states are older than those it served before its start.
    fn read_floor(&self) -> Option<Index>;
}

/// A member that has caught up.
#[cfg(test)]
impl Lifecycle for () {
    fn is_starting(&self) -> bool {
        false
    }

    fn is_removed(&self) -> bool {
        false
    }

    fn leaderless_time(&self) -> Duration {
        Duration::ZERO
    }

    fn read_floor(&self) -> Option<Index> {
        Some(0)
    }
}

/// The node that hosts a [`ProtocolServer`](super::handler::ProtocolServer). Only this crate's
/// protocols use it.
#[derive(Clone)]
pub struct LocalNode {
    /// Calls back once the applied index is at least this one.
    pub(crate) events: Arc<dyn Fn(Index, OnEvents) + Send + Sync>,
    /// Checks with a read on the leader that the node follows the log.
    pub(crate) confirm: Arc<dyn Fn(OnConfirmed) + Send + Sync>,
    /// As [`Service::confirm`](crate::net::Service::confirm), but only for this client's user.
    pub(crate) confirm_login:
        Arc<dyn Fn(ConnectionIdentity, ConfirmTimeout, LoginCallback) + Send + Sync>,
    /// Returns a copy of the state machine. Blocks while a command is applied.
    pub(crate) copy: Arc<dyn Fn() -> Option<Box<dyn Any + Send>> + Send + Sync>,
    /// The cluster time for a read, in milliseconds.
    pub(crate) time_ms: Arc<dyn Fn() -> u64 + Send + Sync>,
    /// Whether the node leads, or hears a leader.
    pub(crate) has_leader: Arc<dyn Fn() -> bool + Send + Sync>,
    /// Whether the node is removed, or has lagged behind its leader for seconds without progress.
    /// Each call may start a probe whose result only later calls see, so a caller must poll.
    pub(crate) is_stalled: Arc<dyn Fn() -> bool + Send + Sync>,
    /// The node's id, its term and its cluster's lineage; `None` once the node has stopped.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) identity: Arc<dyn Fn() -> Option<Identity> + Send + Sync>,
    /// The log index of a revision; `None` once the node has stopped.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) log_index: Arc<dyn Fn(u64) -> Option<Index> + Send + Sync>,
    /// The round trips of heartbeats to each follower.
    #[cfg_attr(not(feature = "cli"), allow(dead_code))]
    pub(crate) round_trips: Arc<dyn Fn() -> Vec<(NodeId, Times)> + Send + Sync>,
    pub(crate) lifecycle: Arc<dyn Lifecycle>,
    /// Where the front ends count their requests.
    pub(crate) requests: Arc<Requests>,
    pub(crate) memory: Arc<Memory>,
}
