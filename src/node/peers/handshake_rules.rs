//! What nodes make of each other's greetings: who is let in, what it is told, and what a node
//! learns from what it is told.
//!
//! | the caller | gets |
//! | --- | --- |
//! | means another cluster, node or folder, or runs another machine | a refusal |
//! | founds the same cluster as this node, which has its folder written down and no other of its id | [`Standing::Witness`] |
//! | is a member with this folder, of the newest or of the committed configuration | [`Standing::Member`] |
//! | is anybody else | [`Standing::Stranger`], with the index of the committed configuration; 0 if none of the log is known to be |
//!
//! A stranger is let in, because it may be a leader of whose configuration this node has not heard.
//! Its messages do no harm: the core decides which of them count. It draws a conclusion that it
//! cannot take back only from an index above 0: then what is committed lacks its folder.

use super::registry::{HelloFacts, PeerRegistry, WitnessStatus};
use crate::raft::{EntryId, FolderId, Index, LoggedConfiguration, MemberId, NodeId, Raft};
use crate::wire::handshake::{Caller, Hello, PeerHello, PeerWelcome, Standing, Welcome};
use crate::wire::replica::Founding;
use crate::wire::spoken::Version;

/// What a node that is greeted knows.
#[derive(Clone, Copy, Debug)]
pub struct View<'a> {
    /// The name of its cluster.
    pub cluster: &'a str,
    /// The identity of its state machine.
    pub machine: &'a str,
    /// The newest level whose commands it can execute.
    pub level: u32,
    /// Its id and its folder.
    pub own: MemberId,
    /// Its newest configuration, committed or not.
    pub newest: &'a LoggedConfiguration,
    /// Its newest committed configuration.
    pub committed: &'a LoggedConfiguration,
    /// The [digest](founding_digest) of the ids with which it founds its cluster; 0 if it founds
    /// none.
    pub founding: u64,
    /// Whether its folder holds nothing that counts: no log, no snapshot, no admission.
    pub is_blank: bool,
    /// Whether nodes of version 0.1.0 may be its peers: its log has nothing yet that they cannot
    /// read.
    pub has_older_peers: bool,
}

/// How a greeting is judged, before it is known whether the caller's folder is written down.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum HelloVerdict {
    /// The caller gets this answer.
    Answered(Welcome),
    /// The caller is another node, and is let in: the register is asked about it, and [`let_in`]
    /// makes the answer.
    Peer {
        /// The caller with its folder.
        who: MemberId,
        /// The address that the newest configuration has for the caller's id, if it has any.
        address: Option<String>,
        /// What the register needs to know.
        greeted: HelloFacts,
        /// What the caller is told, but for what the register knows.
        welcome: PeerWelcome,
    },
}

/// Judges a greeting.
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
            let who = MemberId {
                id: peer.from,
                folder: peer.folder,
            };
            let greeted = HelloFacts {
                logged_here: view.newest.index > 0,
                // A node of version 0.1.0 does not say which founders it was given.
                same_founders: view.founding != 0
                    && (founders(peer) == view.founding || hello.speaks() == Version::V3),
            };
            let contact = view.newest.configuration.contact(who.id);
            let address = contact.map(|member| member.address.clone());
            let welcome = view.welcome(Some(who));
            HelloVerdict::Peer {
                who,
                address,
                greeted,
                welcome,
            }
        }
    }
}

/// The answer to a node that is let in, with what the register knows of its folder; `None` as long
/// as that is not on disk. `known` is the folder that is written down for the node's id, and the
/// address of that.
pub fn let_in(
    status: WitnessStatus,
    mut welcome: PeerWelcome,
    known: Option<(FolderId, String)>,
) -> Option<Welcome> {
    match status {
        WitnessStatus::NotYet => return None,
        WitnessStatus::Known => welcome.standing = Standing::Witness,
        WitnessStatus::NoWitness => {}
        WitnessStatus::OtherFolder => {
            welcome.standing = Standing::Stranger {
                configuration: 0,
                known: known.map(|(folder, address)| (Some(folder), address)),
            };
        }
    }
    Some(Welcome::Peer(welcome))
}

/// Why the caller is refused, if it is.
fn objection(hello: &Hello, view: &View<'_>) -> Option<String> {
    let (id, cluster) = (view.own.id, view.cluster);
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
        Caller::Peer(peer) if hello.speaks() == Version::V3 && !view.has_older_peers => {
            Some(format!(
                "node {} runs version 0.1.0, and node {id} has in its log or its folder what that \
                 version cannot read: start node {} with the version that the others run. It goes \
                 on from its data folder",
                peer.from, peer.from
            ))
        }
        Caller::Peer(peer) => peer_objection(peer, view),
    }
}

