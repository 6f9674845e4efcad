//! The blocks that the history has just dropped, which a node keeps for its watchers.
//!
//! A large deletion and the write after it can be applied together, and that write drops the
//! deletion before any watcher could read it. Not replicated: it is in no snapshot or digest, and
//! no command reads it.
//!
//! If they do not fit, large changes lose their values first. Otherwise a few large writes would
//! end the watches of all other keys.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use imbl::Vector;

use super::block::Block;
use super::{Event, Now};
use crate::kv::api::numbers::Revision;
use crate::kv::api::watch::Watch;
use crate::kv::data::key::Key;

/// How long the node keeps a dropped block, so that a watcher can still read the block. The node
/// also stops keeping blocks this long after the last read, so that an unwatched store pays no
/// memory.
const GRACE_MS: u64 = 2000;

/// A change of more weight is large.
const SMALL: usize = 32 << 10;

/// A clone takes O(1).
#[derive(Clone, Debug, Default)]
pub(super) struct Retained {
    /// The dropped blocks, each with the cluster time at which the history dropped the block.
    pub blocks: Vector<(u64, Arc<Block>)>,
    /// The weight of the blocks.
    pub bytes: usize,
    /// These blocks and those of the history hold all changes after this revision, but for the
    /// values of the `emptied` ones.
    pub after: Revision,
    emptied: Vector<(Revision, Key)>,
    /// How many of the first blocks have no large change left.
    small: usize,
    /// The limit on the weight of these blocks plus the history's. 0 while nobody watches.
    room: usize,
    /// Watchers read copies of the history, so all copies share this count of reads. A change of
    /// the count tells the original that somebody watches.
    reads: Arc<AtomicU64>,
    seen_reads: u64,
    watched_until_ms: u64,
}

impl Retained {
    pub fn note_read(&self) {
        self.reads.fetch_add(1, Ordering::Relaxed);
    }

    /// Frees the blocks that are older than [`GRACE_MS`], and all blocks if no watcher has read for
    /// that long. Otherwise a node without watchers would hold memory that nothing reads.
    /// `forgotten` is the last revision that the replicated history has dropped.
    pub fn tick(&mut self, now_ms: u64, room: usize, forgotten: Revision) {
        let reads = self.reads.load(Ordering::Relaxed);
        if std::mem::replace(&mut self.seen_reads, reads) != reads {
            self.watched_until_ms = now_ms.saturating_add(GRACE_MS);
        }
        self.room = if now_ms < self.watched_until_ms { room } else { 0 };

        while self.blocks.front().is_some_and(|(dropped_ms, _)| now_ms - dropped_ms > GRACE_MS) {
            self.pop();
        }
        self.fit(0, forgotten);
    }

    pub fn push(&mut self, now_ms: u64, block: Arc<Block>) {
        if self.room > 0 {
            self.bytes += block.weight();
            self.blocks.push_back((now_ms, block));
        }
    }

    /// Drops the blocks that do not fit beside a history of this weight.
    pub fn fit(&mut self, history_bytes: usize, forgotten: Revision) {
        while self.bytes > self.room.saturating_sub(history_bytes) {
            if self.room == 0 || !self.empty_next() {
                self.pop();
            }
        }
        if self.room == 0 {
            self.after = forgotten;
        }
    }

    /// Drops the values of the next block if it is a large change, which is alone in its block. Its
    /// key stays, because watchers count the changes of a revision. Returns false after the last.
    fn empty_next(&mut self) -> bool {
        let Some((_, block)) = self.blocks.get_mut(self.small) else {
            return false;
        };
        self.small += 1;
        if block.weight() > SMALL {
            let event = block.at(0);
            let mut empty = Block::new(false);
            empty.push(Event::new(event.revision, event.key, Now::Deleted, None));
            self.emptied.push_back((event.revision, Key::new(event.key)));
            self.bytes = self.bytes + empty.weight() - block.weight();
            *block = Arc::new(empty);
        }
        true
    }

    /// Drops the changes up to `revision`, and the later ones in their blocks.
    pub fn erase(&mut self, revision: Revision) {
        while self.blocks.front().is_some_and(|(_, block)| block.heads()[0].revision <= revision) {
            self.pop();
        }
        self.after = self.after.max(revision);
    }

    /// All changes of a watch's keys after this revision are whole.
    pub fn after_for(&self, watch: &Watch) -> Revision {
        let mut newest_first = self.emptied.iter().rev();
        let own = newest_first.find(|(_, key)| watch.contains(key));
        own.map_or(0, |(revision, _)| *revision).max(self.after)
    }

    fn pop(&mut self) {
        if let Some((_, block)) = self.blocks.pop_front() {
            self.bytes -= block.weight();
            self.after = self.after.max(block.last_revision());
            self.small = self.small.saturating_sub(1);
        }
        while self.emptied.front().is_some_and(|(revision, _)| *revision <= self.after) {
            self.emptied.pop_front();
        }
    }
}
