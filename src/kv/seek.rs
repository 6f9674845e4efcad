//! The query that finds keys by their position in a range.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::scan::Scan;
use crate::wire::codec;

/// The first byte of this query. No variant of [`Query`](super::Query) has this number.
const PREFIX: u8 = 249;

/// Reads keys of a range after skipping some, in O(log n + limit). It is authorized like a scan of
/// the range, and answered with a [`Page`](super::Page) without values. 0.2.0 refuses it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Seek {
    /// Inclusive.
    pub start: Bytes,
    /// Exclusive; `None`: to the last key.
    pub end: Option<Bytes>,
    pub skip: u64,
    /// Whether `skip` is taken modulo the number of keys in the range.
    pub wraps: bool,
    /// As [`Scan::limit`].
    pub limit: u32,
}

impl Seek {
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(&(PREFIX, self))
    }

    /// `None` if the bytes are not a valid query of this type.
    pub(super) fn decode(query: &[u8]) -> Option<Self> {
        codec::decode(query.strip_prefix(&[PREFIX])?).ok()
    }

    /// The scan of the same range from its first key.
    pub(super) fn as_scan(&self) -> Scan {
        Scan {
            limit: self.limit,
            keys_only: true,
            ..Scan::range(self.start.clone(), self.end.clone())
        }
    }
}
