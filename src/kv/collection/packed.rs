//! A persistent sequence of byte strings: a counted B+ tree whose leaves are packed into one
//! allocation each.
//!
//! A clone takes O(1). Access by rank takes O(log n), as does [`find`](Packed::find) in a sequence
//! that its owner keeps sorted. An entry costs one or two bytes besides its content. No result
//! depends on the tree's shape, and neither does what an operation charges to the [budget].

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::Arc;
use std::{fmt, mem};

use smallvec::SmallVec;

use crate::kv::data::key::copy_parts;
use crate::kv::data::value::MAX_REALLOCATED;
use crate::kv::policy::budget;
use crate::resp::binary::{MAX_NUMBER_BYTES, Reader, write_number};

/// The maximum size of a leaf with several entries. Most changes copy their leaf.
const LEAF_BYTES: usize = if cfg!(test) { 48 } else { 1024 };
/// The maximum number of entries in a leaf, which is searched linearly.
const LEAF_LEN: usize = if cfg!(test) { 6 } else { 128 };
/// The maximum number of children of a branch.
const WIDTH: usize = if cfg!(test) { 4 } else { 32 };

/// The work of rewriting a leaf, of passing an entry in a search, and of handing one to a command.
const SPLICE_WORK: usize = 800;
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

/// Writes twice the key's length, plus one if there is a value; the value's length; key; value.
pub fn encode((key, value): Entry, out: &mut Vec<u8>) {
    write_lengths((key, value), |byte| out.push(byte));
    out.extend_from_slice(key);
    out.extend_from_slice(value);
}

#[inline]
fn write_lengths((key, value): Entry, mut push: impl FnMut(u8)) {
    write_number(2 * key.len() as u64 + u64::from(!value.is_empty()), &mut push);
    if !value.is_empty() {
        write_number(value.len() as u64, push);
    }
}

/// The parts of what [`encode`] writes. The lengths go to `buffer`.
fn encoded<'a>(entry: Entry<'a>, buffer: &'a mut [u8]) -> [&'a [u8]; 3] {
    let mut len = 0;
    write_lengths(entry, |byte| {
        buffer[len] = byte;
        len += 1;
    });
    [&buffer[..len], entry.0, entry.1]
}

fn charge_splice(new: Option<Entry>) {
    budget::work(SPLICE_WORK);
    new.inspect(|entry| charge_entry(*entry));
}

/// Charges the memory of a new entry, with its share of the tree's nodes.
fn charge_entry((key, value): Entry) {
    let bytes = key.len() + value.len() + 4;
    budget::allocate(bytes + bytes / 4);
}

/// The entries of a leaf.
#[derive(Clone, Copy, Default)]
pub struct Entries<'a>(pub Reader<'a>);

impl<'a> Iterator for Entries<'a> {
    type Item = Entry<'a>;

    #[inline]
    fn next(&mut self) -> Option<Entry<'a>> {
        let (key_len, value_len, rest) = lengths(self.0.0)?;
        self.0.0 = rest;
        Some((self.0.take(key_len)?, self.0.take(value_len)?))
    }

    fn nth(&mut self, count: usize) -> Option<Entry<'a>> {
        self.0.0 = after(self.0.0, count);
        self.next()
    }
}

/// The lengths of the first entry's key and value, and the bytes from its key on. Most lengths take
/// one byte.
#[inline(always)]
fn lengths(leaf: &[u8]) -> Option<(usize, usize, &[u8])> {
    match leaf {
        [first, rest @ ..] if first & 0x81 == 0 => Some((usize::from(first / 2), 0, rest)),
        [first, second, rest @ ..] if (first | second) < 0x80 => {
            Some((usize::from(first / 2), usize::from(*second), rest))
        }
        _ => {
            let mut input = Reader(leaf);
            let first = input.number()? as usize;
            let value_len = if first & 1 == 1 { input.number()? } else { 0 };
            Some((first / 2, value_len as usize, input.0))
        }
    }
}

