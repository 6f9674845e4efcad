//! The interface through which a node reaches its peers.

use std::time::Duration;

use crate::raft::{Contact, Envelope, NodeId};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::PeerWelcome;
use crate::wire::members::MemberList;

/// Carries messages to peers. It may lose, duplicate, delay and reorder them, but must neither
/// alter them nor block.
///
/// Only [`send`](Self::send) is required. Membership changes need the other methods too.
pub trait Transport: Send + Sync + 'static {
    /// Sends each message to the node that it names.
    fn send(&self, messages: Vec<Envelope>);

    /// Reports the peers to talk to and the member list for clients. Called in order, first soon
    /// after the start.
    fn members(&self, contacts: Vec<Contact>, list: MemberList) {
        drop((contacts, list));
    }

    /// Reports this node's advertised address, as the log has it.
    fn reached_at(&self, address: &str) {
        let _ = address;
    }

    /// Probes the address at which node `id` is expected, and calls `then` with the result. Must
    /// not block, but may call `then` at once.
    fn probe(&self, id: NodeId, address: &str, then: ProbeCallback) {
        then(Err(format!("this transport cannot probe node {id} at {address}")));
    }

    /// Sends a client request to an address and waits for the answer.
    ///
    /// # Errors
    /// Why there is no answer.
    fn ask(&self, address: &str, ask: &Ask, timeout: Duration) -> Result<Answer, String> {
        let _ = (ask, timeout);
        Err(format!("this transport cannot send requests to {address}"))
    }
}

/// Receives a probed node's welcome, or why the probe failed.
pub type ProbeCallback = Box<dyn FnOnce(Result<PeerWelcome, String>) + Send>;
