//! A persistent ordered map with ranks: a B+ tree whose branches count the entries below them.
//!
//! A clone takes O(1) and shares all nodes; a change copies the shared nodes on its path. Search,
//! [`rank`](Tree::rank) and [`nth`](Tree::nth) take O(log n).
//!
//! Equal contents can have different shapes, as after a restore. No result depends on the shape.

mod builder;
mod heads;
mod journal;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, hint, mem, slice};

pub(in crate::kv) use builder::Builder;
pub(in crate::kv) use heads::{Heads, Index, PREFETCHED};
pub(in crate::kv) use journal::{Journaled, MAX_JOURNAL};

/// The most entries of a leaf, and children of a branch. Tests use small nodes to get deep trees.
const MAX: usize = if cfg!(test) { 8 } else { 63 };

/// A node that shrinks below this is merged with a neighbour.
const MIN: usize = MAX / 3;

/// The capacity of all leaves but the root. With one size, the allocator can reuse every leaf that
/// a snapshot releases.
const CAPACITY: usize = MAX + 1;

/// A full leaf moves entries to a neighbour that has room for this many, instead of splitting. That
/// keeps leaves about 85% full under random inserts, instead of 69%.
const ROOM: usize = if cfg!(test) { 2 } else { 4 };

/// The square root of [`MAX`], roughly.
const STRIDE: usize = if cfg!(test) { 3 } else { 8 };

/// What a tree with keys `K` can be searched by.
pub(in crate::kv) trait Lookup<K> {
    /// A function that tells how a key compares with `self`.
    fn comparator(&self) -> impl Fn(&K) -> Ordering;

    /// For a tree with [`Heads`], the bytes that determine the order.
    fn bytes(&self) -> &[u8] {
        &[]
    }
}

/// A type that can be a tree's key.
pub(in crate::kv) trait TreeKey: Ord + Clone {
    /// See [`Lookup::bytes`].
    fn bytes(&self) -> &[u8] {
        &[]
    }

    /// Reads the memory that the key points to, which loads it into the CPU's cache.
    fn sample(&self) -> usize {
        self.bytes().first().map_or(0, |byte| (*byte).into())
    }
}

impl TreeKey for u32 {}
impl TreeKey for u64 {}
impl TreeKey for usize {}
impl<K: TreeKey> TreeKey for (u64, K) {
    fn sample(&self) -> usize {
        self.1.sample()
    }
}

impl<K: TreeKey> Lookup<K> for K {
    fn comparator(&self) -> impl Fn(&K) -> Ordering {
        move |key| key.cmp(self)
    }

    fn bytes(&self) -> &[u8] {
        TreeKey::bytes(self)
    }
}

/// A map, or a subtree of one. Each node has an [`Index`] `I` of its keys.
pub(in crate::kv) struct Tree<K, V, I = ()> {
    len: usize,
    node: Arc<Node<K, V, I>>,
}

struct Node<K, V, I> {
    body: Body<K, V, I>,
    index: I,
}

enum Body<K, V, I> {
    Leaf(Vec<(K, V)>),
    /// At least two children of equal height. `separators[i]` is above all keys of `children[i]`,
    /// and not above any key of `children[i + 1]`.
    Branch {
        separators: Vec<K>,
        children: Vec<Tree<K, V, I>>,
    },
}

impl<K: TreeKey, V: Clone, I: Clone> Clone for Node<K, V, I> {
    /// Loads the reference counts first. Plain reads let their cache misses overlap, and atomic
    /// increments do not.
    fn clone(&self) -> Self {
        let body = match &self.body {
            Body::Leaf(entries) => {
                hint::black_box(entries.iter().fold(0, |all, it| all ^ it.0.sample()));
                let mut copy = Vec::with_capacity(entries.capacity());
                copy.extend_from_slice(entries);
                Body::Leaf(copy)
            }
            Body::Branch {
                separators,
                children,
            } => {
                let counts = children.iter().map(|it| Arc::strong_count(&it.node));
                let all = separators.iter().map(K::sample).chain(counts);
                hint::black_box(all.fold(0, |all, it| all ^ it));
                Body::Branch {
                    separators: separators.clone(),
                    children: children.clone(),
                }
            }
        };
        let index = self.index.clone();
        Self { body, index }
    }
}

