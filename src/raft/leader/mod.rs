//! The leader (paper 5.3, 5.4.2).
//!
//! Three rules keep it safe:
//! - Leader Append-Only: nothing here truncates the log.
//! - It commits only through a current-term entry that is durable on a quorum:
//!   [`Leader::advance_commit`].
//! - It serves a read only after a quorum acknowledges a heartbeat sent after the read arrived:
//!   [`Leader::broadcast`] starts the round and [`Leader::confirm_reads`] ends it.
//!
//! A command goes from [`Leader::propose`] through [`replication`], paced by [`progress`], to
//! [`commit`]. [`read_index`] and [`read_requests`] confirm reads, and [`transfer`] hands over
//! leadership. [`conf_change`], [`tracker`] and [`catch_up`] change the membership. [`retention`]
//! keeps what slow followers need.

pub(crate) mod catch_up;
pub(crate) mod commit;
pub(crate) mod conf_change;
pub(crate) mod progress;
pub(crate) mod read_index;
pub(crate) mod read_requests;
pub(crate) mod replication;
pub(crate) mod retention;
pub(crate) mod tracker;
pub(crate) mod transfer;

use std::collections::BTreeMap;

use bytes::Bytes;

use super::common::Common;
use super::entry::Payload;
use super::error::{ProposeError, ReadError};
use super::event::{Fault, Reason};
use super::extension::Extension;
use super::log::arena;
use super::message::{Message, Sender};
use super::role::transition::Transition;
use super::types::{EntryId, Index, NodeId, ReadId, RoleName};
use progress::Progress;
use read_index::ReadIndex;
use read_requests::ReadRequest;

#[derive(Debug)]
pub(crate) struct Leader {
    /// The progress of every other member, including learners and departing members.
    progress: BTreeMap<NodeId, Progress>,
    /// The index of this term's first entry, the no-op. Never above the log's last index.
    term_start_index: Index,
    /// Ticks since the last heartbeats; less than `heartbeat_ticks` between two inputs.
    heartbeat_elapsed: u32,
    /// Ticks since the last quorum check; less than `election_ticks` between two inputs.
    quorum_elapsed: u32,
    /// The reads that wait for a quorum to confirm that this node still leads.
    reads: ReadIndex,
    /// The leadership transfer in progress, during which proposals are refused.
    transfer: Option<Transfer>,
    /// The size of this term's uncommitted entries.
    uncommitted_bytes: usize,
    /// Whether this leader has lost its vote and has begun to step down.
    is_leaving: bool,
    /// Whether to log the first configuration without waiting for silent founders.
    pub(crate) skip_absent_founders: bool,
    /// Whether followers must wait for a read index.
    pub(crate) holds_read_requests: bool,
    /// Whether only followers with readers or listeners hear of a commit at once.
    pub(crate) withholds_commits: bool,
}

/// A leadership transfer in progress (thesis 3.10).
#[derive(Debug)]
struct Transfer {
    /// The voter that is to lead next; never this node.
    to: NodeId,
    /// Ticks since the transfer began; less than `election_ticks` between two inputs.
    elapsed: u32,
    /// Whether `TimeoutNow` was sent. It is sent once: if it is lost, the transfer times out.
    timeout_now_sent: bool,
}

impl Leader {
    /// Takes over after winning an election.
    pub fn elected(common: &mut Common) -> Self {
        let last = common.log.last().index;
        let mut leader = Self {
            progress: BTreeMap::new(),
            term_start_index: last + 1,
            heartbeat_elapsed: 0,
            quorum_elapsed: 0,
            reads: ReadIndex::default(),
            transfer: None,
            uncommitted_bytes: 0,
            is_leaving: false,
            skip_absent_founders: false,
            holds_read_requests: false,
            withholds_commits: false,
        };
        leader.sync_progress(common);
        common.report(RoleName::Leader, Some(common.id()), Reason::VotesWon);

        // Append a no-op. Committing it commits the entries of earlier terms (paper 5.4.2) and
        // unblocks reads (paper 8).
        leader.append(common, Payload::Empty);
        leader.broadcast(common);
        leader
    }

