//! The keys of a node as bytes within it, with their common prefix stored once.
//!
//! A search reads the node and at most one block, instead of following a pointer for each
//! comparison. Copying such a node changes no reference count.

use std::cmp::Ordering;
use std::hint;
use std::ops::Range;

use super::{Body, CAPACITY, Keys, Lookup, Tree, TreeKey};

/// The most keys of one [`Tree::prefetch`].
pub(in crate::kv) const PREFETCHED: usize = 16;

/// The longest prefix that a node stores. Keys that share more have equal heads, and are found by
/// a binary search.
const MAX_PREFIX: usize = if cfg!(test) { 11 } else { 62 };

/// The bytes of a head.
const HEAD: usize = 4;

/// A search finds a group of this many heads, and then its place among them.
const GROUP: usize = CAPACITY.isqrt();
const _: () = assert!(CAPACITY.is_multiple_of(GROUP));

/// A key that is a string of bytes. A short one has at most 255.
pub(in crate::kv) trait Packable: TreeKey {
    /// What a node holds for a long key, whose memory all trees share.
    type Long: Clone + 'static;

    /// The bytes that determine the order. Of a long key, a prefix suffices if it is longer than
    /// any short key, and than a node's prefix with a head.
    fn bytes(&self) -> &[u8];

    fn long(&self) -> Option<Self::Long>;

    /// The short key whose [`bytes`](Self::bytes) are these parts.
    fn from_parts(parts: &[&[u8]]) -> Self;

    fn from_long(long: &Self::Long) -> Self;

    /// How `long` compares with `self`.
    fn compare_long(&self, long: &Self::Long) -> Ordering;
}

/// Each key is the prefix, then its *head* of up to four bytes, then its *tail*.
#[derive(Clone)]
pub(in crate::kv) struct Packed<K: Packable> {
    /// Padded with zeros, so keys with different heads have the order of their heads. Unused heads
    /// are `u32::MAX`, so that a search has a fixed length.
    heads: [u32; CAPACITY],
    /// The bytes of each short key after the prefix, and 0 for a long key.
    lens: [u8; CAPACITY],
    /// A bit for each key.
    is_long: u64,
    len: u8,
    prefix_len: u8,
    prefix: [u8; MAX_PREFIX],
    /// The tails of the short keys, in order.
    tails: Vec<u8>,
    long: Vec<K::Long>,
}

#[inline]
fn head(rest: &[u8]) -> u32 {
    u32::from_be_bytes(
        rest.first_chunk()
            .copied()
            .unwrap_or_else(|| std::array::from_fn(|place| rest.get(place).copied().unwrap_or(0))),
    )
}

#[inline]
fn tail(rest: &[u8]) -> &[u8] {
    rest.get(HEAD..).unwrap_or_default()
}

/// Makes room for `more` items. Doubling would waste up to half of a block.
fn reserve<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        items.reserve_exact(2 * more + items.len() / 8);
    }
}

fn shrink<T>(items: &mut Vec<T>) {
    if items.len() < items.capacity() / 3 * 2 {
        items.shrink_to(items.len() + items.len() / 8);
    }
}

impl<K: Packable> From<Vec<K>> for Packed<K> {
    fn from(keys: Vec<K>) -> Self {
        let ends = keys.first().zip(keys.last());
        let (first, last) =
            ends.map_or((&[][..], &[][..]), |ends| (ends.0.bytes(), ends.1.bytes()));
        let pairs = first.iter().zip(last).take(MAX_PREFIX);
        let common = pairs.take_while(|(first, last)| first == last).count();

        let mut packed = Self {
            heads: [u32::MAX; _],
            lens: [0; _],
            is_long: 0,
            len: keys.len() as u8,
            prefix_len: common as u8,
            prefix: [0; _],
            tails: Vec::new(),
            long: Vec::new(),
        };
        packed.prefix[..common].copy_from_slice(&first[..common]);

        for (place, key) in keys.iter().enumerate() {
            let rest = &key.bytes()[common..];
            packed.heads[place] = head(rest);
            if let Some(long) = key.long() {
                packed.is_long |= 1 << place;
                packed.long.push(long);
            } else {
                packed.lens[place] = rest.len() as u8;
                packed.tails.extend_from_slice(tail(rest));
            }
        }

        // Shrinking in place would keep the allocator's larger block.
        packed.tails = packed.tails.clone();
        packed.long = packed.long.clone();
        packed
    }
}

