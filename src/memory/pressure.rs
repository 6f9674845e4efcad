//! The thresholds for the resident memory, in percent of the limit.
//!
//! No pool can count what a copy of the store retains, or the memory that is free between live
//! values. A snapshot, a backup, a verification and a streamed reply each read such a copy.

/// Below this, the eviction threshold may rise again.
pub(crate) const AMPLE: u64 = 75;
/// Every copy except that of a snapshot is given up. A defragmentation slows writes.
pub(crate) const HIGH: u64 = 82;
/// If the process stays above this, caches shrink, so that they need not wait at [`FULL`].
pub(crate) const SHORT: u64 = 85;
/// Only one copy may exist, and the pools borrow nothing. Writes are paced to stay below this.
pub(crate) const TIGHT: u64 = 88;
/// All writes wait for a snapshot. Even without one, the store must not grow.
pub(crate) const FULL: u64 = 92;
/// The process would have been killed, so nothing enforces its limit.
pub(crate) const UNENFORCED: u64 = 125;

/// How near a copy has brought the process to its memory limit.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Pressure {
    Low,
    /// The copy is read at full speed.
    Rising,
    /// The copy is given up, unless a snapshot reads it.
    High,
    /// All writes wait, because deletions copy tree nodes too.
    Critical,
}

impl Pressure {
    /// Rates a copy of the store by the resident bytes `before` the copy was made and `now`. The
    /// thresholds rise with `before`, or a nearly full node could never complete a copy.
    pub fn of(limit: u64, before: u64, now: u64) -> Self {
        if before > limit {
            // Nothing enforces this limit.
            Self::Low
        } else if now > Self::critical_from(limit, before) {
            Self::Critical
        } else if now > ceiling(limit, before, HIGH, 90) {
            Self::High
        } else if now > before + limit / 100 {
            Self::Rising
        } else {
            Self::Low
        }
    }

    /// As [`of`](Self::of), for a copy that can be given up. An idle node completes such a copy,
    /// however full it is.
    pub fn of_optional_copy(limit: u64, before: u64, now: u64) -> Self {
        let noise = limit / 200;
        if now < before + noise {
            return Self::Low;
        }
        Self::of(limit, before, now)
    }

    /// The resident bytes above which the pressure is [`Critical`](Self::Critical).
    pub fn critical_from(limit: u64, before: u64) -> u64 {
        ceiling(limit, before, FULL, 95)
    }
}

/// A copy may take the process to `threshold`, or a quarter of the way to `last`. The allocator may
/// keep what a copy has freed, so a fixed step would let a series of copies reach the limit.
fn ceiling(limit: u64, before: u64, threshold: u64, last: u64) -> u64 {
    let percent = limit / 100;
    let part = (last * percent).saturating_sub(before) / 4;
    (threshold * percent).max((before + part).saturating_sub(1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pressure_rises_with_the_memory_that_a_copy_retains() {
        use Pressure::*;
        let levels = [605, 700, 890, 930].map(|now| Pressure::of(1000, 600, now));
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
