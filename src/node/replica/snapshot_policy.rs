//! Decides when to take a snapshot.

use std::time::Duration;

use crate::machine::Resources;
use crate::memory::Plan;

/// A snapshot is late once 1/`LATE` of the next one's threshold is applied. It is then written at
/// full speed, because state that changes meanwhile is in memory twice.
const LATE: u64 = 16;

/// A rough cost of loading a snapshot, for each byte of the state.
const LOAD_NS_PER_BYTE: u64 = 4;
/// Under load, a snapshot is due once a replay would take this long. Earlier snapshots would
/// shorten the log that point-in-time recovery reads.
const BUSY_REPLAY_TIME: Duration = Duration::from_secs(10);
/// The replay must also take this many times as long as loading the snapshot.
const BUSY_REPLAY_MULTIPLE: u32 = 8;
/// Replaces [`BUSY_REPLAY_TIME`] once writes pause, when a snapshot slows nobody.
const IDLE_REPLAY_TIME: Duration = Duration::from_secs(1);
/// Replaces [`BUSY_REPLAY_MULTIPLE`] once writes pause.
const IDLE_REPLAY_MULTIPLE: u32 = 1;
/// Writes pause if applying them takes less than a thousandth of this time.
const PAUSE_MS: u64 = 30_000;

/// Counts the bytes of the entries that were applied since the last snapshot, and their time.
#[derive(Debug, Default)]
pub(crate) struct SnapshotPolicy {
    /// The minimum threshold; with `None`, snapshots are taken only on request.
    log_bytes: Option<u64>,
    /// The last snapshot's size. It raises the threshold, to bound write amplification.
    last_bytes: u64,
    applied: u64,
    in_progress: bool,
    /// The entries still to apply of those that the node started with. A snapshot would slow their
    /// replay, and leave the rest to be replayed again.
    to_replay: u64,
    /// A client, or the core for a follower, has asked for a snapshot.
    wanted: bool,
    /// This node's memory limit.
    memory: Option<u64>,
    /// Whether a start holds all entries after the snapshot in memory.
    pub loads_whole_log: bool,
    /// The bytes of all entries applied since the start.
    total: u64,
    /// When the last snapshot began, and when the newest durable one did.
    marks: (Mark, Mark),
    /// The state machine's largest bound on the size of a snapshot, since the last one began.
    peak: u64,
    /// The state machine's current bound on the size of a snapshot.
    bound: u64,
    /// The bytes that the current snapshot has written, before compression.
    written: u64,
    /// The bytes that the last snapshot has written, and the bound when it began.
    last_written: Option<(u64, u64)>,
    /// The time of the entries since the last snapshot, which a restart would take again.
    replay: Duration,
    /// When the current interval of [`PAUSE_MS`] began, and the time of its entries.
    interval: (u64, Duration),
    /// Whether writes have paused in the last interval.
    is_idle: bool,
}

#[derive(Clone, Copy, Debug, Default)]
struct Mark {
    total: u64,
    /// The state machine's bound on the size of a snapshot.
    bound: u64,
}

/// Estimates for a snapshot that would be taken now, in bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Outlook {
    /// Its size.
    pub bytes: u64,
    /// The bytes of log and of deleted data that it would free, beyond those of the last attempt.
    pub frees: u64,
}

impl SnapshotPolicy {
    pub fn new(log_bytes: Option<u64>) -> Self {
        Self { log_bytes, ..Self::default() }
    }

    /// For a node that starts with a snapshot of this size, followed by this many entries.
    pub fn after_restart(self, last_bytes: u64, to_replay: u64) -> Self {
        Self { last_bytes, to_replay, ..self }
    }

    pub fn count_entries(&mut self, count: usize) {
        self.to_replay = self.to_replay.saturating_sub(count as u64);
    }

    pub fn applied(&mut self, bytes: usize) {
        self.applied += bytes as u64;
        self.total += bytes as u64;
    }

    /// Records the resources of the state machine as it was restored.
    pub fn restored(&mut self, resources: Option<Resources>) {
        self.memory = resources.and_then(|resources| resources.memory_limit);
        self.mark(resources.map(|resources| resources.snapshot_bytes));
        self.marks.1 = self.marks.0;
    }

    /// Records the state machine's bound on the size of the snapshot that has just begun.
    pub fn mark(&mut self, bound: Option<u64>) {
        self.marks.0 = Mark { total: self.total, bound: bound.unwrap_or(0) };
        self.peak = self.marks.0.bound;
    }

    pub fn note_bound(&mut self, bound: u64) {
        self.bound = bound;
        self.peak = self.peak.max(bound);
    }

    pub fn note_apply_time(&mut self, time: Duration) {
        self.replay += time;
        self.interval.1 += time;
        self.is_idle &= self.has_paused();
    }

