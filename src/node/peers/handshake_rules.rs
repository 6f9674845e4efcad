//! The pure rules of the handshake: which callers are accepted, and what a welcome implies.
//!
//! | the caller | gets |
//! | --- | --- |
//! | expects another cluster, node, data directory or state machine | a refusal |
//! | founds the same cluster, and its directory is the one recorded for its id | `Witness` |
//! | is in the newest or the committed configuration with its directory | `Member` |
//! | any other | `Stranger`, with the committed configuration's index, or 0 |
//!
//! A non-member is accepted because it may lead a configuration that this node has not seen; the
//! core decides which messages count. The caller acts irreversibly only on an index above 0, which
//! proves that a committed configuration lacks its directory.

use super::registry::{HelloFacts, PeerRegistry, WitnessStatus};
use crate::raft::{DirectoryId, EntryId, Index, LoggedConfiguration, MemberId, NodeId, Raft};
use crate::wire::handshake::{Caller, Founding, Hello, PeerHello, PeerWelcome, Standing, Welcome};

/// The state of the node that receives a hello.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The name of its cluster.
    pub cluster: &'a str,
    /// The identity of its state machine.
    pub machine: &'a str,
    /// The highest cluster version that it supports.
    pub max_version: u32,
    /// Its id and its directory.
    pub own: MemberId,
    /// Its newest configuration, committed or not.
    pub newest: &'a LoggedConfiguration,
    /// Its newest committed configuration.
    pub committed: &'a LoggedConfiguration,
    /// Its [`founding_digest`]; 0 if it is not founding a cluster.
    pub founding: u64,
    /// Whether its data directory has no log, no snapshot and no admission.
    pub is_blank: bool,
}

/// The verdict on a hello, before the peer registry is consulted.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloVerdict {
    /// The caller gets this answer.
    Answered(Welcome),
    /// The caller is an accepted peer. [`let_in`] completes the answer from the registry.
    Peer {
        /// The caller with its directory.
        who: MemberId,
        /// The address that the newest configuration has for the caller's id, if it has any.
        address: Option<String>,
        /// The input for the registry.
        greeted: HelloFacts,
        /// The welcome, unless the registry changes its member status.
        welcome: PeerWelcome,
    },
}

/// Checks a hello.
pub fn judge(hello: &Hello, view: &View<'_>) -> HelloVerdict {
    if let Some(reason) = objection(hello, view) {
        return HelloVerdict::Answered(Welcome::Refused(reason));
    }

    match &hello.caller {
        Caller::Client | Caller::User(_) | Caller::Node { .. } => {
            HelloVerdict::Answered(Welcome::Accepted {
                cluster: view.cluster.to_string(),
                id: view.own.id,
            })
        }
        Caller::Probe { .. } => HelloVerdict::Answered(Welcome::Peer(view.welcome(None))),
        Caller::Peer(peer) => {
            let who = MemberId { id: peer.from, dir: peer.dir };
            let greeted = HelloFacts {
                logged_here: view.newest.index > 0,
                same_founders: view.founding != 0 && founders(peer) == view.founding,
            };
            let contact = view.newest.configuration.contact(who.id);
            let address = contact.map(|member| member.address.clone());
            let welcome = view.welcome(Some(who));
            HelloVerdict::Peer { who, address, greeted, welcome }
        }
    }
}

/// The welcome for an accepted peer; `None` until its data directory is recorded on disk. `known`
/// is the directory recorded for its id, with its address.
pub fn let_in(
    status: WitnessStatus,
    mut welcome: PeerWelcome,
    known: Option<(DirectoryId, String)>,
) -> Option<Welcome> {
    match status {
        WitnessStatus::NotYet => return None,
        WitnessStatus::Known => welcome.standing = Standing::Witness,
        WitnessStatus::NoWitness => {}
        WitnessStatus::OtherDirectory => {
            welcome.standing = Standing::Stranger {
                configuration: 0,
                known: known.map(|(dir, address)| (Some(dir), address)),
            };
        }
    }
    Some(Welcome::Peer(welcome))
}

/// Why the caller is refused, if it is.
fn objection(hello: &Hello, view: &View<'_>) -> Option<String> {
    let id = view.own.id;
    let cluster = view.cluster;
    let any_cluster = hello.cluster.is_empty() && hello.caller.is_client();
    if !any_cluster && hello.cluster != *cluster {
        return Some(format!(
            "this is node {id} of cluster \"{cluster}\", not of \"{}\": check the address and the \
             cluster's name",
            hello.cluster
        ));
    }

    match &hello.caller {
        Caller::Client | Caller::User(_) | Caller::Node { .. } => None,
        Caller::Probe { to } => {
            (*to != id).then(|| format!("this is node {id}, not node {to}: check the address"))
        }
        Caller::Peer(peer) => peer_objection(peer, view),
    }
}

