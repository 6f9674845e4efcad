//! Keeps the resident memory below the limit: it bounds what a copy of a large state retains, and
//! stops growth near the limit.
//!
//! A snapshot, a verification and a backup each read an O(1) copy, which keeps everything that is
//! overwritten meanwhile. A full store leaves no room for a second state. A short write can
//! replace a large tree node, so the node follows its resident memory instead of the log. A
//! snapshot delays writes, because the log cannot shrink without it. The other copies are given up.

use super::Replica;
use super::defragmentation::{Defragmentation, Effort, Usage};
use super::headroom::{Headroom, HeadroomMonitor};
use super::pacing::Pacing;
use super::resources::Space;
use crate::memory::Plan;
use crate::memory::pressure::{HIGH, Pressure, TIGHT, UNENFORCED};
use crate::raft::Message;

/// A process that is far from its limit is measured once in this many ticks.
const TICKS_PER_MEASUREMENT: u64 = 16;

/// During a defragmentation near the limit, writes get a sixteenth of the memory in this time.
const PASS_PERIOD_MS: u64 = 10_000;

/// The resident bytes of the process, as last measured.
#[derive(Debug, Default)]
pub(super) struct Resident {
    now: u64,
    /// The bytes that the pools hold.
    of_clients: u64,
    /// The resident bytes, with the pools' guarantees in place of `of_clients`. Pacing uses this
    /// figure, because clients can take their guarantees at any time, and lose borrowed memory.
    committed: u64,
    /// When the last snapshot began, or arrived from the leader.
    at_snapshot: u64,
    defragmentation: Defragmentation,
    monitor: HeadroomMonitor,
    /// Slows writes during a snapshot.
    pacing: Option<Pacing>,
    /// Slows writes during a defragmentation, with the start time of the current period. A pass
    /// reports no progress, so the elapsed part of [`PASS_PERIOD_MS`] serves as its progress.
    pacing_of_pass: Option<(Pacing, u64)>,
    are_writes_ahead: bool,
}

impl Resident {
    pub fn mark_snapshot(&mut self) {
        self.at_snapshot = self.now;
        self.pacing = None;
    }
}

impl<W> Replica<W> {
    fn plan(&self) -> Plan {
        Plan::new(self.resources.memory_limit())
    }

    /// The memory limit, if a second state might not fit into it.
    pub(crate) fn tight_memory_limit(&self) -> Option<u64> {
        let state = self.resources.snapshot_bytes()?;
        self.plan().enforceable().filter(|limit| state > limit / 8)
    }

    /// Whether to measure the resident memory at this tick. A copy keeps the process large even
    /// after all keys were deleted.
    pub(crate) fn needs_resident(&self) -> bool {
        self.resources.memory_limit().is_some_and(|limit| {
            let is_large = self.tight_memory_limit().is_some() || self.resident.now > limit / 4;
            let is_busy = self.is_installing() || self.defragmentation_effort().is_some();
            is_large || is_busy || self.ticks.is_multiple_of(TICKS_PER_MEASUREMENT)
        })
    }

    pub(crate) fn note_resident(&mut self, bytes: u64) {
        let (held, guaranteed) = self.memory.held_and_guaranteed();
        self.resident.now = bytes;
        self.resident.of_clients = held;
        self.resident.committed = bytes.saturating_sub(held) + guaranteed;
        self.memory.note_resident(bytes);

        if let Some(usage) = self.usage() {
            let has_copy = self.has_copy();
            let now_ms = self.elapsed_ms();
            let Resident { defragmentation, monitor, .. } = &mut self.resident;
            defragmentation.note(usage, has_copy, now_ms);
            if has_copy {
                monitor.copy_seen_ms = now_ms;
            }
            monitor.note(usage, self.resources.caches(), defragmentation, now_ms);
        }
    }

    pub(super) fn headroom(&self) -> Headroom {
        // A node that does not follow its resident memory must not keep the threshold down.
        if self.usage().is_none() && self.eviction_threshold().is_some() {
            return Headroom::Ample;
        }
        self.resident.monitor.headroom
    }

    pub(crate) fn eviction_threshold(&self) -> Option<u64> {
        self.resources.caches().threshold
    }

    fn usage(&self) -> Option<Usage> {
        let releasable = self.resources.releasable_bytes();
        Some(Usage {
            limit: self.plan().enforceable()?,
            resident: self.resident.now.saturating_sub(releasable),
            of_clients: self.resident.of_clients,
            state: self.resources.snapshot_bytes()?.saturating_sub(releasable),
        })
    }

    fn has_copy(&self) -> bool {
        self.snapshot_policy.is_in_progress() || self.is_installing()
    }

    /// How hard the state machine should defragment now; `None` if it should not.
    pub(crate) fn defragmentation_effort(&self) -> Option<Effort> {
        let effort = self.resident.defragmentation.effort()?;
        if self.has_copy() { None } else { Some(effort) }
    }

    pub(crate) fn end_defragmentation(&mut self) {
        let now_ms = self.elapsed_ms();
        self.resident.defragmentation.end_pass(now_ms);
    }

