//! The follower: election timer, AppendEntries, heartbeats and InstallSnapshot (paper 5.2, 5.3, 7).
//!
//! The leader may overwrite anything except committed entries; an attempt to do so is a [`Fault`].
//! Messages that no correct leader could send are ignored.
//!
//! Followers are passive and the leader retries, so any message may be dropped. Every handler must
//! tolerate duplicates and reordering.

use std::iter::once;

use super::transition::Transition;
use crate::raft::common::Common;
use crate::raft::entry::{Entry, Payload};
use crate::raft::event::{Fault, Reason};
use crate::raft::extension::Extension;
use crate::raft::message::{Message, Sender};
use crate::raft::snapshot::SnapshotChunk;
use crate::raft::types::{EntryId, Index, NodeId, RoleName};

/// The leader of the current term, as a follower knows it.
#[derive(Clone, Copy, Debug)]
struct KnownLeader {
    sender: Sender,
    /// Set when the leader's address refuses a connection; cleared by its next message.
    is_unreachable: bool,
}

#[derive(Debug)]
pub(crate) struct Follower {
    /// The leader of the current term, once it was heard. Its id does not change within a term.
    leader: Option<KnownLeader>,
    /// Ticks since the last leader message, granted vote or completed write. At most `timeout`.
    elapsed: u32,
    /// The randomized election timeout (paper 5.2).
    timeout: u32,
    /// Ticks for which another node may campaign first.
    postponed: u32,
    /// Ticks by which the campaign was [deferred](Self::defer_campaign) since a leader was heard.
    deferred: u32,
    /// The heartbeat round that this node has answered since the last tick.
    answered: Option<u64>,
}

impl Follower {
    /// A follower with a fresh election timer.
    pub fn new(common: &mut Common, leader: Option<Sender>) -> Self {
        let is_unreachable = false;
        Self {
            leader: leader.map(|sender| KnownLeader { sender, is_unreachable }),
            elapsed: 0,
            timeout: common.random_timeout(),
            postponed: 0,
            deferred: 0,
            answered: None,
        }
    }

    pub fn leader(&self) -> Option<Sender> {
        self.leader.map(|leader| leader.sender)
    }

    /// Whether a leader is known and has not been reported unreachable.
    fn leader_listens(&self) -> bool {
        self.leader.is_some_and(|leader| !leader.is_unreachable)
    }

    /// Whether the leader was heard within the minimum election timeout. If so, votes are refused,
    /// so that a partitioned node cannot depose it (thesis 4.2.3).
    pub fn hears_leader(&self, common: &Common) -> bool {
        self.elapsed < common.config.election_ticks && self.leader_listens()
    }

    /// Advances the election timer, and starts a pre-vote when it expires.
    pub fn tick(&mut self, common: &Common) -> Option<Transition> {
        self.elapsed = self.timeout.min(self.elapsed + 1);
        self.postponed = self.postponed.saturating_sub(1);
        self.answered = None;
        // The timer also runs on nodes that may not campaign: `hears_leader` depends on it.
        if self.elapsed < self.timeout || self.postponed > 0 || !common.may_campaign() {
            return None;
        }

        let reason = match self.leader {
            Some(leader) if leader.is_unreachable => Reason::LeaderUnreachable,
            _ => Reason::NoLeaderHeard,
        };
        Some(Transition::PreVote(reason))
    }

    /// Takes one tick off the election timer, while the leader is heard.
    pub fn extend_timeout(&mut self, common: &Common) {
        if self.leader.is_some() && self.hears_leader(common) {
            self.elapsed = self.elapsed.saturating_sub(1);
        }
    }

    /// Keeps this node active in the quorum check of a leader that it has heard recently. Safe,
    /// because it equals a delayed reply, and round 0 confirms no read.
    pub fn repeat_heartbeat_reply(&self, common: &mut Common) {
        if let Some(leader) = self.leader()
            && self.hears_leader(common)
        {
            let max_version = common.config.max_version;
            common.respond(leader, Message::HeartbeatReply { round: 0, max_version });
        }
    }

    /// Waits for one more election timeout. Resetting the timer would make the leader count as
    /// heard, and this node would refuse its vote.
    pub fn postpone_campaign(&mut self, common: &mut Common) {
        self.postponed = common.random_timeout();
    }

    /// Keeps the next tick from starting a pre-vote, until all other voters' timers have had time
    /// to expire. This node may be the only one that can win.
    pub fn defer_campaign(&mut self, common: &Common) {
        if self.elapsed + 1 >= self.timeout && self.deferred < 2 * common.config.election_ticks {
            self.deferred += 1;
            self.postponed = self.postponed.max(2);
        }
    }

    /// Starts a pre-vote at the next tick, unless it is postponed or a leader is heard first.
    pub fn expire_timeout(&mut self) {
        self.elapsed = self.timeout;
    }