impl<K: TreeKey, V, I: Index> Node<K, V, I> {
    /// The number of entries or separators.
    fn keys(&self) -> usize {
        match &self.body {
            Body::Leaf(entries) => entries.len(),
            Body::Branch { separators, .. } => separators.len(),
        }
    }

    /// The number of entries or separators below `key`, and whether the next one equals it.
    #[inline]
    fn search<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> Result<usize, usize> {
        let candidates = self.index.candidates(key.bytes());
        match &self.body {
            Body::Leaf(entries) => search(entries, candidates, key, |entry| &entry.0),
            Body::Branch { separators, .. } => search(separators, candidates, key, |it| it),
        }
    }

    /// The child that would hold `key`.
    #[inline]
    fn child_of<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> usize {
        self.search(key).map_or_else(|place| place, |it| it + 1)
    }

    fn rebuild_index(&mut self) {
        let count = self.keys();
        self.index.rebuild(count, |place| self.body.key(place));
    }

    /// Adds the keys at these places, which were just inserted, to the index.
    fn index_new(&mut self, mut places: Range<usize>) {
        if !places.all(|place| self.index.insert(place, self.body.key(place))) {
            self.rebuild_index();
        }
    }
}

impl<K: TreeKey, V, I> Body<K, V, I> {
    fn key(&self, place: usize) -> &[u8] {
        match self {
            Self::Leaf(entries) => TreeKey::bytes(&entries[place].0),
            Self::Branch { separators, .. } => TreeKey::bytes(&separators[place]),
        }
    }
}

impl<K, V, I> Clone for Tree<K, V, I> {
    fn clone(&self) -> Self {
        let node = self.node.clone();
        Self { node, ..*self }
    }
}

impl<K: TreeKey, V, I: Index> Default for Tree<K, V, I> {
    fn default() -> Self {
        Self::of(Body::Leaf(Vec::new()))
    }
}

impl<K: TreeKey + fmt::Debug, V: fmt::Debug, I: Index> fmt::Debug for Tree<K, V, I> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K: TreeKey, V, I: Index> Tree<K, V, I> {
    fn of(body: Body<K, V, I>) -> Self {
        let len = match &body {
            Body::Leaf(entries) => entries.len(),
            Body::Branch { children, .. } => children.iter().map(Self::len).sum(),
        };
        let index = I::default();
        let mut node = Node { body, index };
        node.rebuild_index();
        let node = Arc::new(node);
        Self { len, node }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The entries or children of the top node.
    fn width(&self) -> usize {
        match &self.node.body {
            Body::Leaf(entries) => entries.len(),
            Body::Branch { children, .. } => children.len(),
        }
    }

    pub fn get<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        match &self.node.body {
            Body::Leaf(entries) => Some(&entries[self.node.search(key).ok()?].1),
            Body::Branch { children, .. } => children[self.node.child_of(key)].get(key),
        }
    }

    /// The number of keys below `key`.
    pub fn rank<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> usize {
        match &self.node.body {
            Body::Leaf(_) => self.node.search(key).unwrap_or_else(|place| place),
            Body::Branch { children, .. } => {
                let place = self.node.child_of(key);
                let before: usize = children[..place].iter().map(Self::len).sum();
                before + children[place].rank(key)
            }
        }
    }

