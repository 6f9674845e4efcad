//! Decides which peers to dial: the configured contacts, and unknown peers that connect.
//!
//! An unknown peer may be a leader from a newer configuration, a member that has moved, or any
//! member if this node is joining. To respond, this node dials its advertised address for as long
//! as the inbound connection lasts.

use std::collections::BTreeMap;
use std::mem;
use std::sync::Arc;

use mio::Token;

use super::{EventLoop, PEER_KEEPS};
use crate::net::conn::writer::{Bounds, WhenFull, Writer};
use crate::net::error::Close;
use crate::net::peer::bulk::Bulk;
use crate::net::peer::dialer::Dialer;
use crate::net::peer::directory::{DialerId, MAX_UNKNOWN_PEERS, Target, caller};
use crate::net::service::Service;
use crate::raft::{Contact, MemberId, NodeId};
use crate::wire::handshake::{Caller, Hello, VERSION, Welcome};

impl EventLoop {
    /// Dials these contacts from now on. The connections to contacts that stay are left alone.
    pub(in crate::net) fn set_contacts(&mut self, contacts: Vec<Contact>) {
        let others = contacts.into_iter().filter(|contact| contact.id != self.local.id);
        let mut added: BTreeMap<NodeId, Contact> =
            others.map(|contact| (contact.id, contact)).collect();

        // Peers learn this node's address, and whether it is recorded, only from a hello.
        let announced = &self.local.announced;
        let address = announced.address().unwrap_or_else(|| self.local.address.clone());
        let claim = (address, announced.is_unrecorded());
        let must_redial = mem::replace(&mut self.claim, claim) != self.claim;

        let directory = self.local.directory.clone();
        let mut dialled = Vec::new();
        let gone = directory.change(|lists| {
            let mut gone = Vec::new();
            if must_redial {
                gone.extend(mem::take(&mut lists.unknown_peers).into_values());
            }
            for (id, mut target) in mem::take(&mut lists.contacts) {
                match added.remove(&id) {
                    Some(contact) if !must_redial && target.is_reached_as(&contact) => {
                        target.dir = contact.dir;
                        for id in &target.dialers {
                            if let Some(dialer) = self.dialers.get_mut(id) {
                                dialer.dir = contact.dir;
                            }
                        }
                        lists.contacts.insert(id, target);
                    }
                    changed => {
                        gone.push(target);
                        added.extend(changed.map(|contact| (id, contact)));
                    }
                }
            }

            for (id, contact) in added {
                let target = self.target(contact, false);
                dialled.push((id, target.address.clone(), !target.dialers.is_empty()));
                lists.contacts.insert(id, target);
            }
            gone
        });

        // Log outside the lock: senders wait for it, and logging may block.
        for (id, address, is_valid) in dialled {
            warn_unless(is_valid, id, &address);
        }
        self.stop_dialling(gone);
        self.sync_unknown_peers();
    }

    /// Syncs the routes to unknown peers, after a peer connects or leaves or the contacts change.
    pub(super) fn sync_unknown_peers(&mut self) {
        let (mut wanted, surplus) = self.connected_unknown_peers();

        let directory = self.local.directory.clone();
        let mut dialled = Vec::new();
        let gone = directory.change(|lists| {
            let mut gone = Vec::new();
            for (who, target) in mem::take(&mut lists.unknown_peers) {
                match wanted.get(&who) {
                    Some(address) if *address == target.address => {
                        wanted.remove(&who);
                        lists.unknown_peers.insert(who, target);
                    }
                    _ => gone.push(target),
                }
            }

            for (who, address) in wanted {
                let contact = Contact { id: who.id, dir: Some(who.dir), address };
                let target = self.target(contact, true);
                dialled.push((who, target.address.clone(), !target.dialers.is_empty()));
                lists.unknown_peers.insert(who, target);
            }
            gone
        });

        // Log outside the lock: senders wait for it, and logging may block.
        for (who, address, is_valid) in dialled {
            log::info!("{who} at {address} is not a known member: connecting back to respond");
            warn_unless(is_valid, who.id, &address);
        }
        self.stop_dialling(gone);
        for token in surplus {
            self.close(token, &Close::NoContact);
        }
    }

