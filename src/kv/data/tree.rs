//! A persistent ordered map with ranks: a B+ tree whose branches count the entries below them.
//!
//! A clone takes O(1) and shares all nodes; a change copies the shared nodes on its path. Search,
//! [`rank`](Tree::rank) and [`nth`](Tree::nth) take O(log n).
//!
//! Equal contents can have different shapes, as after a restore. No result depends on the shape.

mod builder;
mod items;
mod journal;
mod packed;

use std::borrow::Borrow;
use std::sync::Arc;
use std::{fmt, mem, slice};

pub(in crate::kv) use builder::Builder;
pub(in crate::kv) use items::Items;
pub(in crate::kv) use journal::{Journaled, MAX_JOURNAL};
pub(in crate::kv) use packed::{PREFETCHED, Packable, Packed};

/// The most entries of a leaf, and children of a branch. Tests use small nodes to get deep trees.
const MAX: usize = if cfg!(test) { 8 } else { 63 };

/// A node that shrinks below this is merged with a neighbour.
const MIN: usize = MAX / 3;

/// A node is one too wide between an insert and its split.
const CAPACITY: usize = MAX + 1;

/// A full leaf moves entries to a neighbour that has room for this many, instead of splitting. That
/// keeps leaves about 85% full under random inserts, instead of 69%.
const ROOM: usize = if cfg!(test) { 2 } else { 4 };

/// A type that can be a tree's key.
pub(in crate::kv) trait TreeKey: Ord + Clone + 'static {
    /// How a node stores its keys: [`Items`] or [`Packed`].
    type Keys: Keys<Self>;
}

/// The keys of one node, in ascending order. There are at most [`CAPACITY`].
pub(in crate::kv) trait Keys<K>: Clone + From<Vec<K>> + 'static {
    /// A reference, or a copy if the node does not hold the key in one piece.
    type Ref<'a>: Borrow<K>;

    fn at(&self, place: usize) -> Self::Ref<'_>;

    /// As `binary_search`.
    fn search(&self, key: &K) -> Result<usize, usize>;

    fn insert(&mut self, place: usize, key: K);

    fn remove(&mut self, place: usize) -> K;

    /// Removes all keys.
    fn take(&mut self) -> Vec<K>;
}

/// A key as a tree returns it.
pub(in crate::kv) type KeyRef<'a, K> = <<K as TreeKey>::Keys as Keys<K>>::Ref<'a>;

/// What a tree with keys `K` can be searched by.
pub(in crate::kv) trait Lookup<K: TreeKey> {
    /// As [`Keys::search`].
    fn place_in(&self, keys: &K::Keys) -> Result<usize, usize>;
}

impl<K: TreeKey> Lookup<K> for K {
    #[inline]
    fn place_in(&self, keys: &K::Keys) -> Result<usize, usize> {
        keys.search(self)
    }
}

/// A map, or a subtree of one.
pub(in crate::kv) struct Tree<K: TreeKey, V> {
    len: usize,
    node: Arc<Node<K, V>>,
}

#[derive(Clone)]
struct Node<K: TreeKey, V> {
    /// In a branch, key `i` is above all keys of child `i`, and not above any key of child `i + 1`.
    keys: K::Keys,
    body: Body<K, V>,
}

#[derive(Clone)]
enum Body<K: TreeKey, V> {
    Leaf(Items<V>),
    /// At least two children of equal height.
    Branch(Items<Tree<K, V>>),
}

impl<K: TreeKey, V> Node<K, V> {
    /// The child that would hold `key`.
    #[inline]
    fn child_of<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> usize {
        let found = key.place_in(&self.keys);
        found.map_or_else(|place| place, |place| place + 1)
    }
}

impl<K: TreeKey, V> Clone for Tree<K, V> {
    fn clone(&self) -> Self {
        let node = self.node.clone();
        Self { node, ..*self }
    }
}

impl<K: TreeKey, V> Default for Tree<K, V> {
    fn default() -> Self {
        Self::leaf(Vec::new(), Vec::new())
    }
}

