//! The blocks that the history has dropped, and that this node still has.
//!
//! Two large values or one `FLUSHALL` replace the whole history, faster than any watcher can poll.
//! So a dropped block moves to the tail, which gives up values before keys:
//!
//! 1. The block stays whole for [`GRACE_MS`] if somebody watches. If memory is short, large changes
//!    go first, so that a few large writes do not end the watches of all other keys.
//! 2. Its small new values stay until later ones displace them.
//! 3. Its keys stay longest. They show which watches have lost nothing.
//!
//! The tail is not replicated: it is in no snapshot or digest, and no command reads it.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use imbl::Vector;

use super::block::{BLOCK, Block};
use super::key_block::{KeyBlock, Record};
use super::resume::Detail;
use super::{Event, Now};
use crate::kv::api::watch::{Position, Watch};
use crate::kv::data::stamp::Revision;
use crate::kv::data::value::Value;

/// How long a block stays whole, and how long after the last read the history counts as watched.
const GRACE_MS: u64 = 2000;
/// How many later revisions a watcher gets to read a small value, or to pass a large revision.
const GRACE_REVISIONS: u64 = 4096;
/// A block of more weight holds one large change.
const LARGE_BLOCK: usize = 32 << 10;
/// The keys take this fraction of the history's size, and so do the small values.
const SHARE: usize = 4;
/// A value is small if its change takes at most this fraction of the history's size.
const SMALL_VALUE: usize = 256;
/// What a small value takes besides its bytes.
const VALUE_OVERHEAD: usize = 48;
/// The keys of one large revision may take this multiple of the history's size in addition.
const LARGE_REVISION: usize = 4;

/// A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(in crate::kv) struct Tail {
    blocks: Vector<Dropped>,
    /// The tail and the history's blocks have the keys of all changes after this revision.
    forgotten: Revision,
    /// No block before this index is whole.
    first_whole: usize,
    /// All blocks from this index on are whole. Before it, no large block is.
    all_whole: usize,
    /// No block before this index has small values.
    first_values: usize,
    whole_bytes: usize,
    value_bytes: usize,
    key_bytes: usize,
    /// The bytes of keys in the blocks that end with the latest revision.
    revision_bytes: usize,
    /// The latest revision whose keys would fill much of their share, and their bytes.
    large: (Revision, usize),
    /// The position after the last block; `None` before the first.
    next: Option<Position>,
    /// The size and the last revision of the history.
    size: usize,
    last: Revision,
    /// The limit on the weight of the whole blocks plus the history's. 0 while nobody watches.
    room: usize,
    now_ms: u64,
    /// Watchers read copies of the history, so all copies share this count of reads. A change of
    /// the count tells the original that somebody watches.
    reads: Arc<AtomicU64>,
    seen_reads: u64,
    watched_until_ms: u64,
}

#[derive(Clone, Debug)]
struct Dropped {
    last_revision: Revision,
    dropped_ms: u64,
    whole: Option<Arc<Block>>,
    /// The small new values, by their places in the block.
    values: Option<Arc<[(usize, Value)]>>,
    keys: Arc<KeyBlock>,
}

impl Tail {
    pub(super) fn after(forgotten: Revision) -> Self {
        Self {
            forgotten,
            ..Self::default()
        }
    }

    /// The revision after which the tail of a history that begins after `dropped` serves watches.
    /// The tail works in blocks, so a history that is smaller than one block has none.
    pub(super) fn forgotten(&self, dropped: Revision) -> Revision {
        if self.size < BLOCK {
            dropped
        } else {
            self.forgotten
        }
    }

    /// The position of the history's first block, if that continues a revision of the tail.
    pub(super) fn end(&self) -> Position {
        self.next.unwrap_or(Position::before(0))
    }

    /// The weight of the whole blocks.
    pub fn whole_bytes(&self) -> usize {
        self.whole_bytes
    }

