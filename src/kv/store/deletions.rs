//! What range deletions and flushes remove, and which keys come back, for a replay that undoes
//! them.
//!
//! The state before their log entries does not tell: an entry can hold the writes of several
//! clients, and others write between the steps of a large deletion.

use bytes::Bytes;

use super::{Map, Store};

/// Stands for a key and its database. The files of an undo store it, so it must not change.
pub(crate) fn key_hash(database: u8, key: &[u8]) -> u64 {
    // As a seed, the database would cancel out against the last byte of a short key.
    xxhash_rust::xxh3::xxh3_64(key).wrapping_add(database.into())
}

/// What a replay learns of one database, in order.
#[derive(Clone)]
#[cfg_attr(not(feature = "cli"), allow(dead_code, reason = "only kvcli reads it"))]
pub(crate) enum Recorded {
    /// The [`key_hash`] of a new key. Any write to a deleted key begins with its creation.
    Creation(u64),
    Deletion(Box<Deletion>),
}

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
    /// Passes `on_added` the hash of each key that it adds to those of earlier steps. A key that
    /// was written between two steps and deleted again keeps its first value, which may be a
    /// queue of which the second has only the newest job.
    pub fn add(&mut self, step: Deletion, mut on_added: impl FnMut(u64)) {
        let digest = |value: &crate::kv::data::value::Value| {
            let mut digest = crate::kv::data::digest::Digest::new();
            value.digest(&mut digest);
            digest.finish()
        };

        let keys = self.0.entry(step.database).or_default();
        if keys.len() == 0 && step.count == step.before.len() {
            *keys = step.before;
            return;
        }
        for (key, value) in step.before.range(&step.start[..], None).take(step.count) {
            if keys.get(&key[..]).is_none_or(|first| digest(first) == digest(value)) {
                on_added(key_hash(step.database, &key));
                keys.insert(key, value.clone());
            }
        }
    }

    pub fn count(&self) -> usize {
        self.0.values().map(Map::len).sum()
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
        let before = self.recorded.is_some().then(|| self.map().clone());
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
            self.recorded.get_or_insert_default().push(Recorded::Deletion(deletion.into()));
        }
        result
    }

    /// Records all keys as created, after a swap has brought them into this database.
    pub fn record_arrival(&mut self) {
        if let Some(recorded) = &mut self.recorded {
            let hashes = self.map.iter().map(|(key, _)| key_hash(self.database, &key));
            recorded.extend(hashes.map(Recorded::Creation));
        }
    }
}

#[cfg(test)]
mod tests {
    use std::collections::HashSet;

    use super::*;
    use crate::users::DATABASES;

    #[test]
    fn similar_keys_in_different_databases_have_different_hashes() {
        let mut hashes = HashSet::new();
        for length in 0..20 {
            for (last, database) in
                (0..=255).flat_map(|last| (0..DATABASES).map(move |db| (last, db)))
            {
                let key = [vec![b'k'; length], vec![last]].concat();
                assert!(hashes.insert(key_hash(database, &key)), "two keys share a hash: {key:?}");
            }
        }
    }
}
