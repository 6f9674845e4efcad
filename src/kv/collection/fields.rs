//! Hashes and sets. A set is a hash whose values are empty.
//!
//! The index is ordered by a hash of the name, and that hash is the cursor of `HSCAN`. A rank would
//! not work as a cursor, because deletions shift ranks.

use std::collections::BTreeSet;

use super::packed::{Entry, Packed};
use super::{Collection, MAX_UNINDEXED};

/// The bytes of the hash in front of a name in the index.
const HASH: usize = 4;

pub(super) fn index_key(name: &[u8]) -> Vec<u8> {
    [&crc32c::crc32c(name).to_be_bytes()[..], name].concat()
}

pub(super) fn build_index<'a>(fields: impl Iterator<Item = Entry<'a>>) -> Packed {
    let mut fields: Vec<_> = fields
        .map(|(name, value)| (index_key(name), value))
        .collect();
    fields.sort_unstable();
    fields
        .iter()
        .map(|(key, value)| (&key[..], *value))
        .collect()
}

fn without_hash((key, value): Entry<'_>) -> Entry<'_> {
    (&key[HASH..], value)
}

impl Collection {
    /// The rank of a field in `items`, and its value.
    fn find_unindexed(&self, name: &[u8]) -> Option<(usize, &[u8])> {
        let mut fields = self.items.iter().enumerate();
        fields.find_map(|(rank, (other, value))| (other == name).then_some((rank, value)))
    }

    pub fn field(&self, name: &[u8]) -> Option<&[u8]> {
        if self.index.is_empty() {
            return self.find_unindexed(name).map(|(_, value)| value);
        }
        self.index.find(&index_key(name)).1
    }

    /// Returns whether the field is new.
    pub fn set_field(&mut self, name: &[u8], value: &[u8]) -> bool {
        self.is_changed = true;
        if !self.index.is_empty() {
            return self.index.put(&index_key(name), value);
        }
        let end = self.items.len();
        let ranks = self
            .find_unindexed(name)
            .map_or(end..end, |(rank, _)| rank..rank + 1);
        self.items.splice(ranks, Some((name, value)));
        let is_new = self.items.len() > end;
        if self.items.len() > MAX_UNINDEXED {
            self.index = build_index(std::mem::take(&mut self.items).iter());
        }
        is_new
    }

    /// Adds a member to a set. Returns whether it is new.
    pub fn add_member(&mut self, member: &[u8]) -> bool {
        self.field(member).is_none() && self.set_field(member, b"")
    }

    /// Returns whether the field existed.
    pub fn remove_field(&mut self, name: &[u8]) -> bool {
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
        self.items.iter().chain(self.index.iter().map(without_hash))
    }

    pub fn nth_field(&self, rank: usize) -> Option<Entry<'_>> {
        self.items
            .get(rank)
            .or_else(|| self.index.get(rank).map(without_hash))
    }

    /// About `count` entries of the index from a cursor on, and the next cursor; 0 at the end.
    /// `None` without an index.
    pub fn scan_index(
        &self,
        cursor: u64,
        count: usize,
    ) -> Option<(impl Iterator<Item = Entry<'_>>, u64)> {
        let rank_of = |hash: u64| match u32::try_from(hash) {
            Ok(hash) => self.index.find(&hash.to_be_bytes()).0,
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
        let page = self.index.range(start..end).map(without_hash);
        (!self.index.is_empty()).then(|| (page, hash_at(end).unwrap_or(0)))
    }

    pub(super) fn has_valid_hashes(&self) -> bool {
        let mut keys = self.index.iter().map(|(key, _)| key.split_first_chunk());
        keys.all(|key| key.is_some_and(|(hash, name)| *hash == crc32c::crc32c(name).to_be_bytes()))
    }

    pub(super) fn has_valid_fields(&self) -> bool {
        let mut names = BTreeSet::new();
        self.items.len()
            <= if self.index.is_empty() {
                MAX_UNINDEXED
            } else {
                0
            }
            && self.items.iter().all(|(name, _)| names.insert(name))
            && self.has_valid_hashes()
    }
}