    /// The connected unknown peers with their latest addresses, and the connections over the limit.
    /// Those can only be former contacts.
    fn connected_unknown_peers(&self) -> (BTreeMap<MemberId, String>, Vec<Token>) {
        let directory = &self.local.directory;
        let newest = self.local.announced.logged();
        directory.change(|lists| {
            let callers = self.connections.iter();
            let callers = callers
                .filter_map(|(token, connection)| Some((*token, &connection.caller()?.hello)));
            let mut callers = Vec::from_iter(callers);
            for (_, hello) in &callers {
                self.local.announced.note_caller(hello, lists.contact_of(hello));
            }
            let ids = lists.contacts.keys().copied();
            lists.moved = ids.filter(|id| self.local.announced.has_moved(*id)).collect();
            callers.retain(|(_, hello)| !lists.is_contact(hello, newest));

            // Existing routes have priority, and a node's newest connection sets its address.
            callers.sort_by_key(|(token, hello)| {
                (!lists.unknown_peers.contains_key(&caller(hello)), *token)
            });

            let mut wanted = BTreeMap::new();
            let mut surplus = Vec::new();
            for (token, hello) in callers {
                let who = caller(hello);
                if wanted.len() < MAX_UNKNOWN_PEERS || wanted.contains_key(&who) {
                    wanted.insert(who, lists.dial_address(hello));
                } else {
                    surplus.push(token);
                }
            }
            (wanted, surplus)
        })
    }

    /// Rechecks inbound peers after a membership change. Removed or refused peers are disconnected,
    /// and learn why from their next handshake.
    pub(super) fn recheck_peers(&mut self, service: &mut dyn Service) {
        if !mem::take(&mut self.contacts_changed) {
            return;
        }

        let mut outdated = Vec::new();
        for (&token, connection) in &self.connections {
            let Some(peer) = connection.caller() else {
                continue;
            };

            let hello = Hello {
                version: VERSION,
                cluster: self.local.cluster.clone(),
                caller: Caller::Peer(peer.hello.clone()),
            };
            let stays = match service.hello(&hello, connection.address) {
                Some(Welcome::Peer(welcome)) => !welcome.standing.supersedes(&peer.standing),
                Some(Welcome::Refused(_) | Welcome::Denied(_)) => false,
                Some(Welcome::Accepted { .. }) | None => true,
            };
            if !stays {
                outdated.push(token);
            }
        }

        for token in outdated {
            self.close(token, &Close::MembershipChanged);
        }
    }

    /// Makes the writers and dialers for a node. A node whose address cannot be dialled gets no
    /// dialer, and messages to it are dropped.
    fn target(&mut self, contact: Contact, is_unknown: bool) -> Target {
        let Contact { id, dir, address } = contact;
        let writer = peer_writer(&self.local.limits);
        let bulk = Arc::new(Bulk::new(peer_writer(&self.local.limits)));

        let mut dialers = Vec::new();
        for (writer, is_bulk) in [(&writer, false), (&bulk.writer, true)] {
            let number = self.next_dialer;
            self.next_dialer += 1;
            if let Some(mut dialer) = Dialer::new(number, id, dir, &address, writer.clone()) {
                dialer.is_unknown = is_unknown;
                dialer.is_bulk = is_bulk;
                dialer.bulk = Some(bulk.clone());
                self.dialers.insert(number, dialer);
                dialers.push(number);
            }
        }
        Target { dir, address, dialers, writer, bulk }
    }

    /// Drops the dialers of nodes that are not sent to any more, and closes their connections.
    fn stop_dialling(&mut self, gone: Vec<Target>) {
        let gone: Vec<DialerId> = gone.into_iter().flat_map(|target| target.dialers).collect();
        for dialer in &gone {
            self.dialers.remove(dialer);
        }

        let connections = self.connections.iter();
        let is_gone = |dialled: Option<DialerId>| dialled.is_some_and(|id| gone.contains(&id));
        let closed = connections.filter(|(_, connection)| is_gone(connection.dialled));
        let closed: Vec<Token> = closed.map(|(token, _)| *token).collect();
        for token in closed {
            self.close(token, &Close::NoContact);
        }
    }
}

fn warn_unless(is_valid: bool, id: NodeId, address: &str) {
    if !is_valid {
        log::warn!(
            "cannot send to node {id}: its address, \"{address}\", is not of the form HOST:PORT"
        );
    }
}

fn peer_writer(limits: &crate::net::Limits) -> Arc<Writer> {
    Arc::new(Writer::new(Bounds {
        queue: limits.peer_queue_bytes,
        when_full: WhenFull::Drop(limits.peer_stall),
        keep: PEER_KEEPS,
    }))
}
