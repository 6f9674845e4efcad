//! A latency histogram of the last 10 to 20 seconds, in constant memory.

use std::time::{Duration, Instant};

use hdrhistogram::Histogram;

use crate::net::Times as Total;
use crate::wire::client::Stage;

/// The span of one histogram. The current and the previous one are reported together; lifetime
/// figures would hide a recent slowdown.
const PERIOD: Duration = Duration::from_secs(10);

/// The lower bound and the resolution.
const SHORTEST_NS: u64 = 100;
/// Longer times are clamped to this.
const LONGEST_NS: u64 = 60_000_000_000;
/// Significant decimal digits; 1 % precision takes 12 KiB.
const DIGITS: u8 = 2;

type Times = Histogram<u32>;

fn times() -> Times {
    Histogram::new_with_bounds(SHORTEST_NS, LONGEST_NS, DIGITS)
        .expect("the bounds are those of a histogram")
}

/// A stage's recent latencies. Recording neither allocates nor reads the clock.
pub struct Recent {
    /// When the current period began.
    began: Instant,
    present: Times,
    previous: Times,
    /// All times since the node started, for metrics.
    total: Total,
}

impl Recent {
    pub fn new(now: Instant) -> Self {
        Self { began: now, present: times(), previous: times(), total: Total::default() }
    }

    pub fn note(&mut self, from: Instant, to: Instant) {
        self.rotate(to);
        let took = to.saturating_duration_since(from);
        let ns = u64::try_from(took.as_nanos()).unwrap_or(u64::MAX);
        self.present.saturating_record(ns);
        self.total.note(ns);
    }

    pub fn total(&self) -> Total {
        self.total
    }

    /// Copies both periods, so that the caller can summarize them without the lock.
    pub fn copy(&mut self, now: Instant) -> [Times; 2] {
        self.rotate(now);
        [self.previous.clone(), self.present.clone()]
    }

    /// Rotates the periods if due. `now` may go back slightly, as threads read it before locking.
    fn rotate(&mut self, now: Instant) {
        let passed = now.saturating_duration_since(self.began);
        if passed < PERIOD {
            return;
        }

        std::mem::swap(&mut self.present, &mut self.previous);
        self.present.reset();
        self.began += PERIOD;
        if passed >= 2 * PERIOD {
            // Nothing was noted for a whole period.
            self.previous.reset();
            self.began = now;
        }
    }
}

/// The figures of the two copies together.
pub fn sum_up(name: &str, [mut times, others]: [Times; 2]) -> Stage {
    times += others;
    // In an empty histogram, the search for a quantile reads every bucket.
    let quantile = |at| {
        if times.is_empty() { 0 } else { times.value_at_quantile(at) }
    };
    Stage {
        name: name.to_string(),
        count: times.len(),
        p50_ns: quantile(0.5),
        p99_ns: quantile(0.99),
        max_ns: times.max(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MICROSECOND: Duration = Duration::from_micros(1);

    fn shown(recent: &mut Recent, now: Instant) -> Stage {
        sum_up("it", recent.copy(now))
    }

    /// Asserts that the times are equal to one part in a hundred.
    #[track_caller]
    fn assert_close(ns: u64, expected: Duration) {
        let expected = expected.as_nanos() as u64;
        let error = ns.abs_diff(expected);
        assert!(error <= expected / 100 + 64, "{ns} instead of {expected}");
    }

    #[test]
    fn percentiles_and_the_maximum_match_the_samples() {
        let start = Instant::now();
        let mut recent = Recent::new(start);
        for n in 1..=1000 {
            recent.note(start, start + n * MICROSECOND);
        }
        let stage = shown(&mut recent, start);
        assert_eq!((&*stage.name, stage.count), ("it", 1000));
        assert_close(stage.p50_ns, 500 * MICROSECOND);
        assert_close(stage.p99_ns, 990 * MICROSECOND);
        assert_close(stage.max_ns, 1000 * MICROSECOND);
    }

    #[test]
    fn samples_are_kept_for_one_period_and_dropped_after_two() {
        let start = Instant::now();
        let mut recent = Recent::new(start);
        let counts = |recent: &mut Recent, at| shown(recent, at).count;
        recent.note(start, start + 3 * MICROSECOND);
        let second = start + PERIOD;
        recent.note(second, second + 5 * MICROSECOND);
        assert_eq!(counts(&mut recent, second), 2);
        let third = start + 2 * PERIOD;
        assert_eq!(counts(&mut recent, third - MICROSECOND), 2);
        assert_eq!(counts(&mut recent, third), 1);
        assert_close(shown(&mut recent, third).max_ns, 5 * MICROSECOND);
        assert_eq!(counts(&mut recent, third + PERIOD), 0);
    }

    #[test]
    fn all_samples_expire_after_a_long_idle_period() {
        let start = Instant::now();
        let mut recent = Recent::new(start);
        recent.note(start, start + MICROSECOND);
        let later = start + 100 * PERIOD;
        recent.note(later, later);
        assert_eq!(shown(&mut recent, later).count, 1);
        assert_eq!(shown(&mut recent, later + PERIOD).count, 1);
        assert_eq!(shown(&mut recent, later + 2 * PERIOD).count, 0);
    }

    #[test]
    fn out_of_range_samples_are_clamped_and_negative_durations_count_as_zero() {
        let start = Instant::now();
        let mut recent = Recent::new(start);
        recent.note(start + MICROSECOND, start);
        assert!(shown(&mut recent, start).max_ns < 2 * SHORTEST_NS);
        let hour = start + Duration::from_secs(3600);
        recent.note(start, hour);
        assert_close(shown(&mut recent, hour).max_ns, Duration::from_nanos(LONGEST_NS));
    }

    #[test]
    fn a_histogram_has_the_documented_size() {
        let bytes = times().distinct_values() * size_of::<u32>();
        assert!((11 << 10..=12 << 10).contains(&bytes), "{bytes}");
    }
}
