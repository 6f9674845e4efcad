//! Keeps nodes with different histories apart.
//!
//! Raft assumes that equal terms and indexes mean equal entries. That holds within one history
//! only. Two numbers identify a history: the [`Origin`] of a data directory until the first
//! configuration is committed, and that configuration's lineage from then on.
//!
//! | file | job |
//! | --- | --- |
//! | this one | the directory's origin and lineage; the fork after a restore or a recovery |
//! | [`handshake`] | refuses peers of another history; notices that this node founded a second cluster |
//! | [`second_bootstrap`] | ignores the leader of a second cluster that has no lineage yet |
//! | [`conflict`] | notices that a sole voter's directory was rolled back |
//! | [`verifier`] | compares state digests with the other replicas |

pub(crate) mod conflict;
pub(crate) mod digests;
pub(crate) mod handshake;
mod hasher;
mod offsets;
pub(crate) mod second_bootstrap;
pub(crate) mod verifier;

use std::collections::BTreeMap;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use super::NodeError;
use super::runtime::sync::{AtomicU64, Mutex};
use crate::machine::StateMachine;
use crate::raft::{Configuration, DirectoryId, Index, NodeId, Raft};
use crate::storage::{Origin, Quarantine, QuarantineCause, Snapshots, Storage, StorageError};
use crate::wire::replica::gauge;

/// How long an old cluster counts as running after its last call. Refused peers redial each second.
const OLD_CLUSTER_FOR: Duration = Duration::from_secs(10);

/// What a node knows of the history that its data directory belongs to.
pub(super) struct Lineage {
    origin: Option<Origin>,
    /// The configuration that an earlier run knew to be committed.
    stored_members: Option<Configuration>,
    /// How many requests of a second cluster were ignored. Only the first is logged.
    foreign_requests: AtomicU64,
    /// The last sender of such a request, if it is proven to be foreign; otherwise 0.
    foreign_leader: AtomicU64,
    /// How each member has last called.
    callers: Mutex<BTreeMap<NodeId, second_bootstrap::Call>>,
    /// How many requests in a row came from a leader that the core could not verify.
    unverified_requests: AtomicU64,
    /// The lineage of a cluster that was founded on this directory's origin; 0 if none was met.
    origin_lineage: AtomicU64,
    /// The data directories of the members that have called with this directory's origin.
    of_same_origin: Mutex<BTreeMap<NodeId, DirectoryId>>,
    /// A copy of [`StateMachine::index_offset`], which a status reads without the machine's lock.
    index_offset: AtomicU64,
    offsets: Mutex<offsets::Offsets>,
    quarantine: Quarantine,
    /// The cause of the quarantine that this run has imposed.
    imposed: Mutex<Option<QuarantineCause>>,
    /// The address of a peer that has this node as a member with another data directory.
    claimant: Mutex<Option<String>>,
    /// The leader of the cluster that a restore or a recovery was to replace, and this node's
    /// uptime when it last heard of that leader.
    old_leader: Mutex<Option<(NodeId, Duration)>>,
}

impl Lineage {
    pub fn of(storage: &Storage) -> Result<Self, StorageError> {
        let book = storage.address_book()?;
        Ok(Self {
            origin: storage.origin(),
            stored_members: book.members().map(|logged| logged.configuration.clone()),
            foreign_requests: AtomicU64::new(0),
            foreign_leader: AtomicU64::new(0),
            callers: Mutex::new(BTreeMap::new()),
            unverified_requests: AtomicU64::new(0),
            origin_lineage: AtomicU64::new(0),
            of_same_origin: Mutex::new(BTreeMap::new()),
            index_offset: AtomicU64::new(0),
            offsets: Mutex::new(offsets::Offsets::default()),
            quarantine: storage.quarantine(),
            imposed: Mutex::new(None),
            claimant: Mutex::new(None),
            old_leader: Mutex::new(None),
        })
    }

