//! The work that the core hands to its caller: the counterpart of etcd's `Ready`.

use std::collections::VecDeque;

use super::configuration::update::MembershipUpdate;
use super::entry::{Entry, SnapshotMeta, Write};
use super::event::{ConfigurationEvent, Event, Fault};
use super::log::Removed;
use super::message::Envelope;
use super::snapshot::{ChunkRequest, SnapshotChunk};
use super::types::{Index, ReadId};

/// The work that the caller can accept now. The rest stays in the core; see [`PendingWork`].
///
/// Each thread requests only its own kind of work, and only when idle. That yields group commit on
/// the disk and batching in the state machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Capacity {
    /// The network can take messages. Pending reads share a heartbeat round that starts only now.
    pub messages: bool,
    /// The disk can take the next write.
    pub write: bool,
    /// Snapshot chunks can be read and stored.
    pub parts: bool,
    /// The state machine can restore a snapshot.
    pub install: bool,
    /// Roughly how many bytes of entries can be applied; at least one entry unless 0.
    pub entry_bytes: usize,
}

impl Capacity {
    /// Only what every output carries, such as events and decided reads.
    pub const NOTHING: Self =
        Self { messages: false, write: false, parts: false, install: false, entry_bytes: 0 };

    /// Messages only.
    pub const MESSAGES: Self = Self { messages: true, ..Self::NOTHING };

    /// Everything, unbounded, for single-threaded callers.
    pub const EVERYTHING: Self =
        Self { messages: true, write: true, parts: true, install: true, entry_bytes: usize::MAX };
}

/// Work for the caller, in field order. Each item is returned once.
///
/// Work of one kind must be done in order across outputs. Different kinds may run concurrently,
/// because the core holds back anything whose dependencies are incomplete.
#[derive(Debug, Default)]
#[must_use = "each item is handed out once"]
pub struct Output {
    /// A safety violation: stop the node. From now on outputs contain nothing else but events.
    pub fault: Option<Fault>,
    /// Send these first, so that followers write in parallel with the leader (thesis 10.2.1). They
    /// may be lost, duplicated or reordered. None vouches for state that is not durable yet.
    pub messages: Vec<Envelope>,
    /// Write this after all earlier writes, sync it, then call [`Raft::durable`].
    ///
    /// [`Raft::durable`]: super::Raft::durable
    pub write: Option<Write>,
    /// Received snapshot chunks. Store them in order and report each once: with [`Raft::install`]
    /// if it completes the snapshot, else with [`Raft::part_stored`]. Duplicates are suppressed
    /// until then.
    ///
    /// [`Raft::install`]: super::Raft::install
    /// [`Raft::part_stored`]: super::Raft::part_stored
    pub to_store: VecDeque<SnapshotChunk>,
    /// A chunk to read and send, one at a time since the next may become obsolete. Call
    /// [`Raft::snapshot_gone`] if it cannot be read.
    ///
    /// [`Raft::snapshot_gone`]: super::Raft::snapshot_gone
    pub to_send: Option<ChunkRequest>,
    /// Restore the state machine from this stored snapshot before applying `entries`.
    pub install: Option<SnapshotMeta>,
    /// Committed entries. Apply them in order, then call [`Raft::applied`].
    ///
    /// [`Raft::applied`]: super::Raft::applied
    pub entries: Vec<Entry>,
    /// Reads that were confirmed, or that failed because leadership was lost.
    pub reads: DecidedReads,
    /// Take a snapshot: a follower needs one, and none reaches the start of the log. Either the
    /// follower lost acknowledged entries, or this node's snapshot is missing or corrupt.
    pub wants_snapshot: bool,
    /// The peers or the committed configuration changed. Always set in the first output.
    pub membership_update: Option<MembershipUpdate>,
    /// Changes of role, term or leader, for the operator's log.
    pub events: Vec<Event>,
    /// Membership events, for the operator's log.
    pub configuration_events: Vec<ConfigurationEvent>,
    /// Dropped entries. Free them after releasing the lock that guards the core.
    pub removed: Removed,
    /// Work that exceeded the caller's capacity.
    pub left: PendingWork,
}

/// Reads that were confirmed, or that failed; no read is named twice.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct DecidedReads {
    /// Confirmed reads. Each may be answered once the state machine has applied its index.
    pub ready: Vec<(ReadId, Index)>,
    /// Reads that cannot be answered here, because leadership was lost.
    pub failed: Vec<ReadId>,
}

/// Work that awaits more [`Capacity`]. Messages are not tracked: collect them at least every tick.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct PendingWork {
    /// There is a term, a vote or entries to write.
    pub write: bool,
    /// There is a snapshot chunk to store or to send.
    pub parts: bool,
    /// There is a snapshot to restore.
    pub install: bool,
    /// There are committed entries to apply.
    pub entries: bool,
}
