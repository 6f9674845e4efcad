//! The peer transport of an in-process cluster.

use std::sync::{Arc, Weak};
use std::time::Duration;

use parking_lot::RwLock;

use super::network::Network;
use super::transport::{NodeMap, Nodes, address};
use crate::machine::StateMachine;
use crate::node::{Handle, ProbeCallback, Transport};
use crate::raft::{Envelope, NodeId};
use crate::wire::client::{Answer, Ask};

/// Sends Raft messages through the [`Network`]. Probes and requests call the target directly, if
/// neither direction is cut. Only the host of an address is compared.
pub(super) struct PeerTransport<S: StateMachine> {
    from: NodeId,
    network: Network,
    /// Weak, because each node owns its transport.
    nodes: Weak<RwLock<NodeMap<S>>>,
}

impl<S: StateMachine> PeerTransport<S> {
    pub fn new(from: NodeId, network: &Network, nodes: &Nodes<S>) -> Self {
        Self { from, network: network.clone(), nodes: Arc::downgrade(nodes) }
    }

    fn node_at(&self, at: &str) -> Result<Arc<Handle<S>>, String> {
        let nodes = self.nodes.upgrade();
        let nodes = nodes.ok_or_else(|| "the cluster has ended".to_string())?;
        let nodes = nodes.read();

        let host = |address: &str| address.split(':').next().map(str::to_string);
        let found = nodes.iter().find(|(id, _)| host(&address(**id)) == host(at));
        let reached = found.filter(|(to, _)| {
            let passes = |from, to| from == to || !self.network.is_cut(from, to);
            passes(self.from, **to) && passes(**to, self.from)
        });
        let node = reached.map(|(_, node)| node.clone());
        node.ok_or_else(|| format!("no answer from {at}"))
    }
}

impl<S: StateMachine> Transport for PeerTransport<S> {
    fn send(&self, messages: Vec<Envelope>) {
        self.network.send(messages);
    }

    fn probe(&self, _: NodeId, address: &str, then: ProbeCallback) {
        then(self.node_at(address).map(|node| node.introduction()));
    }

    fn ask(&self, address: &str, ask: &Ask, timeout: Duration) -> Result<Answer, String> {
        Ok(self.node_at(address)?.ask(ask, timeout))
    }
}