    /// The entry with `rank` keys below it.
    pub fn nth(&self, mut rank: usize) -> Option<(&K, &V)> {
        match &self.node.body {
            Body::Leaf(entries) => entries.get(rank).map(|(key, value)| (key, value)),
            Body::Branch { children, .. } => {
                let place = child_at(children, &mut rank);
                children.get(place)?.nth(rank)
            }
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V, I> {
        self.iter_from(0)
    }

    /// The entries from this rank on.
    pub fn iter_from(&self, rank: usize) -> Iter<'_, K, V, I> {
        let mut iter = Iter {
            branches: Vec::new(),
            leaf: [].iter(),
        };
        if rank < self.len {
            iter.descend(self, rank);
        }
        iter
    }

    /// The entries from `start` on, and below `end` if there is one.
    pub fn range<'a, Q: Lookup<K> + ?Sized>(
        &'a self,
        start: &Q,
        end: Option<&'a Q>,
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, Q, K, V, I> {
        let entries = self.iter_from(self.rank(start));
        entries.take_while(move |(key, _)| end.is_none_or(|end| end.comparator()(key).is_lt()))
    }
}

impl<K: TreeKey, V: Clone, I: Index> Tree<K, V, I> {
    pub fn get_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        self.entry_mut(key).map(|(_, value)| value)
    }

    /// The caller may replace the key only by an equal one, or the tree's order and index break.
    pub fn entry_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut (K, V)> {
        let found = self.node.search(key);
        match (&self.node.body, found) {
            (Body::Leaf(_), Err(_)) => None,
            _ => match &mut Arc::make_mut(&mut self.node).body {
                Body::Leaf(entries) => entries.get_mut(found.ok()?),
                Body::Branch { children, .. } => {
                    children[found.map_or_else(|place| place, |it| it + 1)].entry_mut(key)
                }
            },
        }
    }