impl<K: TreeKey + fmt::Debug, V: fmt::Debug> fmt::Debug for Tree<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut map = f.debug_map();
        for (key, value) in self.iter() {
            map.entry(key.borrow(), value);
        }
        map.finish()
    }
}

impl<K: TreeKey, V> Tree<K, V> {
    fn leaf(keys: Vec<K>, values: Vec<V>) -> Self {
        Self::of(values.len(), keys, Body::Leaf(values.into()))
    }

    fn branch(separators: Vec<K>, children: Vec<Self>) -> Self {
        let len = children.iter().map(Self::len).sum();
        Self::of(len, separators, Body::Branch(children.into()))
    }

    fn of(len: usize, keys: Vec<K>, body: Body<K, V>) -> Self {
        let keys = keys.into();
        let node = Arc::new(Node { keys, body });
        Self { len, node }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The entries or children of the top node.
    fn width(&self) -> usize {
        match &self.node.body {
            Body::Leaf(values) => values.len(),
            Body::Branch(children) => children.len(),
        }
    }

    pub fn get<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> Option<&V> {
        match &self.node.body {
            Body::Leaf(values) => Some(&values[key.place_in(&self.node.keys).ok()?]),
            Body::Branch(children) => children[self.node.child_of(key)].get(key),
        }
    }

    /// The number of keys below `key`.
    pub fn rank<Q: Lookup<K> + ?Sized>(&self, key: &Q) -> usize {
        match &self.node.body {
            Body::Leaf(_) => key.place_in(&self.node.keys).unwrap_or_else(|place| place),
            Body::Branch(children) => {
                let place = self.node.child_of(key);
                let before: usize = children[..place].iter().map(Self::len).sum();
                before + children[place].rank(key)
            }
        }
    }

    /// The entry with `rank` keys below it.
    pub fn nth(&self, mut rank: usize) -> Option<(KeyRef<'_, K>, &V)> {
        match &self.node.body {
            Body::Leaf(values) => values.get(rank).map(|value| (self.node.keys.at(rank), value)),
            Body::Branch(children) => {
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
        let mut iter = Iter { branches: Vec::new(), keys: &self.node.keys, values: &[], place: 0 };
        if rank < self.len {
            iter.descend(self, rank);
        }
        iter
    }

    /// The entries from `start` on, and below `end` if there is one.
    pub fn range<'a, Q: Lookup<K> + ?Sized>(
        &'a self,
        start: &Q,
        end: Option<&Q>,
    ) -> impl Iterator<Item = (KeyRef<'a, K>, &'a V)> + use<'a, Q, K, V> {
        let (start, end) = (self.rank(start), end.map_or(self.len, |end| self.rank(end)));
        self.iter_from(start).take(end.saturating_sub(start))
    }
}

impl<K: TreeKey, V: Clone> Tree<K, V> {
    pub fn get_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<&mut V> {
        self.entry_mut(key).map(|(_, value)| value)
    }

    pub fn entry_mut<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(KeyRef<'_, K>, &mut V)> {
        let place = match self.node.body {
            Body::Leaf(_) => key.place_in(&self.node.keys).ok()?,
            Body::Branch(_) => self.node.child_of(key),
        };
        let Node { keys, body } = Arc::make_mut(&mut self.node);
        match body {
            Body::Leaf(values) => Some((keys.at(place), &mut values[place])),
            Body::Branch(children) => children[place].entry_mut(key),
        }
    }

    /// Returns the value that was replaced, if any.
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        let replaced = self.insert_below(key, value);
        if self.width() > MAX
            && let Some((separator, right)) = self.rebuild(None)
        {
            *self = Self::branch(vec![separator], vec![self.clone(), right]);
        }
        replaced
    }

