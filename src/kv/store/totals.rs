//! Sums over the keys of a database, and what these keys count against the quota.
//!
//! Every sum is kept at every cluster version. A raise therefore changes the charges without
//! visiting a key.

use crate::kv::data::value::Value;
use crate::kv::policy::cluster_version;
use crate::kv::policy::quota::{KEY_OVERHEAD, least_overhead, name_overhead};

#[derive(Clone, Copy, Default)]
pub(in crate::kv) struct Totals {
    keys: u64,
    /// The bytes of all names and values.
    pub bytes: u64,
    /// How many keys hold a value that [only Redis clients read](Value::is_redis_only).
    pub redis_only: u64,
    /// How many keys hold a [short](Value::is_short) string.
    short_values: u64,
    /// What cluster version 8 adds to the charges.
    overhead: u64,
}

impl Totals {
    /// The totals of a single key.
    #[inline]
    pub fn of(name: &[u8], value: &Value) -> Self {
        Self {
            keys: 1,
            bytes: (name.len() + value.size()) as u64,
            redis_only: value.is_redis_only().into(),
            short_values: value.is_short().into(),
            overhead: value.overhead() + name_overhead(name.len(), value.is_short()),
        }
    }

    #[inline]
    pub fn insert(&mut self, name: &[u8], value: &Value) {
        self.combine(Self::of(name, value), |sum, part| sum + part);
    }

    #[inline]
    pub fn remove(&mut self, name: &[u8], value: &Value) {
        self.combine(Self::of(name, value), |sum, part| sum - part);
    }

    #[inline]
    fn combine(&mut self, key: Self, with: impl Fn(u64, u64) -> u64) {
        *self = Self {
            keys: with(self.keys, key.keys),
            bytes: with(self.bytes, key.bytes),
            redis_only: with(self.redis_only, key.redis_only),
            short_values: with(self.short_values, key.short_values),
            overhead: with(self.overhead, key.overhead),
        };
    }

    /// What the keys count against the quota at a cluster version, without their TTLs.
    #[inline]
    pub fn charge(&self, version: u32) -> u64 {
        let short = self.short_values * least_overhead(version);
        let long = (self.keys - self.short_values) * KEY_OVERHEAD;
        let added = match version {
            ..cluster_version::V8_ISOLATION => 0,
            _ => self.overhead,
        };
        self.bytes + short + long + added
    }
}