/// The bytes of a leaf after its first `count` entries.
fn after(leaf: &[u8], count: usize) -> &[u8] {
    let rest = (0..count).try_fold(leaf, |leaf, _| {
        let (key_len, value_len, rest) = lengths(leaf)?;
        rest.get(key_len.checked_add(value_len)?..)
    });
    rest.unwrap_or_default()
}

/// Where a key is or belongs in a sorted leaf, and its value.
fn locate_in_leaf<'a>(leaf: &'a [u8], key: &[u8]) -> (Place, Option<&'a [u8]>) {
    load_into_cache(leaf);
    let wanted = head(key);
    let mut entries = Entries(Reader(leaf));
    let mut rank = 0;
    loop {
        let place = Place { rank, offset: Some(leaf.len() - entries.0.0.len()) };
        let Some((other, value)) = entries.next() else {
            return (place, None);
        };
        if head(other) >= wanted {
            match other.cmp(key) {
                Ordering::Less => {}
                order => return (place, order.is_eq().then_some(value)),
            }
        }
        rank += 1;
    }
}

/// Whether two names are equal. Most differ in length or at their end, which saves the call of
/// `memcmp`.
#[inline]
pub fn is_same(name: &[u8], other: &[u8]) -> bool {
    name.len() == other.len() && name.last() == other.last() && name == other
}

/// Reads a byte from each cache line of a leaf. The CPU loads these in parallel, whereas a search
/// learns the place of each entry only from the one before.
#[inline]
fn load_into_cache(leaf: &[u8]) {
    let lines = leaf[..leaf.len().min(LEAF_BYTES)].iter().step_by(64);
    std::hint::black_box(lines.fold(0, |all, byte| all ^ byte));
}

