//! Stored values with their key's [`Stamp`]: compact, cloned in O(1), and cheap to append to.
//!
//! There are three forms:
//! - A small value begins with the stamp. It is one allocation, or none if it is as short as a
//!   counter. It is copied when it is read or appended to; sharing it would take more memory and
//!   time than the copy.
//! - A large value that was put is a slice of the command that put it: the store, the log and the
//!   replies share the same bytes.
//! - A large value that was appended to or partly overwritten is a [`Rope`], so the cost of such a
//!   change does not grow with the length of the value.
//!
//! A [`Collection`] is stored like a small value if it fits into one leaf, and else like a large
//! one. As a string it is empty.
//!
//! The stamp is kept here and not beside the value in the map, because its length varies.

mod collections;
mod editing;

use std::cmp::Ordering;
use std::ops::Range;
use std::sync::{Arc, OnceLock};

use bytes::Bytes;

use crate::kv::collection::{Collection, Kind};
use crate::kv::data::digest::Digest;
use crate::kv::data::key::Key;
use crate::kv::data::rope::{CHUNK, Rope};
use crate::kv::data::stamp::{Stamp, Until};
use crate::kv::policy::budget;
use crate::kv::policy::quota::{SHORT_VALUE, string_overhead};

/// From this length on, sharing a small value takes less time than copying it.
const MIN_SHARED: usize = 1024;

/// Set in the first byte of a small value that is a collection: its type and its leaf.
const COLLECTION: u8 = 0x80;

/// Like a key, a small value is stored in the tree's leaf if it is short.
type SmallBytes = Key;

/// The allocator gives a larger block its own pages, which it frees with the block.
pub(in crate::kv) const MAX_REALLOCATED: usize = 512 << 10;

/// A value in the map, with the stamp of its key. A key that has not changed since the store began
/// to stamp keys has none. The large forms are stored through a pointer to keep this type small.
#[derive(Clone, Debug)]
pub(in crate::kv) enum Value {
    /// A value of fewer than [`CHUNK`] bytes: the length of the encoded stamp (one byte; 0 without
    /// a stamp), the stamp, the value.
    Small(SmallBytes),
    /// A value of at least [`CHUNK`] bytes.
    Large(Arc<Large>),
}

/// A value borrowed from the map or the [history](crate::kv::history).
#[derive(Clone, Copy, Debug)]
pub(in crate::kv) enum ValueRef<'a> {
    /// The content of a [`Value::Small`].
    Small(&'a [u8]),
    /// A [`Value::Small`] that the history shares instead of copying it.
    Shared(&'a SmallBytes),
    /// The content of a [`Value::Large`].
    Large(&'a Arc<Large>),
}

#[derive(Clone, Debug)]
pub(in crate::kv) struct Large {
    stamp: Option<Stamp>,
    content: Content,
    /// See [`Value::cached_count`].
    count: OnceLock<i64>,
    /// See [`Value::is_paged`].
    is_paged: bool,
    /// See [`Value::marked_long`].
    is_long: bool,
}

#[derive(Clone, Debug)]
enum Content {
    /// A value as it was put or restored: one piece.
    Whole(Bytes),
    Rope(Rope),
    Collection(Collection),
}

/// Returns the bytes of `part`, a slice of `source`, to be kept in the store. If `part` is at least
/// 7/8 of `source`, the result shares the memory of `source`, else it is a copy: a shared slice
/// keeps all of `source` in memory, which the quota does not count.
pub(in crate::kv) fn keep(source: &Bytes, part: &[u8]) -> Bytes {
    // A script's arguments are not part of its command.
    let is_shared = source.as_ptr_range().contains(&part.as_ptr());
    if is_shared && part.len() >= source.len() / 8 * 7 {
        source.slice_ref(part)
    } else {
        Bytes::copy_from_slice(part)
    }
}

/// The form of a small value: the stamp, and the value in one or two parts.
fn small(stamp: Option<Stamp>, parts: [&[u8]; 2]) -> Value {
    flagged(0, stamp, parts)
}

fn flagged(flag: u8, stamp: Option<Stamp>, parts: [&[u8]; 2]) -> Value {
    let mut stamped = [0; Stamp::MAX_BYTES];
    let stamp_len = stamp.map_or(0, |stamp| stamp.encode(&mut stamped));
    let head = [stamp_len as u8 | flag];
    let all = [&head[..], &stamped[..stamp_len], parts[0], parts[1]];
    Value::Small(SmallBytes::concat(&all))
}

/// The parts of a small value.
struct SmallParts<'a> {
    stamp: &'a [u8],
    /// Empty for a collection.
    string: &'a [u8],
}

/// Divides a small value into the stamp and the value itself.
#[inline(always)]
fn split(bytes: &[u8]) -> SmallParts<'_> {
    let (stamp, value) = bytes[1..].split_at(usize::from(bytes[0] & !COLLECTION));
    SmallParts { stamp, string: if bytes[0] & COLLECTION == 0 { value } else { &[] } }
}

