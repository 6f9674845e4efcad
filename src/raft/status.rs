//! Read access to the state of the core, and the invariants that the core asserts.

use super::configuration::LoggedConfiguration;
use super::configuration::update::{Contact, MemberProgress};
use super::entry::Entry;
use super::event::Fault;
use super::node::Raft;
use super::role::Role;
use super::snapshot::sender::StoredSnapshot;
use super::types::{EntryId, HardState, Index, MemberId, NodeId, RoleName, Term};

impl Raft {
    /// Proof that the cluster's promises are broken. Once there is one, the node must stop.
    pub fn fault(&self) -> Option<Fault> {
        self.common.fault
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.common.id()
    }

    /// What counts of this node: its id, and its folder.
    pub fn member(&self) -> MemberId {
        self.common.me()
    }

    /// The newest level whose commands this node can execute; see
    /// [`Config::level`](super::Config::level).
    pub fn newest_level(&self) -> u32 {
        self.common.config.level
    }

    /// Whether this node's folder is [admitted](super::Config::admitted).
    pub fn is_admitted(&self) -> bool {
        self.common.config.admitted
    }

    /// The present role.
    pub fn role(&self) -> RoleName {
        self.role.name()
    }

    /// The present term.
    pub fn term(&self) -> Term {
        self.common.term()
    }

    /// The present term and vote, which may not be on disk yet.
    pub fn hard_state(&self) -> HardState {
        self.common.hard_state()
    }

