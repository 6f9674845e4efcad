//! Inserts and removes the entries of a packed sequence. An edit copies the tree nodes that a clone
//! shares, so full nodes split to keep that copy small, and small nodes merge to save memory.

use std::mem;
use std::ops::Range;
use std::sync::Arc;

use super::leaf::{after, encoded};
use super::{Entry, LEAF_BYTES, Node, Packed, Place, WIDTH, charge_entry, child_at, fits};
use crate::kv::data::key::copy_parts;
use crate::kv::data::value::MAX_REALLOCATED;
use crate::kv::policy::budget;
use crate::resp::binary::MAX_NUMBER_BYTES;

/// The work of rewriting a leaf.
const SPLICE_WORK: usize = 800;

fn charge_splice(new: Option<Entry>) {
    budget::work(SPLICE_WORK);
    new.inspect(|entry| charge_entry(*entry));
}

impl Packed {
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

    /// Replaces `count` entries of this subtree by `new`. A node that overflows splits, and returns
    /// its new right siblings, which the caller must insert. The caller must also remove this node
    /// if it has lost all entries.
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

fn split_leaf(bytes: &[u8], len: usize, leaves: &mut Vec<Packed>) {
    if fits(bytes.len(), len) {
        return leaves.push(Packed::leaf(bytes, len));
    }
    let upper = after(bytes, len / 2);
    split_leaf(&bytes[..bytes.len() - upper.len()], len / 2, leaves);
    split_leaf(upper, len - len / 2, leaves);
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