/// The type and the leaf of a small value that is a collection.
fn inline_collection(bytes: &[u8]) -> Option<(Kind, &[u8])> {
    let stamp_len = bytes[0].checked_sub(COLLECTION)?;
    let (kind, leaf) = bytes[1 + usize::from(stamp_len)..].split_first()?;
    Some((Kind::from_number(*kind)?, leaf))
}

impl Value {
    /// A value with the bytes of `part`, which is a slice of `source`.
    pub fn new(source: &Bytes, part: &[u8], stamp: Option<Stamp>) -> Self {
        budget::allocate(part.len());
        if part.len() < CHUNK {
            small(stamp, [part, b""])
        } else {
            Self::large(stamp, Content::Whole(keep(source, part)))
        }
    }

    /// A value that was read from a snapshot. Drops the spare capacity of the vector, because the
    /// value may stay in memory for a long time.
    pub fn restored(bytes: Vec<u8>, stamp: Option<Stamp>) -> Self {
        if bytes.len() < CHUNK {
            small(stamp, [&bytes, b""])
        } else {
            Self::large(stamp, Content::Whole(bytes.into_boxed_slice().into()))
        }
    }

    /// A value with a copy of these bytes.
    pub fn copied(bytes: &[u8], stamp: Option<Stamp>) -> Self {
        if bytes.len() < CHUNK {
            small(stamp, [bytes, b""])
        } else {
            Self::restored(bytes.to_vec(), stamp)
        }
    }

    fn large(stamp: Option<Stamp>, content: Content) -> Self {
        let count = OnceLock::new();
        Self::Large(Arc::new(Large { stamp, content, count, is_paged: false, is_long: false }))
    }

