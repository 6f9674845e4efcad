//! A persistent sequence of byte strings: a counted B+ tree whose leaves are packed into one
//! allocation each.
//!
//! A clone takes O(1). Access by rank takes O(log n), as does [`find`](Packed::find) in a sequence
//! that its owner keeps sorted. An entry costs one or two bytes besides its content. No result
//! depends on the tree's shape, and neither does what an operation charges to the [budget].

mod leaf;
mod splice;

use std::cmp::Ordering;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;

use smallvec::SmallVec;

use crate::kv::policy::budget;
use crate::resp::binary::Reader;
pub use leaf::{Entries, encode, is_same};
use leaf::{after, head, locate_in_leaf};

/// The maximum size of a leaf with several entries. Most changes copy their leaf.
const LEAF_BYTES: usize = if cfg!(test) { 48 } else { 1024 };
/// The maximum number of entries in a leaf, which is searched linearly.
const LEAF_LEN: usize = if cfg!(test) { 6 } else { 128 };
/// The maximum number of children of a branch.
const WIDTH: usize = if cfg!(test) { 4 } else { 32 };

/// The work of passing an entry in a search, and of handing one to a command.
const SKIP_WORK: usize = 16;
const ENTRY_WORK: usize = 32;

/// A key and a value. Only the key is searched.
pub type Entry<'a> = (&'a [u8], &'a [u8]);

/// A sequence, or a subtree of one.
#[derive(Clone, Default)]
pub struct Packed {
    len: usize,
    /// The size of all entries as [`encode`] writes them.
    bytes: usize,
    /// The [`head`] of the first key, so that most comparisons need not descend to a leaf.
    head: u64,
    node: Option<Node>,
}

#[derive(Clone)]
enum Node {
    Leaf(triomphe::Arc<[u8]>),
    /// Children of equal height, none of them empty.
    Branch(Arc<Vec<Packed>>),
}

/// The position of an entry.
#[derive(Clone, Copy)]
struct Place {
    rank: usize,
    /// The bytes before it in its leaf, if a search has passed them already.
    offset: Option<usize>,
}

impl Place {
    const FIRST: Self = Self { rank: 0, offset: None };
}

/// Charges the memory of a new entry, with its share of the tree's nodes.
fn charge_entry((key, value): Entry) {
    let bytes = key.len() + value.len() + 4;
    budget::allocate(bytes + bytes / 4);
}

impl Packed {
    /// A sequence of the entries that [`as_leaf`](Self::as_leaf) has returned.
    pub fn from_leaf(bytes: &[u8]) -> Self {
        Self::leaf(bytes, Self::len_of_leaf(bytes))
    }

    /// The length of what [`from_leaf`](Self::from_leaf) would return.
    pub fn len_of_leaf(bytes: &[u8]) -> usize {
        Entries(Reader(bytes)).count()
    }

    fn leaf(bytes: &[u8], len: usize) -> Self {
        if len == 0 {
            return Self::default();
        }
        Self::of_leaf(bytes.into(), len)
    }

    /// The leaf must not be empty.
    fn of_leaf(leaf: triomphe::Arc<[u8]>, len: usize) -> Self {
        let first = Entries(Reader(&leaf[..])).next();
        Self {
            len,
            bytes: leaf.len(),
            head: first.map_or(0, |(key, _)| head(key)),
            node: Some(Node::Leaf(leaf)),
        }
    }

    fn branch(children: Vec<Self>) -> Self {
        let mut branch = Self { node: Some(Node::Branch(Arc::new(children))), ..Self::default() };
        branch.recount();
        branch
    }

    fn recount(&mut self) {
        if let Some(Node::Branch(children)) = &self.node {
            let add = |(len, bytes), child: &Self| (len + child.len, bytes + child.bytes);
            (self.len, self.bytes) = children.iter().fold((0, 0), add);
            self.head = children.first().map_or(0, |child| child.head);
        }
    }

    pub fn len(&self) -> usize {
        self.len
    }