fn peer_objection(peer: &PeerHello, view: &View<'_>) -> Option<String> {
    let id = view.own.id;
    let from = peer.from;
    if peer.to != id {
        return Some(format!(
            "this is node {id}, not node {}: check the addresses of the members that node {from} \
             has",
            peer.to
        ));
    }
    if from == id || from == 0 {
        return Some(format!(
            "this is node {id} itself, and the caller says that it is node {from}: give each node \
             an id of its own"
        ));
    }

    if peer.machine != view.machine {
        return Some(format!(
            "node {from} runs \"{}\" and node {id} \"{}\": give all nodes the same limits",
            peer.machine, view.machine
        ));
    }
    if let Some(dir) = peer.to_dir
        && dir != view.own.dir
    {
        let (meant, own) = (short(dir), short(view.own.dir));
        return Some(format!(
            "node {from} expects node {id} with the data directory {meant}, and this one has the \
             directory {own}: node {id} lost its directory, or runs twice"
        ));
    }

    let lineage = view.committed.configuration.lineage();
    if let Some(reason) = other_lineage(peer, id, lineage) {
        return Some(reason);
    }
    // A founder has no lineage until the members are committed, so the check above misses it. If
    // that founder is admitted, it may have voted in the cluster that the recovery replaced.
    if view.committed.configuration.is_made_anew() && peer.lineage == 0 && peer.admitted {
        return Some(format!(
            "node {from} belongs to the old cluster that `kvnode recover` replaced with this one: \
             stop node {from}, or start it with --join on an empty data directory"
        ));
    }

    if view.founding != 0 && founders(peer) != 0 && view.founding != founders(peer) {
        return Some(format!(
            "node {from} founds its cluster with other members than node {id}: give all nodes the \
             same list"
        ));
    }
    None
}

fn founders(peer: &PeerHello) -> u64 {
    Founding::unpack(peer.founding).founders
}

/// Why node `id`, which has this lineage, refuses a peer of a different lineage.
pub(crate) fn other_lineage(peer: &PeerHello, id: NodeId, lineage: u64) -> Option<String> {
    let from = peer.from;
    let theirs = peer.lineage;
    (lineage != 0 && theirs != 0 && lineage != theirs).then(|| {
        format!(
            "node {from} belongs to another cluster of the same name: its lineage is \
             {theirs:016x}, that of node {id} {lineage:016x}. Rename one of the clusters, or start \
             node {from} with an empty data directory"
        )
    })
}

/// A data directory's id, abbreviated for messages.
pub(crate) fn short(dir: DirectoryId) -> String {
    format!("{:08x}", (dir >> 96) as u32)
}

impl<'a> View<'a> {
    /// The current view of a node.
    pub fn of(raft: &'a Raft, config: &'a HandshakeConfig, registry: &PeerRegistry) -> Self {
        let newest = raft.configuration();
        let founds = newest.index == 0 && registry.is_founding();
        Self {
            cluster: &config.cluster,
            machine: &config.machine,
            max_version: raft.max_version(),
            own: raft.member(),
            newest,
            committed: raft.committed_configuration(),
            founding: if founds { config.founding } else { 0 },
            is_blank: raft.last() == EntryId::ZERO && !registry.is_admitted(),
        }
    }

    fn welcome(&self, caller: Option<MemberId>) -> PeerWelcome {
        PeerWelcome {
            cluster: self.cluster.to_string(),
            id: self.own.id,
            machine: self.machine.to_string(),
            max_version: self.max_version,
            dir: self.own.dir,
            lineage: self.committed.configuration.lineage(),
            is_blank: self.is_blank,
            standing: self.standing(caller),
        }
    }

    /// A caller's status by the configurations. A leaving member counts until its removal is
    /// committed. The founding configuration matches any directory, so a later one overrides it.
    fn standing(&self, caller: Option<MemberId>) -> Standing {
        let is_kept = |who| self.committed.index > 0 && is_member(self.committed, who);
        if caller.is_some_and(|who| is_member(self.newest, who) || is_kept(who)) {
            return Standing::Member;
        }
        let named = caller.and_then(|who| self.newest.configuration.contact(who.id));
        Standing::Stranger {
            configuration: self.committed.index,
            known: named.map(|member| (member.dir, member.address.clone())),
        }
    }
}

/// Whether either half of a configuration has this node with its data directory.
fn is_member(logged: &LoggedConfiguration, who: MemberId) -> bool {
    let configuration = &logged.configuration;
    let both = configuration.members().iter();
    let mut both = both.chain(configuration.outgoing());
    both.any(|member| configuration.seats(member, who))
}

/// A checksum by which founders notice different member lists; 0 without members.
pub fn founding_digest(ids: impl IntoIterator<Item = NodeId>) -> u64 {
    let mut ids: Vec<NodeId> = ids.into_iter().collect();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
    u64::from(crc32c::crc32c(&bytes))
}

