//! The interface through which a node reaches its peers.

use std::time::Duration;

use crate::raft::{Contact, Envelope, NodeId};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::PeerWelcome;
use crate::wire::members::MemberList;

/// The way to the other nodes. It may lose, repeat, delay and reorder messages, but must neither
/// change them nor block.
///
/// A transport that reaches every node by its id, and no address, needs [`send`](Self::send) only.
/// Nodes on it cannot change their members.
pub trait Transport: Send + Sync + 'static {
    /// Sends each message to the node that it names.
    fn send(&self, messages: Vec<Envelope>);

    /// The members are others now: `contacts` are those that this node speaks to from now on, and
    /// `list` is what clients may be told. Called in order, and soon after the start for the first
    /// time.
    fn members(&self, contacts: Vec<Contact>, list: MemberList) {
        drop((contacts, list));
    }

    /// The log has this node at this address from now on: what it tells others of itself.
    fn reached_at(&self, address: &str) {
        let _ = address;
    }

    /// Finds out who is at an address at which node `id` is expected, and calls `then` with what
    /// the node there says of itself, or a sentence. Must not block, but may call `then` at once.
    fn probe(&self, id: NodeId, address: &str, then: ProbeCallback) {
        then(Err(format!("node {id} cannot be asked at {address}")));
    }

    /// Sends a request to whoever is at an address, as a client, and waits for the answer.
    ///
    /// # Errors
    /// A sentence, if there is no answer.
    fn ask(&self, address: &str, ask: &Ask, timeout: Duration) -> Result<Answer, String> {
        let _ = (ask, timeout);
        Err(format!("nobody can be asked at {address}"))
    }
}

/// Takes what a probed node says of itself, or why nothing is known of it.
pub type ProbeCallback = Box<dyn FnOnce(Result<PeerWelcome, String>) + Send>;
