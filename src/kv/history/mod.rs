//! The recent changes, kept for watches.
//!
//! The history is replicated state and survives snapshots and restarts, so a watcher can switch
//! nodes freely. It is bounded in bytes: the oldest revisions are compacted first, each as a whole.

use std::cmp::Ordering;
use std::mem;
use std::sync::Arc;

use imbl::Vector;

use crate::kv::api::numbers::Revision;
use crate::kv::api::watch::Watch;
use crate::kv::data::digest::Digest;
use crate::kv::data::key::{Key, MapKey};
use crate::kv::data::rope::CHUNK;
use crate::kv::data::value::{Value, ValueRef};
use crate::machine::At;
use block::{Block, Head};
use coalesced::Coalesced;
use compacted::Compacted;
use credit::Credit;
pub(super) use event::{
    Edit, Event, Meta, Now, Unshared, unshared_by_append, unshared_by_overwrite,
};
pub(super) use index::KeyIndex;
use retained::Retained;
use retention::Retention;
use undo::Undo;

mod block;
mod coalesced;
mod compacted;
pub(super) mod credit;
pub(super) mod deletions;
mod erase;
mod event;
pub(crate) mod feed;
mod index;
mod past;
pub(super) mod query;
mod retained;
pub(super) mod retention;
mod undo;

/// A heavier transaction keeps one change per key. Changing this needs a new cluster version.
pub(super) const HEAVY: usize = 4 << 20;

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
    /// No value that was replaced up to this revision is kept; see [`erase`](Self::erase).
    pub erased: Revision,
    /// Not replicated.
    pub compacted: Arc<Compacted>,
    retained: Retained,
    /// `None` below cluster version 7, and outside database 0.
    pub retention: Option<Retention>,
    /// `None` below cluster version 8, and outside database 0.
    pub credit: Option<Credit>,
    /// Whether the current writes [add credit](credit). False between commands.
    pub adds_credit: bool,
    /// The cluster time of the current command, from cluster version 7.
    now_ms: u64,
    /// The cluster version of the current batch.
    version: u32,
    batch: Batch,
    undo: Undo,
}

/// The state of a command with many changes, between [`History::begin`] and [`History::settle`].
#[derive(Clone, Debug)]
enum Batch {
    None,
    /// Below cluster version 7: its changes go into the blocks, which had this weight before them.
    Revision(usize),
    /// From cluster version 7: this many changes of this weight have gone into the blocks.
    Write {
        count: usize,
        weight: usize,
    },
    /// Its changes weigh more than [`HEAVY`], and are not in the blocks yet.
    Heavy(Box<Coalesced>),
}

impl History {
    /// An empty history of what changes after `revision`.
    pub fn after(revision: Revision) -> Self {
        let mut retained = Retained::default();
        retained.after = revision;
        Self {
            retained,
            retention: None,
            credit: None,
            adds_credit: false,
            now_ms: 0,
            blocks: Vector::new(),
            start: 0,
            len: 0,
            bytes: 0,
            forgotten: revision,
            erased: 0,
            version: 0,
            batch: Batch::None,
            undo: Undo::Off,
            compacted: Arc::new(Compacted::after(revision)),
        }
    }

    /// Discards all changes, and begins again after a fork.
    pub fn fork(&mut self, at: At) {
        let old = mem::replace(self, Self::after(at.index));
        if old.retention.is_some() {
            self.raise(at.time_ms, at.index);
        }
        self.credit = old.credit.map(|_| Credit::default());
        self.erased = old.erased;
    }

    /// An empty history that takes this one's place within a command. It begins after that
    /// command's revision, because watchers must not get only a part of one.
    pub fn restarted(&self, at: At) -> Self {
        let mut history = self.clone();
        history.fork(at);
        history.now_ms = self.now_ms;
        history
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
        let is_small = event.size() < SMALL;
        let mut block = Block::new(was_full && is_small);
        if let Some(last) = self.blocks.back() {
            block.first_number = last.first_number + last.heads().len() as u64;
        }
        block.push(event);
        self.blocks.push_back(Arc::new(block));
    }

    /// Records that a key has a new value. `unshared` is `None` if it replaces the previous one.
    pub fn set(
        &mut self,
        revision: Revision,
        key: &[u8],
        value: &Value,
        previous: Option<&Value>,
        unshared: Option<Unshared>,
    ) {
        if let Batch::Heavy(changes) = &mut self.batch {
            return changes.add(Key::new(key), previous.cloned(), Some(value.clone()), false);
        }

        // Only edits share small values. The history's references keep memory from being
        // defragmented, and a put has paid for the length of its value anyway.
        let borrow = match unshared {
            Some(_) => Value::by_shared_ref,
            None => Value::by_ref,
        };
        let now = Now::Value(borrow(value));
        let previous = previous.map(borrow);
        self.push_light(Event::new(revision, key, now, previous), unshared);
    }

