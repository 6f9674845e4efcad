//! The cluster's Unix clock: cluster time plus an offset that leaders log.
//!
//! Absolute times convert to deadlines and back without loss while the offset stays the same.

use std::ops::Range;

use crate::kv::policy::cluster_version::V9_CORRECTIONS;
use crate::machine::At;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Clock {
    /// Unix time minus cluster time; `None` until a leader has logged it.
    pub offset_ms: Option<i64>,
    /// A Unix time in microseconds, which each logged request and each writing script raises by
    /// one. Without this counter, all scripts in one millisecond would get the same `TIME`.
    last_us: u64,
}

impl Clock {
    /// The size of [`encode`](Self::encode).
    pub const SIZE: usize = 16;
    /// Keeps the microseconds within an `i64`.
    const MAX_UNIX_MS: u64 = 1 << 52;

    pub fn set(&mut self, offset_ms: i64, may_go_back: bool) {
        let offset_ms = Some(offset_ms.max(i64::MIN + 1));
        if may_go_back || offset_ms > self.offset_ms {
            self.offset_ms = offset_ms;
        }
    }

    /// Unix time in milliseconds; `None` without an offset.
    pub fn unix_ms(&self, at: At) -> Option<u64> {
        let ms = at.time_ms.saturating_add_signed(self.offset_ms?);
        Some(ms.min(Self::MAX_UNIX_MS))
    }

    /// The time that `TIME` returns. Cluster time counts milliseconds, so the microseconds count
    /// writes instead: scripts use the time as a unique name.
    pub fn unix_us(&self, at: At, version: u32) -> Option<u64> {
        let range = self.range(at, version)?;
        Some(if range.contains(&self.last_us) { self.last_us } else { range.start })
    }

    /// The values that `TIME` may return during an entry. From cluster version 9 the range spans a
    /// second, because a millisecond has distinct values for only a thousand scripts. A script
    /// takes over a microsecond, so cluster time catches up while the scripts run.
    fn range(&self, at: At, version: u32) -> Option<Range<u64>> {
        let start = self.unix_ms(at)? * 1000;
        let span_us = if version < V9_CORRECTIONS { 1000 } else { 1_000_000 };
        Some(start..start + span_us)
    }

    /// Advances the time that `TIME` returns by a microsecond, within the entry's range. Call for
    /// each logged request, and from cluster version 9 after each script that writes.
    pub fn advance(&mut self, at: At, version: u32) {
        if let Some((now, range)) = self.unix_us(at, version).zip(self.range(at, version)) {
            self.last_us = (now + 1).min(range.end - 1);
        }
    }

    pub fn encode(&self) -> [u8; Self::SIZE] {
        let offset = self.offset_ms.unwrap_or(i64::MIN) as u64;
        (u128::from(self.last_us) << 64 | u128::from(offset)).to_le_bytes()
    }

    pub fn decode(bytes: [u8; Self::SIZE]) -> Self {
        let both = u128::from_le_bytes(bytes);
        Self {
            offset_ms: Some(both as i64).filter(|offset| *offset != i64::MIN),
            last_us: (both >> 64) as u64,
        }
    }
}