impl<K: Packable> Packed<K> {
    fn prefix(&self) -> &[u8] {
        &self.prefix[..self.prefix_len.into()]
    }

    /// Where a key's tail is in `tails`.
    #[inline]
    fn tail_of(&self, place: usize) -> Range<usize> {
        if self.tails.is_empty() {
            return 0..0;
        }
        let len = |len: &u8| u16::from(len.saturating_sub(HEAD as u8));
        let start = self.lens[..place].iter().map(len).sum::<u16>();
        start.into()..(start + len(&self.lens[place])).into()
    }

    /// The number of long keys before this place.
    #[inline]
    fn long_before(&self, place: usize) -> usize {
        (self.is_long & !(u64::MAX << place)).count_ones() as usize
    }

    #[inline]
    fn long_at(&self, place: usize) -> Option<&K::Long> {
        (self.is_long >> place & 1 == 1).then(|| &self.long[self.long_before(place)])
    }

    /// The places of the keys that agree with `key` in prefix and head. The earlier keys are below
    /// it, and the later ones above.
    #[inline]
    fn candidates(&self, key: &[u8]) -> Range<usize> {
        let len = usize::from(self.len);
        let Some(rest) = key.strip_prefix(self.prefix()) else {
            return if key < self.prefix() { 0..0 } else { len..len };
        };

        let wanted = head(rest);
        let start = self.count_heads(|head| head < wanted);
        let is_equal = |place: usize| self.heads.get(place) == Some(&wanted);
        let end = match (is_equal(start), is_equal(start + 1)) {
            (false, _) => start,
            (true, false) => start + 1,
            (true, true) => self.count_heads(|head| head <= wanted),
        };
        start..len.min(end)
    }

    /// As `partition_point`, in two steps without a branch. The first reads each cache line once,
    /// so their misses overlap.
    #[inline]
    fn count_heads(&self, is_before: impl Fn(u32) -> bool) -> usize {
        let (groups, _) = self.heads.as_chunks::<GROUP>();
        let earlier = &groups[..groups.len() - 1];
        let group = earlier.iter().filter(|group| is_before(group[GROUP - 1])).count();
        GROUP * group + groups[group].iter().filter(|head| is_before(**head)).count()
    }

    /// As `binary_search`, for the key with these [bytes](Packable::bytes). `compare` tells how a
    /// long key compares with it.
    #[inline]
    pub fn search_by(
        &self,
        key: &[u8],
        compare: impl Fn(&K::Long) -> Ordering,
    ) -> Result<usize, usize> {
        let Range { mut start, mut end } = self.candidates(key);
        while start < end {
            let place = start.midpoint(end);
            let rest = &key[self.prefix_len.into()..];
            let order = match self.long_at(place) {
                Some(long) => compare(long),
                // Padding makes the heads of `a` and `a\0` equal, so the lengths decide.
                None => (&self.tails[self.tail_of(place)], self.lens[place].into())
                    .cmp(&(tail(rest), rest.len())),
            };
            match order {
                Ordering::Less => start = place + 1,
                Ordering::Equal => return Ok(place),
                Ordering::Greater => end = place,
            }
        }
        Err(start)
    }

    /// Reads a word of each cache line, which loads the node into the CPU's cache.
    fn load_into_cache(&self) -> usize {
        let heads = self.heads.iter().step_by(16).chain(self.heads.last());
        let lengths = [self.len, self.lens[0], self.lens[CAPACITY - 1]];
        let words = heads.copied().chain(lengths.map(u32::from));
        words.fold(self.tails.len(), |mixed, word| mixed ^ word as usize)
    }
}

impl<K: Packable> Keys<K> for Packed<K> {
    type Ref<'a> = K;

    #[inline]
    fn at(&self, place: usize) -> K {
        if let Some(long) = self.long_at(place) {
            return K::from_long(long);
        }
        let head = &self.heads[place].to_be_bytes()[..HEAD.min(self.lens[place].into())];
        K::from_parts(&[self.prefix(), head, &self.tails[self.tail_of(place)]])
    }