    pub fn is_empty(&self) -> bool {
        self.len == 0
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The [`bytes`](Self::bytes) of the entries below a rank. The caller charges the budget.
    pub fn bytes_below(&self, mut rank: usize) -> usize {
        match &self.node {
            None => 0,
            Some(Node::Leaf(leaf)) => leaf.len() - after(leaf, rank).len(),
            Some(Node::Branch(children)) => {
                let place = child_at(children, &mut rank);
                let before: usize = children[..place].iter().map(|child| child.bytes).sum();
                before + children[place].bytes_below(rank)
            }
        }
    }

    /// All entries in encoded form, if they are in one small leaf.
    pub fn as_leaf(&self) -> Option<&[u8]> {
        match &self.node {
            Some(Node::Leaf(leaf)) if leaf.len() <= LEAF_BYTES => Some(leaf),
            _ => None,
        }
    }

    /// All entries in encoded form, in pieces.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        let mut rank = 0;
        std::iter::from_fn(move || {
            let (leaf, len, _) = self.leaf_at(rank)?;
            rank += len;
            Some(leaf)
        })
    }

    /// The leaf that holds a rank, its number of entries, and the rank within it.
    fn leaf_at(&self, mut rank: usize) -> Option<(&[u8], usize, usize)> {
        match self.node.as_ref().filter(|_| rank < self.len)? {
            Node::Leaf(leaf) => Some((leaf, self.len, rank)),
            Node::Branch(children) => children[child_at(children, &mut rank)].leaf_at(rank),
        }
    }

