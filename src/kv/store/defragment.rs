//! Moves a database's data to new memory, a little at a time. That changes no replicated state.
//!
//! An allocator's page serves one size, and is freed only when all its blocks are. So after many
//! deletions, a few survivors keep all those pages. Moving the survivors fills some pages and
//! empties the others.
//!
//! Shared memory is never moved, because its other holders would keep the original. The reference
//! count of a value shows that. A long key is also held by the store's own indexes, so long keys
//! move only while no copy of the store exists.

use super::Store;
use crate::kv::data::key::MapKey;
use crate::kv::data::value::Value;

/// A larger value is moved in steps of its own, so that a leaf's step stays short.
const MAX_WITH_LEAF: usize = 8 << 10;

/// How far a pass has come. Writes shift the ranks, so a pass may miss or repeat a few keys.
#[derive(Clone, Default)]
pub(in crate::kv) struct Cursor {
    /// The rank of the next key.
    rank: usize,
    /// The keys of large values that are left from the last leaf, each with its next piece.
    large: Vec<(MapKey, usize)>,
    /// The next rank in the index of TTLs, once all keys were moved.
    index_rank: Option<usize>,
}

impl Store {
    /// Takes one short step. Returns false if it was the last.
    pub fn defragment(&mut self, cursor: &mut Cursor, has_copy: bool) -> bool {
        if let Some((key, piece)) = cursor.large.pop() {
            let value = self.map.tree_mut().get_mut(&key);
            let next = value.and_then(|value| value.reallocate(piece));
            cursor.large.extend(next.map(|next| (key, next)));
            return true;
        }

        if cursor.index_rank.is_none() && cursor.rank < self.len() {
            cursor.rank = self.reallocate_leaf(cursor, has_copy);
            return true;
        }

        if has_copy {
            return false;
        }
        let rank = cursor.index_rank.unwrap_or(0);
        cursor.index_rank =
            self.details.as_mut().and_then(|details| details.deadlines.reallocate(rank));
        cursor.index_rank.is_some()
    }

    /// Returns the rank of the next leaf.
    fn reallocate_leaf(&mut self, cursor: &mut Cursor, has_copy: bool) -> usize {
        let large = &mut cursor.large;
        let mut visit = |key: &mut MapKey, value: Option<&mut Value>| {
            if !has_copy {
                key.reallocate();
            }
            let Some(value) = value else {
                return;
            };
            if !has_copy && let Some(details) = &mut self.details {
                details.deadlines.share_key(key, value.until(), value.first_field_end());
            }

            let mut piece = Some(0);
            if value.size() > MAX_WITH_LEAF {
                large.extend(piece.take().map(|piece| (key.clone(), piece)));
            }
            while let Some(from) = piece {
                piece = value.reallocate(from);
            }
        };

        self.map.tree_mut().reallocate(cursor.rank, &mut visit)
    }
}
