//! Hashes and sets. A set is a hash whose values are empty.
//!
//! The index is ordered by a hash of the name, and that hash is the cursor of `HSCAN`. A rank would
//! not work as a cursor, because deletions shift ranks.

use std::collections::BTreeSet;

use smallvec::SmallVec;

use super::packed::{Builder, Entry, Packed};
use super::{Collection, Kind, MAX_UNINDEXED};
use crate::kv::policy::budget;

/// The bytes of the hash in front of a name in the index.
pub(super) const HASH: usize = 4;

/// See [`Collection::index_if_long`].
const MAX_UNINDEXED_BYTES: usize = 1 << 20;

/// The key of an entry, which mostly needs no allocation.
pub(super) type PrefixedName = SmallVec<u8, 96>;

#[inline]
pub(super) fn prefixed<const N: usize>(prefix: [u8; N], name: &[u8]) -> PrefixedName {
    let mut key = SmallVec::from(&prefix[..]);
    key.extend_from_slice_copy(name);
    key
}

#[inline]
pub(super) fn index_key(name: &[u8]) -> PrefixedName {
    prefixed(crc32c::crc32c(name).to_be_bytes(), name)
}

/// A name with its hash. The order is that of the index.
pub(super) type Hashed<'a> = (u32, &'a [u8]);

pub(super) fn hashed(name: &[u8]) -> Hashed<'_> {
    budget::work(30 + name.len() / 4);
    (crc32c::crc32c(name), name)
}

/// Builds an index from fields in its order.
pub(super) fn index_of<'a, V: AsRef<[u8]>>(
    fields: impl Iterator<Item = (Hashed<'a>, V)>,
) -> Packed {
    let mut index = Builder::default();
    let mut key = Vec::new();
    for ((hash, name), value) in fields {
        key.clear();
        key.extend_from_slice(&hash.to_be_bytes());
        key.extend_from_slice(name);
        index.push((&key, value.as_ref()));
    }
    index.finish()
}

/// Builds the index of a collection that has just become large.
pub(super) fn build_index<'a>(fields: impl Iterator<Item = Entry<'a>>) -> Packed {
    let mut fields: Vec<_> = fields.map(|(name, value)| (hashed(name), value)).collect();
    fields.sort_unstable();
    index_of(fields.into_iter())
}

fn without_hash((key, value): Entry<'_>) -> Entry<'_> {
    (&key[HASH..], value)
}

/// The fields that a view does not hide. Unlike a filter, it knows its length if none is hidden,
/// so that a reply is allocated once.
struct Visible<'a, I> {
    stored: I,
    view: Option<&'a Collection>,
}

impl<'a, I: Iterator<Item = Entry<'a>>> Iterator for Visible<'a, I> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        match self.view {
            None => self.stored.next(),
            Some(view) => self.stored.find(|(name, _)| !view.is_hidden(name)),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let (min_len, max_len) = self.stored.size_hint();
        (if self.view.is_some() { 0 } else { min_len }, max_len)
    }
}

impl Collection {
    /// The rank of a field in `items`, and its value.
    fn find_unindexed(&self, name: &[u8]) -> Option<(usize, &[u8])> {
        self.items.position(0, name).map(|(rank, (_, value))| (rank, value))
    }