    /// Returns the value that was replaced, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let replaced = self.insert_below(key, value);
        if let Some((separator, right)) = self.split_if_too_wide() {
            *self = Self::of(Body::Branch {
                separators: vec![separator],
                children: vec![self.clone(), right],
            });
        }
        replaced
    }

    /// May leave the top node one too wide.
    fn insert_below(&mut self, key: K, value: V) -> Option<V> {
        let node = Arc::make_mut(&mut self.node);
        let replaced = match (node.search(&key), &mut node.body) {
            (Ok(place), Body::Leaf(entries)) => Some(mem::replace(&mut entries[place].1, value)),
            (Err(place), Body::Leaf(entries)) => {
                if entries.len() == entries.capacity() {
                    let len = entries.len();
                    entries.reserve_exact(len.clamp(1, CAPACITY - len));
                }
                entries.insert(place, (key, value));
                node.index_new(place..place + 1);
                None
            }
            (found, Body::Branch { children, .. }) => {
                let place = found.map_or_else(|place| place, |it| it + 1);
                let replaced = children[place].insert_below(key, value);
                if replaced.is_none() && children[place].width() > MAX {
                    node.share_with_neighbour(place);
                    node.split_child(place);
                }
                replaced
            }
        };
        self.len += usize::from(replaced.is_none());
        replaced
    }

    pub fn remove<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let removed = self.remove_below(key);
        if let Body::Branch { children, .. } = &self.node.body
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        removed
    }

    /// May leave the top node too narrow.
    fn remove_below<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let node = Arc::make_mut(&mut self.node);
        let removed = match (node.search(key), &mut node.body) {
            (found, Body::Leaf(entries)) => {
                let place = found.ok()?;
                let removed = entries.remove(place);
                node.index.remove(place..place + 1);
                // Only the root gets this small.
                if entries.len() < entries.capacity() / 8 {
                    entries.shrink_to_fit();
                }
                removed
            }
            (
                found,
                Body::Branch {
                    separators,
                    children,
                },
            ) => {
                let place = found.map_or_else(|place| place, |it| it + 1);
                let removed = children[place].remove_below(key)?;
                if children[place].width() < MIN {
                    let left = place.saturating_sub(1);
                    let right = children.remove(left + 1);
                    children[left].merge(separators.remove(left), right);
                    node.index.remove(left..left + 1);
                    node.split_child(left);
                }
                removed
            }
        };
        self.len -= 1;
        Some(removed)
    }

    /// Moves the upper half of a node that is too wide into a new one, and returns that with its
    /// separator.
    fn split_if_too_wide(&mut self) -> Option<(K, Self)> {
        if self.width() <= MAX {
            return None;
        }
        let half = self.width() / 2;
        let node = Arc::make_mut(&mut self.node);
        let (separator, right) = match &mut node.body {
            Body::Leaf(entries) => {
                let mut upper = Vec::with_capacity(CAPACITY);
                upper.extend(entries.drain(half..));
                entries.shrink_to(CAPACITY);
                (upper[0].0.clone(), Body::Leaf(upper))
            }
            Body::Branch {
                separators,
                children,
            } => {
                let right = Body::Branch {
                    separators: separators.split_off(half),
                    children: children.split_off(half),
                };
                (separators.remove(half - 1), right)
            }
        };
        node.rebuild_index();
        let right = Self::of(right);
        self.len -= right.len;
        Some((separator, right))
    }

    /// Appends the right neighbour. If that makes the node too wide, its split rebuilds the index.
    fn merge(&mut self, separator: K, right: Self) {
        self.len += right.len;
        let node = Arc::make_mut(&mut self.node);
        match (&mut node.body, Arc::unwrap_or_clone(right.node).body) {
            (Body::Leaf(entries), Body::Leaf(more)) => {
                entries.reserve_exact(more.len());
                entries.extend(more);
            }
            (
                Body::Branch {
                    separators,
                    children,
                },
                Body::Branch {
                    separators: more_separators,
                    children: more_children,
                },
            ) => {
                separators.push(separator);
                separators.extend(more_separators);
                children.extend(more_children);
            }
            _ => unreachable!("neighbours have equal height"),
        }
        if node.keys() <= MAX {
            node.rebuild_index();
        }
    }

    /// Moves the leaf that holds `rank` to new memory, and the branches that begin with that leaf.
    /// `visit` gets their entries, and their separators without a value. Returns the rank of the
    /// next leaf. Shared nodes are skipped, because moving one would only duplicate it.
    pub fn reallocate(
        &mut self,
        rank: usize,
        visit: &mut impl FnMut(&mut K, Option<&mut V>),
    ) -> usize {
        let Some(node) = Arc::get_mut(&mut self.node).filter(|_| rank < self.len) else {
            return self.len;
        };
        let next = match &mut node.body {
            Body::Leaf(entries) => {
                reallocate(entries);
                for (key, value) in entries {
                    visit(key, Some(value));
                }
                self.len
            }
            Body::Branch {
                separators,
                children,
            } => {
                let mut inner = rank;
                let place = child_at(children, &mut inner);
                let next = rank - inner + children[place].reallocate(inner, visit);
                if rank > 0 {
                    return next;
                }
                reallocate(separators);
                reallocate(children);
                separators.iter_mut().for_each(|key| visit(key, None));
                next
            }
        };
        let body = mem::replace(&mut node.body, Body::Leaf(Vec::new()));
        let index = node.index.clone();
        self.node = Arc::new(Node { body, index });
        next
    }
}

impl<K: TreeKey, V: Clone, I: Index> Node<K, V, I> {
    /// Evens out a leaf that is too wide with its emptier neighbour, if that has room.
    fn share_with_neighbour(&mut self, place: usize) {
        let Body::Branch {
            separators,
            children,
        } = &mut self.body
        else {
            return;
        };
        let neighbours = [place.wrapping_sub(1), place + 1].into_iter();
        let with_room =
            neighbours.filter(|it| children.get(*it).is_some_and(|it| it.len + ROOM <= MAX));
        let other = with_room.min_by_key(|it| children[*it].len);
        let Some(other) = other.filter(|_| matches!(children[place].node.body, Body::Leaf(_)))
        else {
            return;
        };
        let first = place.min(other);
        let [left, right, ..] = &mut children[first..] else {
            unreachable!("both are children");
        };
        let (before, all) = (left.len, left.len + right.len);
        let half = all / 2;
        (left.len, right.len) = (half, all - half);
        let left = Arc::make_mut(&mut left.node);
        let right = Arc::make_mut(&mut right.node);
        let (Body::Leaf(lower), Body::Leaf(upper)) = (&mut left.body, &mut right.body) else {
            unreachable!("neighbours have equal height");
        };
        if half > before {
            lower.extend(upper.drain(..half - before));
            separators[first] = upper[0].0.clone();
            right.index.remove(0..half - before);
            left.index_new(before..half);
        } else {
            upper.splice(..0, lower.drain(half..));
            separators[first] = upper[0].0.clone();
            left.index.remove(half..before);
            right.index_new(0..before - half);
        }
        self.index.remove(first..first + 1);
        self.index_new(first..first + 1);
    }

