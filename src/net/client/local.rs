//! Direct access from a plug-in protocol to its own node, without a connection.

#[cfg(any(test, feature = "unstable"))]
pub(crate) mod fake;

use std::any::Any;
use std::sync::Arc;
use std::time::Duration;

use crate::load::Account;
use crate::load::sampler::Samples;
use crate::memory::Memory;
use crate::net::requests::Requests;
use crate::net::stats::{Overview, Times};
use crate::net::{ConfirmTimeout, LoginCallback};
use crate::raft::{Index, NodeId, Term};
use crate::users::{ConnectionIdentity, Principal, Users};
use crate::wire::client::Status;

/// Receives a copy of the machine's events, and the applied index. Must not block.
pub(crate) type OnEvents = Box<dyn FnOnce(Index, Box<dyn Any + Send>) + Send>;
/// Receives whether the node has confirmed that its state is current. Must not block.
pub(crate) type OnConfirmed = Box<dyn FnOnce(bool) + Send>;
pub(crate) type Identity = (NodeId, Term, u64);

/// The node that hosts a [`ProtocolServer`](super::handler::ProtocolServer). Only this crate's
/// protocols use it.
#[derive(Clone)]
pub struct LocalNode {
    pub(crate) api: Arc<dyn NodeApi>,
    /// Where the front ends count their requests.
    pub(crate) requests: Arc<Requests>,
    pub(crate) memory: Arc<Memory>,
}

/// What a front end can ask of its node. A node that stops drops callbacks uncalled.
///
/// This keeps the node alive, and the node holds the callbacks. So a callback that may wait
/// indefinitely must hold its front end only weakly.
pub(crate) trait NodeApi: Send + Sync {
    /// Wakes the event loop from any thread, which then flushes each front end.
    fn wake(&self);
    /// The node's status and metrics.
    fn overview(&self) -> Overview;
    /// The status, perhaps without the stages. This is much cheaper than the overview.
    fn status(&self) -> Status {
        self.overview().status
    }

    /// Where the front ends count their clients' requests.
    fn account(&self) -> Option<&Account> {
        None
    }
    /// Charges a front end's read of the local state.
    fn charge_read(&self, _principal: Principal, _took: Duration, _samples: Samples) {}

    /// The most bytes to gather into one write, while users take turns in the log.
    fn batch_limit(&self) -> usize {
        usize::MAX
    }

    // The state machine.

    /// This node's current view of the users.
    fn users(&self) -> Users;
    /// Whether there are [any](Self::users). Each command of an anonymous client asks.
    fn has_users(&self) -> bool {
        !self.users().is_empty()
    }
    /// Calls back once the applied index is at least `index`.
    fn events(&self, index: Index, then: OnEvents);
    /// The applied index and the events, unless the machine stays busy for a millisecond.
    fn try_events(&self) -> Option<(Index, Box<dyn Any + Send>)> {
        None
    }
    /// Returns a copy of the state machine. Blocks while a command is applied.
    fn copy(&self) -> Option<Box<dyn Any + Send>>;
    /// Calls `read` with the store, unless that would have to wait while a command is applied.
    fn try_with_store(&self, read: &mut dyn FnMut(&dyn Any));
    /// The cluster time for a read, in milliseconds.
    fn time_ms(&self) -> u64;
    /// The log index of a revision.
    fn log_index(&self, revision: u64) -> Index;

    // Whether that state is current.

    /// Checks with a read on the leader that the node follows the log.
    fn confirm(&self, then: OnConfirmed);
    /// As [`confirm`](Self::confirm), but cheaper. Only the [events](Self::events) are certain to be
    /// current afterwards, and not yet what the node publishes, such as its users.
    fn confirm_events(&self, then: OnConfirmed) {
        self.confirm(then);
    }
    /// As [`Service::confirm`](crate::net::Service::confirm), but only for this client's user.
    fn confirm_login(&self, who: ConnectionIdentity, timeout: ConfirmTimeout, then: LoginCallback);
    /// The index that the node must have applied for a read that no leader confirms. `None` if the
    /// node is removed, or cannot tell which states are older than those it served before its
    /// start.
    fn read_floor(&self) -> Option<Index>;
    /// Whether the node is removed, or has lagged behind its leader for seconds without progress.
    /// Each call may start a probe whose result only later calls see, so a caller must poll.
    fn is_stalled(&self) -> bool;

    // The node's place in its cluster.

    /// The node's id, its term and its cluster's lineage; `None` without consensus.
    fn identity(&self) -> Option<Identity>;
    /// Whether the node leads, or hears a leader.
    fn has_leader(&self) -> bool;
    /// The leader's address, if this node is following a live leader.
    fn leader_elsewhere(&self) -> Option<String>;
    /// For how long the node has neither led nor heard a leader.
    fn leaderless_time(&self) -> Duration;
    /// Whether the node has had no leader since its start.
    fn is_starting(&self) -> bool;
    /// Whether the node knows that it is no longer a member.
    fn is_removed(&self) -> bool;
    /// On the leader, up to which index each follower that it hears has the log on its disk.
    fn follower_indexes(&self) -> Option<Vec<Index>>;
    /// The round trips of heartbeats to each follower.
    fn round_trips(&self) -> Vec<(NodeId, Times)>;
}
