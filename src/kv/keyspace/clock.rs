//! The cluster's Unix clock: cluster time plus an offset that leaders log.
//!
//! Absolute times convert to deadlines and back without loss while the offset stays the same.

use crate::machine::At;

#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct Clock {
    /// Unix time minus cluster time; `None` until a leader has logged it.
    pub offset_ms: Option<i64>,
    /// The Unix time of the last logged request, in microseconds.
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

    /// Unix time in microseconds; `None` without an offset. Cluster time counts milliseconds, so
    /// the last three digits count requests instead: scripts use the time as a unique name.
    pub fn unix_us(&self, at: At) -> Option<u64> {
        let ms = at.time_ms.saturating_add_signed(self.offset_ms?);
        let ms = ms.min(Self::MAX_UNIX_MS);
        let is_same = self.last_us / 1000 == ms;
        Some(if is_same { self.last_us } else { ms * 1000 })
    }

    /// Call before each logged request.
    pub fn advance(&mut self, at: At) {
        if let Some(now) = self.unix_us(at) {
            self.last_us = now + u64::from(now % 1000 < 999);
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
