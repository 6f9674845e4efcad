//! Refuses to move a member to a copy of its data directory while the original runs.

use std::time::Duration;

use crate::health::gauges;
use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::raft::{NodeId, RoleName};
use crate::wire::replica::gauge;

/// How long the leader waits for a status. The old address of a real move may drop packets.
const STATUS_TIMEOUT: Duration = Duration::from_secs(1);

/// Refuses to record `address` for a member while another process runs as that member. Blocks.
pub(super) fn check_runs_once<S: StateMachine>(
    shared: &Shared<S>,
    id: NodeId,
    address: &str,
) -> Result<(), String> {
    let status_at = |at: &str| shared.status_at(id, at, STATUS_TIMEOUT);
    let (Some(current), Some(new)) =
        (shared.dial_address(id), status_at(&shared.config.dials(id, address)))
    else {
        return Ok(());
    };

    let runs_twice = if id == shared.config.id {
        // This node may not reach itself by its recorded name, but a term has only one leader.
        shared.with_raft(|raft| {
            raft.role() == RoleName::Leader && (new.role, new.term) != (raft.role(), raft.term())
        })
    } else {
        status_at(&current).is_some_and(|old| {
            old.gauge(gauge::LINEAGE) == new.gauge(gauge::LINEAGE)
                && old.gauge(gauges::PROCESS) != new.gauge(gauges::PROCESS)
        })
    };
    if !runs_twice {
        return Ok(());
    }
    Err(format!(
        "node {id} still runs at {current}, so {address} has a copy of its data directory: stop \
         the copy. To move the node, stop it, and start it on its own directory at the new address"
    ))
}