    /// The same value, to be read.
    pub fn by_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Small(bytes) => ValueRef::Small(bytes),
            Self::Large(large) => ValueRef::Large(large),
        }
    }

    /// As [`by_ref`](Self::by_ref), but the history shares the result unless it is short.
    pub fn by_shared_ref(&self) -> ValueRef<'_> {
        match self {
            Self::Small(bytes) if bytes.len() >= MIN_SHARED => ValueRef::Shared(bytes),
            _ => self.by_ref(),
        }
    }

    /// Reads a byte from each of the first cache lines of a small value, which loads them into the
    /// CPU's cache. The result has no meaning.
    #[inline]
    pub fn load_into_cache(&self) -> usize {
        let Self::Small(bytes) = self else {
            return 0;
        };
        let byte = |place: usize| bytes[place.min(bytes.len() - 1)];
        usize::from(byte(0) ^ byte(64) ^ byte(128) ^ byte(192))
    }

    /// See [`ValueRef::stamp`].
    pub fn stamp(&self) -> Option<Stamp> {
        self.by_ref().stamp()
    }

    /// When the key with this value ends.
    pub fn until(&self) -> Until {
        self.stamp().map_or(Until::Deleted, |stamp| stamp.until)
    }

    /// Where a large string keeps its count as a HyperLogLog. A change of the string empties it.
    pub fn cached_count(&self) -> Option<&OnceLock<i64>> {
        match self {
            Self::Small(_) => None,
            Self::Large(large) => Some(&large.count),
        }
    }

    /// Gives the value another stamp.
    pub fn restamp(&mut self, stamp: Option<Stamp>) {
        match self {
            Self::Small(bytes) => {
                let content = &bytes[1 + split(bytes).stamp.len()..];
                *self = flagged(bytes[0] & COLLECTION, stamp, [content, b""]);
            }
            Self::Large(large) => Arc::make_mut(large).stamp = stamp,
        }
    }

    /// The length of the value, in bytes.
    pub fn len(&self) -> usize {
        self.by_ref().len()
    }

    /// A copy of the bytes in a range, as far as the value reaches.
    pub fn read(&self, range: Range<usize>) -> Vec<u8> {
        let mut bytes = Vec::with_capacity(range.end.min(self.len()).saturating_sub(range.start));
        self.pieces_in(range).for_each(|piece| bytes.extend_from_slice(piece));
        bytes
    }

    /// The pieces of what [`read`](Self::read) returns, for the same charge.
    pub fn pieces_in(&self, range: Range<usize>) -> impl Iterator<Item = &[u8]> {
        let range = range.start.min(self.len())..range.end.min(self.len());
        // Appended chunks are searched linearly.
        budget::work(100 + range.start / 512);
        budget::allocate(range.len());

        let (whole, near) = match self.by_ref().content() {
            Ok(whole) => (Some(whole), None),
            Err(rope) => (None, Some(rope.pieces_near(range.start))),
        };
        let (offset, pieces) = near.unzip();
        let pieces = whole.into_iter().chain(pieces.into_iter().flatten());
        pieces.scan(offset.unwrap_or(0), move |offset, piece| {
            let start = *offset;
            *offset += piece.len();
            let within = |place: usize| place.saturating_sub(start).min(piece.len());
            (start < range.end).then(|| &piece[within(range.start)..within(range.end)])
        })
    }

    /// See [`ValueRef::to_bytes`].
    pub fn to_bytes(&self) -> Bytes {
        self.by_ref().to_bytes()
    }

    /// See [`ValueRef::shared`].
    pub fn shared(&self) -> Option<&Bytes> {
        self.by_ref().shared()
    }

    /// Whether the value consists of exactly these bytes.
    pub fn equals(&self, bytes: &[u8]) -> bool {
        self.len() == bytes.len() && self.compare(bytes).is_eq()
    }

    /// How the value compares with these bytes, byte by byte.
    pub fn compare(&self, mut bytes: &[u8]) -> Ordering {
        for piece in self.pieces() {
            let (head, rest) = bytes.split_at(piece.len().min(bytes.len()));
            match piece.cmp(head) {
                Ordering::Equal => bytes = rest,
                different => return different,
            }
        }
        if bytes.is_empty() { Ordering::Equal } else { Ordering::Less }
    }

    /// See [`ValueRef::digest`].
    pub fn digest(&self, digest: &mut Digest) {
        match self.collection() {
            Some(collection) => collection.digest(digest),
            None => self.by_ref().digest(digest),
        }
    }

    /// The pieces that make up the value, in order.
    pub fn pieces(&self) -> impl Iterator<Item = &[u8]> {
        self.by_ref().pieces()
    }

    /// The bytes that count against the quota: a string's length, or a collection's size.
    #[inline]
    pub fn size(&self) -> usize {
        let collection = match self {
            Self::Small(bytes) => {
                inline_collection(bytes).map(|inline| Collection::size_of(inline.1.len()))
            }
            Self::Large(large) => large.collection().map(Collection::size),
        };
        collection.unwrap_or_else(|| self.len())
    }

    /// What cluster version 8 charges besides the [`size`](Self::size).
    #[inline]
    pub fn overhead(&self) -> u64 {
        match self {
            Self::Small(_) => 0,
            Self::Large(large) => match large.collection() {
                Some(collection) => collection.overhead(),
                None => string_overhead(self.len()),
            },
        }
    }

    /// Whether this is a string of at most [`SHORT_VALUE`] bytes.
    #[inline]
    pub fn is_short(&self) -> bool {
        matches!(self, Self::Small(bytes)
            if bytes[0] & COLLECTION == 0 && split(bytes).string.len() <= SHORT_VALUE)
    }

    /// Moves a part of the value to new memory, beginning at the piece `from`. Returns the next
    /// piece, if there is one. Memory that something else also refers to is left alone.
    pub fn reallocate(&mut self, from: usize) -> Option<usize> {
        let large = match self {
            Self::Small(Key::Shared(bytes)) if bytes.is_unique() => {
                *bytes = bytes[..].into();
                return None;
            }
            Self::Small(_) => return None,
            Self::Large(large) => large,
        };

        if from == 0 && Arc::get_mut(large).is_some() {
            *large = Arc::new(Large::clone(large));
        }
        match &mut Arc::get_mut(large)?.content {
            Content::Whole(bytes) => {
                reallocate(bytes);
                None
            }
            Content::Rope(rope) => rope.reallocate(from, reallocate),
            Content::Collection(collection) => collection.reallocate(from),
        }
    }

    /// Marks a string that exceeds `max_value_bytes`, which only Redis clients can write. The other
    /// protocols treat it like a collection, because their messages cannot hold it.
    pub fn marked_long(mut self, max_value_bytes: usize) -> Self {
        if self.len() > max_value_bytes
            && let Self::Large(large) = &mut self
        {
            Arc::make_mut(large).is_long = true;
        }
        self
    }

    pub fn is_redis_only(&self) -> bool {
        self.by_ref().is_redis_only()
    }

    /// The empty string that the history stores in place of a Redis-only value, because watches
    /// cannot carry such a value. `None` for any other value.
    pub fn placeholder(&self) -> Option<Self> {
        self.is_redis_only().then(|| small(self.stamp(), [b"", b""]))
    }
}

