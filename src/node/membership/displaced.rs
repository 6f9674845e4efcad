//! Notices that a copy of this node's data directory has taken its place at another address.
//!
//! To the cluster that was a move. The original gets no entries while the copy runs, and otherwise
//! looks like a node whose disk has lost writes.

use std::time::Duration;

use crate::machine::StateMachine;
use crate::node::peers::tcp::Tcp;
use crate::node::shared::Shared;
use crate::node::{NodeError, Transport};
use crate::raft::Raft;
use crate::storage::StorageError;
use crate::wire::client::{Answer, Ask};
use crate::wire::members::MembersReport;

const TIMEOUT: Duration = Duration::from_secs(1);

/// Fails if such a copy runs. Blocks while it asks the peers.
pub(crate) fn check<S: StateMachine>(shared: &Shared<S>, tcp: &Tcp) -> Result<(), NodeError> {
    // The address may be another route to this process. Only a newer configuration proves that
    // another process answers there.
    if let Some(address) = newer_address(shared, tcp)
        && let Some(other) = report_at(tcp, &address)
        && other.id == shared.config.id
        && other.configuration.index > shared.with_raft(|raft| raft.configuration().index)
    {
        return Err(error(shared, &address));
    }
    Ok(())
}

/// The better error for a node that lacks acknowledged entries, if a copy has acknowledged them.
pub(crate) fn explain_loss<S: StateMachine>(shared: &Shared<S>, tcp: &Tcp) -> Option<NodeError> {
    newer_address(shared, tcp).map(|address| error(shared, &address))
}

fn report_at(tcp: &Tcp, address: &str) -> Option<Box<MembersReport>> {
    match tcp.ask(address, &Ask::Members, TIMEOUT) {
        Ok(Answer::Members(report)) => Some(report),
        _ => None,
    }
}

/// Where this data directory has moved, by a committed entry that this node lacks.
fn newer_address<S: StateMachine>(shared: &Shared<S>, tcp: &Tcp) -> Option<String> {
    let (me, ours) = shared.with_raft(|raft| (raft.member(), raft.configuration().clone()));
    let recorded = &ours.configuration.contact(me.id)?.address;
    let peers = shared.with_raft(Raft::contacts);
    let connected =
        peers.iter().filter(|peer| shared.is_stopping() || tcp.peers.is_connected(peer.id));
    let reports = connected.filter_map(|peer| report_at(tcp, &shared.dial_address(peer.id)?));

    reports
        .filter(|report| report.committed > ours.index)
        .filter_map(|report| report.configuration.configuration.contact(me.id).cloned())
        .filter(|own| own.dir == Some(me.dir))
        .map(|own| own.address)
        .find(|address| !address.is_empty() && address != recorded && *address != tcp.address)
}

fn error<S: StateMachine>(shared: &Shared<S>, address: &str) -> NodeError {
    NodeError::Storage(StorageError::WrongDirectory {
        dir: shared.config.data.clone(),
        problem: format!(
            "a copy of it at {address} has taken its place as node {}",
            shared.config.id
        ),
        advice: "Leave this node stopped. To bring the member back here, stop the copy, move this \
                 directory away, and start this node with --join and the address of another \
                 member in place of --cluster",
    })
}
