//! The messages that Raft nodes exchange.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::configuration::Member;
use super::entry::{Entry, SnapshotMeta};
use super::extension::POLL_TERM;
use super::types::{DirectoryId, EntryId, Index, MemberId, NodeId, Term};

/// A message with its sender, recipient and term.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The node that sent it.
    pub from: NodeId,
    /// The sender's data directory, for which votes and acknowledgements are counted.
    pub from_dir: DirectoryId,
    /// The node it is meant for.
    pub to: NodeId,
    /// The recipient's data directory, if the sender's configuration has one.
    pub to_dir: Option<DirectoryId>,
    /// The sender's current term, which is durable before the message is sent.
    pub term: Term,
    /// The message itself.
    pub message: Message,
}

impl Envelope {
    pub(crate) fn sender(&self) -> MemberId {
        MemberId { id: self.from, dir: self.from_dir }
    }
}

/// Who sent a message, and how it addressed this node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Sender {
    pub member: MemberId,
    /// Whether it addressed this node's data directory, rather than just the node id.
    pub names_our_dir: bool,
}

/// The recipient of a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Receiver {
    pub id: NodeId,
    /// The data directory that the sender's configuration has for the node.
    pub dir: Option<DirectoryId>,
}

impl From<&Member> for Receiver {
    fn from(member: &Member) -> Self {
        Self { id: member.id, dir: member.dir }
    }
}

impl From<Sender> for Receiver {
    /// A response goes to the data directory that sent the request.
    fn from(sender: Sender) -> Self {
        Self { id: sender.member.id, dir: Some(sender.member.dir) }
    }
}

/// The protocol's messages. Any of them may be lost, duplicated, delayed or reordered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Message {
    /// From a node whose election timer ran out, to all voters: would you vote for me in
    /// `next_term`? Changes neither term nor vote at the receiver (thesis 9.6).
    PreVote {
        /// The term that the sender would campaign in: its own plus one. A founder that only needs
        /// a response sends 0, which is never granted.
        next_term: Term,
        /// The id of the sender's last entry.
        last: EntryId,
    },
    /// The response to a [`Message::PreVote`].
    PreVoteReply {
        /// The request's `next_term`, which identifies stale responses.
        next_term: Term,
        /// Whether the vote would be given.
        granted: bool,
    },
    /// RequestVote: a candidate asks each voter for its vote in the envelope's term (paper 5.2).
    Vote {
        /// The id of the candidate's last entry.
        last: EntryId,
        /// Set in a leadership transfer: vote even if the leader is alive (thesis 3.10, 4.2.3).
        transfer: bool,
    },
    /// The response to [`Message::Vote`], sent once the vote is durable.
    VoteReply {
        /// Whether the vote was given.
        granted: bool,
    },
    /// AppendEntries: the leader replicates the entries after `prev` (paper 5.3).
    Append {
        /// The id of the entry that precedes `entries`; [`EntryId::ZERO`] at the log's start.
        prev: EntryId,
        /// Consecutive entries. Empty in a probe, which only tests whether `prev` matches.
        entries: Vec<Entry>,
        /// The leader's commit index. May lie beyond the entries of this message.
        commit: Index,
    },
    /// A successful [`Message::Append`], sent once the log through `matched` is durable.
    Accepted {
        /// The follower's log is equal to the leader's up to this index, inclusive.
        matched: Index,
    },
    /// The response to a [`Message::Append`] of the same term whose `prev` did not match.
    Rejected {
        /// The index of the `prev` that was refused: tells a fresh rejection from a stale one.
        prev: Index,
        /// A hint that lets the leader back up a whole term at a time (end of paper 5.3).
        conflict: Conflict,
    },
    /// Sent by the leader at a fixed interval, and immediately to confirm reads (thesis 6.4).
    Heartbeat {
        /// The leader's commit index, capped at this follower's match index.
        commit: Index,
        /// The last index durable on all members, which the follower may evict. May be stale.
        matched_by_all: Index,
        /// The latest ReadIndex round, which never decreases within a term. Each periodic heartbeat
        /// starts one. Values from 2⁶² on mark another message instead; see `raft/extension.rs`.
        round: u64,
        /// The leader's cluster time, from which the follower resumes if elected.
        time_ms: u64,
    },
    /// The response to a [`Message::Heartbeat`] of the same term: does not wait for the disk.
    HeartbeatReply {
        /// The `round` of the heartbeat.
        round: u64,
        /// The highest [cluster version](super::Config::max_version) that the sender supports.
        /// Between nodes, the upper bits may also report the sender's memory and disk space. The
        /// core never sees those bits; see `node/replica/resources.rs`.
        max_version: u32,
    },
    /// InstallSnapshot: one chunk, for a follower whose next entry was compacted (paper 7).
    Snapshot {
        /// The snapshot's last entry, timestamp and configuration.
        meta: SnapshotMeta,
        /// The size of the whole file, in bytes.
        bytes: u64,
        /// The offset of `data` in the file.
        offset: u64,
        /// The chunk. The follower ignores one that is empty or extends past the end of the file.
        data: Bytes,
    },
    /// Reports progress on an incomplete [`Message::Snapshot`]. An installed or obsolete snapshot
    /// is acknowledged with [`Message::Accepted`] instead.
    SnapshotReply {
        /// The snapshot's last entry, which identifies it.
        last: EntryId,
        /// The next offset needed; 0 to start over, and never the file's size.
        received: u64,
    },
    /// Tells the target of a leadership transfer to campaign immediately (thesis 3.10).
    TimeoutNow,
    /// The response to a request with a stale term; only the envelope's term matters. Without it, a
    /// node stuck at a higher term could not rejoin under pre-vote and check-quorum.
    Outdated,
}

impl Message {
    /// Whether the message is a pre-vote for [`POLL_TERM`]. A [founder](super::founders) sends one
    /// to learn whether a peer still has a given data directory, and starts no election with it.
    pub(crate) fn is_poll(&self) -> bool {
        matches!(self, Message::PreVote { next_term: POLL_TERM, .. })
    }

    /// Requests are accepted from any node, but responses only from known members.
    pub(crate) fn is_response(&self) -> bool {
        match self {
            Message::PreVoteReply { .. }
            | Message::VoteReply { .. }
            | Message::Accepted { .. }
            | Message::Rejected { .. }
            | Message::HeartbeatReply { .. }
            | Message::SnapshotReply { .. }
            | Message::Outdated => true,
            Message::PreVote { .. }
            | Message::Vote { .. }
            | Message::Append { .. }
            | Message::Heartbeat { .. }
            | Message::Snapshot { .. }
            | Message::TimeoutNow => false,
        }
    }

    /// Whether the message establishes its sender as the leader of its term.
    pub(super) fn is_from_leader(&self) -> bool {
        matches!(
            self,
            Message::Append { .. } | Message::Heartbeat { .. } | Message::Snapshot { .. }
        )
    }
}

/// Where a follower's log diverges from the leader's.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Conflict {
    /// The term of the follower's entry at `prev`; `None` if the follower has no entry there that
    /// could be in the leader's log: none at all, or one of a higher term than `prev`'s.
    pub term: Option<Term>,
    /// The first index at which the follower has an entry of that term; without a term, the index
    /// after the last entry that could be in the leader's log.
    pub first_index: Index,
}