    fn split_child(&mut self, place: usize) {
        if let Body::Branch {
            separators,
            children,
        } = &mut self.body
            && let Some((separator, right)) = children[place].split_if_too_wide()
        {
            separators.insert(place, separator);
            children.insert(place + 1, right);
            self.index_new(place..place + 1);
        }
    }
}

fn reallocate<T>(items: &mut Vec<T>) {
    let mut moved = Vec::with_capacity(items.capacity());
    moved.append(items);
    *items = moved;
}

/// As `binary_search`. An index has already ruled out all but its `candidates`.
#[inline]
fn search<T, K, Q: Lookup<K> + ?Sized>(
    items: &[T],
    candidates: Option<Range<usize>>,
    key: &Q,
    key_of: impl Fn(&T) -> &K,
) -> Result<usize, usize> {
    let compare = key.comparator();
    let compare = |item: &T| compare(key_of(item));
    if let Some(Range { start, end }) = candidates {
        let found = items[start..end].binary_search_by(compare);
        return found.map(|it| start + it).map_err(|it| start + it);
    }
    let place = count_while(items, |item| compare(item).is_lt());
    match items.get(place) {
        Some(item) if compare(item).is_eq() => Ok(place),
        _ => Err(place),
    }
}

/// As `partition_point`, in two passes whose loads do not depend on each other. A binary search
/// would wait for one cache miss after the other.
fn count_while<T>(items: &[T], holds: impl Fn(&T) -> bool) -> usize {
    let groups = items.chunks_exact(STRIDE);
    let start = STRIDE * groups.filter(|group| holds(&group[STRIDE - 1])).count();
    let group = items[start..].iter().take(STRIDE - 1);
    start + group.filter(|item| holds(item)).count()
}

/// The child that holds `rank`, which becomes the rank within that child.
fn child_at<K, V, I>(children: &[Tree<K, V, I>], rank: &mut usize) -> usize {
    let mut place = 0;
    while let Some(rest) = children.get(place).and_then(|it| rank.checked_sub(it.len)) {
        (*rank, place) = (rest, place + 1);
    }
    place
}

/// Entries in ascending order.
pub(in crate::kv) struct Iter<'a, K, V, I> {
    /// The children still to visit at each level, from the root down.
    branches: Vec<slice::Iter<'a, Tree<K, V, I>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V, I> Iter<'a, K, V, I> {
    fn descend(&mut self, tree: &'a Tree<K, V, I>, mut rank: usize) {
        match &tree.node.body {
            Body::Leaf(entries) => self.leaf = entries[rank..].iter(),
            Body::Branch { children, .. } => {
                let place = child_at(children, &mut rank);
                self.branches.push(children[place + 1..].iter());
                self.descend(&children[place], rank);
            }
        }
    }
}

impl<'a, K, V, I> Iterator for Iter<'a, K, V, I> {
    type Item = (&'a K, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some((key, value)) = self.leaf.next() {
                return Some((key, value));
            }
            match self.branches.last_mut()?.next() {
                Some(child) => self.descend(child, 0),
                None => drop(self.branches.pop()),
            }
        }
    }
}

#[cfg(test)]
mod tests;