fn peer_objection(peer: &PeerHello, view: &View<'_>) -> Option<String> {
    let (id, from) = (view.own.id, peer.from);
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
    if let Some(folder) = peer.to_folder
        && folder != view.own.folder
    {
        let (meant, own) = (short(folder), short(view.own.folder));
        return Some(format!(
            "node {from} means node {id} with the data folder {meant}, and this one has the folder \
             {own}: node {id} lost its folder, or runs twice"
        ));
    }
    let lineage = view.committed.configuration.lineage();
    if let Some(reason) = other_lineage(peer, id, lineage) {
        return Some(reason);
    }
    if view.committed.configuration.is_made_anew() && peer.lineage == 0 && peer.admitted {
        return Some(format!(
            "node {from} belongs to the cluster of which this one was made anew, with `kvnode \
             recover`: stop node {from}, or start it with --join on an empty data folder"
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

/// Why node `id`, which has this lineage, refuses a peer of another one.
pub(crate) fn other_lineage(peer: &PeerHello, id: NodeId, lineage: u64) -> Option<String> {
    let (from, theirs) = (peer.from, peer.lineage);
    (lineage != 0 && theirs != 0 && lineage != theirs).then(|| {
        format!(
            "node {from} belongs to another cluster of the same name: its lineage is \
             {theirs:016x}, that of node {id} {lineage:016x}. Give one of the clusters another \
             name, or start node {from} with an empty data folder"
        )
    })
}

/// The begin of a folder's number, as people read it.
pub(crate) fn short(folder: FolderId) -> String {
    format!("{:08x}", (folder >> 96) as u32)
}

impl<'a> View<'a> {
    /// What a node knows whose core is `raft`, with what it was `given` at its start.
    pub fn of(raft: &'a Raft, given: &'a HandshakeConfig, registry: &PeerRegistry) -> Self {
        let newest = raft.configuration();
        let founds = newest.index == 0 && registry.is_founding();
        Self {
            cluster: &given.cluster,
            machine: &given.machine,
            level: raft.newest_level(),
            own: raft.member(),
            newest,
            committed: raft.committed_configuration(),
            founding: if founds { given.founding } else { 0 },
            is_blank: raft.last() == EntryId::ZERO && !registry.is_admitted(),
            has_older_peers: given.has_older_peers && founds,
        }
    }

    fn welcome(&self, caller: Option<MemberId>) -> PeerWelcome {
        PeerWelcome {
            cluster: self.cluster.to_string(),
            id: self.own.id,
            machine: self.machine.to_string(),
            level: self.level,
            folder: self.own.folder,
            lineage: self.committed.configuration.lineage(),
            is_blank: self.is_blank,
            standing: self.standing(caller),
        }
    }

    /// What a caller is here, as far as configurations tell.
    ///
    /// The newest configuration decides, and who is leaving is a member as long as that is not
    /// committed. The founding configuration stands for any folder, so it says nothing any more
    /// once there is another one.
    fn standing(&self, caller: Option<MemberId>) -> Standing {
        let is_kept = |who| self.committed.index > 0 && is_member(self.committed, who);
        if caller.is_some_and(|who| is_member(self.newest, who) || is_kept(who)) {
            return Standing::Member;
        }
        let named = caller.and_then(|who| self.newest.configuration.contact(who.id));
        Standing::Stranger {
            configuration: self.committed.index,
            known: named.map(|member| (member.folder, member.address.clone())),
        }
    }
}

/// Whether a configuration has a node with its folder, in either half. While the cluster is being
/// founded it has each folder of its nodes.
fn is_member(logged: &LoggedConfiguration, who: MemberId) -> bool {
    let configuration = &logged.configuration;
    let both = configuration.members().iter();
    let mut both = both.chain(configuration.outgoing());
    both.any(|member| configuration.seats(member, who))
}

/// A number by which nodes notice that they were given different members to found a cluster with;
/// 0 without members.
pub fn founding_digest(ids: impl IntoIterator<Item = NodeId>) -> u64 {
    let mut ids: Vec<NodeId> = ids.into_iter().collect();
    ids.sort_unstable();
    let bytes: Vec<u8> = ids.iter().flat_map(|id| id.to_le_bytes()).collect();
    u64::from(crc32c::crc32c(&bytes))
}

/// What a node was given at its start, as far as greetings need it.
#[derive(Clone, Debug)]
pub struct HandshakeConfig {
    /// The name of its cluster.
    pub cluster: String,
    /// The identity of its state machine.
    pub machine: String,
    /// The [digest](founding_digest) of the ids with which it founds its cluster; 0 if it founds
    /// none.
    pub founding: u64,
    /// Where other nodes reach it.
    pub address: String,
    /// The index of a configuration that was known to be committed before, and that has its folder;
    /// 0 if none was.
    pub seated: Index,
    /// Whether nodes of version 0.1.0 may be its peers while it founds its cluster: that version
    /// has made its folder, and can open it still.
    pub has_older_peers: bool,
    /// Whether its folder has to ask to be let in: it takes the place of a damaged one, or asked
    /// before and was not let in.
    pub begins_anew: bool,
}

/// What a node that was welcomed knows of itself.
#[derive(Clone, Copy, Debug)]
pub struct OwnMembership<'a> {
    /// Its id and its folder.
    pub me: MemberId,
    /// Its newest configuration, committed or not.
    pub newest: &'a LoggedConfiguration,
    /// Its newest configuration that it knows to be committed.
    pub committed: &'a LoggedConfiguration,
    /// The index of a configuration with its folder that was known to be committed when it started;
    /// 0 if none was.
    pub seated: Index,
    /// Whether its folder is admitted: enough founders have it written down. A folder that has to
    /// ask to be let in is not.
    pub is_admitted: bool,
}

/// What a node learns from a welcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WelcomeVerdict {
    /// Nothing that it has to act on.
    Nothing,
    /// The other node is a witness of its folder.
    Witness,
    /// The other node knows it with another folder, and does not know whether that is committed.
    OtherFolder,
    /// The cluster exists, and its folder never was a member: it can only join.
    Outside,
    /// Its folder was a member, and a later committed configuration does not have it. It never is
    /// concluded from an entry that may have been lost.
    Removed,
}

/// What a node learns from being welcomed.
pub fn learn(welcome: &PeerWelcome, own: &OwnMembership<'_>) -> WelcomeVerdict {
    let Standing::Stranger {
        configuration,
        known,
    } = &welcome.standing
    else {
        return match welcome.standing {
            Standing::Witness => WelcomeVerdict::Witness,
            _ => WelcomeVerdict::Nothing,
        };
    };
    let (committed, newest) = (own.committed, own.newest);
    if *configuration == 0 {
        // Nothing follows from that: the other node may not have heard what this one has.
        let is_another = matches!(known, Some((Some(_), _)));
        let is_news = committed.index == 0 && !own.is_admitted && is_another;
        return if is_news && !(newest.index > 0 && is_member(newest, own.me)) {
            WelcomeVerdict::OtherFolder
        } else {
            WelcomeVerdict::Nothing
        };
    }
    if *configuration <= committed.index {
        // A leader that knows this node's id alone sends it the log. So a founder that lost its
        // folder may have read itself that it has no place, before anybody could tell it.
        let is_member = is_member(committed, own.me) || is_member(newest, own.me);
        return if is_member || own.seated > 0 || own.is_admitted {
            WelcomeVerdict::Nothing
        } else {
            WelcomeVerdict::Outside
        };
    }
    // Only what was committed proves that this folder was a member: the entry that let it in may
    // have been lost with the leader that made it, and stand in this log all the same.
    let was_member = committed.index > 0 && is_member(committed, own.me);
    if was_member || own.seated > 0 && own.seated < *configuration {
        return WelcomeVerdict::Removed;
    }
    // What the other node has is older than what this one has read, which may be committed as well.
    let is_in_log = newest.index >= *configuration && is_member(newest, own.me);
    if own.seated > 0 || is_in_log {
        return WelcomeVerdict::Nothing;
    }
    // The seat of an admitted founder may be empty in the log: the leader fills it with this
    // folder. Only if another folder has the seat it is lost. A node that catches up as it joins
    // has configurations that lack it.
    match (own.is_admitted, known) {
        (true, Some((Some(_), _))) => WelcomeVerdict::Removed,
        (true, Some((None, _)) | None) if committed.index == 0 => WelcomeVerdict::Nothing,
        _ => WelcomeVerdict::Outside,
    }
}

/// That another node knows this one with another folder, or not at all.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Exclusion {
    /// The node that says so, and where it was dialled.
    pub by: (NodeId, String),
    /// The index of its committed configuration, one of the log.
    pub configuration: Index,
    /// The folder and the address that this node's id has there, if it has any.
    pub known: Option<(Option<FolderId>, String)>,
    /// Whether this node's folder was a member before. If not, it can join.
    pub was_member: bool,
}

#[cfg(test)]
mod tests;
