//! Records which entry is being applied, so that a node that dies on it can say so at its next
//! start. An abort or the OOM killer leaves no time to write, so the [mark](ApplyMark) comes first.
//!
//! Applying an entry only stores its id in memory. The mark is written:
//!
//! - by the `marker` thread, once two ticks in a row have seen the same entry. Running out of
//!   memory takes longer than that;
//! - by a thread that panics;
//! - before each entry, while the end of the log is replayed after an unclean stop. So an entry
//!   that kills the node at once is named after the second time.
//!
//! Only the last two write on the thread that applies, so a hung disk does not stop it otherwise.

use std::path::Path;
use std::sync::atomic::Ordering::{Acquire, Relaxed, Release};
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::time::{Duration, Instant};

use crate::node::runtime::sync::{self, Mutex};
use crate::raft::{EntryId, Index};
use crate::storage::{ApplyMark, ApplyMarker};

/// How many entries at the end of the log are marked in a replay. If the last run died in its
/// replay, all are.
const MARKED_TAIL: u64 = 1 << 16;

/// A follower can apply an entry, and die, before it has written it. So marking continues beyond
/// the log that was found, for at most this many entries.
const MARKED_BEYOND_ENTRIES: u64 = 4096;

/// Marking continues beyond the log that was found for at most this long.
const MARKED_BEYOND_TIME: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Tracker {
    /// The entry that is being applied; index 0 for none.
    index: AtomicU64,
    term: AtomicU64,
    /// `index` at the last tick.
    seen: AtomicU64,
    /// `index`, if the last two ticks have both seen it; otherwise 0.
    slow: AtomicU64,
    /// Whether `file` has a [`Replay`].
    is_replaying: AtomicBool,
    /// `None` without a real data directory, and once the node has stopped.
    file: Mutex<Option<File>>,
}

struct File {
    marker: ApplyMarker,
    written: ApplyMark,
    replay: Option<Replay>,
}

/// The entries that are marked before they are applied.
struct Replay {
    from: Index,
    /// The last entry of the log at the start.
    last: Index,
    /// When `last` was applied.
    ended: Option<Instant>,
}

impl File {
    fn write(&mut self, mark: ApplyMark) {
        if mark != std::mem::replace(&mut self.written, mark) {
            // Without the mark the node works as well, and other files report a failing disk.
            let _ = self.marker.write(&mark);
        }
    }

    fn mark(&mut self, applying: EntryId) {
        self.write(ApplyMark { applying, ..self.written });
    }

    fn marks(&self, index: Index) -> bool {
        self.replay.as_ref().is_some_and(|replay| index >= replay.from)
    }

    /// All entries up to `done` are applied, and `next` follows.
    fn advance(&mut self, done: Index, next: EntryId) {
        let mut mark = self.written;
        if mark.deaths > 0 && done >= mark.suspect.index {
            let index = mark.suspect.index;
            log::info!("this node is past entry {index}, during which it had stopped");
            mark.suspect = EntryId::ZERO;
            mark.deaths = 0;
        }

        if let Some(replay) = self.replay.as_mut().filter(|replay| done >= replay.last) {
            mark.is_replaying = false;
            let since = *replay.ended.get_or_insert_with(sync::now);
            if done - replay.last > MARKED_BEYOND_ENTRIES
                || sync::now() - since > MARKED_BEYOND_TIME
            {
                self.replay = None;
            }
        }

        let is_marked = self.marks(next.index);
        mark.applying = if is_marked { next } else { EntryId::ZERO };
        self.write(mark);
    }
}

