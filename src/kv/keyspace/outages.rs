//! The time that the cluster has spent without a leader, from cluster version 10.
//!
//! Cluster time stands still during an outage. That suits leases and sessions, whose holders cannot
//! renew them meanwhile, but a login token must expire on time. So the deadlines of keys and fields
//! are in *TTL time*: cluster time plus all outages. An outage then rewrites no key.
//!
//! Leaders log two bounds of Unix time minus cluster time: the [Unix clock](super::clock)'s offset,
//! and a *ceiling*. An outage is the offset at the start of a term, or after a pause of the leader,
//! minus the ceiling before it. Any other rise is a correction of the wall clocks or a stall of the
//! leader, and must delete no key.
//!
//! Cluster version 10 logs no ceiling. It can only make it infinite until the next offset.

use crate::kv::policy::cluster_version::V11_BOUNDS;
use crate::machine::{INFINITE_CEILING, OUTAGE_MARGIN_MS};

/// Keeps TTL time far from overflowing, whatever the wall clocks show.
const MAX_TOTAL_MS: u64 = 1 << 52;

/// Replicated state.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Outages {
    /// TTL time minus cluster time.
    pub total_ms: u64,
    /// The highest offset so far. Clocks that were set back and then corrected are no outage.
    highest_offset_ms: Option<i64>,
    /// The true offset was at most this when keys last got their TTLs.
    ceiling_ms: Option<i64>,
}

impl Outages {
    /// Takes the bounds of a clock command. The ceiling replaces the last one, so that a wrong
    /// clock stops mattering once it is corrected.
    pub fn note_bounds(&mut self, offset_ms: i64, ceiling_ms: Option<i64>) {
        self.highest_offset_ms = self.highest_offset_ms.max(Some(offset_ms.max(i64::MIN + 1)));
        self.ceiling_ms = ceiling_ms.and_then(decode);
    }

    /// Keeps the next offset from shortening TTLs.
    pub fn ignore_next(&mut self) {
        self.ceiling_ms = Some(INFINITE_CEILING);
    }

    /// Counts the outage that an offset shows. Call before [`note_bounds`](Self::note_bounds).
    pub fn count(&mut self, offset_ms: i64) {
        let before = self.highest_offset_ms.max(self.ceiling_ms);
        if let Some(before) = before.filter(|before| *before < offset_ms) {
            let outage_ms = offset_ms.abs_diff(before).saturating_sub(OUTAGE_MARGIN_MS);
            self.total_ms = self.total_ms.saturating_add(outage_ms).min(MAX_TOTAL_MS);
        }
    }

    /// The offset by which exports and backups date keys, given the Unix clock's. That clock may be
    /// behind, and an import would drop a live key that is dated too early.
    pub fn latest_offset(&self, offset_ms: i64) -> i64 {
        let finite = self.ceiling_ms.filter(|ceiling_ms| *ceiling_ms != INFINITE_CEILING);
        finite.map_or(offset_ms, |ceiling_ms| ceiling_ms.max(offset_ms))
    }

    /// The state as snapshots and digests have it at this cluster version.
    pub fn numbers(&self, version: u32) -> [u64; 3] {
        let encode = |ms: Option<i64>| ms.unwrap_or(i64::MIN).cast_unsigned();
        let ceiling = match version {
            ..V11_BOUNDS => self.ceiling_ms.is_some().into(),
            V11_BOUNDS.. => encode(self.ceiling_ms),
        };
        [self.total_ms, encode(self.highest_offset_ms), ceiling]
    }

    /// `None` unless these are the [`numbers`](Self::numbers) of some state.
    pub fn from_numbers([total_ms, highest, ceiling]: [u64; 3], version: u32) -> Option<Self> {
        let ceiling_ms = match (version, ceiling) {
            (V11_BOUNDS.., _) => decode(ceiling.cast_signed()),
            (_, 0) => None,
            (_, 1) => Some(INFINITE_CEILING),
            _ => return None,
        };
        let highest_offset_ms = decode(highest.cast_signed());
        (total_ms <= MAX_TOTAL_MS).then_some(Self { total_ms, highest_offset_ms, ceiling_ms })
    }
}

/// The lowest number stands for none.
fn decode(ms: i64) -> Option<i64> {
    (ms != i64::MIN).then_some(ms)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::policy::cluster_version::V10_OUTAGES;

    #[test]
    fn a_snapshot_may_have_the_longest_outage_but_no_number_beyond_it() {
        let mut outages = Outages::default();
        outages.note_bounds(i64::MIN, None);
        outages.count(i64::MAX);
        outages.ignore_next();
        for (version, infinite) in [(V10_OUTAGES, 1), (V11_BOUNDS, i64::MAX as u64)] {
            let numbers @ [total_ms, highest, ceiling] = outages.numbers(version);
            assert_eq!((total_ms, ceiling), (MAX_TOTAL_MS, infinite));

            let read = |numbers| Some(Outages::from_numbers(numbers, version)?.numbers(version));
            assert_eq!(read(numbers), Some(numbers));
            assert_eq!(read([total_ms + 1, highest, ceiling]), None);
            assert_eq!(read([total_ms, highest, 2]).is_some(), version == V11_BOUNDS);
        }
    }
}