/// The first 8 bytes of a key, padded with zeros. If two heads differ, they compare as their keys
/// do.
#[inline]
fn head(key: &[u8]) -> u64 {
    match key.first_chunk() {
        Some(head) => u64::from_be_bytes(*head),
        None => key.iter().rfold(0, |head, byte| head >> 8 | u64::from(*byte) << 56),
    }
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

    /// In a sequence with ascending keys: sets a key's value. Returns whether the key is new.
    pub fn put(&mut self, key: &[u8], value: &[u8]) -> bool {
        budget::search(self.len, key.len());
        let (place, old) = self.locate(key);
        let is_new = old.is_none();
        if old == Some(value) {
            // A splice would copy the nodes that a savepoint shares.
            charge_splice(Some((key, value)));
        } else {
            self.splice_at(place, usize::from(!is_new), Some((key, value)));
        }
        is_new
    }

    /// In a sequence with ascending keys: removes a key. Returns whether it existed.
    pub fn remove(&mut self, key: &[u8]) -> bool {
        budget::search(self.len, key.len());
        let (place, Some(_)) = self.locate(key) else {
            return false;
        };
        self.splice_at(place, 1, None);
        true
    }

    /// Replaces a range of entries, which must exist, by one entry or none.
    pub fn splice(&mut self, ranks: Range<usize>, new: Option<Entry>) {
        self.splice_at(Place { rank: ranks.start, offset: None }, ranks.len(), new);
    }

    fn splice_at(&mut self, start: Place, count: usize, new: Option<Entry>) {
        charge_splice(new);

        let mut siblings = self.splice_below(start, count, new);
        if !siblings.is_empty() {
            siblings.insert(0, mem::take(self));
            *self = Self::above(siblings);
        }

        while let Some(Node::Branch(children)) = &self.node
            && children.len() < 2
        {
            *self = children.first().cloned().unwrap_or_default();
        }

        // The quota charges a sequence that fits into one leaf for no branch.
        if matches!(self.node, Some(Node::Branch(_))) && fits(self.bytes, self.len) {
            let bytes = Vec::from_iter(self.pieces()).concat();
            *self = Self::leaf(&bytes, self.len);
        }
    }

    /// Returns the nodes that follow this one if it has to split. May leave it empty.
    fn splice_below(&mut self, mut start: Place, count: usize, new: Option<Entry>) -> Vec<Self> {
        let Some(Node::Branch(children)) = &mut self.node else {
            return self.splice_leaf(start, count, new);
        };
        let children = Arc::make_mut(children);
        let place = child_at(children, &mut start.rank);
        let own = count.min(children[place].len - start.rank);

        // The rest of the range lies in the following children.
        let mut remaining = count - own;
        while remaining > 0 {
            let next = &mut children[place + 1];
            let count = remaining.min(next.len);
            if count == next.len {
                children.remove(place + 1);
            } else {
                let siblings = next.splice_below(Place::FIRST, count, None);
                children.splice(place + 2..place + 2, siblings);
            }
            remaining -= count;
        }

        let old_bytes = children[place].bytes;
        let siblings = children[place].splice_below(start, own, new);
        let new_bytes = children[place].bytes;
        // Mostly one child changes, and the sums follow without a look at the others.
        let is_one_child = own == count && siblings.is_empty();
        if !is_one_child || new_bytes < old_bytes {
            if !siblings.is_empty() {
                children.splice(place + 1..place + 1, siblings);
            }
            if children[place].is_empty() {
                children.remove(place);
            }
            merge_next(children, place);
            merge_next(children, place.wrapping_sub(1));
        }
        let half = children.len() / 2;
        let sibling = (children.len() > WIDTH).then(|| Self::branch(children.split_off(half)));

        // The quota does not count spare capacity.
        if children.capacity() > children.len() + children.len() / 4 {
            *children = moved(children);
        }

        if is_one_child && sibling.is_none() {
            self.len = self.len - count + usize::from(new.is_some());
            self.bytes = self.bytes - old_bytes + new_bytes;
            self.head = children.first().map_or(0, |child| child.head);
        } else {
            self.recount();
        }
        sibling.map_or_else(Vec::new, |sibling| vec![sibling])
    }

    fn splice_leaf(&mut self, start: Place, count: usize, new: Option<Entry>) -> Vec<Self> {
        let old = self.leaf_bytes();
        let ranks = start.rank..start.rank + count;
        let added = new.map_or(0, |(key, value)| key.len() + value.len() + 10);
        // A large entry is alone in its leaf, and must not be copied for a neighbour. Splitting the
        // last leaf in the middle would leave a queue or a stream with half-empty leaves.
        let is_appended = ranks.start == self.len && !fits(old.len() + added, self.len + 1);
        let needs_leaf = is_appended || ranks.is_empty() && old.len() > LEAF_BYTES;
        if let Some(entry) = new.filter(|_| needs_leaf) {
            let mut own = Self::default();
            own.splice_leaf(Place::FIRST, 0, Some(entry));
            return vec![if ranks.start == 0 { mem::replace(self, own) } else { own }];
        }

        let from = match start.offset {
            // The search may have ended behind the last entry of the previous leaf.
            _ if ranks.start == 0 => old,
            _ if ranks.start == self.len => &[],
            Some(offset) => &old[offset..],
            None => after(old, ranks.start),
        };
        let before = &old[..old.len() - from.len()];
        let rest = after(from, ranks.len());
        let mut buffer = [0; 2 * MAX_NUMBER_BYTES];
        let entry: [&[u8]; 3] = match new {
            Some(entry) => encoded(entry, &mut buffer),
            None => Default::default(),
        };
        let parts = [before, entry[0], entry[1], entry[2], rest];
        let bytes: usize = parts.iter().map(|part| part.len()).sum();
        let len = self.len - ranks.len() + usize::from(new.is_some());

        if !fits(bytes, len) {
            let mut leaves = Vec::new();
            split_leaf(&parts.concat(), len, &mut leaves);
            *self = leaves.remove(0);
            return leaves;
        }

        // An unshared leaf that keeps its size is changed in place.
        let offset = before.len();
        let is_unshared = matches!(&self.node, Some(Node::Leaf(leaf)) if leaf.is_unique());
        if len == 0 {
            *self = Self::default();
        } else if bytes != old.len() || !is_unshared {
            *self = Self::of_leaf(joined(&parts, bytes), len);
        } else if let Some(Node::Leaf(mut leaf)) = self.node.take() {
            let place = triomphe::Arc::get_mut(&mut leaf).expect("the leaf is unshared");
            copy_parts(&entry, &mut place[offset..]);
            *self = Self::of_leaf(leaf, len);
        }
        Vec::new()
    }

    /// Moves the leaf that holds `rank` to new memory, and the branches that begin with that leaf.
    /// Returns the rank of the next leaf. Shared nodes are skipped.
    pub fn reallocate(&mut self, rank: usize) -> usize {
        match &mut self.node {
            Some(Node::Leaf(leaf)) if leaf.is_unique() && leaf.len() <= MAX_REALLOCATED => {
                *leaf = leaf[..].into();
            }
            Some(Node::Branch(shared)) if Arc::strong_count(shared) == 1 => {
                let children = Arc::make_mut(shared);
                let mut inner = rank;
                let place = child_at(children, &mut inner);
                let next = rank - inner + children[place].reallocate(inner);
                if rank == 0 {
                    let children = moved(children);
                    *shared = Arc::new(children);
                }
                return next;
            }
            _ => {}
        }
        self.len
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

/// Moves the children to new memory of their exact size. After `shrink_to_fit`, the allocator may
/// keep a block of twice that.
fn moved(children: &mut Vec<Packed>) -> Vec<Packed> {
    let mut moved = Vec::with_capacity(children.len());
    moved.append(children);
    moved
}

/// Concatenates parts that have `bytes` bytes together. Only a large entry needs a temporary
/// allocation.
fn joined(parts: &[&[u8]], bytes: usize) -> triomphe::Arc<[u8]> {
    if bytes > LEAF_BYTES {
        return parts.concat().as_slice().into();
    }
    let mut buffer = [0_u8; LEAF_BYTES];
    copy_parts(parts, &mut buffer);
    triomphe::Arc::from(&buffer[..bytes])
}

fn fits(bytes: usize, len: usize) -> bool {
    len <= 1 || bytes <= LEAF_BYTES && len <= LEAF_LEN
}

fn split_leaf(bytes: &[u8], len: usize, leaves: &mut Vec<Packed>) {
    if fits(bytes.len(), len) {
        return leaves.push(Packed::leaf(bytes, len));
    }
    let upper = after(bytes, len / 2);
    split_leaf(&bytes[..bytes.len() - upper.len()], len / 2, leaves);
    split_leaf(upper, len - len / 2, leaves);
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

/// Merges a child with the next one if they fill at most three quarters of a node. A fuller node
/// would soon split again.
fn merge_next(children: &mut Vec<Packed>, place: usize) {
    let Some([left, right, ..]) = children.get(place..) else {
        return;
    };
    let bytes = left.bytes + right.bytes;
    let len = left.len + right.len;
    children[place] = match (&left.node, &right.node) {
        (Some(Node::Leaf(lower)), Some(Node::Leaf(upper))) if fits(bytes * 4 / 3, len * 4 / 3) => {
            Packed::leaf(&[&lower[..], upper].concat(), len)
        }
        (Some(Node::Branch(lower)), Some(Node::Branch(upper)))
            if lower.len() + upper.len() <= WIDTH * 3 / 4 =>
        {
            Packed::branch([&lower[..], upper].concat())
        }
        _ => return,
    };
    children.remove(place + 1);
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
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;
    use proptest::sample::Index;

    use super::*;

    /// Checks the invariants, and returns the height.
    fn height(tree: &Packed) -> usize {
        assert_eq!(tree.head, tree.get(0).map_or(0, |(key, _)| head(key)));
        assert_eq!(tree.bytes, tree.pieces().map(<[u8]>::len).sum::<usize>());
        let Some(Node::Branch(children)) = &tree.node else {
            assert!(fits(tree.bytes, tree.len));
            return 0;
        };
        assert!(children.len() <= WIDTH && children.iter().all(|child| !child.is_empty()));
        let heights: Vec<usize> = children.iter().map(height).collect();
        assert!(heights.iter().all(|other| *other == heights[0]));
        heights[0] + 1
    }

    fn charged<T>(act: impl FnOnce() -> T) -> (T, u64) {
        let mark = budget::Mark::now();
        (act(), mark.work())
    }

    fn text() -> impl Strategy<Value = Vec<u8>> {
        prop_oneof![9 => vec(0..3_u8, 0..11), 1 => vec(0..3_u8, 40..70)]
    }

    proptest! {
        #[test]
        fn splices_match_a_vector_and_leave_clones_unchanged(
            first in vec(text(), 0..200),
            edits in vec((any::<Index>(), prop_oneof![8 => 0..2_usize, 1 => 0..90_usize],
                prop::option::weighted(0.8, text())), 0..60),
        ) {
            let keys = |tree: &Packed| tree.iter().map(|it| it.0.to_vec()).collect::<Vec<_>>();
            let mut tree: Packed = first.iter().map(|key| (&key[..], &b""[..])).collect();
            let (original, mut model) = (tree.clone(), first.clone());
            for (start, count, new) in edits {
                let start = start.index(model.len() + 1);
                let ranks = start..(start + count).min(model.len());
                tree.splice(ranks.clone(), new.as_ref().map(|key| (&key[..], &b"v"[..])));
                model.splice(ranks, new);
                height(&tree);
                prop_assert_eq!(&keys(&tree), &model);
                let below: Packed = tree.range(0..start).collect();
                prop_assert_eq!(tree.bytes_below(start), below.bytes());
                let reversed = tree.range(start / 2..start).rev().map(|it| it.0);
                prop_assert!(reversed.eq(model[start / 2..start].iter().rev()));
            }
            prop_assert_eq!(keys(&original), first);
        }

        #[test]
        fn sorted_access_matches_a_map(edits in vec((text(), prop::option::of(text())), 0..300)) {
            let (mut tree, mut model) = (Packed::default(), BTreeMap::new());
            for (key, value) in edits {
                let rank = model.range(..key.clone()).count();
                prop_assert_eq!(tree.find(&key), (rank, model.get(&key).map(Vec::as_slice)));
                match value {
                    Some(it) => {
                        prop_assert_eq!(tree.put(&key, &it), model.insert(key, it).is_none());
                    }
                    None => prop_assert_eq!(tree.remove(&key), model.remove(&key).is_some()),
                }
            }
            height(&tree);
            prop_assert!(tree.iter().eq(model.iter().map(|(key, value)| (&key[..], &value[..]))));
        }

        #[test]
        fn a_cursor_finds_and_charges_what_a_search_from_the_root_does(
            stored in prop::collection::btree_map(text(), text(), 0..200),
            mut runs in vec(vec(text(), 0..60), 1..6),
        ) {
            let tree: Packed = stored.iter().map(|(key, value)| (&key[..], &value[..])).collect();
            runs.iter_mut().step_by(2).for_each(|run| run.sort());
            let mut cursor = tree.cursor();
            for key in runs.iter().flatten().chain(stored.keys()) {
                prop_assert_eq!(charged(|| cursor.find(key)), charged(|| tree.find(key)));
            }
        }
    }

    #[test]
    fn a_put_of_the_stored_value_is_charged_like_any_other_and_copies_no_leaf() {
        let keys = Vec::from_iter((0..100_u32).map(u32::to_be_bytes));
        let original: Packed = keys.iter().map(|key| (&key[..], &b"old"[..])).collect();
        let (mut same, mut other) = (original.clone(), original.clone());
        for key in &keys {
            assert_eq!(charged(|| same.put(key, b"old")), charged(|| other.put(key, b"new")));
        }
        assert!(same.pieces().zip(original.pieces()).all(|(a, b)| std::ptr::eq(a, b)));
    }

    #[test]
    fn a_queue_stays_shallow() {
        let mut queue = Packed::default();
        for number in 0..20_000_u32 {
            queue.splice(queue.len()..queue.len(), Some((&number.to_be_bytes(), b"")));
            if number >= 100 {
                queue.splice(0..1, None);
            }
        }
        assert!(height(&queue) <= 6, "{}", height(&queue));
    }
}
