//! The values, the children or the whole keys of a node.

use std::cmp::Ordering;
use std::mem;
use std::ops::{Deref, DerefMut};

use super::{CAPACITY, Keys, MAX, MIN, TreeKey};

/// The square root of [`MAX`], roughly.
const STRIDE: usize = MAX.isqrt() + 1;

/// A node with fewer items than this gets room for only half of [`CAPACITY`]. Otherwise deletions
/// could leave a key with twice the memory that the quota charges for it.
const SPARSE: usize = CAPACITY / 2 - CAPACITY / 16;

/// A vector with room for [`CAPACITY`] items or half as many, or for fewer in a narrow root. With
/// so few sizes, the allocator can reuse every node that a snapshot releases.
pub(in crate::kv) struct Items<T>(Vec<T>);

impl<T> From<Vec<T>> for Items<T> {
    /// Always moves the items to new memory, on which defragmentation relies.
    fn from(mut items: Vec<T>) -> Self {
        let len = items.len();
        let mut moved = Vec::with_capacity(match len {
            ..MIN => len,
            MIN..SPARSE => CAPACITY / 2,
            _ => CAPACITY,
        });
        moved.append(&mut items);
        Self(moved)
    }
}

impl<T: Clone> Clone for Items<T> {
    fn clone(&self) -> Self {
        let mut copy = Vec::with_capacity(self.0.capacity());
        copy.extend_from_slice(self);
        Self(copy)
    }
}

impl<T> Deref for Items<T> {
    type Target = [T];

    fn deref(&self) -> &[T] {
        &self.0
    }
}

impl<T> DerefMut for Items<T> {
    fn deref_mut(&mut self) -> &mut [T] {
        &mut self.0
    }
}

impl<T> Items<T> {
    pub(super) fn add(&mut self, place: usize, item: T) {
        let len = self.len();
        if len == self.0.capacity() {
            self.0.reserve_exact(len.clamp(1, CAPACITY - len));
        }
        self.0.insert(place, item);
    }

    pub(super) fn delete(&mut self, place: usize) -> T {
        let item = self.0.remove(place);
        let len = self.len();
        let capacity = self.0.capacity();
        // Only the root gets as small as an eighth.
        if size_of::<T>() > 0
            && (len < capacity / 8 || len + 1 == SPARSE && capacity > CAPACITY / 2)
        {
            *self = self.take_all().into();
        }
        item
    }

    pub(super) fn take_all(&mut self) -> Vec<T> {
        mem::take(&mut self.0)
    }

    #[cfg(test)]
    pub(super) fn capacity(&self) -> usize {
        self.0.capacity()
    }

    /// As `binary_search_by`, in two passes whose loads do not depend on each other. A binary
    /// search would wait for one cache miss after the other.
    #[inline]
    pub fn search_by(&self, compare: impl Fn(&T) -> Ordering) -> Result<usize, usize> {
        let is_below = |item| compare(item).is_lt();
        let groups = self.as_chunks::<STRIDE>().0.iter();
        let start = STRIDE * groups.filter(|group| is_below(&group[STRIDE - 1])).count();
        let group = self[start..].iter().take(STRIDE - 1);
        let place = start + group.filter(|item| is_below(item)).count();
        match self.get(place) {
            Some(item) if compare(item).is_eq() => Ok(place),
            _ => Err(place),
        }
    }
}

impl<K: Ord + Clone + 'static> Keys<K> for Items<K> {
    type Ref<'a> = &'a K;

    fn at(&self, place: usize) -> &K {
        &self[place]
    }

    #[inline]
    fn search(&self, key: &K) -> Result<usize, usize> {
        self.search_by(|other| other.cmp(key))
    }

    fn insert(&mut self, place: usize, key: K) {
        self.add(place, key);
    }

    fn remove(&mut self, place: usize) -> K {
        self.delete(place)
    }

    fn take(&mut self) -> Vec<K> {
        self.take_all()
    }
}

impl TreeKey for u32 {
    type Keys = Items<Self>;
}

impl TreeKey for u64 {
    type Keys = Items<Self>;
}

impl TreeKey for usize {
    type Keys = Items<Self>;
}

impl TreeKey for (u64, u64) {
    type Keys = Items<Self>;
}