    /// The checksum of the origin; 0 if the directory started empty.
    fn checksum(&self) -> u32 {
        self.origin.map_or(0, |origin| origin.checksum)
    }

    /// A configuration with a lineage that is known to be committed. After a restart the core
    /// learns that only from a leader, which a removed node never hears.
    fn committed_members<'a>(&'a self, raft: &'a Raft) -> Option<&'a Configuration> {
        let committed = &raft.committed_configuration().configuration;
        if committed.lineage() != 0 {
            return Some(committed);
        }

        let logged = raft.configuration().configuration.lineage();
        let stored = self.stored_members.as_ref();
        stored.filter(|stored| logged != 0 && stored.lineage() == logged)
    }

    /// The lineage that is known to be committed; 0 if none is.
    pub fn id(&self, raft: &Raft) -> u64 {
        self.committed_members(raft).map_or(0, Configuration::lineage)
    }

    /// The leader of a cluster that still runs although this one was made to replace it.
    fn old_leader(&self, uptime: Duration) -> Option<NodeId> {
        let (leader, heard) = (*self.old_leader.lock())?;
        (uptime < heard + OLD_CLUSTER_FOR).then_some(leader)
    }

    pub fn gauges(&self, raft: &Raft, uptime: Duration) -> [(&'static str, u64); 4] {
        [
            (gauge::OLD_LEADER, self.old_leader(uptime).unwrap_or(0)),
            (gauge::ORIGIN, self.checksum().into()),
            (gauge::LINEAGE, gauge::shorten(self.id(raft))),
            (gauge::INDEX_OFFSET, self.index_offset()),
        ]
    }

    /// Records the offset of the state that has applied this index.
    pub fn note_index_offset(&self, applied: Index, offset: u64) {
        self.offsets.lock().note(applied, offset);
        self.index_offset.store(offset, Ordering::SeqCst);
    }

    fn index_offset(&self) -> u64 {
        self.index_offset.load(Ordering::SeqCst)
    }

    /// A log index as clients see it: comparable with revisions. 0, for no entry, stays 0.
    pub fn to_client(&self, index: Index) -> Index {
        if index == 0 { 0 } else { index + self.index_offset() }
    }

    /// As [`to_client`](Self::to_client), with the offset that held at this index. With the current
    /// one, an old snapshot could seem to contain later writes.
    pub fn revision_at(&self, index: Index) -> Index {
        match index {
            0 => 0,
            _ => self.offsets.lock().revision_at(index),
        }
    }

    /// The inverse of [`revision_at`](Self::revision_at).
    pub fn to_log(&self, revision: Index) -> Index {
        self.offsets.lock().index_of(revision)
    }

    /// The command with which `machine` has yet to start a new history.
    pub fn pending_fork(&self, machine: &impl StateMachine, disk: &Snapshots) -> Option<Bytes> {
        let origin = self.origin?;
        // Called after each batch, so the clock is read only if a fork is due.
        machine.fork(origin.index, 0)?;
        machine.fork(origin.index, disk.now_ms())
    }

    /// Quarantines the data directory, and returns the error with which the node has to stop;
    /// `None` if another thread has done so already.
    pub fn quarantine(&self, cause: QuarantineCause, evidence: &str) -> Option<NodeError> {
        let mut imposed = self.imposed.lock();
        if imposed.is_some() {
            return None;
        }
        *imposed = Some(cause);
        Some(NodeError::Storage(self.quarantine.impose(cause, evidence)))
    }

    pub fn quarantined(&self) -> Option<QuarantineCause> {
        *self.imposed.lock()
    }

    /// The lineage by which a leader decides whether to add this node. A restored founder that
    /// starts late has no lineage, but its untouched state is where the cluster's history begins.
    pub fn id_to_join(&self, raft: &Raft) -> u64 {
        let is_untouched = self.origin.is_some() && raft.configuration().index == 0;
        match self.id(raft) {
            0 if is_untouched => self.origin_lineage.load(Ordering::SeqCst),
            lineage => lineage,
        }
    }
}