    /// Drives check-quorum, the transfer timeout, heartbeats and membership changes.
    pub fn tick(&mut self, common: &mut Common) -> Option<Transition> {
        self.members_tick(common);

        self.quorum_elapsed += 1;
        if self.quorum_elapsed >= common.config.election_ticks {
            self.quorum_elapsed = 0;
            // A partitioned leader steps down, so that its clients retry elsewhere (thesis 6.2).
            if !self.quorum_is_active(common) {
                return Some(Transition::StepDown(Reason::QuorumSilent));
            }
        }

        self.transfer_tick(common);

        self.heartbeat_elapsed += 1;
        if self.heartbeat_elapsed >= common.config.heartbeat_ticks {
            self.heartbeat_elapsed = 0;
            // A reply carries only the round, so a round trip can be timed only in a new one.
            self.reads.begin_empty_round();
            self.send_heartbeats(common);
            self.resend_probes(common);
        }

        self.advance_configuration(common)
    }

    /// Takes one tick off the timer of the quorum check.
    pub fn extend_timeout(&mut self) {
        self.quorum_elapsed = self.quorum_elapsed.saturating_sub(1);
    }

    /// Excludes one tick from the time since each follower's last reply. A leader that is too busy
    /// to read replies would otherwise consider the followers down, and drop entries they need.
    pub fn excuse_silence(&mut self) {
        for progress in self.progress.values_mut() {
            progress.silent_ticks = progress.silent_ticks.saturating_sub(1);
        }
    }

    /// Appends a command. A refused command is in no log, so the client may ask another node.
    pub fn propose(
        &mut self,
        common: &mut Common,
        command: Bytes,
        time_ms: u64,
    ) -> Result<EntryId, ProposeError> {
        // A transfer target could never catch up with a growing log (thesis 3.10).
        if self.transfer.is_some() {
            return Err(ProposeError::Busy);
        }
        // Bound the log of a leader without a quorum. The command's own size is ignored, because
        // small commands could otherwise keep taking the room that a large one needs.
        if self.uncommitted_bytes > common.config.max_uncommitted_bytes {
            return Err(ProposeError::Busy);
        }

        let id = common.append_at(Payload::Command(arena::repack(command)), time_ms);
        Ok(self.add_uncommitted_size(common, id))
    }

    /// Appends a no-op, except during a transfer, whose target must have the whole log.
    pub fn propose_no_op(&mut self, common: &mut Common) {
        if self.transfer.is_none() {
            self.append(common, Payload::Empty);
        }
    }

    /// Appends an entry that holds no command.
    pub(crate) fn append(&mut self, common: &mut Common, payload: Payload) -> EntryId {
        let id = common.append(payload);
        self.add_uncommitted_size(common, id)
    }

    /// Counts the weight of a new entry. Every entry of this term passes here.
    fn add_uncommitted_size(&mut self, common: &Common, id: EntryId) -> EntryId {
        self.uncommitted_bytes += common.log.get(id.index).map_or(0, |entry| entry.weight());
        id
    }

    /// Queues a read for the next round. A round already started proves only past leadership.
    pub fn read(&mut self, common: &Common, id: ReadId) -> Result<(), ReadError> {
        if self.reads.pending() >= common.config.max_pending_reads {
            return Err(ReadError::Busy);
        }
        self.reads.add(id);
        Ok(())
    }

    /// Sends pending entries and a new commit index, and starts a heartbeat round for pending
    /// reads. Called once per output rather than per request, so that requests are batched.
    pub fn broadcast(&mut self, common: &mut Common) {
        // Until it commits in its own term, a leader's commit index may lag writes that its
        // predecessor acknowledged, and a read would miss them (paper 8).
        let has_committed_in_term = common.log.committed() >= self.term_start_index;
        let followers_wait = has_committed_in_term && self.start_read_requests(common);
        let has_begun = has_committed_in_term && self.reads.begin_round(common.log.committed());
        if followers_wait && !has_begun {
            self.reads.begin_empty_round();
        }
        if followers_wait || has_begun {
            self.send_heartbeats(common);
            // A sole voter is its own quorum.
            self.confirm_reads(common);
        }

        let followers: Vec<NodeId> = self.progress.keys().copied().collect();
        for id in followers {
            self.send_appends(common, id);
        }
        self.announce_commit(common);
    }

