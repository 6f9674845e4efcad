//! Bit rot and read errors on the disks of running nodes.
//!
//! A running node reads its files only to scrub, replay or send them, so a flipped bit may go
//! unnoticed for a while. Damage is repaired from memory unless the node crashes first. The outcome
//! is known only once the node is down: see [`World::predict_start`].
//!
//! # Limits
//!
//! A node is at risk from its first flipped bit until it restarts or loses its data directory.
//! [`World::may_lose_directory`] counts it as already lost. At most a minority is lost or at risk,
//! so the rest hold every acknowledged write and can make progress. In clusters of one or two
//! nodes, no flip is injected that could cost a directory.
//!
//! Read errors do not count: they lose nothing, and end with the fault phase.

use std::collections::BTreeSet;
use std::sync::Arc;

use super::{BLOCK, snapshot_name, snapshot_of};
use crate::sim::check::durable::Damage;
use crate::sim::node::Step;
use crate::sim::node::environment::Recorded;
use crate::sim::world::plan::Fault;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::node::NodeError;
use raftkv::node::steps::{self, Shared, Task};
use raftkv::raft::{EntryId, Envelope, Index, Message};
use raftkv::storage::{Disk, StorageError, Unreadable, inspect};

/// The approximate number of disk reads during startup.
const READS: u64 = 30;
/// The probability, per step of the I/O worker, that a bit flips in a snapshot being received.
const INCOMING_CORRUPTION: f64 = 0.1;

/// Tracks which snapshots a process is sending, and which it must no longer send.
#[derive(Default)]
pub(crate) struct SentParts {
    /// Snapshots whose transfer has begun but not ended. Their files have been verified.
    begun: BTreeSet<EntryId>,
    /// Snapshots that were corrupted after their first chunk was sent.
    corrupted_in_transfer: BTreeSet<EntryId>,
    /// Snapshots that must fail verification before their first chunk is sent.
    bad: BTreeSet<EntryId>,
}

impl SentParts {
    /// Records that a bit of the snapshot has flipped.
    fn has_rotted(&mut self, last: EntryId) {
        if self.begun.contains(&last) {
            self.corrupted_in_transfer.insert(last)
        } else {
            self.bad.insert(last)
        };
    }

    /// Records that a new file has replaced this snapshot's.
    pub fn placed(&mut self, last: EntryId) {
        for snapshots in [&mut self.begun, &mut self.corrupted_in_transfer, &mut self.bad] {
            snapshots.remove(&last);
        }
    }

    /// Records a sent chunk, and returns whether sending it was allowed. A file is verified before
    /// each transfer, so the first chunk must come from an intact file. Corruption during a
    /// transfer is sent, and the receiver detects it.
    fn may_send(&mut self, last: EntryId, offset: u64, len: u64, bytes: u64) -> bool {
        if offset == 0 && len > 0 {
            if self.bad.contains(&last) {
                return false;
            }
            self.begun.insert(last);
        }
        if offset + len >= bytes {
            self.begun.remove(&last);
            if self.corrupted_in_transfer.remove(&last) {
                self.bad.insert(last);
            }
        }
        true
    }
}

impl World {
    /// Flips a bit on the disk of a running node.
    pub(crate) fn corrupt_running_node(&mut self, n: usize, fault: Fault) {
        // Prefer the leader: it reads its snapshot for followers, which rarely read theirs.
        let n = self.find_leader().filter(|_| self.random.chance(0.5)).unwrap_or(n);
        let can_be_lost = self.plan.has_handshakes && self.may_lose_directory(n);
        if self.nodes[n].running.is_none() || !can_be_lost {
            return;
        }
        if fault == Fault::RotRunningLog {
            let Some((file, bytes)) = self.place_in_log(n) else {
                return;
            };
            self.flip(n, &file, bytes);
        } else {
            let mut snapshots = self.snapshots_on_disk(n);
            let durable = &self.nodes[n].durable;
            snapshots.retain(|last| !durable.is_damaged(last.index));
            if snapshots.is_empty() {
                return;
            }
            let last = *self.random.pick(&snapshots);
            self.flip_anywhere(n, &snapshot_name(last));
            self.nodes[n].durable.damage(last);
            self.running(n).sent.has_rotted(last);
        }
        self.nodes[n].at_risk = true;
    }

