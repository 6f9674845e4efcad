//! Sends messages to the other nodes, from any thread.

use std::sync::Arc;

use super::bulk::Bulk;
use super::directory::Directory;
use crate::net::conn::writer::Writer;
use crate::net::event_loop::signals::LoopSignals;
use crate::raft::{Contact, Envelope, NodeId};

/// Sends messages to the other nodes. Clones are cheap and use the same connections.
#[derive(Clone)]
pub struct Peers {
    pub(crate) directory: Arc<Directory>,
    pub(crate) signals: Arc<LoopSignals>,
}

impl Peers {
    /// Whether a message travels on the second connection to its peer. For the simulator.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_bulk(envelope: &Envelope) -> bool {
        Bulk::carries(envelope)
    }

    /// Sends each message to the node that it is addressed to. Appends and snapshot chunks keep
    /// their order, and so do the other messages, which may overtake them.
    ///
    /// Never blocks. A message is dropped if its peer is unknown, disconnected, backlogged or has
    /// another data directory. That is safe, because Raft retransmits.
    pub fn send(&self, envelopes: &[Envelope]) {
        self.directory.each(|target, is_for| {
            let addressed = envelopes.iter().filter(|envelope| is_for(envelope));
            let bulk = &target.bulk;
            let is_ready = target.bulk.is_ready();
            if is_ready {
                let is_bulk = |envelope: &&Envelope| Bulk::carries(envelope);
                send_some(&target.writer, addressed.clone().filter(|envelope| !is_bulk(envelope)));
                send_some(&bulk.writer, addressed.clone().filter(is_bulk));
            } else {
                let rest: Vec<_> =
                    addressed.clone().filter(|envelope| !bulk.takes(envelope)).collect();
                send_some(&target.writer, rest.into_iter());
            }

            let is_missed = !is_ready && addressed.clone().any(Bulk::carries);
            if is_missed && bulk.want() {
                self.signals.wake();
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
        self.directory.contact(id).is_some_and(|writer| writer.is_open())
    }
}

fn send_some<'a>(writer: &Writer, envelopes: impl Iterator<Item = &'a Envelope>) {
    let mut envelopes = envelopes.peekable();
    if envelopes.peek().is_some() {
        writer.send(envelopes);
    }
}