    /// Records that a key was deleted or has expired.
    pub fn remove(&mut self, revision: Revision, key: &MapKey, now: Now, previous: Value) {
        if let Batch::Heavy(changes) = &mut self.batch {
            return changes.add(key.convert(), Some(previous), None, matches!(now, Now::Expired));
        }
        let event = Event::new(revision, key, now, Some(previous.by_ref()));
        self.push_light(event, None);
    }

    /// Adds a change of the current command, and returns its weight.
    fn push_new(&mut self, mut event: Event, unshared: Option<Unshared>, is_first: bool) -> usize {
        if self.retention.is_some() {
            event.weigh(unshared);
            event.meta.time_ms = self.now_ms;
            event.meta.begins_write = is_first;
            self.add_credit(&event);
        }
        self.push(event);
        event.weight()
    }

    fn push_light(&mut self, event: Event, unshared: Option<Unshared>) {
        // The history was restarted at this revision.
        if event.revision <= self.forgotten {
            return;
        }

        let is_first = !matches!(self.batch, Batch::Write { count: 1.., .. });
        let added = self.push_new(event, unshared, is_first);

        let heavy_count = match &mut self.batch {
            Batch::Revision(before) if self.bytes - *before > HEAVY => {
                self.since(event.revision, 0).count()
            }
            Batch::Write { count, weight } => {
                *count += 1;
                *weight += added;
                if *weight <= HEAVY {
                    return;
                }
                *count
            }
            _ => return,
        };
        self.batch = Batch::Heavy(Box::new(self.take_last(heavy_count)));
    }

    /// Begins a command with many changes. If they turn out heavy, the history keeps one for each
    /// key. Otherwise thousands of appends to a large value could outgrow the store, because
    /// snapshots hold each change with its whole value.
    pub fn begin(&mut self, version: u32) {
        self.version = version;
        self.batch = match self.retention {
            Some(_) => Batch::Write { count: 0, weight: 0 },
            None => Batch::Revision(self.bytes),
        };
    }

    /// Ends the command that [`begin`](Self::begin) has begun.
    pub fn settle(&mut self, revision: Revision) {
        if let Batch::Heavy(changes) = mem::replace(&mut self.batch, Batch::None) {
            let mut is_first = true;
            changes.drain(revision, |event| {
                let blocks = self.blocks.len();
                self.push_new(event, None, mem::take(&mut is_first));
                // Cloning frees the spare capacity of the full block, which the budget does not
                // cover.
                if blocks > 0 && self.blocks.len() > blocks {
                    self.blocks[blocks - 1] = Arc::new(Block::clone(&self.blocks[blocks - 1]));
                }
            });
        }
    }

    /// Removes the last `count` changes from the blocks.
    fn take_last(&mut self, count: usize) -> Coalesced {
        self.copy_saved();

        let mut place = self.blocks.len();
        let mut found = 0;
        while found < count {
            place -= 1;
            found += self.blocks[place].heads().len();
        }

        let tail = self.blocks.split_off(place);
        let mut kept = found - count;
        if kept > 0 {
            let mut first = Block::clone(&tail[0]);
            first.truncate(kept);
            self.blocks.push_back(Arc::new(first));
        }

        let mut changes = Coalesced::new(self.version);
        for event in tail.iter().flat_map(|block| block.events(mem::take(&mut kept))) {
            self.len -= 1;
            self.bytes -= event.weight();
            self.remove_credit(&event);
            let value = event.now.value().map(ValueRef::to_owned);
            let previous = event.previous.map(ValueRef::to_owned);
            let has_expired = matches!(event.now, Now::Expired);
            changes.add(Key::new(event.key), previous, value, has_expired);
        }
        changes
    }

    /// Compacts the oldest revisions until the rest fits the [limit](Self::limit) of a history of
    /// this size. Called between commands.
    ///
    /// The last revision stays for a while, whatever its size. Otherwise no watcher could read it
    /// in time, and all of them would have to restart, whichever keys they watch.
    pub fn trim(&mut self, size: usize) {
        if self.defer_trim(size) {
            return;
        }

        let last = self.last();
        let limit = self.limit(size);
        if self.compacted.is_too_large(last, size) {
            Arc::make_mut(&mut self.compacted).trim(last, size);
        }

        self.drop_while(size, last, |history, first| {
            history.bytes > limit
                && (first.revision < last || history.has_waited_for_watchers(first.meta.time_ms))
        });
        self.retained.fit(self.bytes, self.forgotten);
    }

