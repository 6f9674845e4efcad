//! The transport from a client to the nodes in its own process.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::RwLock;

use crate::client::{Answered, CallError, Stop, Transport};
use crate::machine::StateMachine;
use crate::node::Handle;
use crate::raft::{Index, NodeId};
use crate::wire::client::{Answer, Ask, UnknownCause};

pub(super) type NodeMap<S> = BTreeMap<NodeId, Arc<Handle<S>>>;

pub(super) type Nodes<S> = Arc<RwLock<NodeMap<S>>>;

/// The address under which clients know a node.
pub fn address(id: NodeId) -> String {
    format!("node-{id}:1")
}

/// A transport that calls the nodes of a cluster directly, in the same process.
pub(super) struct InProcess<S: StateMachine> {
    nodes: Nodes<S>,
}

impl<S: StateMachine> InProcess<S> {
    pub fn new(nodes: Nodes<S>) -> Self {
        Self { nodes }
    }
}

impl<S: StateMachine> Transport for InProcess<S> {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        _stop: &Stop,
    ) -> Result<Answered, CallError> {
        let nodes = self.nodes.read();
        let node = nodes.iter().find(|(id, _)| address(**id) == server);
        let Some(node) = node.map(|(_, node)| node.clone()) else {
            return Err(CallError::NotSent(format!("{server} is down")));
        };
        drop(nodes);

        match node.ask(ask, timeout) {
            // A real client would see its connection break after the request was sent.
            Answer::Unknown(UnknownCause::ShuttingDown) => {
                Err(CallError::Lost(format!("{server} went down")))
            }
            answer => Ok(Answered { answer, members: node.members_after(known) }),
        }
    }
}
