//! The status and metrics that a node exposes to plug-in protocols.

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use super::event_loop::signals::LoopSignals;
use crate::raft::Index;
use crate::wire::client::Status;
use crate::wire::members::MembersReport;
use crate::wire::replica::gauge;

/// A node's status and metrics.
pub struct Overview {
    /// The status available to all clients.
    pub status: Status,
    /// The members' replication progress, if this node is the leader.
    pub members: MembersReport,
    /// The last index synced to the local disk.
    pub durable: Index,
    /// Counters since startup.
    pub totals: Totals,
    /// How many clients are connected, whatever protocol they speak.
    pub clients: usize,
    /// The numbers of pending writes and reads.
    pub waiting: (usize, usize),
}

/// Tells from any thread how many clients are connected, and how many may be.
pub(crate) struct ClientCount {
    pub(super) signals: Arc<LoopSignals>,
    pub(super) clients: Arc<AtomicUsize>,
    pub(super) max: usize,
}

impl ClientCount {
    pub fn get(&self) -> usize {
        self.clients.load(Ordering::Relaxed)
    }

    pub fn add_gauges(&self, status: &mut Status) {
        let gauges = [
            (gauge::CLIENTS, self.get() as u64),
            (gauge::MAX_CLIENTS, self.max as u64),
            (gauge::IO_THREADS, self.signals.mailboxes.len() as u64),
            (gauge::SERIAL_US, self.signals.flush_ns.load(Ordering::Relaxed) / 1000),
        ];
        status.gauges.extend(gauges.map(|(name, value)| (name.to_string(), value)));
    }
}

/// Monotonic counters since startup.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// Leader changes seen.
    pub leader_changes: u64,
    /// Elections started.
    pub elections: u64,
    /// How many snapshots the node has taken, and how many it has received.
    pub snapshots: [(&'static str, u64); 2],
    /// How long the node took for each snapshot of its own state.
    pub snapshot_times: Spans,
    /// How long batches took in each stage, by the stages' names.
    pub stages: Vec<(&'static str, Times)>,
    /// How many entries were written to the log at a time.
    pub batches: Sizes,
    /// How long the executed requests took, by their kind.
    pub executed: Vec<(&'static str, Times)>,
    /// Requests that were not executed: kind, outcome and count.
    pub ended: Vec<(&'static str, &'static str, u64)>,
}

/// How many bounds a histogram has. Each is twice the one before.
const BOUNDS: usize = 18;

/// A fixed-size exponential histogram whose lowest bound is `FIRST`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets<const FIRST: u64> {
    /// The last bucket counts values above all bounds.
    counts: [u64; BOUNDS + 1],
    sum: u64,
}

/// Durations, in nanoseconds: the bounds go from 25 microseconds to 3.3 seconds.
pub type Times = Buckets<25_000>;

/// Sizes: the bounds go from 1 to 131,072.
pub type Sizes = Buckets<1>;

/// Long durations, in milliseconds: the bounds go from 10 ms to 22 minutes.
pub type Spans = Buckets<10>;

impl<const FIRST: u64> Buckets<FIRST> {
    /// Records a value.
    pub fn note(&mut self, value: u64) {
        // Upper bounds are inclusive: count those below the value.
        let lower = u64::BITS - (value.saturating_sub(1) / FIRST).leading_zeros();
        self.counts[(lower as usize).min(BOUNDS)] += 1;
        self.sum = self.sum.saturating_add(value);
    }

    /// Each bound, and how many values are not above it.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut below = 0;
        let counts = self.counts.iter().take(BOUNDS).enumerate();
        counts.map(move |(bucket, count)| {
            below += count;
            (FIRST << bucket, below)
        })
    }

    /// How many values were noted.
    pub fn count(&self) -> u64 {
        self.counts.iter().sum()
    }

    /// The sum of all values.
    pub fn sum(&self) -> u64 {
        self.sum
    }
}

impl Times {
    /// Records a duration.
    pub fn note_time(&mut self, took: Duration) {
        self.note(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_counts_in_every_bucket_whose_bound_is_not_below_it() {
        let mut sizes = Sizes::default();
        for value in [0, 1, 2, 3, 4, 5, 1 << 17, (1 << 17) + 1, u64::MAX] {
            let before: Vec<_> = sizes.cumulative().collect();
            sizes.note(value);
            for ((bound, count), (_, earlier)) in sizes.cumulative().zip(before) {
                assert_eq!(count - earlier, u64::from(value <= bound), "{value} {bound}");
            }
        }
        assert_eq!(sizes.count(), 9);
        assert_eq!(sizes.sum(), u64::MAX, "the sum stops where it would wrap around");
    }

    #[test]
    fn duration_buckets_have_the_documented_bounds() {
        let mut times = Times::default();
        times.note_time(Duration::from_micros(25));
        let bounds: Vec<_> = times.cumulative().collect();
        assert_eq!(bounds[0], (25_000, 1));
        assert_eq!(bounds[BOUNDS - 1], (3_276_800_000, 1));
    }
}