    fn has_paused(&self) -> bool {
        self.interval.1 < Duration::from_micros(PAUSE_MS)
    }

    pub fn tick(&mut self, now_ms: u64) {
        if now_ms >= self.interval.0 + PAUSE_MS {
            self.is_idle = self.has_paused();
            self.interval = (now_ms, Duration::ZERO);
        }
    }

    /// Whether a restart would take much longer from the log than from a new snapshot.
    fn is_replay_slow(&self) -> bool {
        let (min_time, multiple) = if self.is_idle {
            (IDLE_REPLAY_TIME, IDLE_REPLAY_MULTIPLE)
        } else {
            (BUSY_REPLAY_TIME, BUSY_REPLAY_MULTIPLE)
        };
        let load = Duration::from_nanos(self.bound.saturating_mul(LOAD_NS_PER_BYTE));
        // Without a reported size, the snapshot could take longer to load than the log.
        self.bound > 0 && self.replay >= min_time.max(load.saturating_mul(multiple))
    }

    /// `bound` ignores compression, so the size of the `newest` snapshot and the changes since then
    /// may give a lower estimate.
    pub fn outlook(&self, bound: u64, newest: u64) -> Outlook {
        let (begun, durable) = self.marks;
        let changes = self.total - durable.total + bound.saturating_sub(durable.bound);
        Outlook {
            bytes: bound.min(newest + changes),
            frees: self.total - begun.total + begun.bound.saturating_sub(bound),
        }
    }

    /// Whether the state's size, `bound`, is over a tenth below its peak since the last snapshot.
    pub fn has_shrunk(&self, bound: u64) -> bool {
        bound < self.peak / 10 * 9
    }

    pub fn is_due(&self) -> bool {
        let enough = if self.to_replay == 0 { self.enough() } else { None };
        let is_enough = |bytes| self.applied >= bytes || self.is_replay_slow();
        !self.in_progress && (self.wanted || enough.is_some_and(is_enough))
    }

    pub fn is_late(&self) -> bool {
        let enough = self.enough();
        self.in_progress && enough.is_some_and(|bytes| self.applied >= bytes.div_ceil(LATE))
    }

    /// The bytes of all entries applied since the start.
    pub fn total(&self) -> u64 {
        self.total
    }

    pub fn note_progress(&mut self, written: u64) {
        self.written = written;
    }

    /// How much of the current snapshot is written, from 0 to 1. The bound can be several times
    /// the size, so the last snapshot's ratio corrects it.
    pub fn progress(&self) -> f64 {
        let (written, bound) = self.last_written.unwrap_or((1, 1));
        let expected = self.marks.0.bound as f64 * written as f64 / bound as f64;
        (self.written as f64 / expected.max(1.0)).min(1.0)
    }

    pub fn is_in_progress(&self) -> bool {
        self.in_progress
    }

    /// The memory for entries that a snapshot covers and a slow follower still needs: a fifth of
    /// the limit. A small node spares up to a third, because a few large values would fill that.
    pub fn most_retained(&self) -> usize {
        let share_of = |memory: u64| (memory / 5).max((memory / 3).min(64 << 20));
        usize::try_from(self.memory.map_or(u64::MAX, share_of)).unwrap_or(usize::MAX)
    }

    /// The memory for applied entries: half the least threshold, within the plan. A follower that
    /// needs older ones gets them from disk.
    pub fn log_memory(&self) -> usize {
        let planned = Plan::new(self.memory).applied_log() as u64;
        planned.min(self.log_bytes.unwrap_or(u64::MAX) / 2) as usize
    }

    /// The threshold in bytes of applied entries.
    fn enough(&self) -> Option<u64> {
        let bytes = self.log_bytes?;
        let memory = if self.loads_whole_log { self.memory } else { None };
        let max_bytes = Plan::new(memory).recovered_log() as u64;
        // At least one byte: with a threshold of 0 and nothing applied, there is nothing to save.
        Some(bytes.max(self.last_bytes).min(max_bytes).max(1))
    }

    /// Whether a snapshot is being taken, or asked for.
    pub fn is_pending(&self) -> bool {
        self.in_progress || self.wanted
    }

    pub fn want(&mut self) {
        self.wanted = true;
    }

    pub fn begun(&mut self) {
        self.in_progress = true;
        self.wanted = false;
        self.written = 0;
        self.applied = 0;
        self.replay = Duration::ZERO;
    }

    /// A snapshot of this size, in bytes, is on disk.
    pub fn taken(&mut self, bytes: u64) {
        self.in_progress = false;
        self.last_bytes = bytes;
        let sizes = (self.written, self.marks.0.bound);
        self.last_written = Some(sizes).filter(|(written, bound)| *written > 0 && *bound > 0);
        self.marks.1 = self.marks.0;
    }

