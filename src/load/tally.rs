//! Sums figures by row over the last ten seconds, in bounded memory.

use std::hash::Hash;
use std::time::Duration;

use rustc_hash::FxHashMap;

use super::{Figures, Rank};

/// The current second and those before it.
pub(super) const SECONDS: u64 = 10;
/// The most rows of one second. A full second loses its lower half, so a dominant row stays.
pub(super) const MAX_ROWS: usize = 1024;

pub(super) struct Tally<R> {
    /// By the number of the second, modulo their count.
    seconds: [Second<R>; SECONDS as usize],
    rank: Rank,
}

struct Second<R> {
    number: u64,
    samples: u32,
    rows: FxHashMap<R, Figures>,
}

impl<R> Second<R> {
    fn new(number: u64) -> Self {
        Self { number, samples: 0, rows: FxHashMap::default() }
    }
}

impl<R: Hash + Eq> Tally<R> {
    pub fn new(rank: Rank) -> Self {
        Self { seconds: std::array::from_fn(|_| Second::new(0)), rank }
    }

    /// Adds a sample, and returns how many the current second has.
    pub fn add(&mut self, now: Duration, row: R, figures: Figures) -> u32 {
        let second = &mut self.seconds[(now.as_secs() % SECONDS) as usize];
        if second.number < now.as_secs() {
            *second = Second::new(now.as_secs());
        }

        if second.rows.len() == MAX_ROWS {
            let mut ranks: Vec<f64> = second.rows.values().map(self.rank).collect();
            let median = *ranks.select_nth_unstable_by(MAX_ROWS / 2, f64::total_cmp).1;
            second.rows.retain(|_, figures| (self.rank)(figures) > median);
        }
        second.rows.entry(row).or_default().add(figures, 1.0);
        second.samples += 1;
        second.samples
    }

    /// Each row with its figures per second.
    pub fn rates(&self, now: Duration) -> FxHashMap<&R, Figures> {
        let window = Duration::new(SECONDS - 1, now.subsec_nanos()).as_secs_f64();
        let recent = self.seconds.iter().filter(|second| second.number + SECONDS > now.as_secs());
        let mut rates = FxHashMap::<_, Figures>::default();
        for (row, figures) in recent.flat_map(|second| &second.rows) {
            rates.entry(row).or_default().add(*figures, 1.0 / window);
        }
        rates
    }
}
