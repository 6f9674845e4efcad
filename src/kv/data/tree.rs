//! A persistent ordered map with ranks: a B+ tree whose branches count the entries below them.
//!
//! A clone takes O(1) and shares all nodes; a change copies the shared nodes on its path. Search,
//! [`rank`](Tree::rank) and [`nth`](Tree::nth) take O(log n).
//!
//! Equal contents can have different shapes, as after a restore. No result depends on the shape.

use std::cmp::Ordering;
use std::sync::Arc;
use std::{fmt, hint, mem, slice};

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

/// The most keys of one [`Tree::prefetch`].
pub(in crate::kv) const PREFETCHED: usize = 16;

/// The square root of [`MAX`], roughly.
const STRIDE: usize = if cfg!(test) { 3 } else { 8 };

/// What a tree with keys `K` can be searched by.
pub(in crate::kv) trait Lookup<K> {
    /// A function that tells how a key compares with `self`.
    fn comparator(&self) -> impl Fn(&K) -> Ordering;
}

impl<K: Ord> Lookup<K> for K {
    fn comparator(&self) -> impl Fn(&K) -> Ordering {
        move |key| key.cmp(self)
    }
}

/// A map, or a subtree of one.
pub(in crate::kv) struct Tree<K, V> {
    len: usize,
    node: Arc<Node<K, V>>,
}

enum Node<K, V> {
    Leaf(Vec<(K, V)>),
    /// At least two children of equal height. `separators[i]` is above all keys of `children[i]`,
    /// and not above any key of `children[i + 1]`.
    Branch {
        separators: Vec<K>,
        children: Vec<Tree<K, V>>,
    },
}

impl<K: Clone, V: Clone> Clone for Node<K, V> {
    fn clone(&self) -> Self {
        match self {
            Self::Leaf(entries) => {
                let mut copy = Vec::with_capacity(entries.capacity());
                copy.extend_from_slice(entries);
                Self::Leaf(copy)
            }
            Self::Branch {
                separators,
                children,
            } => Self::Branch {
                separators: separators.clone(),
                children: children.clone(),
            },
        }
    }
}

impl<K, V> Clone for Tree<K, V> {
    fn clone(&self) -> Self {
        let node = self.node.clone();
        Self { node, ..*self }
    }
}

impl<K, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self::of(Node::Leaf(Vec::new()))
    }
}

impl<K: fmt::Debug, V: fmt::Debug> fmt::Debug for Tree<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_map().entries(self.iter()).finish()
    }
}

impl<K, V> Tree<K, V> {
    fn of(node: Node<K, V>) -> Self {
        let len = match &node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch { children, .. } => children.iter().map(Self::len).sum(),
        };
        let node = Arc::new(node);
        Self { len, node }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The entries or children of the top node.
    fn width(&self) -> usize {
        match &*self.node {
            Node::Leaf(entries) => entries.len(),
            Node::Branch { children, .. } => children.len(),
        }
    }

