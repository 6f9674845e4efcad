//! The read-only accessors of [`Raft`].

use super::configuration::LoggedConfiguration;
use super::configuration::update::{Contact, MemberProgress};
use super::entry::Entry;
use super::event::Fault;
use super::node::Raft;
use super::role::Role;
use super::snapshot::sender::StoredSnapshot;
use super::types::{EntryId, HardState, Index, MemberId, NodeId, RoleName, Term};

impl Raft {
    /// The safety violation detected, if any. The node must then stop.
    pub fn fault(&self) -> Option<Fault> {
        self.common.fault
    }

    /// The id of this node.
    pub fn id(&self) -> NodeId {
        self.common.id()
    }

    /// This node's id and data directory.
    pub fn member(&self) -> MemberId {
        self.common.me()
    }

    /// The highest [cluster version](super::Config::max_version) that this node supports.
    pub fn max_version(&self) -> u32 {
        self.common.config.max_version
    }

    /// Whether this node's data directory is [admitted](super::Config::admitted).
    pub fn is_admitted(&self) -> bool {
        self.common.config.admitted
    }

    /// The current role.
    pub fn role(&self) -> RoleName {
        self.role.name()
    }

    /// The current term.
    pub fn term(&self) -> Term {
        self.common.term()
    }

    /// The current term and vote, which may not be on disk yet.
    pub fn hard_state(&self) -> HardState {
        self.common.hard_state()
    }

    /// The leader of the current term, as far as this node knows.
    pub fn leader(&self) -> Option<NodeId> {
        self.role.leader(&self.common)
    }

    /// Whether this node leads, or has heard its [leader](Self::leader) within the shortest
    /// election timeout and has not learned since that the leader is
    /// [unreachable](Self::report_unreachable).
    pub fn hears_leader(&self) -> bool {
        self.role.hears_leader(&self.common)
    }

    /// On a leader, the first index of its term. Once that is applied, so is every earlier commit.
    pub fn leads_since(&self) -> Option<Index> {
        match &self.role {
            Role::Leader(leader) => Some(leader.first()),
            _ => None,
        }
    }

    /// On a leader, the members that have responded since the last quorum check, including itself.
    pub fn active(&self) -> Vec<NodeId> {
        match &self.role {
            Role::Leader(leader) => leader.active(&self.common),
            _ => Vec::new(),
        }
    }

    /// On a leader, the members that have responded within an election timeout, including itself.
    /// Unlike [`active`](Self::active), it is not cleared by a quorum check.
    pub(crate) fn heard(&self) -> Vec<NodeId> {
        let mut members = self.member_progress();
        members.retain(|member| !member.is_departing && !self.is_silent(member));

        let mut heard = self.active();
        heard.extend(members.iter().map(|member| member.id));
        heard.sort_unstable();
        heard.dedup();
        heard
    }

    /// Cluster time in milliseconds, which may lag on followers. Never below any entry's timestamp.
    pub fn time_ms(&self) -> u64 {
        self.common.time.ms()
    }

    /// Returns the commit index: the highest index known to be committed.
    pub fn commit(&self) -> Index {
        self.common.log.committed()
    }

    /// The highest index that the state machine has applied.
    pub fn applied_index(&self) -> Index {
        self.common.log.applied()
    }

    /// The index of the first entry that the log still holds in memory or has yet to replay from
    /// disk; one past the last index if there is none.
    pub fn first_index(&self) -> Index {
        self.common.log.start() + 1
    }

    /// While the node replays its log from disk, the index after which the disk must keep it.
    pub(crate) fn replay_position(&self) -> Option<Index> {
        let log = &self.common.log;
        log.is_replaying().then(|| log.start())
    }

    /// The id of the last entry in the log.
    pub fn last(&self) -> EntryId {
        self.common.log.last()
    }

    /// The entry at this index, if the log holds it in memory.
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

    /// The configuration in effect: the last one in the log, committed or not.
    pub fn configuration(&self) -> &LoggedConfiguration {
        self.common.log.configurations().newest()
    }

    /// The configuration as of entry `index`; `None` once a later one is applied or a snapshot
    /// supersedes it.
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

    /// Whether this member was removed since it started. It never campaigns again.
    pub fn is_removed(&self) -> bool {
        self.common.is_removed()
    }

    /// This node's peers: the other members and, on a leader, recently removed ones.
    pub fn contacts(&self) -> Vec<Contact> {
        let others = self.common.others();
        let mut contacts: Vec<Contact> = others.iter().map(Contact::from).collect();
        if let Role::Leader(leader) = &self.role {
            contacts.extend(leader.departing());
        }
        contacts
    }

    /// The progress of the other members; empty unless this node is the leader.
    pub fn member_progress(&self) -> Vec<MemberProgress> {
        let Role::Leader(leader) = &self.role else {
            return Vec::new();
        };

        let tick_ms = self.common.config.tick_ms;
        let progress = leader.progress();
        let reports = progress.map(|(id, progress)| MemberProgress {
            id,
            dir: progress.dir,
            matched: progress.matched(),
            silent_ms: u64::from(progress.silent_ticks) * tick_ms,
            round: progress.catch_up.as_ref().and_then(|catch_up| catch_up.round()),
            max_version: progress.max_version,
            is_departing: progress.departing.is_some(),
        });
        reports.collect()
    }

    /// Whether the member has not responded for an election timeout.
    pub fn is_silent(&self, member: &MemberProgress) -> bool {
        let config = &self.common.config;
        member.silent_ms >= u64::from(config.election_ticks) * config.tick_ms
    }

    /// Whether the member has not responded for a heartbeat interval.
    pub(crate) fn has_missed_heartbeat(&self, member: &MemberProgress) -> bool {
        let config = &self.common.config;
        member.silent_ms >= u64::from(config.heartbeat_ticks) * config.tick_ms
    }

    /// The last entry that is both committed and on this node's disk, if its term is still known.
    pub(crate) fn durable_commit(&self) -> Option<super::EntryId> {
        let log = &self.common.log;
        let index = log.committed().min(log.durable());
        let term = log.term_at(index)?;
        Some(super::EntryId { term, index })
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

    /// The voter that should replace this leader if its disk is full or stalled. Prefers any but
    /// `but`, then fewest failed transfers, then the longest log. `None` if no voter is known to
    /// have a working disk, or this node is not the leader.
    /// - *If the local disk is behind*, this node cannot persist a vote. The others must form a
    ///   live quorum that can write, which is impossible with two voters. A voter can write if it
    ///   has acknowledged an entry that the local disk lacks. One that awaits entries or a snapshot
    ///   from that disk also counts, or the cluster could stall for as long as the disk does.
    /// - *If the local disk has the whole log*, this node can still vote, which takes no space. Any
    ///   voter with the whole log will do.
    ///
    /// A bad choice is safe: the target must still win an election.
    pub fn successor_by_disk(&self, but: Option<NodeId>) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.successor_by_disk(&self.common, but)
    }

    /// The voter that should start an election if the local disk stalls before this leader's first
    /// commit. After a restart, the entries that the followers lack may be on that disk alone, so
    /// none can catch up. `None` after that commit, or unless the others form a quorum.
    pub(crate) fn lagging_successor(&self) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.lagging_successor(&self.common)
    }

    /// Chooses the target of a leadership transfer among `voters`. Prefers an active voter with few
    /// failed transfers and a long log, because a transfer waits until its target has caught up.
    pub(crate) fn best_successor(&self, voters: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        let Role::Leader(leader) = &self.role else {
            return None;
        };
        leader.best_successor(&self.common, voters)
    }
}