    /// May leave the top node one too wide.
    fn insert_below(&mut self, key: K, value: V) -> Option<V> {
        let node = Arc::make_mut(&mut self.node);
        let replaced = match (node.keys.search(&key), &mut node.body) {
            (Ok(place), Body::Leaf(values)) => Some(mem::replace(&mut values[place], value)),
            (Err(place), Body::Leaf(values)) => {
                node.keys.insert(place, key);
                values.add(place, value);
                None
            }
            (found, Body::Branch(children)) => {
                let place = found.map_or_else(|place| place, |place| place + 1);
                let replaced = children[place].insert_below(key, value);
                if children[place].width() > MAX
                    && !Self::share_with_neighbour(&mut node.keys, children, place)
                {
                    Self::rebuild_child(&mut node.keys, children, place, None);
                }
                replaced
            }
        };

        self.len += usize::from(replaced.is_none());
        replaced
    }

    pub fn remove<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let removed = self.remove_below(key);
        if let Body::Branch(children) = &self.node.body
            && let [only] = &children[..]
        {
            *self = only.clone();
        }
        removed
    }

    /// May leave the top node too narrow.
    fn remove_below<Q: Lookup<K> + ?Sized>(&mut self, key: &Q) -> Option<(K, V)> {
        let Node { keys, body } = Arc::make_mut(&mut self.node);
        let removed = match (key.place_in(keys), body) {
            (found, Body::Leaf(values)) => {
                let place = found.ok()?;
                (keys.remove(place), values.delete(place))
            }
            (found, Body::Branch(children)) => {
                let place = found.map_or_else(|place| place, |place| place + 1);
                let removed = children[place].remove_below(key)?;
                if children[place].width() < MIN {
                    let left = place.saturating_sub(1);
                    let right = (keys.remove(left), children.delete(left + 1));
                    Self::rebuild_child(keys, children, left, Some(right));
                }
                removed
            }
        };

        self.len -= 1;
        Some(removed)
    }

    /// Takes the top node apart. A leaf has no children, and a branch has no values.
    fn take(&mut self) -> (Vec<K>, Vec<V>, Vec<Self>) {
        let Node { keys, body } = Arc::make_mut(&mut self.node);
        match body {
            Body::Leaf(values) => (keys.take(), values.take_all(), Vec::new()),
            Body::Branch(children) => (keys.take(), Vec::new(), children.take_all()),
        }
    }

    /// Appends the right neighbour, if there is one. If the top node is then too wide, returns its
    /// upper half. Both come with the separator before them.
    fn rebuild(&mut self, right: Option<(K, Self)>) -> Option<(K, Self)> {
        let (mut keys, mut values, mut children) = self.take();
        if let Some((separator, mut right)) = right {
            let more = right.take();
            keys.extend((!children.is_empty()).then_some(separator));
            keys.extend(more.0);
            values.extend(more.1);
            children.extend(more.2);
        }

        let width = values.len() + children.len();
        let half = (width > MAX).then_some(width / 2);
        let upper = half.map(|half| {
            let upper = keys.split_off(half);
            if children.is_empty() {
                (upper[0].clone(), Self::leaf(upper, values.split_off(half)))
            } else {
                let separator = keys.remove(half - 1);
                (separator, Self::branch(upper, children.split_off(half)))
            }
        });

        *self = if children.is_empty() {
            Self::leaf(keys, values)
        } else {
            Self::branch(keys, children)
        };
        upper
    }

    fn rebuild_child(
        separators: &mut K::Keys,
        children: &mut Items<Self>,
        place: usize,
        right: Option<(K, Self)>,
    ) {
        if let Some((separator, upper)) = children[place].rebuild(right) {
            separators.insert(place, separator);
            children.add(place + 1, upper);
        }
    }

    /// Evens out a leaf that is too wide with its emptier neighbour. Returns false if the child is
    /// a branch, or no neighbour has room.
    fn share_with_neighbour(separators: &mut K::Keys, children: &mut [Self], place: usize) -> bool {
        let neighbours = [place.wrapping_sub(1), place + 1].into_iter();
        let with_room = neighbours.filter(|neighbour| {
            children.get(*neighbour).is_some_and(|child| child.len + ROOM <= MAX)
        });
        let other = with_room.min_by_key(|neighbour| children[*neighbour].len);
        let Some(other) = other.filter(|_| matches!(children[place].node.body, Body::Leaf(_)))
        else {
            return false;
        };

        let first = place.min(other);
        let [left, right, ..] = &mut children[first..] else {
            unreachable!("both are children");
        };
        let before = left.len;
        let all = left.len + right.len;
        let half = all / 2;
        (left.len, right.len) = (half, all - half);

        let left = Arc::make_mut(&mut left.node);
        let right = Arc::make_mut(&mut right.node);
        let (Body::Leaf(lower), Body::Leaf(upper)) = (&mut left.body, &mut right.body) else {
            unreachable!("neighbours have equal height");
        };

        // Only one of the two loops runs: entries move from the fuller leaf to the other.
        for place in before..half {
            left.keys.insert(place, right.keys.remove(0));
            lower.add(place, upper.delete(0));
        }
        for place in (half..before).rev() {
            right.keys.insert(0, left.keys.remove(place));
            upper.add(0, lower.delete(place));
        }

        separators.remove(first);
        separators.insert(first, right.keys.at(0).borrow().clone());
        true
    }

    /// Moves the leaf that holds `rank` to new memory, and the branches that begin with that leaf.
    /// `visit` gets their entries, and their separators without a value. It may replace a key only
    /// by an equal one. Returns the rank of the next leaf. Shared nodes are skipped, because moving
    /// one would only duplicate it.
    pub fn reallocate(
        &mut self,
        rank: usize,
        visit: &mut impl FnMut(&mut K, Option<&mut V>),
    ) -> usize {
        let Some(node) = Arc::get_mut(&mut self.node).filter(|_| rank < self.len) else {
            return self.len;
        };

        let mut next = self.len;
        if let Body::Branch(children) = &mut node.body {
            let mut inner = rank;
            let place = child_at(children, &mut inner);
            next = rank - inner + children[place].reallocate(inner, visit);
            if rank > 0 {
                return next;
            }
        }

        let (mut keys, mut values, children) = self.take();
        let mut rest = values.iter_mut();
        keys.iter_mut().for_each(|key| visit(key, rest.next()));
        *self = if children.is_empty() {
            Self::leaf(keys, values)
        } else {
            Self::branch(keys, children)
        };
        next
    }
}

