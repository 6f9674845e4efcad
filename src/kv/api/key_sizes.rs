//! The paged query behind `kvcli du`: what the keys with a prefix count against the quota.
//!
//! A *group* is the keys that are equal up to the first `/` or `:` after the prefix. They are
//! adjacent, so only the first and the last group of a page can continue on another page. A page
//! therefore omits all but the largest of its other groups, and the merged ranking is still exact.
//!
//! The query is never logged, so it needs no cluster version. An older node refuses it.

use std::ops::AddAssign;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::administration::PREFIX;

/// Precedes an encoded [`SizesQuery`]. The reply's value is an encoded [`SizesPage`].
pub(crate) const SIZES_QUERY: &[u8] = &[PREFIX, 4];

/// May follow the query. The page is then followed by a list with [`Size::without_ttl`] of each of
/// its [sizes](SizesPage::sizes). Release 0.11.0 refuses such a query.
pub(crate) const WITH_TTLS: u8 = 1;

/// How many bytes of a name after the prefix are searched for a separator, and returned.
pub(crate) const MAX_NAME: usize = 1024;

/// Covers only the keys that the user may read, and is denied if there can be none.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct SizesQuery {
    /// `None` for all databases.
    pub database: Option<u8>,
    pub prefix: Bytes,
    /// How many groups and how many keys are ranked, up to [`Self::MAX_LIMIT`].
    pub limit: u16,
    /// The most keys that a page covers. The node has its own limit too.
    pub page_keys: u32,
    /// The [`next`](SizesPage::next) of the previous page, or the default.
    pub from: SizesCursor,
}

impl SizesQuery {
    pub const MAX_LIMIT: u16 = 100;
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct SizesCursor {
    pub database: u8,
    pub key: Bytes,
}

/// Consecutive keys of one database. Names omit the query's prefix.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct SizesPage {
    pub database: u8,
    pub total: Size,
    /// The keys without a separator.
    pub ungrouped: Size,
    /// The first group, the largest of those in between, and the last one.
    pub groups: Vec<(Bytes, Size)>,
    pub omitted_groups: u64,
    /// Largest first.
    pub largest_keys: Vec<KeySize>,
    /// Whether the user's permissions cover only a part of the query.
    pub is_partial: bool,
    /// The usage of the whole store, for administrators.
    pub used_bytes: Option<u64>,
    pub next: Option<SizesCursor>,
}

impl SizesPage {
    pub fn sizes(&mut self) -> impl Iterator<Item = &mut Size> {
        let groups = self.groups.iter_mut().map(|(_, size)| size);
        [&mut self.total, &mut self.ungrouped].into_iter().chain(groups)
    }
}

/// A number of keys, and what they count against the quota.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Size {
    pub keys: u64,
    pub bytes: u64,
    /// How many of the keys have neither a TTL nor a lease.
    #[serde(skip)]
    pub without_ttl: u64,
}

impl AddAssign for Size {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.without_ttl += other.without_ttl;
    }
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct KeySize {
    pub database: u8,
    pub name: Bytes,
    /// Whether `name` is only the first [`MAX_NAME`] bytes.
    pub is_cut: bool,
    /// The reply to `TYPE`.
    pub kind: String,
    /// The bytes of a string, or the elements of a collection.
    pub length: u64,
    pub bytes: u64,
}

/// Adds an item of this many `bytes` to a list of the `limit` largest, if it belongs there. Of
/// equal items, the earlier one ranks higher.
pub(crate) fn rank<T>(
    largest: &mut Vec<T>,
    limit: u16,
    bytes_of: impl Fn(&T) -> u64,
    bytes: u64,
    item: impl FnOnce() -> T,
) {
    let limit = usize::from(limit);
    if largest.len() < limit || largest.last().is_some_and(|last| bytes_of(last) < bytes) {
        let place = largest.partition_point(|other| bytes_of(other) >= bytes);
        largest.insert(place, item());
        largest.truncate(limit);
    }
}
