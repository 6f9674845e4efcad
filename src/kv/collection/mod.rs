//! Redis lists, hashes, sets, sorted sets and streams.
//!
//! Each is two [`Packed`] sequences, so one piece of code stores, measures and hashes them all:
//!
//! | type | `items` | `index` |
//! | --- | --- | --- |
//! | list | the elements | |
//! | [hash, set](fields) | while small: the fields in insertion order | once large: the fields, by hash |
//! | [sorted set](scores) | the members, by score | once large: the scores, by hash of the member |
//! | [stream](stream) | the entries, by id | its counters, groups, consumers and pending entries |
//!
//! A hash can have two more, for the [TTLs of its fields](field_ttls). A small set of [integers]
//! has them all in one item.
//!
//! Replies depend on these orders, so changing one needs a new cluster version.

pub(super) mod field_ttls;
mod fields;
mod integers;
pub(super) mod packed;
pub(crate) mod rows;
mod scores;
mod sets;
pub(super) mod stream;

use std::ops::Range;
use std::sync::OnceLock;

use crate::kv::data::digest::Digest;
use crate::kv::policy::quota::VALUE_OVERHEAD;
use field_ttls::FieldTtls;
use integers::Integers;
use packed::Packed;

/// A hash, set or sorted set gets its index when it exceeds this length, and keeps it.
const MAX_UNINDEXED: usize = 128;

/// Items within both limits fit into one leaf. Charges depend on the limits, so they must not
/// follow a change of the leaves' size.
const MAX_INLINE_LEN: usize = 128;
const MAX_INLINE_BYTES: usize = 1024;
/// The overhead of a hash with field TTLs, whose size includes most of its fixed cost.
const EXPIRING_OVERHEAD: u64 = 64;

/// The type of a collection. The numbers are stored in snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    List = 1,
    Hash = 2,
    Set = 3,
    SortedSet = 4,
    Stream = 5,
}

impl Kind {
    const ALL: [Self; 5] = [Self::List, Self::Hash, Self::Set, Self::SortedSet, Self::Stream];

    pub fn from_number(number: u8) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u8 == number)
    }

    /// The reply to `TYPE`.
    pub fn name(self) -> &'static str {
        match self {
            Self::List => "list",
            Self::Hash => "hash",
            Self::Set => "set",
            Self::SortedSet => "zset",
            Self::Stream => "stream",
        }
    }
}

/// A clone takes O(1).
#[derive(Clone, Debug)]
pub(crate) struct Collection {
    pub kind: Kind,
    pub(super) items: Packed,
    pub(super) index: Packed,
    pub(super) ttls: Option<Box<FieldTtls>>,
    /// The members of a packed set of [integers] as text, once a command has iterated over them.
    unpacked: OnceLock<Box<Packed>>,
    /// Set by changes that watchers must see. The store clears it.
    pub(super) is_changed: bool,
}

impl Collection {
    pub fn new(kind: Kind) -> Self {
        Self::of(kind, Packed::default(), Packed::default())
    }

    pub(super) fn of(kind: Kind, items: Packed, index: Packed) -> Self {
        Self { kind, items, index, ttls: None, unpacked: OnceLock::new(), is_changed: false }
    }

    /// Drops what only the current command needs. The quota does not count it, and a replica that
    /// kept it would charge later commands less than one that has restarted.
    pub(super) fn settle(&mut self) {
        self.unpacked = OnceLock::new();
        self.is_changed = false;
    }

    /// The number of elements, fields, members or stream entries.
    pub fn len(&self) -> usize {
        if let Some(integers) = self.integers() {
            return integers.len();
        }
        match self.kind {
            Kind::Hash | Kind::Set => self.items.len() + self.index.len() - self.count_hidden(),
            Kind::List | Kind::SortedSet | Kind::Stream => self.items.len(),
        }
    }

    /// Whether the collection's key exists. Only a stream can exist without elements.
    pub fn exists(&self) -> bool {
        !self.items.is_empty() || !self.index.is_empty()
    }

