//! Changes packed into contiguous memory.
//!
//! The history copies small values into blocks instead of sharing them with the map. To free a
//! shared value, the CPU would have to read it from memory again, long after the value has left the
//! cache. Copying takes less time, except for the [longer ones](Value::by_shared_ref) of an edit.

use std::sync::OnceLock;

use super::past::SpanIndex;
use super::{Event, Meta, Now};
use crate::kv::api::numbers::Revision;
use crate::kv::data::value::{Value, ValueRef};

/// The highest [weight](Event::weight) of a block. A change that is heavier has a block of its own.
/// Memory is freed block by block: in a larger block, compacted changes would stay for longer.
const BLOCK: usize = 16 << 10;

/// The tag before a value. `NOTHING`: the key was deleted or missing. `EXPIRED`: it expired.
const NOTHING: u8 = 0;
const EXPIRED: u8 = 1;
const COPIED: u8 = 2;
const SHARED: u8 = 3;

/// Changes in the order in which they were made.
#[derive(Clone, Debug)]
pub(super) struct Block {
    /// The weight of all its changes.
    weight: usize,
    heads: Vec<Head>,
    /// For each change: the key, the new value and the previous value.
    bytes: Vec<u8>,
    /// The values that are shared with the map. `bytes` has their places here.
    shared: Vec<Value>,
    /// The number of its first change. The history's changes are numbered consecutively.
    pub first_number: u64,
    /// The index of the [span](super::past) that ends with this block, once a read has needed it.
    pub span_index: OnceLock<SpanIndex>,
}

/// The metadata of a change, stored apart so that compaction need not touch keys and values.
#[derive(Clone, Copy, Debug)]
pub(super) struct Head {
    pub revision: Revision,
    pub meta: Meta,
    /// Where its key begins.
    start: u32,
    key_len: u32,
}

impl Block {
    /// An empty block. If it is expected to become full, it gets its memory at once.
    pub fn new(will_be_full: bool) -> Self {
        let room = if will_be_full { BLOCK } else { 0 };
        Self {
            weight: 0,
            // Enough for changes that weigh 256 bytes each.
            heads: Vec::with_capacity(room / 256),
            bytes: Vec::with_capacity(room),
            shared: Vec::new(),
            first_number: 0,
            span_index: OnceLock::new(),
        }
    }

    pub fn heads(&self) -> &[Head] {
        &self.heads
    }

    pub fn weight(&self) -> usize {
        self.weight
    }

    pub fn last_revision(&self) -> Revision {
        self.heads.last().map_or(0, |head| head.revision)
    }

    /// Whether one more change may go into this block. Large values count, although the block only
    /// points to them: they stay in memory until the whole block is freed.
    pub fn has_room_for(&self, event: Event) -> bool {
        self.weight + event.weight() <= BLOCK
    }

    pub fn push(&mut self, event: Event) {
        self.span_index.take();
        self.weight += event.weight();
        self.heads.push(Head {
            revision: event.revision,
            meta: event.meta,
            start: self.bytes.len() as u32,
            key_len: event.key.len() as u32,
        });

        // Each value has a tag and a number.
        self.bytes.reserve(event.key.len() + 2 * 5);
        self.bytes.extend_from_slice(event.key);
        match event.now {
            Now::Value(value) => self.push_value(value),
            Now::Deleted => self.bytes.push(NOTHING),
            Now::Expired => self.bytes.push(EXPIRED),
        }
        match event.previous {
            Some(value) => self.push_value(value),
            None => self.bytes.push(NOTHING),
        }
    }

    /// Keeps the first `len` changes.
    pub fn truncate(&mut self, len: usize) {
        self.span_index.take();
        while self.heads.len() > len {
            let last = self.at(self.heads.len() - 1);
            let is_shared = |value| !matches!(value, ValueRef::Small(_));
            let shared = usize::from(matches!(last.now, Now::Value(value) if is_shared(value)))
                + usize::from(last.previous.is_some_and(is_shared));

            self.shared.truncate(self.shared.len() - shared);
            let head = self.heads.pop().expect("there are more than `len`");
            self.bytes.truncate(head.start as usize);
            self.weight -= head.meta.weight as usize;
        }
    }

    fn push_value(&mut self, value: ValueRef) {
        let (kind, number) = match value {
            ValueRef::Small(bytes) => (COPIED, bytes.len()),
            _ => (SHARED, self.shared.len()),
        };
        self.bytes.push(kind);
        self.bytes.extend_from_slice(&(number as u32).to_le_bytes());
        match value {
            ValueRef::Small(bytes) => self.bytes.extend_from_slice(bytes),
            _ => self.shared.push(value.to_owned()),
        }
    }

    /// The changes from this index on.
    pub fn events(&self, place: usize) -> impl DoubleEndedIterator<Item = Event<'_>> {
        self.heads[place..].iter().map(|head| self.event(head))
    }

    /// The change at this index.
    pub fn at(&self, place: usize) -> Event<'_> {
        self.event(&self.heads[place])
    }

    /// The key of the change at this index.
    pub fn key_at(&self, place: usize) -> &[u8] {
        let head = &self.heads[place];
        &self.bytes[head.start as usize..][..head.key_len as usize]
    }

    fn event(&self, head: &Head) -> Event<'_> {
        let (key, rest) = self.bytes[head.start as usize..].split_at(head.key_len as usize);
        let (kind, value, rest) = self.value(rest);
        let (_, previous, _) = self.value(rest);
        Event {
            revision: head.revision,
            key,
            now: match value {
                Some(value) => Now::Value(value),
                None if kind == EXPIRED => Now::Expired,
                None => Now::Deleted,
            },
            previous,
            meta: head.meta,
        }
    }

    /// What [`push`](Self::push) has written for a value, and the rest behind it.
    fn value<'a>(&'a self, bytes: &'a [u8]) -> (u8, Option<ValueRef<'a>>, &'a [u8]) {
        let (kind, rest) = (bytes[0], &bytes[1..]);
        if kind != COPIED && kind != SHARED {
            return (kind, None, rest);
        }
        let (number, rest) = rest.split_at(4);
        let number = u32::from_le_bytes([number[0], number[1], number[2], number[3]]) as usize;
        if kind == SHARED {
            return (kind, Some(self.shared[number].by_shared_ref()), rest);
        }
        let (value, rest) = rest.split_at(number);
        (kind, Some(ValueRef::Small(value)), rest)
    }
}
