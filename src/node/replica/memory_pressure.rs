//! Keeps the resident memory below the limit: it bounds what a copy of a large state retains, and
//! stops growth near the limit.
//!
//! A snapshot, a verification and a backup each read an O(1) copy, which keeps everything that is
//! overwritten meanwhile. A raised quota leaves no room for a second state. A short write can
//! replace a large tree node, so the node follows its resident memory instead of the log. A
//! snapshot delays writes, because the log cannot shrink without it. The other copies are given up.

use super::Replica;
use super::defragmentation::{Defragmentation, Effort, Usage};
use super::resources::Space;
use crate::raft::Message;

/// Up to this limit, buffers alone can take the process past the thresholds.
const SMALL_NODE: u64 = 256 << 20;

/// A process that is far from its limit is measured at every so many ticks.
const TICKS_PER_MEASUREMENT: u64 = 16;

/// How near a copy has brought the process to its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    Low,
    /// The copy is read at full speed.
    Rising,
    /// Writes that add data wait.
    High,
    /// All writes wait, because deletions copy tree nodes too.
    Critical,
}

impl Pressure {
    /// For a process whose resident bytes have gone from `before` to `now` since the copy was made.
    fn of(limit: u64, before: u64, now: u64) -> Self {
        let (percent, grown) = (limit / 100, now.saturating_sub(before));
        // The allocator may keep what a copy has freed. Each copy gets only a part of what is left,
        // so that a series of them cannot reach the limit.
        let has_used_its_part = |ceiling: u64| grown >= ceiling.saturating_sub(before) / 4;
        if before > limit {
            // Nothing enforces this limit.
            Self::Low
        } else if now > 88 * percent && has_used_its_part(95 * percent) {
            Self::Critical
        } else if now > 82 * percent && has_used_its_part(90 * percent) {
            Self::High
        } else if grown > percent {
            Self::Rising
        } else {
            Self::Low
        }
    }
}

/// The resident bytes of the process, as last measured.
#[derive(Debug, Default)]
pub(super) struct Resident {
    now: u64,
    /// When the last snapshot began, or arrived from the leader.
    at_snapshot: u64,
    defragmentation: Defragmentation,
}

impl Resident {
    pub fn mark_snapshot(&mut self) {
        self.at_snapshot = self.now;
    }
}

impl<W> Replica<W> {
    /// The memory limit, if a second state might not fit into it.
    pub(crate) fn tight_memory_limit(&self) -> Option<u64> {
        let (limit, state) = (
            self.resources.memory_limit()?,
            self.resources.snapshot_bytes()?,
        );
        (limit > SMALL_NODE && state > limit / 8).then_some(limit)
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
        self.resident.now = bytes;
        if let Some(usage) = self.usage() {
            let (has_copy, now_ms) = (self.has_copy(), self.elapsed_ms());
            self.resident.defragmentation.note(usage, has_copy, now_ms);
        }
    }

    fn usage(&self) -> Option<Usage> {
        let releasable = self.resources.releasable_bytes();
        Some(Usage {
            limit: self
                .resources
                .memory_limit()
                .filter(|it| *it > SMALL_NODE)?,
            resident: self.resident.now.saturating_sub(releasable),
            state: self.resources.snapshot_bytes()?.saturating_sub(releasable),
        })
    }

    fn has_copy(&self) -> bool {
        self.snapshot_policy.log_during_snapshot().is_some() || self.is_installing()
    }

    /// `None` unless the state machine should defragment now.
    pub(crate) fn defragmentation_effort(&self) -> Option<Effort> {
        (self.resident.defragmentation.effort()).filter(|_| !self.has_copy())
    }

    pub(crate) fn end_defragmentation(&mut self) {
        let now_ms = self.elapsed_ms();
        self.resident.defragmentation.end_pass(now_ms);
    }

    pub(crate) fn defragmentations(&self) -> u64 {
        self.resident.defragmentation.passes
    }

    /// Decides whether writes that add data run, wait for a snapshot or a defragmentation, or are
    /// refused because a defragmentation has not freed enough memory.
    pub(crate) fn memory_space(&self) -> Space {
        let is_high = self.usage().is_some_and(Usage::is_high);
        let is_exhausted = (self.resident.defragmentation).is_exhausted(self.elapsed_ms());
        if is_high && is_exhausted {
            Space::NoMemory
        } else if is_high
            || self.snapshot_policy.is_outrun()
            || self.snapshot_pressure() >= Pressure::High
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
        let limit = self.resources.memory_limit().filter(|it| *it > SMALL_NODE);
        limit.map_or(Pressure::Low, |it| {
            Pressure::of(it, before, self.resident.now)
        })
    }

    /// The pressure from a verification or a backup that began at `before` resident bytes. An idle
    /// node completes both, however full it is.
    pub(crate) fn copy_pressure(&self, before: u64) -> Pressure {
        let noise = self.resources.memory_limit().unwrap_or(0) / 200;
        if self.resident.now < before + noise {
            return Pressure::Low;
        }
        self.pressure_since(before)
    }

    /// Whether a backup must give up its copy of the state. Near the limit, the copies of a backup
    /// and a snapshot do not fit together, and writes wait for the snapshot.
    pub(crate) fn is_short_for_two_copies(&self) -> bool {
        let is_near = |limit: u64| self.resident.now > limit - limit / 8;
        self.snapshot_pending() && self.resources.memory_limit().is_some_and(is_near)
    }

    /// The pressure from the snapshot that is being written or installed.
    pub(crate) fn snapshot_pressure(&self) -> Pressure {
        let log = self.snapshot_policy.log_during_snapshot();
        if log.is_none() && !self.is_installing() {
            return Pressure::Low;
        }
        // A restart holds the state and this log in memory together.
        let state = self.resources.snapshot_bytes().unwrap_or(0);
        let of_log = match self
            .tight_memory_limit()
            .filter(|it| state > it / 2)
            .zip(log)
        {
            Some((limit, log)) if log >= limit / 6 => Pressure::Critical,
            Some((limit, log)) if log >= limit / 7 => Pressure::High,
            _ => Pressure::Low,
        };
        of_log.max(self.pressure_since(self.resident.at_snapshot))
    }

    /// Whether the leader's snapshot is about to replace the state, or is being read.
    pub(crate) fn is_installing(&self) -> bool {
        let newest = self.raft.newest_snapshot();
        newest.is_some_and(|it| it.meta.last.index > self.raft.applied_index())
    }

    /// Whether a follower drops this message. The leader does not wait for a minority, and sends
    /// the entries again as if the network had lost them.
    pub(super) fn lacks_memory_for(&self, message: &Message) -> bool {
        matches!(message, Message::Append { entries, .. } if !entries.is_empty())
            && self.snapshot_pressure() == Pressure::Critical
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_rises_with_the_memory_that_a_copy_retains() {
        use Pressure::*;
        let levels = [605, 700, 830, 890].map(|now| Pressure::of(1000, 600, now));
        assert_eq!(levels, [Low, Rising, High, Critical]);
        assert_eq!(Pressure::of(1000, 840, 845), Low);
        assert_eq!(Pressure::of(1000, 2000, 3000), Low);
    }

    #[test]
    fn a_series_of_copies_stays_below_the_limit_if_no_memory_is_returned() {
        let stop =
            |before| (before..).find(|now| Pressure::of(1000, before, *now) == Pressure::Critical);
        let last = std::iter::successors(Some(600), |before| stop(*before)).nth(1000);
        assert!(last.unwrap() <= 950, "{last:?}");
    }
}