    /// Handles a message of the current term.
    pub fn step(
        &mut self,
        common: &mut Common,
        from: Sender,
        message: Message,
    ) -> Option<Transition> {
        // The quorum check counts only responses. Other messages may predate the election or come
        // from a node that may not vote yet, and would keep a leader that cannot commit.
        let is_follower_response = matches!(
            message,
            Message::Accepted { .. }
                | Message::Rejected { .. }
                | Message::HeartbeatReply { .. }
                | Message::SnapshotReply { .. }
        );
        let sender = from.member.id;
        if is_follower_response && let Some(progress) = self.progress.get_mut(&sender) {
            // Ignore other data directories of that node: nothing was requested from them.
            if !progress.accepts_dir(from.member.dir) {
                return None;
            }
            progress.active = true;
            progress.silent_ticks = 0;
            progress.heard_at = common.log.last().index;
        }

        match message {
            // The leader's log only grows, so even a delayed acknowledgement is still true.
            Message::Accepted { matched } => self.handle_append_accepted(common, sender, matched),
            // The follower's log may have grown since: `Progress` filters stale rejections.
            Message::Rejected { prev, conflict } => {
                self.handle_append_rejected(common, sender, prev, conflict)
            }
            _ if let Some(Extension::ReadIndexRequest { id }) = Extension::of(&message) => {
                if let Some(progress) = self.progress.get_mut(&sender)
                    && progress.read_request.is_none_or(|request| request.id != id)
                {
                    progress.read_request = Some(ReadRequest { id, round: None });
                    progress.unasked_ticks = 0;
                }
            }
            // The follower had not voted in a later term. If that holds for a quorum, no later
            // leader existed when the round began.
            Message::HeartbeatReply { round, max_version } => {
                self.heartbeat_answered(common, sender, round, max_version);
            }
            // A wrong offset only costs retransmissions: the follower verifies the whole file.
            Message::SnapshotReply { last, received } => {
                if let Some(progress) = self.progress.get_mut(&sender) {
                    progress.received(last, received);
                }
            }
            // A second leader in this term: some node has voted twice.
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Snapshot { .. } => {
                common.fault.get_or_insert(Fault::TwoLeaders {
                    known: common.id(),
                    other: sender,
                    term: common.term(),
                });
            }
            // Late votes, `TimeoutNow` and `Outdated` are irrelevant to an elected leader.
            _ => {}
        }

        // The response may have committed a configuration or completed a catch-up.
        let change = is_follower_response.then(|| self.advance_configuration(common));
        change.flatten()
    }

    fn heartbeat_answered(
        &mut self,
        common: &mut Common,
        from: NodeId,
        round: u64,
        max_version: u32,
    ) {
        // A response to a future round is bogus, and would confirm reads that have not arrived.
        if round > self.reads.number() {
            return;
        }
        let Some(progress) = self.progress.get_mut(&from) else {
            return;
        };

        progress.max_version = Some(max_version);
        // Ignore delayed responses to older rounds.
        if round > progress.round {
            progress.round = round;
            self.confirm_reads(common);
        }
    }

    /// Fails all pending reads on loss of leadership.
    pub fn abandon_reads(&mut self, common: &mut Common) {
        common.reads_decided.failed.extend(self.reads.abandon());
    }

    pub fn progress(&self) -> impl Iterator<Item = (NodeId, &Progress)> {
        self.progress.iter().map(|(id, progress)| (*id, progress))
    }

    /// The index of this term's first entry.
    pub fn first(&self) -> Index {
        self.term_start_index
    }
}