    pub fn get(&self, rank: usize) -> Option<Entry<'_>> {
        budget::search(self.len, 0);
        self.entry_at(rank)
    }

    fn entry_at(&self, rank: usize) -> Option<Entry<'_>> {
        let (leaf, _, rank) = self.leaf_at(rank)?;
        Entries(Reader(leaf)).nth(rank)
    }

    pub fn iter(&self) -> Iter<'_> {
        self.range(0..self.len)
    }

    /// Ends early if the budget is exceeded.
    pub fn range(&self, ranks: Range<usize>) -> Iter<'_> {
        if !self.is_empty() {
            budget::search(self.len, 0);
        }
        Iter { is_charged: true, ..self.whole_range(ranks) }
    }

    /// As [`range`](Self::range), for a change or a lookup that must complete. The caller charges
    /// the budget.
    pub fn whole_range(&self, ranks: Range<usize>) -> Iter<'_> {
        Iter {
            is_charged: false,
            root: self,
            ranks: ranks.start..ranks.end.min(self.len),
            front: Entries::default(),
            back: Vec::new(),
        }
    }

    /// Iterates over all entries even if the budget runs out, because an index that was built from
    /// only some entries would lose the others.
    pub fn whole(&self) -> Iter<'_> {
        self.charge_linear_search(0);
        self.whole_range(0..self.len)
    }

    fn charge_linear_search(&self, key_len: usize) {
        budget::work(20 + self.len * (SKIP_WORK + key_len / 16));
    }

    /// Searches the entries in order for the key `name`, and returns the entry with its rank. The
    /// comparison ignores the first `skipped` bytes of each key, where a sorted set has the score.
    pub fn position(&self, skipped: usize, name: &[u8]) -> Option<(usize, Entry<'_>)> {
        self.charge_linear_search(name.len());
        self.position_uncharged(skipped, name)
    }

    fn position_uncharged(&self, skipped: usize, name: &[u8]) -> Option<(usize, Entry<'_>)> {
        match self.node.as_ref()? {
            Node::Leaf(leaf) => {
                let mut entries = Entries(Reader(leaf)).enumerate();
                entries.find(|(_, (key, _))| is_same(&key[skipped..], name))
            }
            Node::Branch(children) => {
                let mut before = 0;
                children.iter().find_map(|child| {
                    let start = before;
                    before += child.len;
                    let (rank, entry) = child.position_uncharged(skipped, name)?;
                    Some((start + rank, entry))
                })
            }
        }
    }

    /// In a sequence with ascending keys: the number of keys below `key`, and its value.
    pub fn find(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        budget::search(self.len, key.len());
        self.find_uncharged(key)
    }

    /// In a sequence with ascending keys: the number of keys below `key`.
    pub fn count_below(&self, key: &[u8]) -> usize {
        self.find(key).0
    }

    /// In a sequence with ascending keys: the value of `key`.
    pub fn value_of(&self, key: &[u8]) -> Option<&[u8]> {
        budget::search(self.len, key.len());
        self.locate(key).1
    }

    /// As [`find`](Self::find), but the caller charges the budget.
    #[inline]
    pub fn find_uncharged(&self, key: &[u8]) -> (usize, Option<&[u8]>) {
        let (place, value) = self.locate(key);
        (place.rank, value)
    }

    /// Where a key is or belongs, and its value. Inlined, so that a caller which needs no rank does
    /// not pay for it.
    #[inline(always)]
    fn locate(&self, key: &[u8]) -> (Place, Option<&[u8]>) {
        let leaf = self.leaf_for(key);
        let (place, value) = locate_in_leaf(leaf.entries, key);
        (Place { rank: leaf.rank + place.rank, ..place }, value)
    }

    /// The leaf in which a key is or belongs.
    #[inline(always)]
    fn leaf_for(&self, key: &[u8]) -> LeafRest<'_> {
        let wanted = head(key);
        let (mut rank, mut next) = (0, None);
        let mut tree = self;
        while let Some(Node::Branch(children)) = &tree.node {
            let place = children[1..].partition_point(|child| child.begins_by(key, wanted));
            rank += children[..place].iter().map(|child| child.len).sum::<usize>();
            next = children.get(place + 1).or(next);
            tree = &children[place];
        }
        LeafRest { entries: tree.leaf_bytes(), rank, next }
    }

    /// Whether the first key is at most `key`, whose [`head`] is `wanted`.
    #[inline]
    fn begins_by(&self, key: &[u8], wanted: u64) -> bool {
        match self.head.cmp(&wanted) {
            Ordering::Equal => self.first_key() <= key,
            order => order.is_lt(),
        }
    }

    pub fn cursor(&self) -> Cursor<'_> {
        Cursor { root: self, last_key: SmallVec::new(), rest: None }
    }

    /// Cheaper than a search by rank, for the many keys of a stream that share their [`head`].
    #[inline]
    fn first_key(&self) -> &[u8] {
        let mut tree = self;
        while let Some(Node::Branch(children)) = &tree.node {
            tree = &children[0];
        }
        Entries(Reader(tree.leaf_bytes())).next().unwrap_or_default().0
    }

    /// Empty unless this is a leaf.
    fn leaf_bytes(&self) -> &[u8] {
        match &self.node {
            Some(Node::Leaf(leaf)) => leaf,
            _ => &[],
        }
    }

    /// Builds a tree whose subtrees are these nodes, which have equal height.
    fn above(mut level: Vec<Self>) -> Self {
        while level.len() > 1 {
            let mut rest = level.into_iter();
            let parent = |_| Self::branch(rest.by_ref().take(WIDTH).collect());
            level = (0..usize::MAX).map(parent).take_while(|branch| !branch.is_empty()).collect();
        }
        level.pop().unwrap_or_default()
    }
}

fn fits(bytes: usize, len: usize) -> bool {
    len <= 1 || bytes <= LEAF_BYTES && len <= LEAF_LEN
}

/// The child that holds `rank`, or else the last one. `rank` becomes the rank within that child.
fn child_at(children: &[Packed], rank: &mut usize) -> usize {
    let mut place = 0;
    while place + 1 < children.len() && *rank >= children[place].len {
        *rank -= children[place].len;
        place += 1;
    }
    place
}

impl fmt::Debug for Packed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

/// The entries of a leaf from some rank on.
#[derive(Clone, Copy)]
struct LeafRest<'a> {
    entries: &'a [u8],
    rank: usize,
    /// The subtree that follows the leaf.
    next: Option<&'a Packed>,
}

