//! The membership as published to the transport and to clients.

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;

use super::allowlist::{Allowlist, Until, with_addresses};
use crate::health::{Health, gauges};
use crate::memory::Pool;
use crate::node::runtime::sync::{AtomicBool, Mutex};
use crate::node::{Config, NodeError, Transport};
use crate::raft::{Contact, Index, LoggedConfiguration, MemberId, MembershipUpdate, NodeId, Raft};
use crate::wire::members::{MemberList, MembersReport};

const MAX_PROBES: usize = 8;

/// The last published update. Its own lock keeps address lookups off the replica lock.
struct Published {
    /// The update's sequence number; see [`crate::node::Ready::membership_update`].
    number: u64,
    me: MemberId,
    contacts: Vec<Contact>,
    committed: LoggedConfiguration,
    /// The committed configuration that an earlier run has stored.
    stored: Option<LoggedConfiguration>,
    /// `None` if all recorded addresses may be used.
    allowlist: Option<Allowlist>,
    /// Overridden dial addresses.
    reach: BTreeMap<NodeId, String>,
    /// Where contacts were [found](super::locator) that do not answer at their recorded addresses.
    fallbacks: BTreeMap<NodeId, String>,
    /// The unverified address in the latest request to move each contact.
    requested: BTreeMap<NodeId, String>,
}

impl Published {
    fn send(&self, to: &dyn Transport) {
        let contacts = self.contacts.iter().filter_map(|contact| {
            let address = self.route(contact)?.clone();
            Some(Contact { address, ..*contact })
        });
        to.members(contacts.collect(), self.list_of(&self.committed));
    }

    fn has_moved(&self) -> bool {
        self.allowlist.as_ref().is_some_and(|list| list.until == Until::Relocated)
    }

    fn allows(&self, address: &str) -> bool {
        self.allowlist.as_ref().is_none_or(|allowlist| allowlist.allows(address))
    }

    /// Where a peer gets its Raft messages; `None` if nowhere.
    fn route<'a>(&'a self, peer: &'a Contact) -> Option<&'a String> {
        let recorded = Some(&peer.address).filter(|address| self.allows(address));
        self.fallbacks.get(&peer.id).or(recorded).or(self.reach.get(&peer.id))
    }

    /// A member's recorded address if that is allowed, and otherwise where it is known to be.
    fn usable(&self, id: NodeId, recorded: &str) -> Option<String> {
        match &self.allowlist {
            Some(allowlist) if !allowlist.allows(recorded) => {
                self.fallbacks.get(&id).or(allowlist.address_of(id)).cloned()
            }
            _ => Some(recorded.to_string()),
        }
    }

    /// The configuration whose addresses count. Until it hears a leader, a restarted node takes
    /// its snapshot's configuration as `committed`, which may be from before a move.
    fn latest<'a>(&'a self, committed: &'a LoggedConfiguration) -> &'a LoggedConfiguration {
        let stored = self.stored.as_ref().filter(|stored| {
            stored.index > committed.index
                && stored.configuration.lineage() == committed.configuration.lineage()
        });
        stored.unwrap_or(committed)
    }

    /// The member list for clients. It includes outgoing voters, because one of them may lead. An
    /// address that this node may not reveal is empty.
    fn list_of(&self, committed: &LoggedConfiguration) -> MemberList {
        let latest = &self.latest(committed).configuration;
        let address_of = |id| self.usable(id, &latest.contact(id)?.address);
        let ids = committed.configuration.contacts().map(|member| member.id);
        MemberList {
            index: committed.index,
            lineage: committed.configuration.lineage(),
            members: ids.map(|id| (id, address_of(id).unwrap_or_default())).collect(),
        }
    }

