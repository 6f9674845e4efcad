//! The membership as published to the transport and to clients.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;

use super::routes::{Mode, Routes};
use crate::health::{self, Health, gauges};
use crate::machine::StateMachine;
use crate::memory::Pool;
use crate::net::Advertised;
use crate::node::replica::output::Members;
use crate::node::runtime::sync::{AtomicBool, Mutex};
use crate::node::shared::Shared;
use crate::node::{Config, NodeError, Transport};
use crate::raft::{Change, Contact, Index, LoggedConfiguration, MemberId, NodeId, Raft, RoleName};
use crate::wire::members::MemberList;
use crate::wire::replica::gauge;

const MAX_PROBES: usize = 8;

/// The last published update. Its own lock keeps address lookups off the replica lock.
struct Published {
    members: Members,
    me: MemberId,
    routes: Routes,
    /// `None` with a custom transport.
    announced: Option<Arc<Advertised>>,
    /// The committed configuration that an earlier run has stored, if any.
    stored: LoggedConfiguration,
    /// Whether a leader has reached this node. A copy with an unchanged setting has none, so it
    /// never sends its clients to its original.
    has_had_leader: bool,
    /// The peers that have called from their addresses in `--cluster`.
    listed_callers: BTreeSet<NodeId>,
}

impl Published {
    fn mode(&self) -> Mode {
        self.routes.mode(&self.members.newest)
    }

    fn send(&self, to: &dyn Transport) {
        let Members { newest, contacts, committed, .. } = &self.members;
        let mode = self.mode();
        let unrecorded = self.routes.unrecorded(newest);
        let configuration = &newest.configuration;
        let own = configuration.contact(self.me.id).filter(|own| configuration.seats(own, self.me));
        let recorded = own.filter(|_| newest.index > 0).map(|own| own.address.as_str());
        if let Some(address) = unrecorded.or(recorded).filter(|address| !address.is_empty()) {
            to.reached_at(address);
        }
        if let Some(announced) = &self.announced {
            // Peers that lack the new address learn it only once no leader can take it back.
            let certain = std::cmp::max_by_key(&self.stored, committed, |logged| logged.index);
            let is_unrecorded = unrecorded.or(self.routes.unrecorded(certain)).is_some();
            let lineage = if certain.index > 0 { certain } else { newest }.configuration.lineage();
            let lineage = is_unrecorded.then_some(lineage);
            announced.set_configuration(newest.index, lineage);
        }

        let contacts = contacts.iter().filter_map(|contact| {
            // A leader also has contacts that it has just removed.
            let departing = (mode == Mode::Recorded).then_some(contact.address.as_str());
            let address = self.routes.dial(newest, contact.id).or(departing)?.to_string();
            Some(Contact { address, ..*contact })
        });
        to.members(contacts.collect(), self.list_of(committed));
    }

    /// The members of a committed configuration, with the outgoing voters, because one of them may
    /// lead. Their addresses are the newest: after a restart, `committed` is that of the snapshot.
    fn addresses(&self, committed: &LoggedConfiguration) -> Vec<(NodeId, String)> {
        let newest = &self.members.newest;
        let address_of = |id| {
            let recorded = || newest.configuration.contact(id).map(|member| &*member.address);
            let own = self.routes.unrecorded(newest).filter(|_| id == self.me.id);
            let address = own.or_else(|| self.routes.address_of(newest, id)).or_else(recorded);
            address.unwrap_or_default().to_string()
        };
        let ids = committed.configuration.contacts().map(|member| member.id);
        ids.map(|id| (id, address_of(id))).collect()
    }

    /// Whether clients may use the [`addresses`](Self::addresses).
    fn routes_clients(&self) -> bool {
        match self.mode() {
            // Until the log has members, they come from the settings.
            Mode::Recorded => self.has_had_leader || self.members.newest.index == 0,
            Mode::Listed => true,
            Mode::Joining | Mode::Waiting => false,
        }
    }

    /// The member list for clients; without members unless they may use it.
    fn list_of(&self, committed: &LoggedConfiguration) -> MemberList {
        MemberList {
            index: committed.index,
            lineage: committed.configuration.lineage(),
            members: if self.routes_clients() { self.addresses(committed) } else { Vec::new() },
        }
    }

    /// Whether a member has moved by an entry that this node lacks.
    fn is_outdated(&self, id: NodeId) -> bool {
        self.announced.as_ref().is_some_and(|announced| announced.has_moved(id))
    }

    /// What an operator has to do about this node's address, if anything.
    fn next_step(&self) -> Option<String> {
        let (id, newest) = (self.me.id, &self.members.newest);
        let address = self.routes.unrecorded(newest)?;
        let command = health::text::move_command(id, address, &self.addresses(newest));
        Some(if self.mode() == Mode::Listed {
            format!(
                "--cluster gives every member a new address. The leader records its own list once \
                 a majority runs at those addresses. If that list lacks this node's: {command}"
            )
        } else {
            format!(
                "this node has a new address, and serves no data until the cluster records it. \
                 Unless it runs on a copy of a data directory, ask another member: {command}. If \
                 they elect no leader, first give each node one --reach with all new addresses, \
                 such as {id}={address}"
            )
        })
    }
}

