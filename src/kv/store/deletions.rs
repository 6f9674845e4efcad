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
    before: Map,
}

/// The keys that the steps of one deletion have removed, by database.
#[cfg(feature = "cli")]
#[derive(Default)]
pub(crate) struct DeletedKeys(std::collections::BTreeMap<u8, Map>);

#[cfg(feature = "cli")]
impl DeletedKeys {
    /// A key that was written between two steps and deleted again gets its later value.
    pub fn add(&mut self, step: Deletion) {
        let keys = self.0.entry(step.database).or_default();
        if keys.len() == 0 && step.count == step.before.len() {
            *keys = step.before;
            return;
        }
        for (key, value) in step.before.range(&step.start[..], None).take(step.count) {
            keys.insert(key, value.clone());
        }
    }

    pub fn is_empty(&self) -> bool {
        self.0.values().all(|keys| keys.len() == 0)
    }

    /// Replaces the keys of a store by those deleted from its database. Its indexes and totals then
    /// lack them, so it can only be written to a snapshot, which has none.
    pub(in crate::kv) fn move_to(&mut self, store: &mut Store, at: crate::machine::At) {
        store.take_keys(at);
        let keys = self.0.remove(&store.database).unwrap_or_default();
        // A lease may have ended since an earlier step, but a snapshot needs that of each key.
        for stamp in keys.iter().filter_map(|(_, value)| value.stamp()) {
            if let super::Until::Lease(id) = stamp.until
                && let deadlines = &mut store.details_mut().deadlines
                && deadlines.lease(id).is_none()
            {
                deadlines.grant_as(id, id.min(at.index), 1, at.time_ms);
            }
        }
        store.map = keys.into();
    }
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