    /// The recorded addresses of the peers, and of this node.
    fn recorded(&self) -> impl Iterator<Item = &String> {
        let committed = self.latest(&self.committed).configuration.contacts();
        let peers = self.contacts.iter().map(|peer| &peer.address);
        peers.chain(committed.map(|member| &member.address))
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
    pub fn new(raft: &Raft, config: &Config, stored: Option<LoggedConfiguration>) -> Self {
        Self {
            known: Mutex::new(Published {
                number: 0,
                me: raft.member(),
                contacts: raft.contacts(),
                committed: raft.committed_configuration().clone(),
                stored,
                allowlist: None,
                reach: config.reach.clone(),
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

        if own_address(&update.committed, known.me).is_some() {
            known.allowlist.take_if(|allowlist| allowlist.until == Until::Joined);
        }
        // A configured address takes precedence, as at startup.
        if config.address.is_none()
            && let Some(address) = own_address(known.latest(&update.committed), known.me)
            && known.allows(address)
        {
            to.reached_at(address);
        }

        known.number = number;
        for earlier in std::mem::replace(&mut known.contacts, update.contacts.clone()) {
            if !update.contacts.contains(&earlier) {
                // The peer has answered at its fallback address, which the log may now record.
                if let Some(found) = known.fallbacks.remove(&earlier.id)
                    && let Some(allowlist) = &mut known.allowlist
                {
                    allowlist.note_owner(earlier.id, &found);
                }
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
            known.fallbacks.extend(address.map(|address| (peer.id, address)));
            known.send(to);
        }
    }

    pub fn fallback_of(&self, id: NodeId) -> Option<String> {
        self.known.lock().fallbacks.get(&id).cloned()
    }

    /// The status gauges of an unfinished move, and of each contact that has a fallback address.
    pub fn address_gauges(&self) -> Vec<(String, u64)> {
        let known = self.known.lock();
        let ids = known.fallbacks.keys();
        let mut all = Vec::from_iter(ids.map(|id| (gauges::fallback(*id), 1)));
        all.extend(known.requested.keys().map(|id| (gauges::requested(*id), 1)));
        if known.has_moved() {
            all.push((gauges::MOVING.into(), 1));
        }
        all
    }

    /// Whether this node is at a new address, and its move is not complete.
    pub fn has_moved(&self) -> bool {
        self.known.lock().has_moved()
    }

    pub fn peer_ids(&self) -> Vec<NodeId> {
        self.known.lock().contacts.iter().map(|peer| peer.id).collect()
    }

    pub fn note_requested_address(&self, id: NodeId, address: &str) {
        let mut known = self.known.lock();
        if known.contacts.iter().any(|contact| contact.id == id) {
            known.requested.insert(id, address.to_string());
        }
    }

    pub fn requested_addresses(&self) -> BTreeMap<NodeId, String> {
        self.known.lock().requested.clone()
    }

    pub fn take_requested_address(&self, id: NodeId) -> Option<String> {
        self.known.lock().requested.remove(&id)
    }

    /// The committed member list, if its index is above `known` and it locates a majority.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        let published = self.known.lock();
        let committed = &published.committed;
        let list = (committed.index > known).then(|| published.list_of(committed));
        list.filter(MemberList::locates_majority).map(Box::new)
    }

    /// The members of a committed configuration, with their addresses for clients.
    pub fn addresses(&self, committed: &LoggedConfiguration) -> Vec<(NodeId, String)> {
        self.known.lock().list_of(committed).members
    }

    /// Replaces the addresses that this node may not reveal.
    pub fn for_clients(&self, mut report: MembersReport) -> MembersReport {
        let known = self.known.lock();
        report.configuration = with_addresses(&report.configuration, |member| {
            known.usable(member.id, &member.address)
        });
        report
    }

    /// Where a member answers. The newest configuration comes before the committed one, which may
    /// lack the leader.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        let known = self.known.lock();
        let contact = known.contacts.iter().find(|contact| contact.id == id);
        let committed = known.latest(&known.committed).configuration.contact(id);
        let recorded =
            contact.map(|peer| &peer.address).or(committed.map(|member| &member.address));
        let fallback = known.fallbacks.get(&id).cloned();
        let address = fallback.or_else(|| known.usable(id, recorded?));
        address.filter(|address| !address.is_empty())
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

/// The [allowlist](super::allowlist).
impl Membership {
    /// Sets the addresses that this node may contact. Call before the first update is published.
    pub fn set_allowlist(&self, allowlist: Option<Allowlist>) {
        self.known.lock().allowlist = allowlist;
    }

    pub fn allows(&self, address: &str) -> bool {
        self.known.lock().allows(address)
    }

    /// Allows the address at which a node says that it is, or has answered.
    pub fn allow_owner(&self, id: NodeId, address: &str, to: &dyn Transport) {
        let mut known = self.known.lock();
        if known.allowlist.as_mut().is_some_and(|allowlist| allowlist.note_owner(id, address)) {
            known.send(to);
        }
    }

    /// Allows the recorded addresses among those that another member uses.
    pub fn allow_recorded(&self, used: &[(NodeId, String)], to: &dyn Transport) {
        let mut known = self.known.lock();
        for (_, address) in used {
            if known.recorded().any(|recorded| recorded == address)
                && known.allowlist.as_mut().is_some_and(|allowlist| allowlist.allow(address))
            {
                known.send(to);
            }
        }
    }

    /// The peers that the allowlist keeps this node from dialling. The caller logs their recorded
    /// addresses, so that the operator can add them to the settings.
    pub fn withheld(&self) -> Vec<Contact> {
        let known = self.known.lock();
        let contacts = known.contacts.iter();
        contacts.filter(|peer| known.route(peer).is_none()).cloned().collect()
    }

    /// Ends the allowlist if it has all recorded and `stored` addresses. Returns whether it has.
    pub fn end_allowlist(&self, stored: &LoggedConfiguration) -> bool {
        let mut known = self.known.lock();
        let stored = stored.configuration.contacts().map(|member| &member.address);
        let is_complete = known.recorded().chain(stored).all(|address| known.allows(address));
        known.allowlist.take_if(|_| is_complete);
        is_complete
    }
}

/// This node's address in a committed, logged configuration. It can change while the node runs: a
/// node is started at its new address first, and moved afterwards.
fn own_address(committed: &LoggedConfiguration, me: MemberId) -> Option<&str> {
    let configuration = &committed.configuration;
    let own = configuration.contact(me.id).filter(|own| configuration.seats(own, me))?;
    (committed.index > 0 && !own.address.is_empty()).then_some(&own.address)
}

/// The error to stop with, if the log says that another data directory has replaced this one.
pub(crate) fn replaced(raft: &Raft) -> Option<NodeError> {
    let committed = raft.committed_configuration();
    let member = committed.configuration.contact(raft.id())?;
    let is_another = member.dir.is_some_and(|dir| dir != raft.member().dir);
    (raft.is_removed() && is_another).then(|| NodeError::Replaced {
        id: member.id,
        address: member.address.clone(),
        index: committed.index,
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{Envelope, HardState};

    struct Nowhere;

    impl Transport for Nowhere {
        fn send(&self, _: Vec<Envelope>) {}
    }

    #[test]
    fn a_moved_node_dials_a_newly_recorded_address_only_if_it_has_found_the_peer_there() {
        let config = Config::new(1, [1, 2].map(|id| (id, format!("old:{id}"))), "data");
        let raft = Raft::new(config.raft(0).unwrap(), HardState::default(), Vec::new());
        for recorded in ["found:2", "unknown:2"] {
            let membership = Membership::new(&raft, &config, None);
            membership.set_allowlist(Some(Allowlist::of(&config, "new:1", Until::Relocated)));
            let mut contacts = raft.contacts();
            membership.set_fallback(&contacts[0], Some("found:2".into()), &Nowhere);
            contacts[0].address = recorded.into();
            let committed = raft.committed_configuration().clone();
            let update = MembershipUpdate { contacts, committed };
            assert!(membership.publish(1, &update, &Nowhere, &config));
            let is_dialled = membership.withheld().is_empty();
            assert_eq!(is_dialled, recorded == "found:2", "wrong route to {recorded}");
        }
    }

    /// Node 1 of three, with a committed configuration at index 5. Its allowlist has no peer.
    fn restricted(until: Option<Until>) -> Membership {
        let config = Config::new(1, [1, 2, 3].map(|id| (id, format!("old:{id}"))), "data");
        let raft = Raft::new(config.raft(0).unwrap(), HardState::default(), Vec::new());
        let membership = Membership::new(&raft, &config, None);
        membership.known.lock().committed.index = 5;

        let settings = Config::new(1, [], "data");
        membership.set_allowlist(until.map(|until| Allowlist::of(&settings, "new:1", until)));
        membership
    }

    #[test]
    fn a_client_gets_a_newer_member_list_once_that_locates_a_majority() {
        let membership = restricted(Some(Until::Relocated));
        assert_eq!(membership.members_after(4), None);

        membership.allow_owner(2, "old:2", &Nowhere);
        let members = membership.members_after(4).expect("two of three are located").members;
        assert_eq!(members, [(1, "new:1".into()), (2, "old:2".into()), (3, String::new())]);
        assert_eq!(membership.members_after(5), None);
    }

    #[test]
    fn the_status_shows_each_fallback_and_an_unfinished_move_but_not_a_join() {
        for until in [None, Some(Until::Joined), Some(Until::Relocated)] {
            let membership = restricted(until);
            let peer = membership.known.lock().contacts[0].clone();
            membership.set_fallback(&peer, Some("found:2".into()), &Nowhere);

            let mut expected = vec![(gauges::fallback(peer.id), 1)];
            if until == Some(Until::Relocated) {
                expected.push((gauges::MOVING.into(), 1));
            }
            assert_eq!(membership.address_gauges(), expected);
        }
    }
}