/// The membership state that a node's threads share.
pub(crate) struct Membership {
    known: Mutex<Published>,
    /// Whether [`review`] has nothing left to do.
    is_reviewed: AtomicBool,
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
                members: Members {
                    number: 0,
                    contacts: raft.contacts(),
                    committed: raft.committed_configuration().clone(),
                    newest: raft.configuration().clone(),
                },
                me: raft.member(),
                routes: Routes::new(config),
                announced: None,
                stored: stored.unwrap_or_default(),
                has_had_leader: false,
                listed_callers: BTreeSet::new(),
            }),
            is_reviewed: AtomicBool::new(false),
            is_outside: AtomicBool::new(false),
            is_founding: AtomicBool::new(!config.members.is_empty()),
            probes: Pool::fixed(MAX_PROBES),
            health: Mutex::new(None),
        }
    }

    /// Call before the first update is published.
    pub(super) fn set_routes(&self, routes: Routes, announced: Arc<Advertised>) {
        let mut known = self.known.lock();
        known.routes = routes;
        known.announced = Some(announced);
    }

    pub(super) fn note_saved(&self) {
        self.known.lock().routes.note_saved();
    }

    /// Passes an update to the transport. Returns false if a later update has overtaken it.
    pub fn publish(&self, members: Members, to: &dyn Transport) -> bool {
        let mut known = self.known.lock();
        if members.number <= known.members.number {
            return false;
        }

        let former = known.next_step().filter(|_| known.members.number > 0);
        known.routes.note_committed(&members.committed);
        known.members = members;
        known.send(to);

        // A sole member records its address at once.
        let step = known.next_step().filter(|_| !known.members.contacts.is_empty());
        drop(known);
        if let Some(step) = step.filter(|step| former.as_ref() != Some(step)) {
            log::warn!("{step}");
        }
        true
    }

    pub fn mode(&self) -> Mode {
        self.known.lock().mode()
    }

    pub(super) fn next_step(&self) -> Option<String> {
        self.known.lock().next_step()
    }

    /// Notes an accepted peer's own address.
    pub fn note_call(&self, id: NodeId, address: &str) {
        let mut known = self.known.lock();
        if known.routes.listed().get(&id).is_some_and(|listed| listed == address) {
            known.listed_callers.insert(id);
        }
    }

    /// The status gauges that say why clients must not use the addresses.
    pub fn address_gauges(&self) -> Vec<(String, u64)> {
        let known = self.known.lock();
        let unrecorded = known.routes.unrecorded(&known.members.newest);
        let is_listed = known.mode() == Mode::Listed;
        let unrecorded = unrecorded.map(|address| gauges::unrecorded(address, is_listed));
        let unconfirmed = (!known.routes_clients()).then(|| (gauge::UNCONFIRMED.into(), 1));
        unrecorded.into_iter().chain(unconfirmed).collect()
    }

    pub fn peer_ids(&self) -> Vec<NodeId> {
        self.known.lock().members.contacts.iter().map(|peer| peer.id).collect()
    }

    /// The committed member list, if its index is above `known` and clients may use it.
    pub fn members_after(&self, known: Index) -> Option<Box<MemberList>> {
        let published = self.known.lock();
        let committed = &published.members.committed;
        let list = (committed.index > known).then(|| published.list_of(committed));
        list.filter(|list| !list.members.is_empty()).map(Box::new)
    }

    /// The members of a committed configuration, with the addresses that a status shows.
    pub fn addresses(&self, committed: &LoggedConfiguration) -> Vec<(NodeId, String)> {
        self.known.lock().addresses(committed)
    }

    /// Where a member answers, if this node and its clients may go there.
    pub fn address_of(&self, id: NodeId) -> Option<String> {
        let known = self.known.lock();
        let Members { newest, committed, .. } = &known.members;
        // A leader that removes itself is only in the committed configuration.
        let leaving = committed.configuration.contact(id).map(|member| member.address.as_str());
        let leaving = leaving.filter(|_| known.mode() == Mode::Recorded && known.has_had_leader);
        let address = known.routes.address_of(newest, id).or(leaving)?;
        (!address.is_empty() && !known.is_outdated(id)).then(|| address.to_string())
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

/// Gives clients the member list after the first leader, and as leader records a list of new
/// addresses. Call after each tick, and each change of the leader.
pub(crate) fn review<S: StateMachine>(shared: &Shared<S>) {
    let membership = &shared.membership;
    if membership.is_reviewed.load(Ordering::Relaxed) {
        return;
    }
    // No leader calls a removed node, which passes requests on.
    let leader = shared.followed_leader().ok();
    if leader.is_none() && !shared.is_removed() {
        return;
    }

    let mut known = membership.known.lock();
    if !known.has_had_leader && leader.is_none_or(|leader| !known.is_outdated(leader)) {
        known.has_had_leader = true;
        if known.members.number > 0 {
            known.send(shared.transport());
        }
    }
    let is_done = known.has_had_leader && known.routes.changed().is_none();
    membership.is_reviewed.store(is_done, Ordering::Relaxed);

    // One node's list could have names that the others cannot resolve.
    let agrees = |id| id == known.me.id || known.listed_callers.contains(&id);
    let is_due = known.mode() == Mode::Listed
        && known.members.newest.configuration.has_quorum(|voter| agrees(voter.id));
    // One entry has all addresses, or the copies that it moves would dial the remaining originals.
    let change = is_due.then(|| Change::MoveAll(known.routes.listed().clone()));
    drop(known);
    if let Some(change) = change.filter(|_| shared.with_raft(Raft::role) == RoleName::Leader) {
        // The next tick repeats a change that has to wait.
        _ = shared.update(|replica| replica.change(&change, false));
    }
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