/// The child that holds `rank`, which becomes the rank within that child.
fn child_at<K: TreeKey, V>(children: &[Tree<K, V>], rank: &mut usize) -> usize {
    let mut place = 0;
    while let Some(rest) = children.get(place).and_then(|child| rank.checked_sub(child.len)) {
        *rank = rest;
        place += 1;
    }
    place
}

/// Entries in ascending order.
pub(in crate::kv) struct Iter<'a, K: TreeKey, V> {
    /// The children still to visit at each level, from the root down.
    branches: Vec<slice::Iter<'a, Tree<K, V>>>,
    /// The current leaf, and the next entry in it.
    keys: &'a K::Keys,
    values: &'a [V],
    place: usize,
}

impl<'a, K: TreeKey, V> Iter<'a, K, V> {
    fn descend(&mut self, tree: &'a Tree<K, V>, mut rank: usize) {
        match &tree.node.body {
            Body::Leaf(values) => {
                self.keys = &tree.node.keys;
                self.values = values;
                self.place = rank;
            }
            Body::Branch(children) => {
                let place = child_at(children, &mut rank);
                self.branches.push(children[place + 1..].iter());
                self.descend(&children[place], rank);
            }
        }
    }
}

impl<'a, K: TreeKey, V> Iterator for Iter<'a, K, V> {
    type Item = (KeyRef<'a, K>, &'a V);

    fn next(&mut self) -> Option<Self::Item> {
        loop {
            if let Some(value) = self.values.get(self.place) {
                self.place += 1;
                return Some((self.keys.at(self.place - 1), value));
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
