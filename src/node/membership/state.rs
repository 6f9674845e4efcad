//! The membership as published to the transport and to clients.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use crate::health::{Health, gauges};
use crate::memory::Pool;
use crate::node::runtime::sync::{AtomicBool, Mutex};
use crate::node::{Config, NodeError, Transport};
use crate::raft::{Contact, Index, LoggedConfiguration, MemberId, MembershipUpdate, NodeId, Raft};
use crate::wire::members::MemberList;

const MAX_PROBES: usize = 8;

/// The last published update. Its own lock keeps address lookups off the replica lock.
struct Published {
    /// The update's sequence number; see [`Ready::news`](crate::node::Ready::news).
    number: u64,
    me: MemberId,
    contacts: Vec<Contact>,
    committed: LoggedConfiguration,
    /// Where contacts were [found](super::locator) that do not answer at their recorded addresses.
    fallbacks: BTreeMap<NodeId, String>,
    /// The unverified address in the latest request to move each contact.
    requested: BTreeMap<NodeId, String>,
}

impl Published {
    fn send(&self, to: &dyn Transport) {
        let mut contacts = self.contacts.clone();
        for contact in &mut contacts {
            if let Some(address) = self.fallbacks.get(&contact.id) {
                contact.address.clone_from(address);
            }
        }
        to.members(contacts, list_of(&self.committed));
    }
}

/// The membership state that a node's threads share.
pub(crate) struct Membership {
    known: Mutex<Published>,
    /// A peer has reported that the cluster has this id with another data directory.
    is_outside: AtomicBool,
    /// This node may still take part in founding its cluster.
    is_founding: AtomicBool,
    /// The probes in flight. Further requests are refused as busy.
    pub(super) probes: Pool,
    /// The result of the last survey of the members; `None` while there is a leader.
    pub health: Mutex<Option<Health>>,
}

impl Membership {
    pub fn new(raft: &Raft, config: &Config) -> Self {
        Self {
            known: Mutex::new(Published {
                number: 0,
                me: raft.member(),
                contacts: raft.contacts(),
                committed: raft.committed_configuration().clone(),
                fallbacks: BTreeMap::new(),
                requested: BTreeMap::new(),
            }),
            is_outside: AtomicBool::new(false),
            is_founding: AtomicBool::new(!config.members.is_empty()),
            probes: Pool::fixed(MAX_PROBES),
            health: Mutex::new(None),
        }
    }

    /// Passes an update to the transport. Returns false if a later update has overtaken it.
    pub fn publish(
        &self,
        number: u64,
        update: &MembershipUpdate,
        to: &dyn Transport,
        config: &Config,
    ) -> bool {
        let mut known = self.known.lock();
        if number <= known.number {
            return false;
        }
        // A configured address takes precedence, as at startup.
        let own = own_address(&update.committed, known.me).filter(|_| config.address.is_none());
        if let Some(address) = own {
            to.reached_at(address);
        }
        known.number = number;
        for earlier in std::mem::replace(&mut known.contacts, update.contacts.clone()) {
            if !update.contacts.contains(&earlier) {
                known.fallbacks.remove(&earlier.id);
                known.requested.remove(&earlier.id);
            }
        }
        known.committed = update.committed.clone();
        known.send(to);
        true
    }

    /// Dials `peer` at `address` until its recorded address changes. `None` ends the fallback.
    pub fn set_fallback(&self, peer: &Contact, address: Option<String>, to: &dyn Transport) {
        let mut known = self.known.lock();
        if known.contacts.contains(peer) {
            known.fallbacks.remove(&peer.id);
            known.fallbacks.extend(address.map(|it| (peer.id, it)));
            known.send(to);
        }
    }

    pub fn fallback_of(&self, id: NodeId) -> Option<String> {
        self.known.lock().fallbacks.get(&id).cloned()
    }

    /// A status gauge for each contact that is dialled at a fallback address.
    pub fn fallback_gauges(&self) -> Vec<(String, u64)> {
        let known = self.known.lock();
        let ids = known.fallbacks.keys();
        ids.map(|id| (gauges::fallback(*id), 1)).collect()
    }

    pub fn note_requested_address(&self, id: NodeId, address: &str) {
        let mut known = self.known.lock();
        if known.contacts.iter().any(|contact| contact.id == id) {
            known.requested.insert(id, address.to_string());
        }
    }

    pub fn take_requested_addresses(&self) -> BTreeMap<NodeId, String> {
        std::mem::take(&mut self.known.lock().requested)
    }

    /// The committed member list, if its index is above `known`.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        let committed = &self.known.lock().committed;
        (committed.index > known).then(|| Box::new(list_of(committed)))
    }

    /// Where a member answers. The newest configuration comes before the committed one, which may
    /// lack the leader.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        let known = self.known.lock();
        let contact = known.contacts.iter().find(|contact| contact.id == id);
        let committed = known.committed.configuration.contact(id);
        let address = known.fallbacks.get(&id);
        let address = address.or(contact.map(|contact| &contact.address));
        let address = address.or(committed.map(|member| &member.address));
        address.filter(|address| !address.is_empty()).cloned()
    }

    /// Records that another data directory has this node's id. Returns true the first time.
    pub fn note_outside(&self) -> bool {
        !self.is_outside.swap(true, Ordering::SeqCst)
    }

    pub fn is_founding(&self) -> bool {
        self.is_founding.load(Ordering::SeqCst)
    }

    pub fn stop_founding(&self) {
        self.is_founding.store(false, Ordering::SeqCst);
    }

    pub fn must_join(&self) -> bool {
        self.is_outside.load(Ordering::SeqCst) && !self.is_founding()
    }
}

/// This node's address in a committed, logged configuration. It can change while the node runs: a
/// node is started at its new address first, and moved afterwards.
fn own_address(committed: &LoggedConfiguration, me: MemberId) -> Option<&str> {
    let configuration = &committed.configuration;
    let own = configuration
        .contact(me.id)
        .filter(|own| configuration.seats(own, me))?;
    (committed.index > 0 && !own.address.is_empty()).then_some(&own.address)
}

/// The member list for clients. It includes outgoing voters, because one of them may lead.
pub(crate) fn list_of(committed: &LoggedConfiguration) -> MemberList {
    let contacts = committed.configuration.contacts();
    MemberList {
        index: committed.index,
        lineage: committed.configuration.lineage(),
        members: contacts
            .map(|member| (member.id, member.address.clone()))
            .collect(),
    }
}

/// The error to stop with, if the log says that another data directory has replaced this one.
pub(crate) fn replaced(raft: &Raft) -> Option<NodeError> {
    let committed = raft.committed_configuration();
    let member = committed.configuration.contact(raft.id())?;
    let is_another = member.folder.is_some_and(|it| it != raft.member().folder);
    (raft.is_removed() && is_another).then(|| NodeError::Replaced {
        id: member.id,
        address: member.address.clone(),
        index: committed.index,
    })
}