impl Tracker {
    /// Starts to use the file, before any entry is applied. `last_mark` is the mark of a run that
    /// did not stop cleanly, and `last` the end of the log.
    pub fn start(
        &self,
        marker: ApplyMarker,
        last_mark: Option<ApplyMark>,
        last: Index,
        data: &Path,
    ) {
        let replay = last_mark.map(|last_mark| {
            // Each mark costs a write, so a replay normally marks only the end of the log. The
            // fatal entry may be an earlier one if the last run died in its own replay, or if the
            // suspect is earlier.
            let tail = last.saturating_sub(MARKED_TAIL);
            let is_elsewhere =
                last_mark.is_replaying || (1..tail).contains(&last_mark.suspect.index);
            Replay {
                from: if is_elsewhere { 1 } else { tail.max(1) },
                last: last.max(last_mark.suspect.index),
                ended: None,
            }
        });

        let written =
            ApplyMark { is_replaying: replay.is_some(), ..last_mark.unwrap_or(ApplyMark::NONE) };
        if let Err(error) = marker.write(&written) {
            warn_of_no_marker(data, &error);
        }

        self.is_replaying.store(replay.is_some(), Relaxed);
        *self.file.lock() = Some(File { marker, written, replay });
    }

    /// Tracks the entries of one batch.
    pub fn batch(&self) -> Batch<'_> {
        Batch(self)
    }

    fn current(&self) -> EntryId {
        match self.index.load(Acquire) {
            0 => EntryId::ZERO,
            index => EntryId { term: self.term.load(Relaxed), index },
        }
    }

    fn advance(&self, done: Index, next: EntryId) {
        if self.is_replaying.load(Relaxed)
            && let Some(file) = &mut *self.file.lock()
        {
            file.advance(done, next);
            self.is_replaying.store(file.replay.is_some(), Relaxed);
        }
    }

    /// Notes an entry as slow if it was already being applied at the previous tick. Call on each
    /// tick. Returns whether [`mark_slow`](Self::mark_slow) has work.
    pub fn tick(&self) -> bool {
        let index = self.index.load(Relaxed);
        let is_slow = self.seen.swap(index, Relaxed) == index;
        let slow = if is_slow { index } else { 0 };
        self.slow.swap(slow, Relaxed) != slow
    }

    /// Whether one entry has been running for more than a tick.
    pub fn is_slow(&self) -> bool {
        self.slow.load(Relaxed) != 0
    }

    /// Marks the entry that is being applied if it is slow, and otherwise clears the mark.
    pub fn mark_slow(&self) {
        if let Some(file) = &mut *self.file.lock() {
            let current = self.current();
            let is_marked = current.index == self.slow.load(Relaxed) || file.marks(current.index);
            file.mark(if is_marked { current } else { EntryId::ZERO });
        }
    }

    /// Records a clean stop. Call while no entry is applied. A suspect stays for the next start.
    pub fn close(&self) {
        let Some(mut file) = self.file.lock().take() else {
            return;
        };
        if file.written.deaths > 0 {
            file.mark(EntryId::ZERO);
        } else {
            // At worst the next start marks its replay needlessly.
            let _ = file.marker.remove();
        }
    }
}

pub(super) fn warn_of_no_marker(data: &Path, error: &dyn std::fmt::Display) {
    let data = data.display();
    log::warn!("if this node dies on an entry, it cannot record which one in {data}: {error}");
}

/// Ends the tracking of a batch when it is dropped.
pub(crate) struct Batch<'a>(&'a Tracker);

impl Batch<'_> {
    /// Records `id` as the entry that is being applied. Call before applying it.
    pub fn enter(&self, id: EntryId) {
        self.0.term.store(id.term, Relaxed);
        self.0.index.store(id.index, Release);
        self.0.advance(id.index - 1, id);
    }
}

impl Drop for Batch<'_> {
    fn drop(&mut self) {
        let last = self.0.current();
        if last.index == 0 {
            return;
        }

        if std::thread::panicking() {
            // Taking the file keeps the stop that follows from clearing the mark.
            if let Some(mut file) = self.0.file.lock().take() {
                file.mark(last);
            }
            return;
        }

        self.0.index.store(0, Release);
        self.0.advance(last.index, EntryId::ZERO);
    }
}
