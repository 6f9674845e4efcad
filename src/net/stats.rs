//! What a node tells its [hosts](super::Host) about itself, so that they can show it to operators.

use std::sync::Arc;
use std::time::Duration;

use crate::raft::Index;
use crate::wire::client::Status;
use crate::wire::members::MembersReport;

/// Looks at the node, from any thread. Takes locks of the node for some microseconds.
pub type Look = Arc<dyn Fn() -> Overview + Send + Sync>;

/// What a node knows of itself, of the other members, and of its work so far.
pub struct Overview {
    /// What every client can ask for.
    pub status: Status,
    /// How far the other members are, if this node leads.
    pub members: MembersReport,
    /// The log is on the node's own disk up to here.
    pub durable: Index,
    /// What the node has counted since it started.
    pub totals: Totals,
    /// How many clients are connected, whatever protocol they speak.
    pub clients: usize,
    /// How many writes and how many reads wait for their end.
    pub waiting: (usize, usize),
}

/// What a node has counted since it started. Nothing here ever decreases.
#[derive(Clone, Debug, Default)]
pub struct Totals {
    /// How often the node has heard of another leader than the one before.
    pub leader_changes: u64,
    /// How often the node has asked for votes.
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
    /// How many requests ended otherwise: their kind, their outcome, their number.
    pub ended: Vec<(&'static str, &'static str, u64)>,
}

/// How many bounds a histogram has. Each is twice the one before.
const BOUNDS: usize = 18;

/// How many values lay between which bounds, in constant memory; `FIRST` is the lowest bound.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Buckets<const FIRST: u64> {
    /// The last place is for what lies above all bounds.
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
    /// Notes one value.
    pub fn note(&mut self, value: u64) {
        // A value that equals a bound belongs below it. So many bounds are lower than the value:
        let lower = u64::BITS - (value.saturating_sub(1) / FIRST).leading_zeros();
        self.counts[(lower as usize).min(BOUNDS)] += 1;
        self.sum = self.sum.saturating_add(value);
    }

    /// Each bound, and how many values are not above it.
    pub fn cumulative(&self) -> impl Iterator<Item = (u64, u64)> {
        let mut below = 0;
        let counts = self.counts.iter().take(BOUNDS).enumerate();
        counts.map(move |(place, count)| {
            below += count;
            (FIRST << place, below)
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
    /// Notes that something took so long.
    pub fn note_time(&mut self, took: Duration) {
        self.note(u64::try_from(took.as_nanos()).unwrap_or(u64::MAX));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_counts_from_the_first_bound_on_that_is_not_below_it() {
        let mut sizes = Sizes::default();
        for value in [0, 1, 2, 3, 4, 5, 1 << 17, (1 << 17) + 1, u64::MAX] {
            let before: Vec<_> = sizes.cumulative().collect();
            sizes.note(value);
            for ((bound, count), (_, earlier)) in sizes.cumulative().zip(before) {
                assert_eq!(
                    count - earlier,
                    u64::from(value <= bound),
                    "{value} {bound}"
                );
            }
        }
        assert_eq!(sizes.count(), 9);
        assert_eq!(
            sizes.sum(),
            u64::MAX,
            "the sum stops where it would begin anew"
        );
    }

    #[test]
    fn times_lie_between_the_bounds_that_are_documented() {
        let mut times = Times::default();
        times.note_time(Duration::from_micros(25));
        let bounds: Vec<_> = times.cumulative().collect();
        assert_eq!(bounds[0], (25_000, 1));
        assert_eq!(bounds[BOUNDS - 1], (3_276_800_000, 1));
    }
}