/// Searches a sequence with ascending keys. A key that closely follows the last one is found
/// without a descent from the root.
pub struct Cursor<'a> {
    root: &'a Packed,
    last_key: SmallVec<u8, 64>,
    /// Begins where `last_key` is or belongs.
    rest: Option<LeafRest<'a>>,
}

impl<'a> Cursor<'a> {
    /// As [`Packed::find`], for the same charge.
    pub fn find(&mut self, key: &[u8]) -> (usize, Option<&'a [u8]>) {
        budget::search(self.root.len, key.len());
        let has_key = |rest: &LeafRest| {
            rest.next.is_none_or(|next| !next.begins_by(key, head(key))) && *self.last_key <= *key
        };
        let mut rest = self.rest.filter(has_key).unwrap_or_else(|| self.root.leaf_for(key));
        let (place, value) = locate_in_leaf(rest.entries, key);

        rest.rank += place.rank;
        rest.entries = &rest.entries[place.offset.unwrap_or(0)..];
        self.rest = Some(rest);
        self.last_key.clear();
        self.last_key.extend_from_slice_copy(key);
        (rest.rank, value)
    }
}

/// A range of entries, from either end.
pub struct Iter<'a> {
    root: &'a Packed,
    ranks: Range<usize>,
    /// The rest of the leaf at each end.
    front: Entries<'a>,
    back: Vec<Entry<'a>>,
    is_charged: bool,
}

impl<'a> Iter<'a> {
    /// Moves to the leaf that holds `rank`. Without this code, `next` is small enough to inline.
    #[inline(never)]
    fn enter_leaf(&mut self, rank: usize) -> Option<Entry<'a>> {
        let (leaf, _, rank) = self.root.leaf_at(rank)?;
        self.front = Entries(Reader(leaf));
        self.front.nth(rank)
    }

    #[inline]
    fn charge(&self, entry: Entry<'a>) -> Option<Entry<'a>> {
        if self.is_charged {
            budget::work(ENTRY_WORK + entry.0.len() / 4);
            budget::check().ok()?;
        }
        Some(entry)
    }
}

impl<'a> Iterator for Iter<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next()?;
        let entry = self.front.next().or_else(|| self.enter_leaf(rank))?;
        self.charge(entry)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.ranks.size_hint()
    }
}

impl<'a> DoubleEndedIterator for Iter<'a> {
    fn next_back(&mut self) -> Option<Entry<'a>> {
        let rank = self.ranks.next_back()?;
        if self.back.is_empty() {
            let (leaf, _, rank) = self.root.leaf_at(rank)?;
            let count = rank.min(self.ranks.len()) + 1;
            let entries = Entries(Reader(after(leaf, rank + 1 - count)));
            self.back.reserve(count);
            self.back.extend(entries.take(count));
        }

        let entry = self.back.pop()?;
        self.charge(entry)
    }
}

impl ExactSizeIterator for Iter<'_> {}

/// Builds a sequence in linear time.
#[derive(Default)]
pub struct Builder {
    leaves: Vec<Packed>,
    bytes: Vec<u8>,
    len: usize,
}

impl Builder {
    pub fn push(&mut self, entry: Entry) {
        budget::work(ENTRY_WORK);
        charge_entry(entry);

        let before = self.bytes.len();
        encode(entry, &mut self.bytes);
        if !fits(self.bytes.len(), self.len + 1) {
            self.leaves.push(Packed::leaf(&self.bytes[..before], self.len));
            self.bytes.drain(..before);
            self.len = 0;
        }
        self.len += 1;
    }

    pub fn finish(mut self) -> Packed {
        self.leaves.push(Packed::leaf(&self.bytes, self.len));
        Packed::above(self.leaves)
    }
}

impl<'a> FromIterator<Entry<'a>> for Packed {
    fn from_iter<I: IntoIterator<Item = Entry<'a>>>(entries: I) -> Self {
        let mut builder = Builder::default();
        entries.into_iter().for_each(|entry| builder.push(entry));
        builder.finish()
    }
}

#[cfg(test)]
mod tests;