    /// After a step of the I/O worker, may flip a bit in a snapshot that is being received. The
    /// node verifies that file before using it, so its data directory is not at risk.
    pub(crate) fn corrupt_incoming_snapshot(&mut self, n: usize) {
        let rots = |(fault, _): &(Fault, Time)| *fault == Fault::RotRunningSnapshot;
        if !self.in_fault_phase || !self.plan.faults.iter().any(rots) {
            return;
        }
        if let Some(file) = self.incoming_file(n)
            && self.random.chance(INCOMING_CORRUPTION)
        {
            self.flip_anywhere(n, &file);
        }
    }

    pub(crate) fn flip_anywhere(&mut self, n: usize, file: &str) {
        let len = self.nodes[n].disk.contents(file).map_or(0, |b| b.len());
        if len > 0 {
            self.flip(n, file, 0..len);
        }
    }

    /// The file of a snapshot that a node is receiving, if it still has to verify that file.
    fn incoming_file(&self, n: usize) -> Option<String> {
        let node = &self.nodes[n];
        let running = node.running.as_ref()?;
        if running.io_worker.placing().is_some() {
            return None;
        }
        let names = self.names(n);
        names.into_iter().rfind(|name| name.starts_with("incoming-"))
    }

    /// Steps a node's scrubber.
    pub(crate) fn scrub(&mut self, n: usize) -> Result<(), NodeError> {
        let running = self.running(n);
        let found = |shared: &Shared<Recorded>| shared.damage().is_some();
        let before = found(&running.shared);
        let wait = running.scrubber.step(&running.shared)?;
        let after = found(&running.shared);
        self.stats.rot_found += u64::from(!before && after);
        self.stats.rot_repaired += u64::from(before && !after);
        if let Some(wait) = wait {
            let wait = wait.as_micros() as Time + self.random.below(1000);
            self.later(n, wait, Step::Run(Task::Scrub));
        }
        Ok(())
    }

    /// Lists a node's files, ignoring injected read errors.
    pub(crate) fn names(&self, n: usize) -> Vec<String> {
        let disk = &self.nodes[n].disk;
        let unreadable = disk.fail_reads(Unreadable::Nothing);
        let names = disk.list();
        disk.fail_reads(unreadable);
        let mut names = names.unwrap_or_default();
        // A self-repair leaves a subdirectory with the old files.
        names.retain(|name| !name.starts_with("damaged-"));
        names
    }

    /// The snapshots on the disk of a node, damaged or not.
    pub(crate) fn snapshots_on_disk(&self, n: usize) -> Vec<EntryId> {
        let names = self.names(n);
        names.iter().filter_map(|name| snapshot_of(name)).collect()
    }

    /// Injects read errors for a while: in one read, one file or all files. Often the node also
    /// crashes, so that its startup meets the errors.
    pub(crate) fn reads_fail(&mut self, n: usize, until: Time) {
        let unreadable = match self.random.below(4) {
            0 => Unreadable::Everything,
            1 => Unreadable::Once(self.random.below(READS)),
            _ => match &self.names(n)[..] {
                [] => return,
                names => Unreadable::File(self.random.pick(names).clone()),
            },
        };
        trace!(self, "reads of node {} fail: {unreadable:?}", n + 1);
        self.nodes[n].disk.fail_reads(unreadable);
        self.queue.add(until, Event::DiskRecovers(n));
        if self.random.chance(0.6) {
            let power = self.random.chance(0.5);
            self.crash(n, power);
        }
    }

    /// The files of a node that had a failed read since the last call.
    pub(crate) fn failed_reads(&mut self, n: usize) -> BTreeSet<String> {
        let failed = self.nodes[n].disk.take_failed_reads();
        self.stats.failed_reads += failed.len() as u64;
        failed
    }

    /// After a step of the I/O worker, marks the snapshots that it failed to read for sending.
    pub(crate) fn mark_unreadable_snapshots(&mut self, n: usize) {
        for name in self.failed_reads(n) {
            if let Some(last) = snapshot_of(&name) {
                self.nodes[n].durable.mark_unreadable(last);
            }
        }
    }

