//! The keys that a client watches.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::kv::redis::request;

/// How many keys a client can watch. `EXEC` checks each of them.
pub const MAX_WATCHED_KEYS: usize = 250_000;
/// The total length of the keys that a client can watch.
pub const MAX_WATCHED_BYTES: usize = 16 << 20;

#[derive(Default)]
pub struct WatchedKeys {
    /// By database and key.
    pub keys: BTreeMap<(u8, Bytes), request::Watched<Bytes>>,
    /// The total length of the keys.
    pub bytes: usize,
    /// Whether a `WATCH` exceeded the limits. `EXEC` then aborts, because a client that pipelines
    /// has not seen the error.
    pub is_broken: bool,
}

impl WatchedKeys {
    /// The bytes that the keys take.
    pub fn memory(&self) -> usize {
        self.bytes + 160 * self.keys.len()
    }
}
