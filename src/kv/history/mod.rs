//! The recent changes, kept for watches.
//!
//! The history is replicated state and survives snapshots and restarts, so a watcher can switch
//! nodes freely. It is bounded in bytes: the oldest revisions are compacted first, each as a whole.

use std::cmp::Ordering;
use std::mem;
use std::sync::Arc;

use imbl::Vector;

use crate::kv::data::digest::Digest;
use crate::kv::data::key::Key;
use crate::kv::data::stamp::Revision;
use crate::kv::data::value::{Value, ValueRef};
use block::Block;
use coalesced::Coalesced;
use compacted::Compacted;
pub(super) use event::{Event, Now};
pub(super) use index::KeyIndex;
use undo::Undo;

mod block;
mod coalesced;
mod compacted;
mod event;
pub(crate) mod feed;
mod index;
pub(super) mod query;
mod undo;

/// A heavier transaction keeps one change per key. Changing this needs a new cluster version.
const HEAVY: usize = 4 << 20;

/// A change of less weight is small. Small changes fill a block, so the next block gets memory for
/// a full one at once. For larger changes most of that memory would lie idle.
const SMALL: usize = 2 << 10;

/// The latest changes, in the order of their revisions. A clone is made in O(1).
#[derive(Clone, Debug)]
pub(super) struct History {
    /// A change goes into the last block. If a clone of the history shares that block, the change
    /// goes into a new block, because the clone must not see later changes.
    blocks: Vector<Arc<Block>>,
    /// How many changes of the first block are compacted.
    start: usize,
    /// How many changes there are.
    len: usize,
    /// The [weight](Event::weight) of all changes.
    bytes: usize,
    /// The history has all changes of later revisions, and none of this and earlier ones.
    forgotten: Revision,
    /// Not replicated.
    pub compacted: Arc<Compacted>,
    batch: Batch,
    undo: Undo,
}

/// The state of a command with many changes, between [`History::begin`] and [`History::settle`].
#[derive(Clone, Debug)]
enum Batch {
    None,
    /// Its changes go into the blocks. The history had this weight before them.
    Light(usize),
    /// Its changes weigh more than [`HEAVY`], and are not in the blocks yet.
    Heavy(Coalesced),
}

impl History {
    /// An empty history of what changes after `revision`.
    pub fn after(revision: Revision) -> Self {
        Self {
            blocks: Vector::new(),
            start: 0,
            len: 0,
            bytes: 0,
            forgotten: revision,
            batch: Batch::None,
            undo: Undo::Off,
            compacted: Arc::new(Compacted::after(revision)),
        }
    }

    /// The last compacted revision.
    pub fn forgotten(&self) -> Revision {
        self.forgotten
    }

    pub fn len(&self) -> usize {
        self.len
    }

    /// The [weight](Event::weight) of all changes, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    /// The revision of the last change, or that after which the history begins.
    pub fn last(&self) -> Revision {
        let last = self.blocks.back().and_then(|block| block.heads().last());
        last.map_or(self.forgotten, |head| head.revision)
    }

    /// Adds a change, whose revision is not below that of the last one.
    pub fn push(&mut self, event: Event) {
        self.len += 1;
        self.bytes += event.weight();
        let mut was_full = false;
        if let Some(block) = self.blocks.back_mut() {
            was_full = !block.has_room_for(event);
            if !was_full && let Some(block) = Arc::get_mut(block) {
                return block.push(event);
            }
        }
        // A block holds only a few changes that are not small. Such a block would waste most of the
        // memory that is reserved for a full one.
        let is_small = event.weight() < SMALL;
        let mut block = Block::new(was_full && is_small);
        block.push(event);
        self.blocks.push_back(Arc::new(block));
    }

    /// Records that a key has a new value.
    pub fn set(&mut self, revision: Revision, key: &[u8], value: &Value, previous: Option<&Value>) {
        if let Batch::Heavy(changes) = &mut self.batch {
            return changes.add(Key::new(key), previous.cloned(), Some(value.clone()), false);
        }
        self.push_light(Event {
            revision,
            key,
            now: Now::Value(value.by_ref()),
            previous: previous.map(Value::by_ref),
        });
    }

    /// Records that a key was deleted or has expired.
    pub fn remove(&mut self, revision: Revision, key: Key, now: Now, previous: Value) {
        if let Batch::Heavy(changes) = &mut self.batch {
            return changes.add(key, Some(previous), None, matches!(now, Now::Expired));
        }
        self.push_light(Event {
            revision,
            key: &key,
            now,
            previous: Some(previous.by_ref()),
        });
    }

    fn push_light(&mut self, event: Event) {
        self.push(event);
        if matches!(self.batch, Batch::Light(before) if self.bytes - before > HEAVY) {
            self.batch = Batch::Heavy(self.take_revision(event.revision));
        }
    }

