//! What range deletions and flushes remove, for a replay that undoes them.
//!
//! The state before their log entries does not tell: an entry can hold the writes of several
//! clients, and others write between the steps of a large deletion.

use bytes::Bytes;

use super::{Map, Store};

/// One step of a deletion. It has removed the first keys of its range.
#[derive(Clone)]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only kvcli reads it"))]
pub(crate) struct Deletion {
    pub database: u8,
    pub start: Bytes,
    pub end: Option<Bytes>,
    /// How many keys it has removed.
    pub count: usize,
    /// Whether the range has keys left, which a further step may remove.
    pub has_more: bool,
    /// The database just before.
    pub(in crate::kv) before: Map,
}

impl Store {
    /// Runs `delete`, which removes the first keys of `start..end`, and changes no other.
    pub fn deleting_range<T>(
        &mut self,
        (start, end): (&[u8], Option<&[u8]>),
        delete: impl FnOnce(&mut Self) -> T,
    ) -> T {
        let before = self.deletions.is_some().then(|| self.map().clone());
        let result = delete(self);
        if let Some(before) = before {
            let deletion = Deletion {
                database: self.database,
                start: Bytes::copy_from_slice(start),
                end: end.map(Bytes::copy_from_slice),
                count: before.len() - self.len(),
                has_more: self.map.range(start, end).next().is_some(),
                before,
            };
            self.deletions.get_or_insert_default().push(deletion);
        }
        result
    }
}
