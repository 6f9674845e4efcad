//! Removes the expired fields of hashes.

use super::Store;
use crate::kv::collection::{Collection, Kind};
use crate::kv::data::key::MapKey;
use crate::machine::At;

const EVENT: &str = "hexpired";

/// This many bytes of a name count as one more field, because removing a field copies its name.
const NAME_BYTES: usize = 1024;

impl Store {
    /// Removes about `left` expired fields, beginning with the hash whose deadline is the earliest.
    pub(super) fn expire_fields(&mut self, at: At, mut left: usize) {
        let now_ms = self.ttl_time(at.time_ms);
        while left > 0
            && let Some(key) = self.due_hash(at)
        {
            left -= 1;
            self.remove_expired(at, &key, |hash| {
                while let Some(name) = hash.first_expired(now_ms).map(<[u8]>::to_vec) {
                    hash.remove_field(&name);
                    left = left.saturating_sub(1 + name.len() / NAME_BYTES);
                    if left == 0 {
                        break;
                    }
                }
            });
        }
    }

    /// The hash with the field that has expired first.
    pub fn due_hash(&self, at: At) -> Option<MapKey> {
        self.details()?.deadlines.due_hash(at.time_ms)
    }

    /// Removes those of the named fields that have expired, or the hash if all its fields have.
    pub fn expire_named<'a>(&mut self, at: At, key: &[u8], names: impl Iterator<Item = &'a [u8]>) {
        let now_ms = self.ttl_time(at.time_ms);
        self.remove_expired(at, key, |hash| {
            for name in names {
                if hash.is_field_expired(name, now_ms) {
                    hash.remove_field(name);
                }
            }
        });
    }

    fn remove_expired(&mut self, at: At, key: &[u8], remove: impl FnOnce(&mut Collection)) {
        let now_ms = self.ttl_time(at.time_ms);
        self.update(at, key, Kind::Hash, EVENT, |hash| {
            if hash.has_expired(now_ms) {
                *hash = Collection::new(Kind::Hash);
                hash.is_changed = true;
            } else {
                remove(hash);
            }
        });
    }

    /// Lists the hashes with TTLs in the index of deadlines, which a snapshot does not hold.
    pub(super) fn index_field_ends(&mut self) {
        let Some(details) = &mut self.details else {
            return;
        };
        for (key, value) in self.map.iter() {
            let first = value.first_field_end();
            details.deadlines.fields_moved(&key, None, first);
        }
    }
}
