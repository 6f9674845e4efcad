//! The wall clock, and random numbers. Each request carries both. The store uses that time
//! only while the cluster has no clock of its own.

use std::hash::{BuildHasher, RandomState};
use std::time::{SystemTime, UNIX_EPOCH};

/// Unix time in microseconds.
pub fn now_us() -> i64 {
    let since = SystemTime::now().duration_since(UNIX_EPOCH);
    since.map_or(0, |since| i64::try_from(since.as_micros()).unwrap_or(i64::MAX))
}

/// Unix time in milliseconds.
pub fn now_ms() -> i64 {
    now_us() / 1000
}

/// The standard library has no random numbers, but random hashes.
pub fn random_number() -> u64 {
    RandomState::new().hash_one(0)
}
