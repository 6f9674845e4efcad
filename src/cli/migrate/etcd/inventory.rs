//! The keys that `--follow` has read from etcd, with hashes in place of their values.
//!
//! Each side is compared with this inventory, so neither needs to stand still meanwhile. It also
//! tells a second copy which keys to write, and which ones it may delete.

use std::collections::BTreeMap;
use std::collections::btree_map::Range;
use std::ops::Bound::{Excluded, Included, Unbounded};

use bytes::Bytes;
use xxhash_rust::xxh3::xxh3_64;

use super::server::KeyValue;

pub type Inventory = BTreeMap<Bytes, Summary>;

#[derive(Clone, Copy, PartialEq, Eq)]
pub struct Summary {
    /// 0 for a value that is too large to read.
    value_hash: u64,
    pub created: u64,
    modified: u64,
    version: u64,
    pub lease: i64,
}

impl Summary {
    pub fn of(found: &KeyValue) -> Self {
        Self {
            value_hash: found.value.as_deref().map_or(0, xxh3_64),
            created: found.created,
            modified: found.modified,
            version: found.version,
            lease: found.lease,
        }
    }

    pub fn has_value(&self, value: &[u8]) -> bool {
        self.value_hash == xxh3_64(value)
    }
}

/// The keys that a page covers: from its `start` to the start of the `next` page, if there is one.
pub fn between(
    inventory: &Inventory,
    start: Bytes,
    next: Option<Bytes>,
) -> Range<'_, Bytes, Summary> {
    inventory.range::<Bytes, _>((Included(start), next.map_or(Unbounded, Excluded)))
}