    /// A snapshot of this size, in bytes, has come from the leader.
    pub fn installed(&mut self, bytes: u64) {
        self.last_bytes = bytes;
        self.applied = 0;
        self.to_replay = 0;
        self.replay = Duration::ZERO;
        self.marks.1.total = self.total;
    }

    pub fn failed(&mut self) {
        self.in_progress = false;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_log_that_a_start_loads_whole_is_kept_to_a_tenth_of_the_memory() {
        let mut policy = SnapshotPolicy::new(Some(5000));
        policy.memory = Some(1000);
        policy.applied(100);
        assert!(!policy.is_due());
        policy.loads_whole_log = true;
        assert!(policy.is_due());
    }

    #[test]
    fn the_snapshots_of_a_full_store_write_no_more_than_its_log_at_any_memory_size() {
        for memory in (27..40).map(|bits| 1_u64 << bits) {
            let store = memory / 10 * 6;
            let mut policy = SnapshotPolicy::new(Some(64 << 20)).after_restart(store, 0);
            policy.restored(Some(Resources { memory_limit: Some(memory), ..Resources::default() }));
            let mut snapshots = 0;
            while policy.total() < 5 * store + store / 2 {
                policy.applied((store / 100) as usize);
                if policy.is_due() {
                    policy.begun();
                    policy.taken(store);
                    snapshots += 1;
                }
            }
            assert_eq!(snapshots, 5, "with {memory} bytes");
        }
    }

    #[test]
    fn progress_is_estimated_from_the_last_snapshot() {
        let mut policy = SnapshotPolicy::new(None);
        let mut progress_at = |bound, written| {
            policy.begun();
            policy.mark(Some(bound));
            policy.note_progress(written);
            let progress = policy.progress();
            policy.taken(1);
            progress
        };
        assert_eq!(progress_at(1000, 250), 0.25);
        assert_eq!(progress_at(2000, 250), 0.5);
        assert_eq!(progress_at(2000, 900), 1.0);
    }

    #[test]
    fn a_snapshot_is_due_when_the_log_reaches_the_size_of_the_last_snapshot() {
        let mut due = SnapshotPolicy::new(Some(100));
        due.applied(99);
        assert!(!due.is_due());
        due.applied(1);
        assert!(due.is_due());
        due.begun();
        due.applied(6);
        assert!(!due.is_late());
        due.applied(1);
        assert!(due.is_late());
        due.applied(993);
        assert!(!due.is_due(), "one is under way");
        due.taken(2000);
        assert!(!due.is_due());
        due.applied(1000);
        assert!(due.is_due());
    }

    #[test]
    fn after_a_restart_the_last_snapshot_size_applies_and_replay_triggers_none() {
        let mut due = SnapshotPolicy::new(Some(100)).after_restart(1000, 0);
        due.applied(999);
        assert!(!due.is_due());
        let mut due = SnapshotPolicy::new(Some(100)).after_restart(1000, 3);
        due.applied(5000);
        due.count_entries(2);
        assert!(!due.is_due());
        due.count_entries(1);
        assert!(due.is_due());
    }

    #[test]
    fn a_snapshot_is_due_when_a_replay_is_slow_and_sooner_when_writes_pause() {
        let is_due = |log_bytes, state_bytes, replay_s, now_ms| {
            let mut policy = SnapshotPolicy::new(log_bytes);
            policy.note_bound(state_bytes);
            policy.note_apply_time(Duration::from_secs(replay_s));
            (0..=now_ms).step_by(1000).for_each(|ms| policy.tick(ms));
            policy.is_due()
        };
        let (log, paused) = (Some(u64::MAX), 2 * PAUSE_MS);
        assert!(is_due(log, 1000, 10, 0) && !is_due(log, 1000, 9, PAUSE_MS));
        assert!(is_due(log, 1000, 1, paused));
        assert!(is_due(log, 1 << 30, 35, 0) && !is_due(log, 1 << 30, 34, 0));
        assert!(!is_due(log, 1 << 30, 4, paused));
        assert!(!is_due(None, 1000, 100, paused), "snapshots are off");
    }

    #[test]
    fn no_snapshot_is_due_without_new_entries() {
        let mut due = SnapshotPolicy::new(Some(0));
        assert!(!due.is_due());
        due.applied(1);
        assert!(due.is_due());
    }

    #[test]
    fn without_a_threshold_a_snapshot_is_due_only_on_request() {
        let mut due = SnapshotPolicy::new(None);
        due.applied(usize::MAX / 2);
        assert!(!due.is_due());
        due.want();
        assert!(due.is_due());
        due.begun();
        due.failed();
        assert!(!due.is_due());
    }
}
