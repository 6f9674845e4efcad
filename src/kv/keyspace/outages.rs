//! The time that the cluster has spent without a leader, from cluster version 10.
//!
//! Cluster time stands still during an outage. That suits leases and sessions, whose holders cannot
//! renew them meanwhile, but a login token must expire on time. So the deadlines of keys and fields
//! are in *TTL time*: cluster time plus all outages. An outage then rewrites no key.
//!
//! An outage shows as a rise of the [Unix clock](super::clock)'s offset at the start of a term, or
//! after a pause of the leader. Any other rise is a correction of the wall clocks or a stall of the
//! leader, and must delete no key.

use crate::machine::OUTAGE_MARGIN_MS;

/// Keeps TTL time far from overflowing, whatever the wall clocks show.
const MAX_TOTAL_MS: u64 = 1 << 52;

/// Replicated state.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Outages {
    /// TTL time minus cluster time.
    pub total_ms: u64,
    /// The highest offset so far. Clocks that were set back and then corrected are no outage.
    highest_offset_ms: Option<i64>,
    /// Whether keys may have got their TTLs after the outage that the next offset shows.
    pub ignores_next: bool,
}

impl Outages {
    /// Takes an offset that does not end an outage.
    pub fn note_offset(&mut self, offset_ms: i64) {
        self.highest_offset_ms = self.highest_offset_ms.max(Some(offset_ms.max(i64::MIN + 1)));
        self.ignores_next = false;
    }

    /// Counts the outage that an offset shows. Call before
    /// [`note_offset`](Self::note_offset).
    pub fn count(&mut self, offset_ms: i64) {
        let earlier = self.highest_offset_ms.filter(|highest| *highest < offset_ms);
        if let Some(highest) = earlier.filter(|_| !self.ignores_next) {
            let outage_ms = offset_ms.abs_diff(highest).saturating_sub(OUTAGE_MARGIN_MS);
            self.total_ms = self.total_ms.saturating_add(outage_ms).min(MAX_TOTAL_MS);
        }
    }

    /// The state as snapshots and digests have it.
    pub fn numbers(&self) -> [u64; 3] {
        let highest = self.highest_offset_ms.unwrap_or(i64::MIN);
        [self.total_ms, highest.cast_unsigned(), self.ignores_next.into()]
    }

    /// `None` unless these are the [`numbers`](Self::numbers) of some state.
    pub fn from_numbers([total_ms, highest, ignores_next]: [u64; 3]) -> Option<Self> {
        (total_ms <= MAX_TOTAL_MS && ignores_next <= 1).then_some(Self {
            total_ms,
            highest_offset_ms: Some(highest.cast_signed()).filter(|highest| *highest != i64::MIN),
            ignores_next: ignores_next == 1,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_snapshot_may_have_the_longest_outage_but_no_number_beyond_it() {
        let mut outages = Outages::default();
        outages.note_offset(i64::MIN);
        outages.count(i64::MAX);
        outages.ignores_next = true;
        let numbers @ [total_ms, highest, _] = outages.numbers();
        assert_eq!(total_ms, MAX_TOTAL_MS);

        assert_eq!(Outages::from_numbers(numbers).map(|read| read.numbers()), Some(numbers));
        assert!(Outages::from_numbers([total_ms + 1, highest, 1]).is_none());
        assert!(Outages::from_numbers([total_ms, highest, 2]).is_none());
    }
}