    /// As [`expire_timeout`](Self::expire_timeout), after `ticks`.
    pub fn campaign_after(&mut self, ticks: u32) {
        self.expire_timeout();
        self.postponed = ticks;
    }

    /// Granting a vote resets the election timer (paper figure 2).
    pub fn voted(&mut self) {
        self.elapsed = 0;
        self.postponed = self.timeout;
    }

    /// A completed write resets the timer, so that a slow disk does not look like a dead leader.
    pub fn on_durable(&mut self) {
        if self.leader_listens() {
            self.elapsed = 0;
        }
    }

    /// See [`Raft::report_unreachable`](crate::raft::Raft::report_unreachable).
    pub fn report_unreachable(&mut self, common: &mut Common, peer: NodeId) {
        if let Some(leader) = &mut self.leader
            && leader.sender.member.id == peer
            && !leader.is_unreachable
        {
            leader.is_unreachable = true;
            let soon = self.elapsed + common.short_timeout();
            // The timeout may only become shorter: a broken connection must not prolong the wait.
            self.timeout = self.timeout.min(soon);
        }
    }

    /// Handles a message of the current term.
    pub fn step(
        &mut self,
        common: &mut Common,
        from: Sender,
        message: Message,
    ) -> Option<Transition> {
        // If two nodes claim to lead this term, neither can be trusted.
        if message.is_from_leader() && !self.hear(common, from) {
            return None;
        }

        match message {
            Message::Append { prev, entries, commit } => {
                append(common, from, prev, entries, commit)
            }
            // The leader caps the commit index at what this node's id has acknowledged. A directory
            // that may not respond has acknowledged nothing, so that index is its predecessor's.
            Message::Heartbeat { .. } if !common.may_respond(from) => {}
            _ if let Some(Extension::ReadIndexReply { id, index, commit, time_ms }) =
                Extension::of(&message) =>
            {
                common.log.commit_to(commit.min(common.log.last().index));
                common.read_index_received(id, index, time_ms);
            }
            Message::Heartbeat { commit, matched_by_all, round, time_ms } => {
                // All of this log is committed, so the leader has it, too.
                if commit == common.log.last().index {
                    common.time.heard(time_ms);
                }
                // A heartbeat that repeats a round only announces a commit, and needs no response.
                let is_new = self.answered.replace(round) != Some(round);
                heartbeat(common, from, commit, matched_by_all, is_new.then_some(round));
            }
            Message::Snapshot { meta, bytes, offset, data } => {
                let chunk = SnapshotChunk { meta, bytes, offset, data };
                receive_chunk(common, from, chunk);
            }
            // Leadership transfer. Skip pre-vote, which the others would refuse while they hear the
            // leader (thesis 3.10). A delayed duplicate only causes an election, which is safe.
            Message::TimeoutNow if common.may_campaign() && self.is_possible_leader(from) => {
                return Some(Transition::Campaign {
                    reason: Reason::AskedToLead,
                    leader_is_unreachable: false,
                });
            }
            // Safe to drop: responses to an earlier role; `TimeoutNow` on a node that may not lead
            // (the transfer times out); and `Outdated`, whose term has already been handled.
            _ => {}
        }
        None
    }

    /// Whether this may be the leader of the term.
    fn is_possible_leader(&self, from: Sender) -> bool {
        self.leader.is_none_or(|leader| leader.sender.member == from.member)
    }

    /// Records contact with the leader. Returns false on a second leader in the same term.
    fn hear(&mut self, common: &mut Common, from: Sender) -> bool {
        match self.leader {
            Some(known) if known.sender.member != from.member => {
                common.fault.get_or_insert(Fault::TwoLeaders {
                    known: known.sender.member.id,
                    other: from.member.id,
                    term: common.term(),
                });
                return false;
            }
            // The leader is alive after all: restore the full timeout.
            Some(known) if known.is_unreachable => self.timeout = common.random_timeout(),
            Some(_) => {}
            None => {
                let leader = Some(from.member.id);
                common.report(RoleName::Follower, leader, Reason::LeaderHeard);
            }
        }

        // Always refresh: the leader may have learned this node's data directory since.
        self.leader = Some(KnownLeader { sender: from, is_unreachable: false });
        self.elapsed = 0;
        self.postponed = 0;
        self.deferred = 0;
        common.has_yielded = false;
        true
    }
}