    pub fn get<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        match &*self.node {
            Node::Leaf(entries) => Some(&entries[search(entries, key).ok()?].1),
            Node::Branch {
                separators,
                children,
            } => children[child_of(separators, key)].get(key),
        }
    }

    /// Loads the paths to the first [`PREFETCHED`] of these keys into the CPU's cache, with their
    /// values. The searches advance together, so their cache misses overlap. `read_key` and
    /// `read_value` return anything that depends on the memory to load.
    pub fn prefetch<Q: Lookup<K> + ?Sized>(
        &self,
        keys: &[&Q],
        read_key: impl Fn(&K) -> usize,
        read_value: impl Fn(&V) -> usize,
    ) {
        let keys = &keys[..keys.len().min(PREFETCHED)];
        let mut nodes = [&*self.node; PREFETCHED];
        while matches!(nodes[0], Node::Branch { .. }) && !keys.is_empty() {
            let separators = nodes.map(|node| match node {
                Node::Branch { separators, .. } => &separators[..],
                Node::Leaf(_) => &[],
            });
            let places = search_together(&separators, keys, |key| key, &read_key);
            for (node, place) in nodes.iter_mut().zip(places) {
                if let Node::Branch { children, .. } = node {
                    *node = &children[place].node;
                }
            }
        }
        let leaves = nodes.map(|node| match node {
            Node::Leaf(entries) => &entries[..],
            Node::Branch { .. } => &[],
        });
        let places = search_together(&leaves, keys, |entry| &entry.0, &read_key);
        let mut found = [None; PREFETCHED];
        for (((leaf, place), key), found) in leaves.iter().zip(places).zip(keys).zip(&mut found) {
            *found = leaf[..place]
                .last()
                .filter(|it| key.comparator()(&it.0).is_eq());
        }
        let found = found.into_iter().flatten();
        hint::black_box(found.fold(0, |all, (_, value)| all ^ read_value(value)));
    }

    /// The number of keys below `key`.
    pub fn rank<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> usize {
        match &*self.node {
            Node::Leaf(entries) => search(entries, key).unwrap_or_else(|place| place),
            Node::Branch {
                separators,
                children,
            } => {
                let place = child_of(separators, key);
                let before: usize = children[..place].iter().map(Self::len).sum();
                before + children[place].rank(key)
            }
        }
    }

    /// The entry with `rank` keys below it.
    pub fn nth(&self, mut rank: usize) -> Option<(&K, &V)> {
        match &*self.node {
            Node::Leaf(entries) => entries.get(rank).map(|(key, value)| (key, value)),
            Node::Branch { children, .. } => {
                let place = child_at(children, &mut rank);
                children.get(place)?.nth(rank)
            }
        }
    }

    pub fn iter(&self) -> Iter<'_, K, V> {
        self.iter_from(0)
    }

    /// The entries from this rank on.
    pub fn iter_from(&self, rank: usize) -> Iter<'_, K, V> {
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
    ) -> impl Iterator<Item = (&'a K, &'a V)> + use<'a, Q, K, V> {
        let entries = self.iter_from(self.rank(start));
        entries.take_while(move |(key, _)| end.is_none_or(|end| end.comparator()(key).is_lt()))
    }
}

