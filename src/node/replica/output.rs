//! The replica's output: what the node's threads must do after an input.

use std::collections::VecDeque;

use super::apply_batch::{ApplyBatch, ApplyBudget};
use super::disk_health::DiskNotice;
use crate::raft::{
    ChunkRequest, ConfigurationEvent, Contact, Envelope, Event, Fault, LoggedConfiguration, NodeId,
    Removed, RoleName, SnapshotChunk, Term, Write,
};
use crate::wire::client::UnknownCause;

/// The kinds of work that a thread takes now; see [`Capacity`](crate::raft::Capacity).
#[derive(Clone, Copy, Debug)]
pub struct ReadyFilter {
    /// Messages to send.
    pub messages: bool,
    /// The next log write.
    pub write: bool,
    /// Snapshot chunks to send or store.
    pub io_jobs: bool,
    /// An apply batch within this budget.
    pub work: Option<ApplyBudget>,
}

impl ReadyFilter {
    /// No work. Events and ended requests are handed out regardless.
    pub const NOTHING: Self = Self { messages: false, write: false, io_jobs: false, work: None };

    /// Messages only.
    pub const MESSAGES: Self = Self { messages: true, ..Self::NOTHING };

    /// The next write, and the messages to send before it begins.
    pub const WRITE: Self = Self { write: true, ..Self::MESSAGES };

    /// Snapshot jobs and messages.
    pub const IO_JOBS: Self = Self { io_jobs: true, ..Self::MESSAGES };

    /// An apply batch only.
    pub const fn work(budget: ApplyBudget) -> Self {
        Self { work: Some(budget), ..Self::NOTHING }
    }
}

/// What to do, in field order; see [`Output`](crate::raft::Output). `W` is a request's waiter.
#[derive(Debug)]
#[must_use = "each item is handed out once"]
pub struct Ready<W> {
    /// Why the node must stop. After a fault there is no more work; only `ended` is answered.
    pub fault: Option<Fault>,
    /// Messages to send to the other nodes.
    pub messages: Vec<Envelope>,
    /// The next write for the disk: term and vote, entries, or both.
    pub write: Option<Write>,
    /// Snapshot chunks to store and to send.
    pub io_jobs: SnapshotJobs,
    /// Work for the state machine: a snapshot to install, entries to execute, reads to answer.
    pub work: ApplyBatch<W>,
    /// Requests that end without having been executed here.
    pub ended: Vec<(W, End)>,
    /// The members, if they have changed.
    pub membership_update: Option<Box<Members>>,
    /// Changes of role, term or leader, for the operator's log.
    pub events: Vec<Event>,
    /// Membership changes, for the operator's log.
    pub configuration_events: Vec<ConfigurationEvent>,
    /// What has changed about this node's disk, for the operator's log.
    pub disk_notices: Vec<DiskNotice>,
    /// Dropped log entries. Freeing many is slow, so it happens last, without the replica lock.
    pub removed: Removed,
    /// The work that was not taken.
    pub left: Remaining,
}

/// The next snapshot I/O.
#[derive(Debug, Default)]
pub struct SnapshotJobs {
    /// Received chunks to store.
    pub to_store: VecDeque<SnapshotChunk>,
    /// A chunk to read and send. One at a time, because the follower may not need the next.
    pub to_send: Option<ChunkRequest>,
}

/// The kinds of work that the [`ReadyFilter`] left behind.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remaining {
    /// There is a term, a vote or entries to write.
    pub write: bool,
    /// There are snapshot chunks to send or to store.
    pub io_jobs: bool,
    /// There is a snapshot to install or take, an entry to apply or a read to answer.
    pub work: bool,
}

/// A request's error: a refusal, or an unknown outcome.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// Refused, not executed: this node does not lead.
    NotLeader {
        /// The role of this node.
        role: RoleName,
        /// The term of this node.
        term: Term,
        /// The leader that this node follows, if it knows one.
        leader: Option<NodeId>,
    },
    /// Refused, not executed: too many pending requests or uncommitted entries, or a leadership
    /// transfer is in progress.
    Busy,
    /// Refused, not executed: the leader's disk is full.
    NoSpace,
    /// Refused, not executed: a member does not support the command's [cluster
    /// version](crate::machine::StateMachine::newest_level).
    NotYet {
        /// The cluster version that the command needs.
        cluster_version: u32,
    },
    /// Refused, not executed: the user's share would make the command wait too long.
    OverShare {
        /// That share.
        percent: u8,
        /// The rest of the user's pause.
        pause: std::time::Duration,
    },
    /// Not known: a write may still be executed; a read has no answer.
    Unknown(UnknownCause),
}

/// A [`MembershipUpdate`](crate::raft::MembershipUpdate) with the configuration of its contacts.
#[derive(Clone, Debug)]
pub struct Members {
    /// Keeps a delayed thread from overwriting a newer update.
    pub(crate) number: u64,
    pub(crate) contacts: Vec<Contact>,
    pub(crate) committed: LoggedConfiguration,
    /// The configuration in force, committed or not.
    pub(crate) newest: LoggedConfiguration,
}
