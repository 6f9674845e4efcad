//! Builds a reply within the limit on its size, and charges the budget for it.
//!
//! A logged command is charged as if each element were a [`Value`] in a vector, whether or not the
//! reply is packed, because its charges must never change.

use super::context::{Outcome, Stop};
use super::spool;
use crate::kv::policy::budget;
use crate::resp::Value;
use crate::resp::binary::{Shape, Size};
use crate::resp::packer::{Element, Packer};

/// The maximum reply size of one command or transaction, so that it fits into one message.
pub(in crate::kv) const MAX_REPLY: usize = 16 << 20;

/// What a [`Value`] counts against the budget in a vector, in bytes.
const VALUE: usize = 40;
/// The least [size](Value::size) of a value.
const MIN_SIZE: usize = 5;

/// The least work of reading an element from a collection.
const MIN_WORK: usize = 32;
/// The most bytes that are reserved for a reply whose size is only estimated.
const MAX_RESERVED: usize = 1 << 20;

/// How the elements of a packed reply are charged.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Charge {
    /// For the memory of a [`Value`] each, as a logged command must be.
    Values,
    /// For their bytes, which is possible in a [query](super::context::Context::is_query).
    Bytes,
    /// The same in a query that runs again with more room if it fails.
    QuickQueryBytes,
}

/// The room that is left in a reply.
#[derive(Clone, Copy)]
pub(super) struct Room {
    pub bytes: usize,
    pub charge: Charge,
}

impl Room {
    pub const fn new(bytes: usize) -> Self {
        Self { bytes, charge: Charge::Values }
    }

    pub fn exceeded() -> Stop {
        Stop::Limit(format!("ERR the reply exceeds {MAX_REPLY} bytes; ask for less at once"))
    }

    #[inline]
    pub fn take(&mut self, bytes: usize) -> Outcome<()> {
        self.bytes = self.bytes.checked_sub(bytes).ok_or_else(Self::exceeded)?;
        budget::work(bytes);
        Ok(budget::check()?)
    }

    /// Takes the room for a value that is not packed.
    pub fn take_value(&mut self, value: &Value) -> Outcome<()> {
        if spool::is_diverting() {
            return spool::add_element(value);
        }
        self.take_allocated(value.measure())
    }

    #[inline]
    fn take_allocated(&mut self, size: Size) -> Outcome<()> {
        budget::allocate(size.weight() - VALUE);
        // The difference grows with the number of elements, each of which is an allocation.
        budget::work(2 * (size.weight() - size.encoded()));
        self.take(size.encoded())
    }

    #[inline]
    fn pack(&mut self, packer: &mut Packer, element: impl Element) -> Outcome<()> {
        if spool::is_diverting() {
            return spool::add_element(&element.into_value());
        }
        let size = packer.push(element);
        match self.charge {
            Charge::Values => self.take_allocated(size),
            Charge::Bytes | Charge::QuickQueryBytes => self.take(size.encoded()),
        }
    }

    /// Prepares for `count` more items of the first one's size. The room was `before` that item.
    fn expect(self, packer: &mut Packer, count: usize, before: usize) -> Outcome<()> {
        let bytes = count.saturating_mul(before - self.bytes);
        // A query on the event loop has small limits, and restarts on another thread if it exceeds
        // them. Failing on this estimate saves building most of the reply twice.
        if self.charge == Charge::QuickQueryBytes {
            self.bytes.checked_sub(bytes).ok_or_else(Self::exceeded)?;
            budget::check_work(bytes + count * MIN_WORK)?;
        }
        packer.reserve(bytes.min(MAX_RESERVED));
        Ok(())
    }

    /// Charges the memory of places in a vector.
    #[inline]
    fn allocate(self, bytes: usize) {
        if self.charge == Charge::Values && !spool::is_diverting() {
            budget::allocate(bytes);
        }
    }

    /// Adds an element to a collection whose length is unknown.
    #[inline]
    pub fn push(&mut self, packer: &mut Packer, element: impl Element) -> Outcome<()> {
        self.pack(packer, element)?;
        // A vector takes three times its length while it doubles.
        self.allocate(3 * VALUE);
        Ok(())
    }

    /// An array or a set of these elements.
    pub fn list(self, shape: Shape, elements: impl Iterator<Item: Element>) -> Outcome {
        self.packed(shape, elements, VALUE, |room, packer, element| room.pack(packer, element))
    }

    pub fn array(self, elements: impl Iterator<Item: Element>) -> Outcome {
        self.list(Shape::Array, elements)
    }

    /// A collection of a shape whose items are pairs.
    pub fn pairs(
        self,
        shape: Shape,
        pairs: impl Iterator<Item = (impl Element, impl Element)>,
    ) -> Outcome {
        self.packed(shape, pairs, 2 * VALUE, |room, packer, (first, second)| {
            room.pack(packer, first)?;
            room.pack(packer, second)
        })
    }

    #[inline]
    fn packed<T>(
        self,
        shape: Shape,
        items: impl Iterator<Item = T>,
        item_bytes: usize,
        pack: impl Fn(&mut Self, &mut Packer, T) -> Outcome<()>,
    ) -> Outcome {
        let mut packer = Packer::default();
        let mut others = items.size_hint().0.checked_sub(1).filter(|others| *others > 0);
        self.gather(items, item_bytes, |room, item| {
            pack(room, &mut packer, item)?;
            others.take().map_or(Ok(()), |others| room.expect(&mut packer, others, self.bytes))
        })?;
        Ok(packer.finish(shape))
    }

    /// The only element, or [`Value::Null`] if there is none.
    pub fn single(self, elements: impl Iterator<Item = Value>) -> Outcome {
        let mut found = Value::Null;
        self.gather(elements, VALUE, |room, value| {
            room.take_value(&value).map(|()| found = value)
        })?;
        Ok(found)
    }

    /// Passes each item to `add`, and gives up as soon as they are too large. An item takes
    /// `item_bytes` in a vector.
    #[inline]
    fn gather<T>(
        mut self,
        items: impl Iterator<Item = T>,
        item_bytes: usize,
        mut add: impl FnMut(&mut Self, T) -> Outcome<()>,
    ) -> Outcome<()> {
        let min_len = items.size_hint().0;
        if !spool::is_diverting() {
            if min_len > self.bytes / MIN_SIZE {
                return Err(Self::exceeded());
            }
            self.allocate(min_len * item_bytes);
            budget::check()?;
        }

        for (place, item) in items.enumerate() {
            add(&mut self, item)?;
            if place >= min_len {
                self.allocate(3 * item_bytes);
            }
        }
        Ok(budget::check()?)
    }
}