    /// The rank of a stored field, as [`nth_field`](Self::nth_field) takes it.
    pub(super) fn rank_of(&self, name: &[u8]) -> usize {
        match self.find_unindexed(name) {
            Some((rank, _)) => rank,
            None => self.index.count_below(&index_key(name)),
        }
    }

    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        self.field_by(name, |key| self.index.value_of(key))
    }

    /// Returns a test for membership. It is fastest for names in the order of an index, in which
    /// another large set yields its members.
    pub fn membership(&self) -> impl FnMut(&[u8]) -> bool {
        let mut cursor = self.index.cursor();
        move |name| self.field_by(name, |key| cursor.find(key).1).is_some()
    }

    #[inline]
    fn field_by<'a>(
        &'a self,
        name: &[u8],
        search_index: impl FnOnce(&[u8]) -> Option<&'a [u8]>,
    ) -> Option<&'a [u8]> {
        if self.is_hidden(name) {
            return None;
        }
        if let Some(integers) = self.integers() {
            return integers.contains(name).then_some(b"");
        }
        if self.index.is_empty() {
            return self.find_unindexed(name).map(|(_, value)| value);
        }
        search_index(&index_key(name))
    }

    /// Sets a field and removes its TTL. Returns whether the field is new.
    pub fn set_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.persist_field(name);
        self.update_field(name, value)
    }

    /// As [`set_field`](Self::set_field), but keeps the TTL.
    pub fn update_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.is_changed = true;
        if let Some(is_new) = self.add_integer(name) {
            return is_new;
        }
        if !self.index.is_empty() {
            return self.index.put(&index_key(name), value);
        }

        let old_len = self.items.len();
        let ranks = self.find_unindexed(name).map_or(old_len..old_len, |(rank, _)| rank..rank + 1);
        self.items.splice(ranks, Some((name, value)));
        let is_new = self.items.len() > old_len;

        if self.items.len() > MAX_UNINDEXED {
            self.move_to_index();
        }
        is_new
    }

    pub(super) fn move_to_index(&mut self) {
        self.index = build_index(std::mem::take(&mut self.items).whole());
    }

    /// Gives a changed hash or set its index once it has many bytes, however few fields. Building
    /// the index copies them, which for 128 of the longest would stall the node.
    pub fn index_if_long(&mut self) {
        let has_fields = matches!(self.kind, Kind::Hash | Kind::Set);
        if has_fields && self.is_changed && self.items.bytes() > MAX_UNINDEXED_BYTES {
            self.move_to_index();
        }
    }

    /// Adds a member to a set. Returns whether it is new.
    pub fn add_member(&mut self, member: &[u8]) -> bool {
        self.field(member).is_none() && self.set_field(member, b"")
    }

    /// Returns whether the field existed.
    pub fn remove_field(&mut self, name: &[u8]) -> bool {
        if let Some(existed) = self.remove_integer(name) {
            return existed;
        }

        self.persist_field(name);
        let existed = match self.find_unindexed(name) {
            Some((rank, _)) => {
                self.items.splice(rank..rank + 1, None);
                true
            }
            None => self.index.remove(&index_key(name)),
        };
        self.is_changed |= existed;
        existed
    }

    pub fn fields(&self) -> impl Iterator<Item = Entry<'_>> {
        let unindexed = self.unindexed().iter();
        self.visible(unindexed.chain(self.index.iter().map(without_hash)))
    }

    fn visible<'a, I: Iterator<Item = Entry<'a>>>(&'a self, stored: I) -> Visible<'a, I> {
        let view = (self.count_hidden() > 0).then_some(self);
        Visible { stored, view }
    }

    /// Hidden fields have ranks too; see [`nth_fields`](Self::nth_fields).
    pub fn nth_field(&self, rank: usize) -> Option<Entry<'_>> {
        if self.index.is_empty() {
            return self.unindexed().get(rank);
        }
        self.index.get(rank).map(without_hash)
    }

    /// About `count` entries of the index from a cursor on, and the next cursor; 0 at the end.
    /// `None` without an index.
    pub fn scan_index(
        &self,
        cursor: u64,
        count: usize,
    ) -> Option<(impl Iterator<Item = Entry<'_>>, u64)> {
        let rank_of = |hash: u64| match u32::try_from(hash) {
            Ok(hash) => self.index.count_below(&hash.to_be_bytes()),
            Err(_) => self.index.len(),
        };
        let hash_at = |rank| {
            let hash = self.index.get(rank)?.0.first_chunk()?;
            Some(u64::from(u32::from_be_bytes(*hash)))
        };

        let start = rank_of(cursor);
        // Names with one hash must be in one page.
        let last = hash_at(start.saturating_add(count - 1));
        let end = last.map_or(self.index.len(), |hash| rank_of(hash + 1));
        let page = self.visible(self.index.range(start..end).map(without_hash));
        (!self.index.is_empty()).then(|| (page, hash_at(end).unwrap_or(0)))
    }

    pub(super) fn has_valid_hashes(&self) -> bool {
        let mut keys = self.index.iter().map(|(key, _)| key.split_first_chunk());
        keys.all(|key| key.is_some_and(|(hash, name)| *hash == crc32c::crc32c(name).to_be_bytes()))
    }

    pub(super) fn has_valid_fields(&self) -> bool {
        let mut names = BTreeSet::new();
        self.items.len() <= if self.index.is_empty() { MAX_UNINDEXED } else { 0 }
            && self.items.iter().all(|(name, _)| names.insert(name))
            && self.has_valid_hashes()
    }
}
