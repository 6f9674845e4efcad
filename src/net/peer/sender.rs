//! Sends messages to the other nodes, from any thread.

use std::sync::Arc;

use super::directory::Directory;
use crate::net::event_loop::signals::LoopSignals;
use crate::raft::{Contact, Envelope, NodeId};

/// Sends messages to the other nodes. Clones are cheap and use the same connections.
#[derive(Clone)]
pub struct Peers {
    pub(crate) directory: Arc<Directory>,
    pub(crate) signals: Arc<LoopSignals>,
}

impl Peers {
    /// Sends each message to the node that it is addressed to. The messages to one node keep their
    /// order and share one write to that node's socket.
    ///
    /// Never blocks. A message is dropped if its peer is unknown, disconnected, backlogged or has
    /// another data directory. That is safe, because Raft retransmits.
    pub fn send(&self, envelopes: &[Envelope]) {
        self.directory.each(|writer, is_for| {
            let mut mine = envelopes.iter().filter(|one| is_for(one)).peekable();
            if mine.peek().is_some() {
                writer.send(mine);
            }
        });
    }

    /// Replaces the peers to dial. A connection is kept if the address is unchanged and the data
    /// directory is unchanged or newly known.
    ///
    /// Never blocks: the loop takes the list when it wakes up. `sequence` orders the lists of
    /// several threads, from 1 up: a list that is not newer than the last one is dropped.
    pub fn set(&self, sequence: u64, contacts: Vec<Contact>) {
        self.signals.set_contacts(sequence, contacts);
    }

    /// Whether there is a connection to this contact. The node may still refuse the connection, or
    /// may have died without the connection having ended yet.
    pub fn is_connected(&self, id: NodeId) -> bool {
        let writer = self.directory.contact(id);
        writer.is_some_and(|writer| writer.is_open())
    }
}