    /// Makes the node keep dropped blocks whole for a while.
    pub fn note_watcher(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Call before each command. `room` is for the whole blocks and the history together.
    pub(super) fn tick(&mut self, now_ms: u64, room: usize) {
        let reads = self.reads.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen_reads, reads) != reads {
            self.watched_until_ms = now_ms.saturating_add(GRACE_MS);
        }
        self.now_ms = now_ms;
        self.room = if now_ms < self.watched_until_ms {
            room
        } else {
            0
        };
    }

    /// Notes the history's size and last revision, from which the limits follow.
    pub(super) fn follow(&mut self, size: usize, last: Revision) {
        self.size = size;
        self.last = last;
    }

    pub(super) fn push(&mut self, block: Arc<Block>) {
        let last_revision = block.last_revision();
        let mut next = self.end();
        if next.revision != last_revision {
            self.revision_bytes = 0;
        }
        let keys = Arc::new(KeyBlock::new(&block, &mut next));
        self.next = Some(next);
        self.key_bytes += keys.bytes();
        self.revision_bytes += keys.bytes();
        if self.revision_bytes > self.size / SHARE / 2 {
            self.large = (last_revision, self.revision_bytes);
        }
        let mut values = Vec::new();
        if self.is_recent(last_revision) {
            for (place, event) in block.events(0).enumerate() {
                if let Now::Value(value) = event.now
                    && self.is_small(&event)
                {
                    values.push((place, value.to_owned()));
                }
            }
        }
        self.value_bytes += bytes_of(&values);
        self.whole_bytes += block.weight();
        self.blocks.push_back(Dropped {
            last_revision,
            dropped_ms: self.now_ms,
            whole: Some(block),
            values: (!values.is_empty()).then(|| values.into()),
            keys,
        });
        self.fit(0);
    }

    fn is_recent(&self, revision: Revision) -> bool {
        self.last.saturating_sub(revision) < GRACE_REVISIONS
    }

    fn is_small(&self, event: &Event) -> bool {
        event.size() <= self.size / SMALL_VALUE
    }

    /// Drops what is too old, or does not fit beside a history of this weight.
    pub(super) fn fit(&mut self, history_bytes: usize) {
        let room = self.room.saturating_sub(history_bytes);
        let (revision, bytes) = self.large;
        let large = if self.is_recent(revision) { bytes } else { 0 };
        let max_keys = self.size / SHARE + large.min(self.size.saturating_mul(LARGE_REVISION));
        while self.value_bytes > self.size / SHARE {
            let values = self.blocks[self.first_values].values.take();
            self.value_bytes -= values.as_deref().map_or(0, bytes_of);
            self.first_values += 1;
        }
        loop {
            while self.key_bytes > max_keys && self.first_whole > 0 {
                self.pop();
            }
            let Some(oldest) = self.blocks.get(self.first_whole) else {
                return;
            };
            let is_due = oldest.whole.is_none() || self.now_ms - oldest.dropped_ms > GRACE_MS;
            // Keys beyond their share stay for the sake of a whole block, so they take its room.
            if !is_due && self.whole_bytes + self.key_bytes.saturating_sub(max_keys) <= room {
                return;
            }
            if !is_due && let Some(next) = self.blocks.get(self.all_whole) {
                if next
                    .whole
                    .as_ref()
                    .is_some_and(|it| it.weight() > LARGE_BLOCK)
                {
                    self.reduce(self.all_whole);
                }
                self.all_whole += 1;
            } else {
                self.reduce(self.first_whole);
                self.first_whole += 1;
                self.all_whole = self.all_whole.max(self.first_whole);
            }
        }
    }

    /// Leaves only the keys and the small new values of a block.
    fn reduce(&mut self, index: usize) {
        self.whole_bytes -= self.blocks[index].whole.take().map_or(0, |it| it.weight());
    }