    /// Compacts the first revision as long as `is_due` holds for its first change. `last` is the
    /// [last revision](Self::last).
    fn drop_while(&mut self, size: usize, last: Revision, is_due: impl Fn(&Self, Head) -> bool) {
        // All changes of a revision are compacted together: a client that watches must not get one
        // half of a transaction.
        while let Some(block) = self.blocks.front() {
            if let Some(first) = block.heads().get(self.start).copied() {
                if first.revision != self.forgotten && !is_due(self, first) {
                    return;
                }

                let event = block.at(self.start);
                Arc::make_mut(&mut self.compacted).push(event, last, size);
                if let Some(retention) = &mut self.retention {
                    retention.forgotten_ms = retention.forgotten_ms.max(first.meta.time_ms);
                    if !matches!(event.now, Now::Value(_)) {
                        retention.deletions.add(event.key, event.revision);
                    }
                }

                self.forgotten = first.revision;
                self.len -= 1;
                self.bytes -= event.weight();
                self.start += 1;
            }

            if self.start == block.heads().len()
                && let Some(block) = self.blocks.pop_front()
            {
                self.start = 0;
                self.retained.push(self.now_ms, block);
            }
        }
    }

    /// If [`for_watchers`](Self::for_watchers) may lack changes of a watch's keys from `revision`
    /// on: the last revision of those. It differs between nodes.
    pub fn gap(&self, watch: &Watch, revision: Revision) -> Option<Revision> {
        let after = (revision <= self.forgotten).then(|| self.retained.after_for(watch));
        after.filter(|after| revision <= *after)
    }

    /// The weight of the dropped changes that this node retains.
    pub fn retained_bytes(&self) -> usize {
        self.retained.bytes
    }

    /// Makes the node retain dropped changes for a while.
    pub fn note_watcher(&self) {
        self.retained.note_read();
    }

    /// As [`since`](Self::since), with the dropped changes that this node retains.
    pub fn for_watchers(&self, revision: Revision, skip: usize) -> impl Iterator<Item = Event<'_>> {
        let dropped = &self.retained.blocks;
        let mut skipped = 0..skip;
        let from = revision.max(self.retained.after + 1);
        let is_earlier = |(_, block): &(u64, Arc<Block>)| {
            if block.last_revision() < from { Ordering::Less } else { Ordering::Greater }
        };
        let (Ok(first) | Err(first)) = dropped.binary_search_by(is_earlier);

        let blocks = (first..dropped.len()).map(|place| &dropped[place].1);
        let blocks = blocks.chain(self.blocks.focus().narrow(self.block_of(from)..));
        blocks
            .flat_map(|block| block.events(0))
            .skip_while(move |event| event.revision < from)
            .skip_while(move |event| event.revision == revision && skipped.next().is_some())
    }

    pub fn newest_first(&self) -> impl Iterator<Item = Event<'_>> {
        let all = self.blocks.iter().rev().flat_map(|block| block.events(0).rev());
        all.take(self.len)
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
            if block.heads()[0].revision < revision { Ordering::Less } else { Ordering::Greater }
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
                    // A later change or the store has a large value too. Hashing it for each of
                    // many appends would take minutes.
                    if self.retention.is_some() && value.len() >= CHUNK {
                        digest.number(value.len() as u64);
                    } else {
                        value.digest(digest);
                    }
                    value.stamp().inspect(|stamp| stamp.digest(digest));
                }
            }

            digest.number(u64::from(event.previous.is_some()));
            match (event.previous, event.meta.edit) {
                (None, _) | (_, Edit::Append) => {}
                (Some(previous), Edit::Replace) => previous.digest(digest),
                (_, Edit::Overwrite) => {
                    let pages = event.overwritten_pages();
                    pages.into_iter().for_each(|(_, page)| digest.bytes(page));
                }
            }

            if self.retention.is_some() {
                digest.number(event.meta.time_ms);
                digest.number(u64::from(event.meta.weight) << 1 | event.meta.begins_write as u64);
            }
        }

        if let Some(retention) = &self.retention {
            retention.digest(digest);
        }
        if let Some(credit) = &self.credit {
            digest.numbers(credit.numbers());
        }
    }
}

#[cfg(test)]
mod tests;