/// An unshared [`Large`] can still share its bytes: with the version before a new TTL, with a
/// copied key, a reply or the log. Moving those bytes would free nothing, and double their memory.
fn reallocate(bytes: &mut Bytes) {
    if bytes.is_unique() && bytes.len() <= MAX_REALLOCATED {
        *bytes = Bytes::copy_from_slice(bytes);
    }
}

impl Large {
    fn collection(&self) -> Option<&Collection> {
        match &self.content {
            Content::Collection(collection) => Some(collection),
            Content::Whole(_) | Content::Rope(_) => None,
        }
    }
}

impl<'a> ValueRef<'a> {
    fn is_long(self) -> bool {
        matches!(self, Self::Large(large) if large.is_long)
    }

    /// Whether the value is a collection, or a string [above the limit](Value::marked_long) on
    /// values. The other protocols cannot return either, and must not pass it off as empty.
    pub fn is_redis_only(self) -> bool {
        match self {
            Self::Small(bytes) => inline_collection(bytes).is_some(),
            Self::Shared(bytes) => inline_collection(bytes).is_some(),
            Self::Large(large) => large.is_long || large.collection().is_some(),
        }
    }

    /// Whether the value has a form that only appends and overwrites produce.
    pub fn is_edited(self) -> bool {
        matches!(self, Self::Shared(_)) || self.content().is_err()
    }

    /// The value as other protocols than Redis see it, without its stamp.
    pub fn for_other_protocols(self) -> Self {
        if self.is_long() { Self::Small(&[0]) } else { self }
    }

    /// The stamp of the key that has this value; `None` if the key has not changed since the store
    /// began to stamp keys.
    pub fn stamp(self) -> Option<Stamp> {
        match self {
            Self::Small(bytes) => Stamp::decode(split(bytes).stamp),
            Self::Shared(bytes) => Stamp::decode(split(bytes).stamp),
            Self::Large(large) => large.stamp,
        }
    }

    /// The length of the value, in bytes.
    #[inline]
    pub fn len(self) -> usize {
        match self {
            Self::Small(bytes) => split(bytes).string.len(),
            Self::Shared(bytes) => split(bytes).string.len(),
            Self::Large(large) => match &large.content {
                Content::Whole(bytes) => bytes.len(),
                Content::Rope(rope) => rope.len(),
                Content::Collection(_) => 0,
            },
        }
    }

    /// Returns the value in one piece. A large value that is in one piece already is not copied,
    /// because each reader would take as much time and memory as the value is long.
    pub fn to_bytes(self) -> Bytes {
        // Whether the value is in one piece differs between replicas, so it counts as copied.
        budget::allocate(self.len());
        match (self.shared(), self.content()) {
            (Some(bytes), _) => bytes.clone(),
            (None, Ok(bytes)) => Bytes::copy_from_slice(bytes),
            (None, Err(rope)) => Vec::from_iter(rope.pieces()).concat().into(),
        }
    }

    /// Returns the bytes of a large value that is in one piece, which a reader can share. `None`
    /// for a value in several pieces, and for a small value, which is cheaper to copy than to
    /// share.
    pub fn shared(self) -> Option<&'a Bytes> {
        match self {
            Self::Small(_) | Self::Shared(_) => None,
            Self::Large(large) => match &large.content {
                Content::Whole(bytes) => Some(bytes),
                Content::Rope(_) | Content::Collection(_) => None,
            },
        }
    }

    /// Adds the value to a digest, without its stamp. Equal values give the same digest, however
    /// they are cut into pieces.
    pub fn digest(self, digest: &mut Digest) {
        digest.number(self.len() as u64);
        self.pieces().for_each(|piece| digest.bytes(piece));
    }

    /// The pieces that make up the value, in order.
    pub fn pieces(self) -> impl Iterator<Item = &'a [u8]> {
        let content = self.content();
        let chunks = content.err().into_iter().flat_map(Rope::pieces);
        content.ok().into_iter().chain(chunks)
    }

    /// The value's only piece, or else its rope.
    fn content(self) -> Result<&'a [u8], &'a Rope> {
        match self {
            Self::Small(bytes) => Ok(split(bytes).string),
            Self::Shared(bytes) => Ok(split(bytes).string),
            Self::Large(large) => match &large.content {
                Content::Whole(bytes) => Ok(bytes),
                Content::Rope(rope) => Err(rope),
                Content::Collection(_) => Ok(&[]),
            },
        }
    }

    pub fn to_owned(self) -> Value {
        match self {
            Self::Small(bytes) => Value::Small(SmallBytes::new(bytes)),
            Self::Shared(bytes) => Value::Small(bytes.clone()),
            Self::Large(large) => Value::Large(large.clone()),
        }
    }
}

#[cfg(test)]
mod tests;