    /// Removes the first block, which must be before `first_whole`.
    fn pop(&mut self) {
        let first = self.blocks.pop_front().expect("the keys are in a block");
        self.forgotten = first.last_revision;
        self.key_bytes -= first.keys.bytes();
        self.value_bytes -= first.values.as_deref().map_or(0, bytes_of);
        self.first_whole -= 1;
        self.all_whole -= 1;
        self.first_values = self.first_values.saturating_sub(1);
    }

    /// The blocks before the index `end` that have changes from `revision` on.
    fn since(&self, revision: Revision, end: usize) -> impl Iterator<Item = &Dropped> {
        let order = |it: &Dropped| {
            it.last_revision
                .cmp(&revision)
                .then(std::cmp::Ordering::Greater)
        };
        let (Ok(first) | Err(first)) = self.blocks.binary_search_by(order);
        (first..end).map(|index| &self.blocks[index])
    }

    /// The whole blocks that have changes from `revision` on.
    pub(super) fn whole_since(&self, revision: Revision) -> impl Iterator<Item = &Arc<Block>> {
        self.since(revision, self.blocks.len())
            .filter_map(|it| it.whole.as_ref())
    }

    /// The keys of the changes from `revision` on.
    pub(super) fn keys_since(&self, revision: Revision) -> impl Iterator<Item = &[u8]> {
        let records = self
            .since(revision, self.blocks.len())
            .flat_map(|it| it.keys.records());
        records.filter_map(move |(_, it)| (it.position.revision >= revision).then_some(it.key))
    }

    /// The changes of a watch's keys from `from` on, as far as they are left.
    pub(super) fn find<'a>(
        &'a self,
        watch: &Watch,
        from: Position,
    ) -> impl Iterator<Item = (Position, Event<'a>)> {
        self.since(from.revision, self.blocks.len())
            .flat_map(move |block| {
                let records = block.keys.find(watch, from).into_iter();
                records.filter_map(move |record| Some((record.position, block.event(&record)?)))
            })
    }

    /// Whether less than `need` is left of a change of a watch's keys from `from` on.
    pub(super) fn lacks(&self, watch: &Watch, from: Position, need: Detail) -> bool {
        // A watcher that pages through a large deletion must not check all of it for each page.
        let may_lack =
            |it: &&Dropped| it.whole.is_none() && (it.keys.has_puts || need > Detail::NewState);
        self.since(from.revision, self.all_whole)
            .filter(may_lack)
            .any(|block| {
                let left = |it: &Record| Detail::left(block.event(it).is_some(), it.had_previous);
                block
                    .keys
                    .find(watch, from)
                    .iter()
                    .any(|it| left(it) < need)
            })
    }

    /// What the tail would keep of a dropped change whose block the history still uses. A watch
    /// gets no more than that, so that its fate does not depend on where a block ends.
    pub(super) fn would_keep(&self, event: &Event) -> Detail {
        if self.room > 0 {
            return Detail::Whole;
        }
        let has_state = !matches!(event.now, Now::Value(_)) || self.is_small(event);
        Detail::left(has_state, event.previous.is_some())
    }
}

impl Dropped {
    /// `None` for a put whose value is gone. Only a whole block has previous values.
    fn event<'a>(&'a self, record: &Record<'a>) -> Option<Event<'a>> {
        if let Some(block) = &self.whole {
            return Some(block.at(record.place));
        }
        let now: Now<'a> = match record.removal {
            Some(removal) => removal,
            None => {
                let values = self.values.as_deref()?;
                let index = values.binary_search_by_key(&record.place, |it| it.0).ok()?;
                Now::Value(values[index].1.by_ref())
            }
        };
        Some(Event::new(record.position.revision, record.key, now, None))
    }
}

fn bytes_of(values: &[(usize, Value)]) -> usize {
    values.iter().map(|(_, it)| VALUE_OVERHEAD + it.len()).sum()
}

#[cfg(test)]
mod tests;