    pub(crate) fn defragmentations(&self) -> u64 {
        self.resident.defragmentation.passes
    }

    /// Decides whether writes that add data run, wait for a snapshot, a defragmentation or
    /// evictions, or are refused because nothing has freed enough memory.
    pub(crate) fn memory_space(&self) -> Space {
        let is_high = self.usage().is_some_and(Usage::is_high);
        let is_exhausted = self.resident.defragmentation.is_exhausted(self.elapsed_ms());
        if is_high && is_exhausted && !self.resident.monitor.expects_evictions {
            Space::NoMemory
        } else if is_high
            || self.resident.are_writes_ahead
            || self.is_installing() && self.snapshot_pressure() >= Pressure::High
        {
            Space::Compacting
        } else {
            Space::Enough
        }
    }

    pub(crate) fn resident(&self) -> u64 {
        self.resident.now
    }

    fn pressure_since(&self, before: u64) -> Pressure {
        let limit = self.plan().enforceable();
        limit.map_or(Pressure::Low, |limit| Pressure::of(limit, before, self.resident.now))
    }

    /// The pressure from a verification or a backup that began at `before` resident bytes.
    pub(crate) fn copy_pressure(&self, before: u64) -> Pressure {
        let pressure = |limit| Pressure::of_optional_copy(limit, before, self.resident.now);
        self.plan().enforceable().map_or(Pressure::Low, pressure)
    }

    /// Whether a backup must give up its copy of the state. Near the limit, the copies of a backup
    /// and a snapshot do not fit together, and writes wait for the snapshot.
    pub(crate) fn is_short_for_two_copies(&self) -> bool {
        let is_near = |limit: u64| self.resident.now > limit / 100 * TIGHT;
        self.snapshot_pending() && self.resources.memory_limit().is_some_and(is_near)
    }

    /// The pressure from the snapshot that is being written or installed.
    pub(crate) fn snapshot_pressure(&self) -> Pressure {
        if !self.has_copy() {
            return Pressure::Low;
        }
        self.pressure_since(self.resident.at_snapshot)
    }

    pub(crate) fn note_snapshot_progress(&mut self, written: u64) {
        self.snapshot_policy.note_progress(written);
    }

    pub(super) fn are_writes_ahead(&self) -> bool {
        self.resident.are_writes_ahead
    }

    pub(super) fn pace_writes(&mut self) {
        self.resident.are_writes_ahead = self.outrun_snapshot() | self.outrun_defragmentation();
    }

    /// Whether writes must wait for a defragmentation near the limit. At full speed they would make
    /// the next snapshot due, whose copy suspends the pass, and fragment the memory further.
    fn outrun_defragmentation(&mut self) -> bool {
        let committed = self.resident.committed;
        let is_near = |limit: &u64| (HIGH..UNENFORCED).contains(&(committed * 100 / limit));
        let limit = self.defragmentation_effort().and(self.plan().enforceable());
        let Some(limit) = limit.filter(is_near) else {
            self.resident.pacing_of_pass = None;
            return false;
        };

        let log = self.snapshot_policy.total();
        let now_ms = self.elapsed_ms();
        let pacing = &mut self.resident.pacing_of_pass;
        pacing.take_if(|(_, began_ms)| now_ms >= *began_ms + PASS_PERIOD_MS);
        let (pacing, began_ms) =
            pacing.get_or_insert_with(|| (Pacing::new(log, log + limit / 16), now_ms));
        let progress = (now_ms - *began_ms) as f64 / PASS_PERIOD_MS as f64;
        pacing.must_wait(log, progress, now_ms)
    }

    /// Whether writes use up the memory faster than the current snapshot is written.
    fn outrun_snapshot(&mut self) -> bool {
        let is_enforced = |limit: &u64| self.resident.at_snapshot <= *limit;
        let Some(limit) = self.plan().enforceable().filter(is_enforced) else {
            return false;
        };
        if !self.snapshot_policy.is_in_progress() {
            return false;
        }

        let now_ms = self.elapsed_ms();
        let used = self.resident.committed;
        let pacing = self.resident.pacing.get_or_insert_with(|| {
            // Growth stops a little before the critical pressure, which would stop deletions too.
            let margin = limit / 200;
            // The guarantees are mostly unused, so they must not leave the writes without any room.
            let max_used = (Pressure::critical_from(limit, used) - margin).max(used + limit / 100);
            Pacing::new(used, max_used).aiming_at(limit / 100 * TIGHT)
        });
        pacing.must_wait(used, self.snapshot_policy.progress(), now_ms)
    }

    /// Whether the leader's snapshot is about to replace the state, or is being read.
    pub(crate) fn is_installing(&self) -> bool {
        let newest = self.raft.newest_snapshot();
        newest.is_some_and(|snapshot| snapshot.meta.last.index > self.raft.applied_index())
    }

    /// Whether a follower drops this message. The leader does not wait for a minority, and sends
    /// the entries again as if the network had lost them.
    pub(super) fn lacks_memory_for(&self, message: &Message) -> bool {
        matches!(message, Message::Append { entries, .. } if !entries.is_empty())
            && self.snapshot_pressure() == Pressure::Critical
    }
}