    /// Records which snapshots of a stopped node are corrupt now. Files may have been removed, set
    /// aside or replaced since the bits flipped.
    pub(crate) fn note_rot(&mut self, n: usize) {
        for last in self.snapshots_on_disk(n) {
            let node = &mut self.nodes[n];
            let flipped = node.disk.flipped_bits(&snapshot_name(last));
            node.durable.know_damaged(last, !flipped.is_empty());
        }
    }

    /// Predicts the next start of a stopped node whose bits flipped while it ran: it must start and
    /// lose nothing, or refuse to start. If the outcome is unclear, the node is wiped. A node that
    /// is not at risk, or is already marked as damaged, gives `Harmless`.
    pub(crate) fn predict_start(&mut self, n: usize) -> Damage {
        self.note_rot(n);
        if !self.nodes[n].at_risk || self.nodes[n].damaged {
            return Damage::Harmless;
        }
        let snapshots = self.snapshots_on_disk(n);
        let outlook = if self.is_log_damaged(n) {
            Damage::Fatal
        } else {
            self.nodes[n].durable.outlook(&snapshots)
        };
        trace!(self, "the corruption on node {} is {outlook:?}", n + 1);
        match outlook {
            Damage::Harmless => {}
            Damage::Fatal => {
                // A power failure could undo the unsynced removal of an intact snapshot. The node
                // would then start from that snapshot, against this prediction.
                self.nodes[n].disk.sync_dir().expect("a stopped node's disk takes writes");
                self.damaged(n);
            }
            Damage::Unclear => self.wipe(n),
        }
        outlook
    }

    /// Whether bits have flipped in a log segment's header or records, all of which startup reads.
    /// Flips after the last record, as in a recycled segment file, are harmless.
    fn is_log_damaged(&self, n: usize) -> bool {
        let disk = &self.nodes[n].disk;
        let names = self.names(n);
        let healthy = disk.fork();
        healthy.fail_reads(Unreadable::Nothing);
        for name in &names {
            for (offset, bit) in disk.flipped_bits(name) {
                healthy.flip_bit(name, offset, bit);
            }
        }
        let Ok(inspection) = inspect(Arc::new(healthy)) else {
            return false;
        };
        inspection.segments.iter().any(|segment| {
            let end = BLOCK + segment.record_bytes as usize;
            let flipped = disk.flipped_bits(&segment.name);
            flipped.iter().any(|(offset, _)| *offset < end)
        })
    }

    /// Whether a running node may still stop on a corrupt log that it has yet to replay, or on a
    /// corrupt snapshot that it has received but not yet installed. It has the rest in memory.
    pub(crate) fn may_still_stop(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let Some(running) = &node.running else {
            return false;
        };
        if node.at_risk && running.shared.with_raft(steps::is_replaying) && self.is_log_damaged(n) {
            return true;
        }
        let executed = running.shared.executed().index;
        let snapshots = self.snapshots_on_disk(n).into_iter();
        let mut not_taken_over = snapshots.filter(|last| last.index > executed);
        not_taken_over.any(|last| node.durable.is_damaged(last.index))
    }

    /// Whether a read error or corruption justifies a failed snapshot installation.
    pub(crate) fn may_fail_to_install(&mut self, n: usize, index: Index) -> bool {
        !self.failed_reads(n).is_empty() || self.nodes[n].durable.is_damaged(index)
    }

    /// Handles a node that stopped on a storage error. A report of corruption must be true.
    pub(crate) fn stops_for(&mut self, n: usize, error: &StorageError) -> Result<(), Failure> {
        if matches!(error, StorageError::Damaged { .. }) && !self.nodes[n].at_risk {
            let detail = format!("node {} reports corruption of an intact disk: {error}", n + 1);
            return Err(Failure::new("no false report of corruption", detail));
        }
        self.disk_failed(n, error);
        Ok(())
    }

    /// Checks an outgoing message: a snapshot transfer must not begin from a corrupt file.
    pub(crate) fn check_part(&mut self, n: usize, envelope: &Envelope) -> Result<(), Failure> {
        let Message::Snapshot { meta, bytes, offset, data } = &envelope.message else {
            return Ok(());
        };
        let (last, len) = (meta.last, data.len() as u64);
        if self.running(n).sent.may_send(last, *offset, len, *bytes) {
            return Ok(());
        }
        let detail = format!("node {} began to send its corrupt snapshot {last}", n + 1);
        Err(Failure::new("no damaged snapshot is sent", detail))
    }
}