impl<K: Ord + Clone, V: Clone> Tree<K, V> {
    pub fn get_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => {
                let place = search(entries, key).ok()?;
                Some(&mut entries[place].1)
            }
            Node::Branch {
                separators,
                children,
            } => children[child_of(separators, key)].get_mut(key),
        }
    }

    /// Returns the value that was replaced, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let replaced = self.insert_below(key, value);
        if let Some((separator, right)) = self.split_if_too_wide() {
            *self = Self::of(Node::Branch {
                separators: vec![separator],
                children: vec![self.clone(), right],
            });
        }
        replaced
    }

    /// May leave the top node one too wide.
    fn insert_below(&mut self, key: K, value: V) -> Option<V> {
        let replaced = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => match search(entries, &key) {
                Ok(place) => Some(mem::replace(&mut entries[place].1, value)),
                Err(place) => {
                    if entries.len() == entries.capacity() {
                        let len = entries.len();
                        entries.reserve_exact(len.clamp(1, CAPACITY - len));
                    }
                    entries.insert(place, (key, value));
                    None
                }
            },
            Node::Branch {
                separators,
                children,
            } => {
                let place = child_of(separators, &key);
                let replaced = children[place].insert_below(key, value);
                share_with_neighbour(separators, children, place);
                split_child(separators, children, place);
                replaced
            }
        };
        self.len += usize::from(replaced.is_none());
        replaced
    }

    pub fn remove<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let removed = self.remove_below(key);
        if let Node::Branch { children, .. } = &*self.node
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        removed
    }

    /// May leave the top node too narrow.
    fn remove_below<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let removed = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => {
                let removed = entries.remove(search(entries, key).ok()?);
                // Only the root gets this small.
                if entries.len() < entries.capacity() / 8 {
                    entries.shrink_to_fit();
                }
                removed
            }
            Node::Branch {
                separators,
                children,
            } => {
                let place = child_of(separators, key);
                let removed = children[place].remove_below(key)?;
                if children[place].width() < MIN {
                    let left = place.saturating_sub(1);
                    let right = children.remove(left + 1);
                    children[left].merge(separators.remove(left), right);
                    split_child(separators, children, left);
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
        let (separator, right) = match Arc::make_mut(&mut self.node) {
            Node::Leaf(entries) => {
                let mut upper = Vec::with_capacity(CAPACITY);
                upper.extend(entries.drain(half..));
                entries.shrink_to(CAPACITY);
                (upper[0].0.clone(), Node::Leaf(upper))
            }
            Node::Branch {
                separators,
                children,
            } => {
                let right = Node::Branch {
                    separators: separators.split_off(half),
                    children: children.split_off(half),
                };
                (separators.remove(half - 1), right)
            }
        };
        let right = Self::of(right);
        self.len -= right.len;
        Some((separator, right))
    }

    /// Appends the right neighbour.
    fn merge(&mut self, separator: K, right: Self) {
        self.len += right.len;
        let right = Arc::unwrap_or_clone(right.node);
        match (Arc::make_mut(&mut self.node), right) {
            (Node::Leaf(entries), Node::Leaf(more)) => {
                entries.reserve_exact(more.len());
                entries.extend(more);
            }
            (
                Node::Branch {
                    separators,
                    children,
                },
                Node::Branch {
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
    }
}

fn search<K, V, Q: Lookup<K> + ?Sized>(entries: &[(K, V)], key: &Q) -> Result<usize, usize> {
    let compare = key.comparator();
    let place = count_while(entries, |(other, _)| compare(other).is_lt());
    match entries.get(place) {
        Some((other, _)) if compare(other).is_eq() => Ok(place),
        _ => Err(place),
    }
}

/// The child that would hold `key`.
fn child_of<K, Q: Lookup<K> + ?Sized>(separators: &[K], key: &Q) -> usize {
    let compare = key.comparator();
    count_while(separators, |separator| compare(separator).is_le())
}

/// As `partition_point`, in two passes whose loads do not depend on each other. A binary search
/// would wait for one cache miss after the other.
fn count_while<T>(items: &[T], holds: impl Fn(&T) -> bool) -> usize {
    let groups = items.chunks_exact(STRIDE);
    let start = STRIDE * groups.filter(|group| holds(&group[STRIDE - 1])).count();
    let group = items[start..].iter().take(STRIDE - 1);
    start + group.filter(|item| holds(item)).count()
}

/// For each key, the number of items in its list that are not above it. Each pass of
/// [`count_while`] first loads its items from all lists, so that the cache misses overlap.
#[inline]
fn search_together<T, K, Q: Lookup<K> + ?Sized>(
    lists: &[&[T]; PREFETCHED],
    keys: &[&Q],
    key_of: impl Fn(&T) -> &K,
    read_key: impl Fn(&K) -> usize,
) -> [usize; PREFETCHED] {
    let (mut places, mut loaded) = ([0; PREFETCHED], 0);
    for list in &lists[..keys.len()] {
        for group in list.chunks_exact(STRIDE) {
            loaded ^= read_key(key_of(&group[STRIDE - 1]));
        }
    }
    for ((list, key), place) in lists.iter().zip(keys).zip(&mut places) {
        let (groups, compare) = (list.chunks_exact(STRIDE), key.comparator());
        *place = STRIDE
            * groups
                .filter(|it| compare(key_of(&it[STRIDE - 1])).is_le())
                .count();
    }
    for (list, place) in lists[..keys.len()].iter().zip(places) {
        for item in list[place..].iter().take(STRIDE - 1) {
            loaded ^= read_key(key_of(item));
        }
    }
    for ((list, key), place) in lists.iter().zip(keys).zip(&mut places) {
        let (group, compare) = (list[*place..].iter().take(STRIDE - 1), key.comparator());
        *place += group.filter(|item| compare(key_of(item)).is_le()).count();
    }
    hint::black_box(loaded);
    places
}

/// The child that holds `rank`, which becomes the rank within that child.
fn child_at<K, V>(children: &[Tree<K, V>], rank: &mut usize) -> usize {
    let mut place = 0;
    while let Some(rest) = children.get(place).and_then(|it| rank.checked_sub(it.len)) {
        (*rank, place) = (rest, place + 1);
    }
    place
}

/// Evens out a leaf that is too wide with its emptier neighbour, if that has room.
fn share_with_neighbour<K: Clone, V: Clone>(
    separators: &mut [K],
    children: &mut [Tree<K, V>],
    place: usize,
) {
    if children[place].len <= MAX || !matches!(*children[place].node, Node::Leaf(_)) {
        return;
    }
    let neighbours = [place.wrapping_sub(1), place + 1].into_iter();
    let with_room =
        neighbours.filter(|it| children.get(*it).is_some_and(|it| it.len + ROOM <= MAX));
    let Some(other) = with_room.min_by_key(|it| children[*it].len) else {
        return;
    };
    let first = place.min(other);
    let [left, right, ..] = &mut children[first..] else {
        unreachable!("both are children");
    };
    let nodes = (
        Arc::make_mut(&mut left.node),
        Arc::make_mut(&mut right.node),
    );
    let (Node::Leaf(lower), Node::Leaf(upper)) = nodes else {
        unreachable!("neighbours have equal height");
    };
    let half = (lower.len() + upper.len()) / 2;
    match half.checked_sub(lower.len()) {
        Some(missing) => lower.extend(upper.drain(..missing)),
        None => drop(upper.splice(..0, lower.drain(half..))),
    }
    separators[first] = upper[0].0.clone();
    (left.len, right.len) = (lower.len(), upper.len());
}

fn split_child<K: Ord + Clone, V: Clone>(
    separators: &mut Vec<K>,
    children: &mut Vec<Tree<K, V>>,
    place: usize,
) {
    if let Some((separator, right)) = children[place].split_if_too_wide() {
        separators.insert(place, separator);
        children.insert(place + 1, right);
    }
}

/// Entries in ascending order.
pub(in crate::kv) struct Iter<'a, K, V> {
    /// The children still to visit at each level, from the root down.
    branches: Vec<slice::Iter<'a, Tree<K, V>>>,
    leaf: slice::Iter<'a, (K, V)>,
}

impl<'a, K, V> Iter<'a, K, V> {
    fn descend(&mut self, tree: &'a Tree<K, V>, mut rank: usize) {
        match &*tree.node {
            Node::Leaf(entries) => self.leaf = entries[rank..].iter(),
            Node::Branch { children, .. } => {
                let place = child_at(children, &mut rank);
                self.branches.push(children[place + 1..].iter());
                self.descend(&children[place], rank);
            }
        }
    }
}

impl<'a, K, V> Iterator for Iter<'a, K, V> {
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

/// Builds a tree from ascending keys, in linear time and without comparing them.
pub(in crate::kv) struct Builder<K, V> {
    /// The complete leaves, each with its first key.
    leaves: Vec<(K, Tree<K, V>)>,
    entries: Vec<(K, V)>,
}

impl<K: Clone, V> Builder<K, V> {
    pub fn new() -> Self {
        Self {
            leaves: Vec::new(),
            entries: Vec::new(),
        }
    }

    /// `key` must be above all earlier ones.
    pub fn push(&mut self, key: K, value: V) {
        // Full leaves would all split at the first writes after a restart.
        const FILL: usize = MAX - ROOM / 2;
        self.entries.reserve_exact(CAPACITY - self.entries.len());
        self.entries.push((key, value));
        if self.entries.len() == FILL {
            self.end_leaf();
        }
    }

    fn end_leaf(&mut self) {
        let entries = mem::take(&mut self.entries);
        if let Some((first, _)) = entries.first() {
            let first = first.clone();
            self.leaves.push((first, Tree::of(Node::Leaf(entries))));
        }
    }

    pub fn finish(mut self) -> Tree<K, V> {
        self.end_leaf();
        let mut level = self.leaves;
        while level.len() > 1 {
            let parents = level.len().div_ceil(MAX);
            let mut rest = level.into_iter();
            // Even shares, so that the last branch does not get a single child.
            let parent = |remaining: usize| {
                let share = rest.len() / remaining;
                let (mut separators, children): (Vec<_>, _) = rest.by_ref().take(share).unzip();
                let first = separators.remove(0);
                let branch = Node::Branch {
                    separators,
                    children,
                };
                (first, Tree::of(branch))
            };
            level = (1..=parents).rev().map(parent).collect();
        }
        level.pop().map_or_else(Tree::default, |(_, root)| root)
    }
}

#[cfg(test)]
mod tests;
