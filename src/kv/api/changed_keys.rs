//! The query for the names of recently changed keys, by which an import notices other writers.
//!
//! Unlike a watch, it covers every database, type and TTL. It is answered from the
//! [feed](crate::kv::history::feed) and is never logged, so it needs no cluster version.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::administration::PREFIX;
use super::watch::Position;

/// Precedes an encoded [`ChangedKeysQuery`]. The reply's value is an encoded [`ChangedKeys`].
pub(crate) const CHANGED_KEYS_QUERY: &[u8] = &[PREFIX, 3];

/// Needs read permission on the whole database.
#[derive(Serialize, Deserialize)]
pub(crate) struct ChangedKeysQuery {
    pub database: u8,
    /// The [`next`](ChangedKeys::next) of the previous reply, if there was one.
    pub from: Option<Position>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct ChangedKeys {
    /// May repeat a key, and omits expiry. `None` if any key may have changed.
    pub keys: Option<Vec<Bytes>>,
    pub next: Position,
    pub has_more: bool,
    /// Unix time minus cluster time. An outage adds to it what it adds to every TTL.
    pub clock_offset_ms: i64,
}