/// The startup settings that handshakes need.
#[derive(Clone, Debug)]
pub struct HandshakeConfig {
    /// The name of its cluster.
    pub cluster: String,
    /// The identity of its state machine.
    pub machine: String,
    /// Its [`founding_digest`]; 0 if it is not founding a cluster.
    pub founding: u64,
    /// Its advertised address.
    pub address: String,
    /// The index of a committed configuration with its directory, as known at startup; else 0.
    pub member_index: Index,
    /// Whether it must ask to join: its directory replaces a damaged one, or a join is unfinished.
    pub is_join_pending: bool,
}

/// The state of the node that receives a welcome.
#[derive(Clone, Copy, Debug)]
pub struct OwnMembership<'a> {
    /// Its id and its directory.
    pub me: MemberId,
    /// Its newest configuration, committed or not.
    pub newest: &'a LoggedConfiguration,
    /// Its newest configuration that it knows to be committed.
    pub committed: &'a LoggedConfiguration,
    /// See [`HandshakeConfig::member_index`].
    pub member_index: Index,
    /// Whether enough founders have recorded its directory. False if it must ask to join.
    pub is_admitted: bool,
}

/// What a node learns from a welcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WelcomeVerdict {
    /// Nothing that it has to act on.
    Nothing,
    /// The other node is a witness of its directory.
    Witness,
    /// The other node knows it with another directory, and does not know whether that is committed.
    OtherDirectory,
    /// The cluster exists, and its directory never was a member: it can only join.
    Outside,
    /// Its directory was a member, and a later committed configuration lacks it. Never concluded
    /// from an entry that may have been lost.
    Removed,
}

/// Evaluates a welcome.
pub fn learn(welcome: &PeerWelcome, own: &OwnMembership<'_>) -> WelcomeVerdict {
    // A hello names only a committed lineage, so after a restore a node of the old cluster may
    // answer it. The indexes of that cluster's log say nothing about this one.
    let (ours, theirs) = (own.newest.configuration.lineage(), welcome.lineage);
    match by_standing(welcome, own) {
        WelcomeVerdict::Removed if ours != 0 && theirs != 0 && ours != theirs => {
            WelcomeVerdict::Nothing
        }
        verdict => verdict,
    }
}

fn by_standing(welcome: &PeerWelcome, own: &OwnMembership<'_>) -> WelcomeVerdict {
    let Standing::Stranger { configuration, known } = &welcome.standing else {
        return match welcome.standing {
            Standing::Witness => WelcomeVerdict::Witness,
            _ => WelcomeVerdict::Nothing,
        };
    };

    let committed = own.committed;
    let newest = own.newest;
    if *configuration == 0 {
        // This proves nothing: the peer may lag behind this node.
        let is_another = matches!(known, Some((Some(_), _)));
        let is_news = committed.index == 0 && !own.is_admitted && is_another;
        return if is_news && !(newest.index > 0 && is_member(newest, own.me)) {
            WelcomeVerdict::OtherDirectory
        } else {
            WelcomeVerdict::Nothing
        };
    }

    if *configuration <= committed.index {
        // A leader that knows only this node's id sends it the log. So a founder that lost its
        // directory may already have the configuration that excludes it.
        let is_member = is_member(committed, own.me) || is_member(newest, own.me);
        return if is_member || own.member_index > 0 || own.is_admitted {
            WelcomeVerdict::Nothing
        } else {
            WelcomeVerdict::Outside
        };
    }

    // Only a committed entry proves former membership: the entry that added this directory may have
    // been lost with its leader, and still be in this log.
    let was_member = committed.index > 0 && is_member(committed, own.me);
    if was_member || own.member_index > 0 && own.member_index < *configuration {
        return WelcomeVerdict::Removed;
    }

    // The peer's configuration is older than this node's, which may be committed too.
    let is_in_log = newest.index >= *configuration && is_member(newest, own.me);
    if own.member_index > 0 || is_in_log {
        return WelcomeVerdict::Nothing;
    }

    // An admitted founder may have no directory in the log yet; it is out only if another directory
    // has its id. A joining node replays configurations that lack it.
    match (own.is_admitted, known) {
        (true, Some((Some(_), _))) => WelcomeVerdict::Removed,
        (true, Some((None, _)) | None) if committed.index == 0 => WelcomeVerdict::Nothing,
        _ => WelcomeVerdict::Outside,
    }
}

/// A peer's report that it knows this node with another data directory, or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    /// The node that says so, and where it was dialled.
    pub by: (NodeId, String),
    /// The log index of the peer's committed configuration.
    pub configuration: Index,
    /// The directory and the address that this node's id has there, if it has any.
    pub known: Option<(Option<DirectoryId>, String)>,
    /// Whether this node's directory was a member before. If not, it can join.
    pub was_member: bool,
}

#[cfg(test)]
mod tests;
