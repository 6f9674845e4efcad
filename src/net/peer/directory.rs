//! The routing table for outgoing Raft messages: contacts and unknown peers.

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::RwLock;

use super::bulk::Bulk;
use super::caller::CallerIs;
use crate::net::conn::writer::Writer;
use crate::raft::{Contact, DirectoryId, Envelope, Index, MemberId, NodeId};
use crate::wire::handshake::PeerHello;

/// The limit on connected peers outside the configuration. Usually there are one or two: a new
/// leader, or removed nodes. A joining node sees up to 9 voters, plus learners that lead later.
pub(crate) const MAX_UNKNOWN_PEERS: usize = 16;

/// Identifies a dialer. Never reused, so late results cannot reach the wrong one.
pub(crate) type DialerId = u64;

/// Maps peers to their writers. The event loop updates it; sending threads read it.
#[derive(Default)]
pub(crate) struct Directory {
    lists: RwLock<Lists>,
}

/// What a [`Directory`] holds.
#[derive(Default)]
pub(crate) struct Lists {
    /// The nodes that the configuration names: one for each id.
    pub(crate) contacts: BTreeMap<NodeId, Target>,
    /// Local address overrides, such as tunnels. They take precedence over advertised addresses.
    pub(crate) reach: BTreeMap<NodeId, String>,
    /// Connected peers that are not contacts.
    pub(crate) unknown_peers: BTreeMap<MemberId, Target>,
    /// The contacts that have moved by an entry that this node lacks, connected or not.
    pub(crate) moved: Vec<NodeId>,
}

/// A node that this one sends to.
pub(crate) struct Target {
    /// The data directory that the messages to it are for; `None` if the configuration has none
    /// yet.
    pub(crate) dir: Option<DirectoryId>,
    /// Where it is dialled.
    pub(crate) address: String,
    /// The dialers of both connections; none if the address is invalid.
    pub(crate) dialers: Vec<DialerId>,
    pub(crate) writer: Arc<Writer>,
    pub(crate) bulk: Arc<Bulk>,
}

impl Directory {
    /// Calls `visit` with each target and a function that says which messages are for it.
    pub(crate) fn each(&self, mut visit: impl FnMut(&Target, &dyn Fn(&Envelope) -> bool)) {
        let lists = self.lists.read();
        for (&id, target) in &lists.contacts {
            visit(target, &|envelope| {
                // Messages for another data directory are stale, or meant for a replacement node.
                envelope.to == id
                    && fits(target.dir, envelope.to_dir)
                    && !lists.avoids_contact(envelope)
            });
        }
        for (&who, target) in &lists.unknown_peers {
            visit(target, &|envelope| recipient(envelope) == Some(who));
        }
    }

    /// The writer to a contact.
    pub(crate) fn contact(&self, id: NodeId) -> Option<Arc<Writer>> {
        let lists = self.lists.read();
        lists.contacts.get(&id).map(|target| target.writer.clone())
    }

    /// Whether this peer already has a route, or there is room for another unknown peer.
    pub(crate) fn has_room_for(&self, hello: &PeerHello, newest: Index) -> bool {
        let lists = self.lists.read();
        lists.is_contact(hello, newest)
            || lists.unknown_peers.len() < MAX_UNKNOWN_PEERS
            || lists.unknown_peers.contains_key(&caller(hello))
    }

    pub(crate) fn contact_of(&self, hello: &PeerHello) -> CallerIs {
        self.lists.read().contact_of(hello)
    }

    /// Changes the lists, before the next message is sent.
    pub(crate) fn change<T>(&self, change: impl FnOnce(&mut Lists) -> T) -> T {
        change(&mut self.lists.write())
    }
}

impl Lists {
    pub(crate) fn contact_of(&self, hello: &PeerHello) -> CallerIs {
        let contact = self.contacts.get(&hello.from).map(|target| (target.dir, &*target.address));
        CallerIs::of(hello, contact, self.reach.contains_key(&hello.from))
    }

    /// Whether responses to this peer go to its contact address.
    pub(crate) fn is_contact(&self, hello: &PeerHello, newest: Index) -> bool {
        !self.contact_of(hello).is_called_back(hello, newest)
    }

    /// The address at which to dial this peer.
    pub(crate) fn dial_address(&self, hello: &PeerHello) -> String {
        self.reach.get(&hello.from).unwrap_or(&hello.address).clone()
    }

    /// Whether a message goes to an unknown peer, or nowhere. The former address of a moved contact
    /// may lead to its original.
    fn avoids_contact(&self, envelope: &Envelope) -> bool {
        recipient(envelope).is_some_and(|who| {
            self.unknown_peers.contains_key(&who) || self.moved.contains(&who.id)
        })
    }
}

impl Target {
    /// Whether the connection can be kept for `contact`. Learning the data directory does not break
    /// it: a node with a different directory rejects the first message.
    pub(crate) fn is_reached_as(&self, contact: &Contact) -> bool {
        self.address == contact.address && fits(self.dir, contact.dir)
    }
}

/// Whether two sides may mean the same data directory: both name the same one, or one names none.
fn fits(one: Option<DirectoryId>, other: Option<DirectoryId>) -> bool {
    one.is_none() || other.is_none() || one == other
}

/// The recipient, if the message names a data directory.
fn recipient(envelope: &Envelope) -> Option<MemberId> {
    Some(MemberId { id: envelope.to, dir: envelope.to_dir? })
}

/// The sender of a hello.
pub(crate) fn caller(hello: &PeerHello) -> MemberId {
    MemberId { id: hello.from, dir: hello.dir }
}