    /// Begins a command with many changes. If they turn out heavy, the history keeps one for each
    /// key. Otherwise thousands of appends to a large value could outgrow the store, because
    /// snapshots hold each change with its whole value.
    pub fn begin(&mut self) {
        self.batch = Batch::Light(self.bytes);
    }

    /// Ends the command that [`begin`](Self::begin) has begun.
    pub fn settle(&mut self, revision: Revision) {
        if let Batch::Heavy(changes) = mem::replace(&mut self.batch, Batch::None) {
            changes.drain(revision, |event| self.push(event));
        }
    }

    /// Removes the changes of the last revision from the blocks.
    fn take_revision(&mut self, revision: Revision) -> Coalesced {
        self.copy_saved();
        let place = self.block_of(revision);
        let start = if place == 0 { self.start } else { 0 };
        let tail = Self {
            blocks: self.blocks.split_off(place),
            start,
            ..Self::after(self.forgotten)
        };
        self.start -= start;
        let mut changes = Coalesced::default();
        for event in tail.iter() {
            self.len -= 1;
            self.bytes -= event.weight();
            if event.revision < revision {
                self.push(event);
                continue;
            }
            let value = match event.now {
                Now::Value(value) => Some(value.to_owned()),
                Now::Deleted | Now::Expired => None,
            };
            let previous = event.previous.map(ValueRef::to_owned);
            let has_expired = matches!(event.now, Now::Expired);
            changes.add(Key::new(event.key), previous, value, has_expired);
        }
        changes
    }

    /// Compacts the oldest revisions until the rest fits `max_bytes`. Called between commands.
    ///
    /// The last revision stays whatever its size. Otherwise no watcher could read it in time, and
    /// all of them would have to restart, whichever keys they watch.
    pub fn trim(&mut self, max_bytes: usize) {
        if self.defer_trim(max_bytes) {
            return;
        }
        let last = self.last();
        if self.compacted.is_too_large(last, max_bytes) {
            Arc::make_mut(&mut self.compacted).trim(last, max_bytes);
        }
        // All changes of a revision are compacted together: a client that watches must not get one
        // half of a transaction.
        while let Some(block) = self.blocks.front()
            && let Some(first) = block.heads().get(self.start).copied()
            && (first.revision == self.forgotten
                || (self.bytes > max_bytes && first.revision < self.last()))
        {
            Arc::make_mut(&mut self.compacted).push(block.at(self.start), last, max_bytes);
            self.forgotten = first.revision;
            self.len -= 1;
            self.bytes -= first.weight;
            self.start += 1;
            if self.start == block.heads().len() {
                self.start = 0;
                self.blocks.pop_front();
            }
        }
    }

    /// The changes from `revision` on, without the first `skip` of that revision.
    pub fn since(&self, revision: Revision, skip: usize) -> impl Iterator<Item = Event<'_>> {
        let mut skipped = 0..skip;
        self.starting_at(self.block_of(revision))
            .skip_while(move |event| event.revision < revision)
            .skip_while(move |event| event.revision == revision && skipped.next().is_some())
    }

    /// All changes.
    pub fn iter(&self) -> impl Iterator<Item = Event<'_>> {
        self.starting_at(0)
    }

    /// The place of the block in which the changes from `revision` on begin: the last one that
    /// begins with an earlier revision may end with this one.
    fn block_of(&self, revision: Revision) -> usize {
        let is_earlier = |block: &Arc<Block>| {
            if block.heads()[0].revision < revision {
                Ordering::Less
            } else {
                Ordering::Greater
            }
        };
        let (Ok(later) | Err(later)) = self.blocks.binary_search_by(is_earlier);
        later.saturating_sub(1)
    }

    fn starting_at(&self, place: usize) -> impl Iterator<Item = Event<'_>> {
        let mut start = if place == 0 { self.start } else { 0 };
        let blocks = self.blocks.focus().narrow(place..).into_iter();
        blocks.flat_map(move |block| block.events(mem::take(&mut start)))
    }

    pub fn digest(&self, digest: &mut Digest) {
        digest.number(self.forgotten);
        digest.number(self.len as u64);
        for event in self.iter() {
            digest.number(event.revision);
            digest.number(event.key.len() as u64);
            digest.bytes(event.key);
            match event.now {
                Now::Deleted => digest.number(0),
                Now::Expired => digest.number(1),
                Now::Value(value) => {
                    digest.number(2);
                    value.digest(digest);
                    value.stamp().inspect(|stamp| stamp.digest(digest));
                }
            }
            digest.number(u64::from(event.previous.is_some()));
            if let Some(previous) = event.previous {
                previous.digest(digest);
            }
        }
    }
}

#[cfg(test)]
mod tests;
