//! Finds the watches on a key.
//!
//! Watches on the same keys form a group. A range is filed under the prefix that all its keys
//! share, so a change is compared only with the ranges under its own prefixes.

use std::collections::{BTreeMap, BTreeSet};

use bytes::Bytes;

use super::Id;
use crate::kv::etcd::request::Keys;
use crate::users::{at_prefixes, prefix_end};

/// Never empty, so its first member identifies it.
pub(super) type Group = BTreeSet<Id>;

/// A range's start, and its exclusive end if it has one.
type Bounds = (Bytes, Option<Bytes>);

#[derive(Default)]
pub(super) struct Index {
    keys: BTreeMap<Bytes, Group>,
    ranges: BTreeMap<Bytes, BTreeMap<Bounds, Group>>,
}

impl Index {
    pub fn is_empty(&self) -> bool {
        self.keys.is_empty() && self.ranges.is_empty()
    }

    pub fn insert(&mut self, keys: &Keys, id: Id) {
        let group = if keys.is_one() {
            self.keys.entry(keys.key.clone()).or_default()
        } else {
            let ranges = self.ranges.entry(shared_prefix(keys)).or_default();
            ranges.entry(bounds(keys)).or_default()
        };
        group.insert(id);
    }

    pub fn remove(&mut self, keys: &Keys, id: Id) {
        if keys.is_one() {
            return leave(&mut self.keys, &keys.key, id);
        }
        let prefix = shared_prefix(keys);
        if let Some(ranges) = self.ranges.get_mut(&prefix) {
            leave(ranges, &bounds(keys), id);
            if ranges.is_empty() {
                self.ranges.remove(&prefix);
            }
        }
    }

    /// Calls `found` with each group that watches the key. Returns how many it has compared.
    pub fn find<'a>(&'a self, key: &[u8], mut found: impl FnMut(&'a Group)) -> usize {
        let mut compared = 1;
        self.keys.get(key).into_iter().for_each(&mut found);
        for (_, ranges) in at_prefixes(&self.ranges, key) {
            for ((_, end), group) in ranges.iter().take_while(|((start, _), _)| **start <= *key) {
                compared += 1;
                if end.as_ref().is_none_or(|end| *key < **end) {
                    found(group);
                }
            }
        }
        compared
    }
}

fn leave<K: Ord>(groups: &mut BTreeMap<K, Group>, key: &K, id: Id) {
    if let Some(group) = groups.get_mut(key) {
        group.remove(&id);
        if group.is_empty() {
            groups.remove(key);
        }
    }
}

fn bounds(keys: &Keys) -> Bounds {
    let end = keys.upper_bound().map(|_| keys.end.clone());
    (keys.key.clone(), end)
}

fn shared_prefix(keys: &Keys) -> Bytes {
    if prefix_end(&keys.key).as_deref() == keys.upper_bound() {
        return keys.key.clone();
    }
    let pairs = keys.key.iter().zip(keys.upper_bound().unwrap_or_default());
    keys.key.slice(..pairs.take_while(|(a, b)| a == b).count())
}
