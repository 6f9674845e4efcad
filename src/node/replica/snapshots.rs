//! The replica's side of taking, sending and installing snapshots.
//! [`snapshot_policy`](super::snapshot_policy) decides when one is due.

use super::Replica;
use super::snapshot_policy::Outlook;
use crate::memory::pressure::Pressure;
use crate::raft::{EntryId, NodeId, SnapshotMeta, StoredSnapshot};

impl<W> Replica<W> {
    /// Reports that a snapshot chunk is stored; see [`Raft::part_stored`].
    pub fn part_stored(&mut self, last: EntryId, received: u64) {
        self.raft.part_stored(last, received);
    }

    /// Reports that a chunk to send cannot be read; see [`Raft::snapshot_gone`].
    pub fn snapshot_gone(&mut self, to: NodeId, gone: &StoredSnapshot) {
        self.raft.snapshot_gone(to, gone);
    }

    /// Reports that a snapshot on this node's disk is damaged; see [`Raft::snapshot_lost`].
    pub fn snapshot_lost(&mut self, lost: &StoredSnapshot) {
        self.raft.snapshot_lost(lost);
    }

    /// Reports that a snapshot from the leader is durable. Returns false if it is not installed;
    /// see [`Raft::install`].
    pub fn install(&mut self, snapshot: StoredSnapshot) -> bool {
        self.snapshot_policy.installed(snapshot.bytes);
        self.resident.mark_snapshot();
        self.raft.install(snapshot)
    }

    /// Requests a snapshot. Returns false if the newest covers [`applying`](Self::applying).
    pub fn want_snapshot(&mut self) -> bool {
        let newest = self.raft.newest_snapshot();
        let newest = newest.map_or(0, |newest| newest.meta.last.index);
        let is_new = self.applying > newest;
        if is_new {
            self.snapshot_policy.want();
        }
        is_new
    }

    /// A follower without room for the snapshot may have room for a smaller one. Deletions hardly
    /// grow the log, so without this request the leader would take no new snapshot.
    pub(super) fn replace_stalled_snapshot(&mut self) {
        if let Some(bound) = self.resources.snapshot_bytes()
            && self.snapshot_policy.has_shrunk(bound)
            && !self.snapshot_policy.is_pending()
            && self.raft.has_stalled_transfer()
        {
            self.want_snapshot();
        }
    }

    /// Whether a snapshot is being taken, or is about to be.
    pub fn snapshot_pending(&self) -> bool {
        self.snapshot_policy.is_pending()
    }

    /// What a snapshot would take and free now; `None` if the state machine does not say.
    pub(crate) fn snapshot_outlook(&self) -> Option<Outlook> {
        let newest = self.raft.newest_snapshot().map_or(0, |newest| newest.bytes);
        Some(self.snapshot_policy.outlook(self.resources.snapshot_bytes()?, newest))
    }

    /// Whether so much has changed that the current snapshot should not be throttled.
    pub fn snapshot_is_late(&self) -> bool {
        self.snapshot_policy.is_late()
            || self.snapshot_pressure() >= Pressure::Rising
            || self.are_writes_ahead()
    }

    /// Returns the metadata for a snapshot at `applied`, if one is due. No other is due until
    /// [`snapshot_taken`](Self::snapshot_taken) or [`snapshot_failed`](Self::snapshot_failed).
    pub fn begin_snapshot(&mut self, applied: EntryId, time_ms: u64) -> Option<SnapshotMeta> {
        if !self.snapshot_policy.is_due() {
            return None;
        }

        self.snapshot_policy.begun();
        self.resident.mark_snapshot();
        self.snapshot_policy.mark(self.resources.snapshot_bytes());
        let newest = self.raft.newest_snapshot();
        if applied.index <= newest.map_or(0, |newest| newest.meta.last.index) {
            // Nothing was executed since the newest snapshot.
            self.snapshot_policy.failed();
            return None;
        }

        // Not the newest configuration, which may be rolled back.
        let logged = self.raft.configuration_at(applied.index);
        let logged = logged.filter(|logged| !logged.configuration.is_empty());
        let Some(configuration) = logged.cloned() else {
            // The leader's snapshot is about to replace this state, or this joining node has not
            // applied any configuration yet.
            self.snapshot_policy.failed();
            return None;
        };
        Some(SnapshotMeta { last: applied, time_ms, configuration })
    }

    /// Reports that this node's new snapshot is durable; see [`Raft::snapshot_taken`].
    pub fn snapshot_taken(&mut self, snapshot: StoredSnapshot) {
        self.snapshot_policy.taken(snapshot.bytes);
        let most_retained = self.snapshot_policy.most_retained();
        self.raft.snapshot_taken_within(snapshot, most_retained);
    }

    /// The current snapshot has failed. The next is due as if it had succeeded.
    pub fn snapshot_failed(&mut self) {
        self.snapshot_policy.failed();
    }
}