/// AppendEntries, receiver steps 2 to 5 (paper figure 2).
///
/// Idempotent: a duplicate or delayed append keeps existing entries and those after them.
fn append(common: &mut Common, from: Sender, prev: EntryId, entries: Vec<Entry>, commit: Index) {
    if !are_valid_entries(common, prev, &entries) {
        // No correct leader sends such entries.
        return;
    }

    let mut ids = once(prev).chain(entries.iter().map(|entry| entry.id));
    if !ids.all(|id| check_committed(common, from, id)) {
        return;
    }

    // Log Matching: with the same index and term, the logs are identical up to there (paper 5.3).
    let committed = common.log.committed();
    if prev.index > committed && common.log.term_at(prev.index) != Some(prev.term) {
        // `prev` is missing or conflicts with an uncommitted entry: the leader must back up.
        let conflict = common.log.conflict_at(prev);
        common.respond(from, Message::Rejected { prev: prev.index, conflict });
        return;
    }

    // The last index at which this append proves that the logs match.
    let verified = prev.index + entries.len() as Index;
    if merge_entries(common, entries).is_err() {
        // The state machine relies on monotonic timestamps. Ignore the faulty sender.
        return;
    }

    // Entries past `verified` may conflict with the leader's, so they must not be committed. A
    // delayed append carries an old commit index, which must not move ours back.
    common.log.commit_to(commit.min(verified).max(committed));
    common.acknowledge(from, verified);
}

/// Records a fault and returns false if the leader's entry `id` differs from a committed entry. The
/// follower cannot replace that entry, so an acknowledgement would count a write that it lacks.
fn check_committed(common: &mut Common, from: Sender, id: EntryId) -> bool {
    let is_contradicted = common.log.contradicts(id);
    if is_contradicted {
        let fault = Fault::CommittedEntryContradicted { leader: from.member.id, index: id.index };
        common.fault.get_or_insert(fault);
    }
    !is_contradicted
}

/// An entry's timestamp is below its predecessor's.
struct TimeGoesBack;

/// Truncates at the first conflict and appends the missing entries. `prev` must already match.
fn merge_entries(common: &mut Common, entries: Vec<Entry>) -> Result<(), TimeGoesBack> {
    for entry in entries {
        let id = entry.id;
        // A committed entry is never replaced. `check_committed` has ruled out a known conflict.
        if id.index <= common.log.committed() {
            continue;
        }

        match common.log.term_at(id.index) {
            // Already present. Truncate only on conflict: this append may be a delayed one, and the
            // entries after it may have been acknowledged (paper 5.3).
            Some(term) if term == id.term => continue,
            // Conflict: delete the entry and all that follow it (paper 5.3).
            Some(_) => common.log.truncate(id.index),
            // A new entry past the end of the log.
            None => {}
        }

        if entry.time_ms < common.log.last_time_ms() {
            return Err(TimeGoesBack);
        }
        common.time.follow_entry(entry.time_ms);
        common.log.push(entry);
    }
    Ok(())
}

/// Whether these are entries that some leader of this term could have in its log after `prev`.
fn are_valid_entries(common: &Common, prev: EntryId, entries: &[Entry]) -> bool {
    // Only the position before the first entry has term 0, and only it has index 0.
    let is_prev_valid = (prev.index == 0) == (prev.term == 0);

    let mut last = prev;
    // In every log indexes have no gap, and terms do not go back (paper 5.3).
    let consecutive = entries.iter().all(|entry| {
        let next = last.index.checked_add(1);
        let follows = Some(entry.id.index) == next && entry.id.term >= last.term;
        last = entry.id;
        follows
    });

    let in_order_of_time = entries.is_sorted_by_key(|entry| entry.time_ms);
    let are_configurations_valid = entries.iter().all(|entry| match &entry.payload {
        Payload::Configuration(configuration) => configuration.validate().is_ok(),
        Payload::Empty | Payload::Command(_) => true,
    });

    // No leader has an entry of a term later than its own.
    is_prev_valid
        && are_configurations_valid
        && consecutive
        && in_order_of_time
        && last.term <= common.term()
}

/// Handles a heartbeat. The response to `round` confirms the leader's term, and waits for no write.
///
/// The leader caps `commit` at this node's match index, so no consistency check is needed. An index
/// past the end of the log proves that the disk lost synced writes: the node faults and does not
/// respond.
fn heartbeat(
    common: &mut Common,
    from: Sender,
    commit: Index,
    matched_by_all: Index,
    round: Option<u64>,
) {
    let last = common.log.last().index;
    if commit > last {
        common.fault.get_or_insert(Fault::AcknowledgedEntriesLost { acknowledged: commit, last });
        return;
    }

    common.log.commit_to(commit);
    common.log.set_matched_by_all(matched_by_all);
    if let Some(round) = round {
        let max_version = common.config.max_version;
        common.respond(from, Message::HeartbeatReply { round, max_version });
    }
}

/// InstallSnapshot: handles one chunk from the leader (paper figure 13).
fn receive_chunk(common: &mut Common, from: Sender, chunk: SnapshotChunk) {
    if !chunk.is_valid(common.term()) {
        // Ignore the faulty sender.
        return;
    }
    if !check_committed(common, from, chunk.meta.last) {
        return;
    }

    let index = chunk.meta.last.index;
    if index <= common.log.committed() {
        // Already committed here, so the logs match. Acknowledge, and the leader resumes appends.
        common.acknowledge(from, index);
        return;
    }
    common.snapshots.receive(chunk);
}
