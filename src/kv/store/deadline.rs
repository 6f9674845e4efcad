//! An entry of an index of deadlines: a time and a key, in the order of both.

use std::cmp::Ordering;

use triomphe::Arc;

use crate::kv::data::key::{KeyOf, MAX_PACKED, MapKey};
use crate::kv::data::tree::{Packable, Packed, TreeKey};

const TIME: usize = size_of::<u64>();

#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Deadline {
    /// The time in big-endian order, then the key. A long key is cut one byte after the longest
    /// short one, so it never equals a short one here.
    start: KeyOf<{ TIME + MAX_PACKED + 1 }>,
    /// A long key, in the memory that the map has it in.
    long: Option<Arc<[u8]>>,
}

impl Deadline {
    #[inline]
    pub fn new(end: u64, key: &MapKey) -> Self {
        let start = &key[..key.len().min(MAX_PACKED + 1)];
        Self { start: KeyOf::concat(&[&end.to_be_bytes(), start]), long: key.long() }
    }

    pub fn end(&self) -> u64 {
        u64::from_be_bytes(*self.start.first_chunk().expect("it begins with the time"))
    }

    pub fn key(&self) -> MapKey {
        self.long.as_ref().map_or_else(|| MapKey::new(&self.start[TIME..]), MapKey::from_long)
    }

    /// Moves a long key to new memory.
    pub fn reallocate(&mut self) {
        self.long = self.long.as_deref().map(Arc::from);
    }
}

impl TreeKey for Deadline {
    type Keys = Packed<Self>;
}

impl Packable for Deadline {
    type Long = (u64, Arc<[u8]>);

    #[inline]
    fn bytes(&self) -> &[u8] {
        &self.start
    }

    fn long(&self) -> Option<Self::Long> {
        self.long.clone().map(|key| (self.end(), key))
    }

    #[inline]
    fn from_parts(parts: &[&[u8]]) -> Self {
        let start = KeyOf::concat(parts);
        Self { start, long: None }
    }

    fn from_long((end, key): &Self::Long) -> Self {
        Self::new(*end, &MapKey::from_long(key))
    }

    fn compare_long(&self, (end, key): &Self::Long) -> Ordering {
        let own = self.long.as_deref().unwrap_or(&self.start[TIME..]);
        (*end, &key[..]).cmp(&(self.end(), own))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::kv::data::tree::Tree;

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(48))]

        #[test]
        fn an_index_has_the_order_of_times_and_keys(
            changes in vec((
                prop::sample::select(vec![0, 255, 256, u64::MAX]),
                prop::sample::select(vec![0, 3, MAX_PACKED - 1, MAX_PACKED + 1]),
                vec(0..2_u8, 0..4),
            ), 0..600),
        ) {
            let (mut index, mut model) = (Tree::default(), BTreeSet::new());
            for (end, len, rest) in changes {
                let key = [vec![0; len], rest].concat();
                let deadline = Deadline::new(end, &MapKey::new(&key));
                let was_there = index.remove(&deadline).is_some();
                assert_eq!(was_there, model.remove(&(end, key.clone())));
                if !was_there {
                    index.insert(deadline, ());
                    model.insert((end, key));
                }
            }
            assert!(index.iter().map(|(it, ())| (it.end(), it.key().to_vec())).eq(model));
        }
    }
}