    #[inline]
    fn search(&self, key: &K) -> Result<usize, usize> {
        self.search_by(key.bytes(), |long| key.compare_long(long))
    }

    fn insert(&mut self, place: usize, key: K) {
        let len = usize::from(self.len);
        let Some(rest) = key.bytes().strip_prefix(self.prefix()).filter(|_| len > 0) else {
            // A first key, or one without the node's prefix, needs a new prefix.
            let mut keys = self.take();
            keys.insert(place, key);
            *self = keys.into();
            return;
        };

        self.heads.copy_within(place..len, place + 1);
        self.lens.copy_within(place..len, place + 1);
        let later = self.is_long & u64::MAX << place;
        self.is_long = self.is_long ^ later | later << 1;
        self.len += 1;
        self.heads[place] = head(rest);
        self.lens[place] = 0;

        if let Some(long) = key.long() {
            self.is_long |= 1 << place;
            reserve(&mut self.long, 1);
            self.long.insert(self.long_before(place), long);
            return;
        }

        let start = self.tail_of(place).start;
        let end = self.tails.len();
        let tail = tail(rest);
        self.lens[place] = rest.len() as u8;
        if !tail.is_empty() {
            reserve(&mut self.tails, tail.len());
            self.tails.extend_from_slice(tail);
            self.tails.copy_within(start..end, start + tail.len());
            self.tails[start..start + tail.len()].copy_from_slice(tail);
        }
    }

    fn remove(&mut self, place: usize) -> K {
        let key = self.at(place);
        let len = usize::from(self.len);
        if self.long_at(place).is_some() {
            self.long.remove(self.long_before(place));
            shrink(&mut self.long);
        } else {
            self.tails.drain(self.tail_of(place));
            shrink(&mut self.tails);
        }

        self.heads.copy_within(place + 1..len, place);
        self.lens.copy_within(place + 1..len, place);
        let later = u64::MAX << place;
        self.is_long = self.is_long & !later | self.is_long >> 1 & later;
        self.heads[len - 1] = u32::MAX;
        self.len -= 1;
        key
    }

    fn take(&mut self) -> Vec<K> {
        let keys = (0..self.len.into()).map(|place| self.at(place)).collect();
        *self = Vec::new().into();
        keys
    }
}

impl<K: Packable + TreeKey<Keys = Packed<K>>, V> Tree<K, V> {
    /// Loads the paths to the first [`PREFETCHED`] of these keys into the CPU's cache, with their
    /// entries. The searches advance together, so their cache misses overlap. `read` returns
    /// anything that depends on the memory to load.
    pub fn prefetch(&self, keys: &[&[u8]], read: impl Fn(Option<&K::Long>, &V) -> usize)
    where
        [u8]: Lookup<K>,
    {
        let keys = &keys[..keys.len().min(PREFETCHED)];
        let nodes = &mut [&*self.node; PREFETCHED][..keys.len()];

        let mut places = [0; PREFETCHED];
        let mut loaded = 0;
        while matches!(nodes.first().map(|node| &node.body), Some(Body::Branch(_))) {
            for ((node, key), place) in nodes.iter().zip(keys).zip(&mut places) {
                *place = node.child_of(*key);
            }
            for (node, place) in nodes.iter_mut().zip(places) {
                if let Body::Branch(children) = &node.body {
                    *node = &children[place].node;
                }
            }
            loaded = nodes.iter().fold(loaded, |mixed, node| mixed ^ node.keys.load_into_cache());
        }

        let mut found = [None; PREFETCHED];
        for ((node, key), found) in nodes.iter().zip(keys).zip(&mut found) {
            if let (Body::Leaf(values), Some(place)) =
                (&node.body, node.keys.candidates(key).next())
            {
                let tail = node.keys.tails[node.keys.tail_of(place)].first();
                *found = Some((tail, node.keys.long_at(place), &values[place]));
            }
        }

        let load = |(tail, long, value): (Option<&u8>, _, _)| {
            tail.map_or(0, |byte| usize::from(*byte)) ^ read(long, value)
        };
        let found = found.into_iter().flatten();
        hint::black_box(found.map(load).fold(loaded, |mixed, word| mixed ^ word));
    }
}
