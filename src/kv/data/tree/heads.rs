//! An index in each node of a tree, with which a search reads only the key that it finds.
//!
//! Without it, every comparison with a long key follows a pointer, and is likely a cache miss.

use std::hint;
use std::ops::Range;

use super::{Body, CAPACITY, Lookup, Tree, TreeKey};

/// The most keys of one [`Tree::prefetch`].
pub(in crate::kv) const PREFETCHED: usize = 16;

/// The longest prefix that a node stores. Keys that share more have equal heads, and are found by
/// a binary search.
const MAX_PREFIX: usize = if cfg!(test) { 5 } else { 62 };

/// Narrows the search among a node's keys. `()` is the index that does not.
pub(in crate::kv) trait Index: Clone + Default {
    /// The places of the keys that may equal `key`. The earlier keys are below it, and the later
    /// ones above. `None` if the index cannot tell.
    fn candidates(&self, _key: &[u8]) -> Option<Range<usize>> {
        None
    }

    fn rebuild<'a>(&mut self, _count: usize, _key: impl Fn(usize) -> &'a [u8]) {}

    /// Returns false if the index must be rebuilt instead.
    fn insert(&mut self, _place: usize, _key: &[u8]) -> bool {
        true
    }

    fn remove(&mut self, _places: Range<usize>) {}
}

impl Index for () {}

/// A prefix of all the node's keys, and for each key its *head*: the next four bytes, padded with
/// zeros. Keys with different heads have the order of their heads.
#[derive(Clone)]
pub(in crate::kv) struct Heads {
    /// Unused heads are `u32::MAX`, so that a search has a fixed length and can be vectorized.
    heads: [u32; CAPACITY],
    len: u8,
    prefix_len: u8,
    prefix: [u8; MAX_PREFIX],
}

impl Default for Heads {
    fn default() -> Self {
        Self {
            heads: [u32::MAX; _],
            len: 0,
            prefix_len: 0,
            prefix: [0; _],
        }
    }
}

#[inline]
fn head(rest: &[u8]) -> u32 {
    u32::from_be_bytes(
        rest.first_chunk()
            .copied()
            .unwrap_or_else(|| std::array::from_fn(|place| rest.get(place).copied().unwrap_or(0))),
    )
}

impl Heads {
    fn prefix(&self) -> &[u8] {
        &self.prefix[..self.prefix_len.into()]
    }

    /// Reads a word of each cache line, which loads the index into the CPU's cache.
    fn sample(&self) -> usize {
        let heads = self.heads.iter().step_by(16).chain(self.heads.last());
        heads.fold(self.len.into(), |all, head| all ^ *head as usize)
    }
}

impl Index for Heads {
    #[inline]
    fn candidates(&self, key: &[u8]) -> Option<Range<usize>> {
        let len = usize::from(self.len);
        let Some(rest) = key.strip_prefix(self.prefix()) else {
            return Some(if key < self.prefix() { 0..0 } else { len..len });
        };
        let wanted = head(rest);
        let (mut below, mut equal) = (0, 0);
        for head in self.heads {
            below += u32::from(head < wanted);
            equal += u32::from(head == wanted);
        }
        Some(below as usize..len.min((below + equal) as usize))
    }

    fn rebuild<'a>(&mut self, count: usize, key: impl Fn(usize) -> &'a [u8]) {
        *self = Self::default();
        let Some(last) = count.checked_sub(1) else {
            return;
        };
        let pairs = key(0).iter().zip(key(last)).take(MAX_PREFIX);
        let common = pairs.take_while(|(first, last)| first == last).count();
        self.prefix[..common].copy_from_slice(&key(0)[..common]);
        (self.len, self.prefix_len) = (count as u8, common as u8);
        for place in 0..count {
            self.heads[place] = head(&key(place)[common..]);
        }
    }

    fn insert(&mut self, place: usize, key: &[u8]) -> bool {
        let Some(rest) = key.strip_prefix(self.prefix()).filter(|_| self.len > 0) else {
            return false;
        };
        self.heads.copy_within(place..self.len.into(), place + 1);
        self.heads[place] = head(rest);
        self.len += 1;
        true
    }

    fn remove(&mut self, places: Range<usize>) {
        let len = usize::from(self.len);
        self.heads.copy_within(places.end..len, places.start);
        self.heads[len - places.len()..len].fill(u32::MAX);
        self.len -= places.len() as u8;
    }
}

impl<K: TreeKey, V> Tree<K, V, Heads> {
    /// Loads the paths to the first [`PREFETCHED`] of these keys into the CPU's cache, with their
    /// entries. The searches advance together, so their cache misses overlap. `read` returns
    /// anything that depends on the memory to load.
    pub fn prefetch<Q: Lookup<K> + ?Sized>(&self, keys: &[&Q], read: impl Fn(&K, &V) -> usize) {
        let keys = &keys[..keys.len().min(PREFETCHED)];
        let nodes = &mut [&*self.node; PREFETCHED][..keys.len()];
        let (mut places, mut loaded) = ([0; PREFETCHED], 0);
        while matches!(nodes.first().map(|it| &it.body), Some(Body::Branch { .. })) {
            for ((node, key), place) in nodes.iter().zip(keys).zip(&mut places) {
                *place = node.child_of(*key);
            }
            for (node, place) in nodes.iter_mut().zip(places) {
                if let Body::Branch { children, .. } = &node.body {
                    *node = &children[place].node;
                }
            }
            loaded = nodes.iter().fold(loaded, |all, it| all ^ it.index.sample());
        }
        let mut found = [None; PREFETCHED];
        for ((node, key), found) in nodes.iter().zip(keys).zip(&mut found) {
            if let (Body::Leaf(entries), Some(places)) =
                (&node.body, node.index.candidates(key.bytes()))
            {
                *found = entries[places].first();
            }
        }
        let found = found.into_iter().flatten();
        hint::black_box(found.fold(loaded, |all, (key, value)| all ^ read(key, value)));
    }
}