    /// The leader of the present term, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.role.leader(&self.common)
    }

    /// Whether this node leads, or has heard its [leader](Self::leader) within the shortest
    /// election timeout and has not learned since that the leader is [absent](Self::absent).
    pub fn hears_leader(&self) -> bool {
        self.role.hears_leader(&self.common)
    }

    /// The index of the first entry of this leader's term, which it has appended itself; `None` at
    /// a node that does not lead. Once this entry is executed, so is all that was ever committed
    /// before this leader.
    pub fn leads_since(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.first()),
            _ => None,
        }
    }

    /// The members that have answered this leader since its last quorum check, itself included;
    /// none at a node that does not lead.
    pub fn active(&self) -> Vec<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.active(&self.common),
            _ => Vec::new(),
        }
    }

    /// The present cluster time at a leader, in milliseconds; elsewhere what is known of it. Never
    /// lower than that of any entry in the log.
    pub fn time_ms(&self) -> u64 {
        self.common.time.ms()
    }

    /// The highest index known to be committed.
    pub fn commit(&self) -> Index {
        self.common.log.committed()
    }

    /// The highest index that the state machine has executed.
    pub fn applied_index(&self) -> Index {
        self.common.log.applied()
    }

    /// The index of the first entry that the log still holds in memory; one past the last index if
    /// it holds none.
    pub fn first_index(&self) -> Index {
        self.common.log.base().index + 1
    }

    /// The id of the last entry in the log.
    pub fn last(&self) -> EntryId {
        self.common.log.last()
    }

    /// The entry at this index, if the log holds it.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        self.common.log.get(index)
    }

    /// The term of the entry at this index, if the log still holds it or begins right after it:
    /// that of the entry at [`commit`](Self::commit) is always known.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        self.common.log.term_at(index)
    }

    /// The newest snapshot on this node's disk.
    pub fn newest_snapshot(&self) -> Option<&StoredSnapshot> {
        self.common.snapshots.newest()
    }

    /// The configuration in force: the last one in the log, committed or not.
    pub fn configuration(&self) -> &LoggedConfiguration {
        self.common.log.configurations().newest()
    }

    /// The configuration that is in force up to and including the entry at this index. `None` if it
    /// is not known any more: the state machine has executed entries behind a later one, or is to
    /// take over a snapshot.
    pub fn configuration_at(&self, index: Index) -> Option<&LoggedConfiguration> {
        self.common.log.configurations().at(index)
    }

    /// For each follower that is being sent a snapshot: its id, how many bytes it has received, and
    /// the snapshot.
    pub fn snapshots_sending(&self) -> Vec<(NodeId, u64, StoredSnapshot)> {
        let Role::Leader(leader) = &self.role else {
            return Vec::new();
        };
        let sendings = leader.progress().filter_map(|(id, progress)| {
            let sending = progress.sending()?;
            Some((id, sending.received(), sending.snapshot().clone()))
        });
        sendings.collect()
    }

    /// The newest committed configuration.
    pub fn committed_configuration(&self) -> &LoggedConfiguration {
        self.common.committed_configuration()
    }

    /// Whether this node with this folder was a member since it started, and is none any more. It
    /// never stands for election again.
    pub fn is_removed(&self) -> bool {
        self.common.is_removed()
    }

    /// Whom this node speaks to: the other members, and at a leader those that are told that they
    /// have left.
    pub fn contacts(&self) -> Vec<Contact> {
        let others = self.common.others();
        let mut contacts: Vec<Contact> = others.iter().map(Contact::from).collect();
        if let Role::Leader(leader) = &self.role {
            contacts.extend(leader.departing());
        }
        contacts
    }

    /// How far each other member is; nobody at a node that does not lead.
    pub fn member_progress(&self) -> Vec<MemberProgress> {
        let Role::Leader(leader) = &self.role else {
            return Vec::new();
        };
        let tick_ms = self.common.config.tick_ms;
        let progress = leader.progress();
        let reports = progress.map(|(id, progress)| MemberProgress {
            id,
            folder: progress.folder,
            matched: progress.matched(),
            silent_ms: u64::from(progress.silent_ticks) * tick_ms,
            round: progress
                .catch_up
                .as_ref()
                .and_then(|catch_up| catch_up.round()),
            level: progress.level,
            is_departing: progress.departing.is_some(),
        });
        reports.collect()
    }

    /// Whether the member has not answered for an election timeout.
    pub fn is_silent(&self, member: &MemberProgress) -> bool {
        let config = &self.common.config;
        member.silent_ms >= u64::from(config.election_ticks) * config.tick_ms
    }

    /// Up to this index, inclusive, the log is known to be on this node's disk.
    pub fn durable_index(&self) -> Index {
        self.common.log.durable()
    }

    /// The length of a tick, in milliseconds.
    pub fn tick_ms(&self) -> u64 {
        self.common.config.tick_ms
    }

    /// The shortest election timeout, in ticks.
    pub fn election_ticks(&self) -> u32 {
        self.common.config.election_ticks
    }

    /// The voter that can take over from this leader without this leader's disk, and whose own disk
    /// is known to work. If there are several: not `but`, and of the others one that did not fail
    /// to take over, and then the one that has most of the log. `None` if there is none, or this
    /// node does not lead.
    ///
    /// What a leader knows of the disks of others is what they have acknowledged.
    /// - *Something is not on this node's own disk.* Then a majority of the voters, in a joint
    ///   configuration one of either half, must be heard and able to write without this node, for
    ///   it has to elect the next leader without a vote of this node, which could not write it
    ///   down. Of 3 voters these are both others, of 4 all three, of 5 three of four, of 7 four of
    ///   six. Where there is no majority without this node, as with 2 voters, nobody can take over.
    ///   A voter writes if it has acknowledged an entry that is not on this node's disk. One that
    ///   needs a snapshot has nothing to write: this node cannot read the snapshot for it. It
    ///   counts as able, or a cluster whose majority needs it would commit nothing for as long as
    ///   the disk hangs.
    /// - *The own disk has all of the log.* Then this node can write down its term and vote, for
    ///   that takes no space, and a voter is enough that has all of the log, too.
    ///
    /// To name a wrong one is safe in any case: it has to win an election like any candidate.
    pub fn successor_by_disk(&self, but: Option<NodeId>) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.successor_by_disk(&self.common, but)
    }
}
