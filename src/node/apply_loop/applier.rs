//! Applies entries and snapshots to the state machine, and tracks the applied position.

use bytes::Bytes;

use crate::machine::{At, StateMachine};
use crate::node::NodeError;
use crate::node::replica::Replica;
use crate::raft::{Entry, EntryId, Payload, SnapshotMeta};
use crate::storage::Snapshots;

/// A state machine's position in the log.
#[derive(Debug)]
pub(crate) struct Applier {
    /// The last applied entry; `time_ms` is its cluster time.
    last: EntryId,
    time_ms: u64,
    /// The last entry reported to the replica: `reported <= last`.
    reported: EntryId,
}

impl Applier {
    /// For a machine that was restored from `snapshot`, or is empty.
    pub fn after(snapshot: Option<&SnapshotMeta>) -> Self {
        let last = snapshot.map_or(EntryId::ZERO, |meta| meta.last);
        let time_ms = snapshot.map_or(0, |meta| meta.time_ms);
        Self { last, time_ms, reported: last }
    }

    /// The last applied entry.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The cluster time of the last applied entry.
    pub fn time_ms(&self) -> u64 {
        self.time_ms
    }

    /// Executes the next entry. Returns the reply to its command.
    pub fn apply_entry<S: StateMachine>(
        &mut self,
        machine: &mut S,
        entry: &Entry,
    ) -> Option<S::Reply> {
        self.last = entry.id;
        self.time_ms = entry.time_ms;
        let Payload::Command(command) = &entry.payload else {
            return None;
        };
        let at = At { index: entry.id.index, time_ms: entry.time_ms };
        Some(machine.apply(at, command))
    }

    /// Replaces the machine's state by that of a snapshot from the leader.
    pub fn install<S: StateMachine>(
        &mut self,
        machine: &mut S,
        files: &Snapshots,
        meta: &SnapshotMeta,
    ) -> Result<(), NodeError> {
        *machine = restore(machine, files, meta)?;
        self.last = meta.last;
        self.time_ms = meta.time_ms;
        Ok(())
    }

    /// Reports the applied index, the cluster version and the `next` timed command to the replica.
    /// Returns the metadata for a snapshot, if one is due.
    pub fn report<S: StateMachine, W>(
        &mut self,
        machine: &S,
        next: Option<(u64, Bytes)>,
        replica: &mut Replica<W>,
    ) -> Option<SnapshotMeta> {
        if self.has_moved() {
            let is_raised = machine.level() > replica.cluster_version();
            replica.set_cluster_version(machine.level());
            replica.note_users(machine.users());
            replica.applied(self.last.index, next);
            replica.note_resources(machine.resources());
            if is_raised {
                replica.release_held();
            }
            self.reported = self.last;
        }
        replica.begin_snapshot(self.last, self.time_ms)
    }

    /// Whether the machine has executed an entry or installed a snapshot since the last report.
    pub fn has_moved(&self) -> bool {
        self.last != self.reported
    }
}

/// A machine with the settings of this one and the state of a snapshot on disk.
pub fn restore<S: StateMachine>(
    machine: &S,
    files: &Snapshots,
    meta: &SnapshotMeta,
) -> Result<S, NodeError> {
    let mut file = files.open(meta.last).map_err(NodeError::Storage)?;
    machine
        .restore(&mut file)
        .map_err(|error| NodeError::Restore { index: meta.last.index, reason: error.to_string() })
}
