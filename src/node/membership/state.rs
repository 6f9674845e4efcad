//! The membership as published to the transport and to clients.

use std::sync::atomic::Ordering;

use crate::health::Health;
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
        to.members(update.contacts.clone(), list_of(&update.committed));
        // A configured address takes precedence, as at startup.
        let own = own_address(&update.committed, known.me).filter(|_| config.address.is_none());
        if let Some(address) = own {
            to.reached_at(address);
        }
        known.number = number;
        known.contacts.clone_from(&update.contacts);
        known.committed = update.committed.clone();
        true
    }

    /// The committed member list, if its index is above `known`.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        let committed = &self.known.lock().committed;
        (committed.index > known).then(|| Box::new(list_of(committed)))
    }

    /// Looks in the newest configuration first: the leader may be missing from the committed one.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        let known = self.known.lock();
        let contact = known.contacts.iter().find(|contact| contact.id == id);
        let committed = known.committed.configuration.contact(id);
        let address = contact.map(|contact| &contact.address);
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
