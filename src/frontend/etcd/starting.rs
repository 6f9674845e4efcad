//! What etcd's clients get from a node that has had no leader since its start.
//!
//! The Go client takes "no leader" as final for watches and keep-alives, and repeats no write. etcd
//! serves no call until it has joined its cluster, so its clients survive a restart of all members.
//! This node holds their calls likewise, but for a limited time: it may be cut off from a cluster
//! that works.

use std::time::Duration;

use super::caller::Caller;
use super::server::Server;
use super::{status, watch};
use crate::frontend::forwarder::OUTAGE;
use crate::frontend::grpc::Status;

/// For how long after its start a node holds calls.
const HOLD: Duration = Duration::from_secs(30);

impl Server {
    pub(super) fn is_starting(&self) -> bool {
        self.headers.node.get().is_some_and(|node| node.api.is_starting())
    }

    /// The error for a call that finds no leader.
    pub(super) fn no_leader(&self) -> Status {
        if self.is_starting() {
            status::STARTING
        } else if self.frontend.is_removed() {
            status::REMOVED
        } else {
            status::NO_LEADER
        }
    }

    /// Whether this member has had a leader so recently that an election may be in progress.
    pub(super) fn may_be_electing(&self) -> bool {
        let node = self.headers.node.get();
        node.is_some_and(|node| node.api.leaderless_time() < watch::LEADERLESS)
            && !self.is_starting()
            && !self.frontend.is_removed()
    }

    /// Whether a call that begins now may wait for the first leader.
    pub(super) fn holds_calls(&self) -> bool {
        self.is_starting() && self.frontend.forwarder.now() < HOLD
    }
}

/// Calls `then` once the node has caught up or holds calls no longer, unless the client has left.
pub(super) fn hold(
    caller: Caller,
    token_bytes: usize,
    then: impl FnOnce(Caller) + Send + 'static,
) -> Result<(), Status> {
    let permits = caller.admit(|loads| &loads.tokens, token_bytes);
    let permits = permits.or(Err(status::STARTING))?;

    let frontend = caller.server.frontend.clone();
    let began = frontend.forwarder.now();
    frontend.after_catching_up(HOLD.saturating_sub(began), move || {
        drop(permits);
        let is_late = caller.server.frontend.forwarder.now() >= began + OUTAGE;
        let has_hung_up =
            caller.sink.connection().is_some_and(|connection| connection.client.has_hung_up());
        if caller.sink.is_closed() || is_late && has_hung_up {
            caller.sink.finish(status::STARTING);
        } else {
            then(caller);
        }
    });
    Ok(())
}