    /// The bytes that count against the quota. An eighth is added for the trees' nodes.
    pub fn size(&self) -> usize {
        let ttls = self.ttls.as_deref().map_or(0, FieldTtls::size);
        Self::size_of(self.items.bytes() + self.index.bytes()) + ttls
    }

    /// What cluster version 8 charges besides the [`size`](Self::size): the fixed cost of a
    /// collection that is more than one leaf.
    pub fn overhead(&self) -> u64 {
        let is_inline = self.index.is_empty()
            && self.items.len() <= MAX_INLINE_LEN
            && self.items.bytes() <= MAX_INLINE_BYTES;
        match self.kind {
            _ if self.ttls.is_some() => EXPIRING_OVERHEAD,
            _ if is_inline => 0,
            // Only a list can have elements so short that an eighth does not cover their leaves.
            Kind::List => VALUE_OVERHEAD + self.items.len() as u64,
            _ => VALUE_OVERHEAD,
        }
    }

    pub(super) fn size_of(encoded: usize) -> usize {
        encoded + encoded / 8
    }

    /// The elements of a list.
    pub fn elements(&self, ranks: Range<usize>) -> impl DoubleEndedIterator<Item = &[u8]> {
        self.items.range(ranks).map(|(element, _)| element)
    }

    /// Replaces a range of a list's elements by one element or none.
    pub fn splice(&mut self, ranks: Range<usize>, element: Option<&[u8]>) {
        if !ranks.is_empty() || element.is_some() {
            self.items.splice(ranks, element.map(|element| (element, &b""[..])));
            self.is_changed = true;
        }
    }

    /// Checks the invariants of a collection from a snapshot.
    pub(super) fn is_valid(&self) -> bool {
        let is_sorted = |sequence: &Packed| sequence.iter().is_sorted_by(|a, b| a.0 < b.0);
        let is_consistent = match self.kind {
            Kind::List => self.index.is_empty(),
            Kind::Hash | Kind::Set => {
                self.has_valid_fields() && self.integers().is_none_or(Integers::is_valid)
            }
            Kind::SortedSet => is_sorted(&self.items) && self.has_valid_scores(),
            Kind::Stream => is_sorted(&self.items),
        };

        let are_valid = |ttls: &FieldTtls| {
            is_sorted(&ttls.by_name) && is_sorted(&ttls.by_end) && self.has_valid_ttls(ttls)
        };

        self.exists()
            && is_sorted(&self.index)
            && is_consistent
            && self.ttls.as_deref().is_none_or(are_valid)
    }

    /// Everything that the collection stores.
    pub(super) fn sequences(&self) -> impl Iterator<Item = &Packed> {
        let ttls = self.ttls.iter().flat_map(|ttls| [&ttls.by_name, &ttls.by_end]);
        [&self.items, &self.index].into_iter().chain(ttls)
    }

    /// Moves the leaf that holds an entry to new memory. Entries are counted across all
    /// [`sequences`](Self::sequences). Returns the first entry of the next leaf, if there is one.
    pub(super) fn reallocate(&mut self, entry: usize) -> Option<usize> {
        let ttls = self.ttls.iter_mut().flat_map(|ttls| [&mut ttls.by_name, &mut ttls.by_end]);
        let mut first = 0;
        let mut next = usize::MAX;
        for sequence in [&mut self.items, &mut self.index].into_iter().chain(ttls) {
            if (first..first + sequence.len()).contains(&entry) {
                next = first + sequence.reallocate(entry - first);
            }
            first += sequence.len();
        }
        (next < first).then_some(next)
    }

    pub(super) fn digest(&self, digest: &mut Digest) {
        digest.number(u64::MAX - self.kind as u64);
        for sequence in self.sequences() {
            digest.number(sequence.bytes() as u64);
            sequence.pieces().for_each(|piece| digest.bytes(piece));
        }
    }
}
