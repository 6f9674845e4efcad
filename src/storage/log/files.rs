//! The segment list that the log writer shares with the readers of a running node's log.

use std::collections::BTreeMap;

use parking_lot::Mutex;

use super::outline::Outline;

/// Only the log writer adds and removes segments, and updates the outline.
#[derive(Default)]
pub(in crate::storage) struct LogFiles {
    /// The segments of the log, by number.
    segments: Mutex<BTreeMap<u64, LogFile>>,
    /// The outline of the log, as far as its records are durable.
    pub(super) outline: Mutex<Outline>,
}

#[derive(Clone, Copy, Default)]
struct LogFile {
    /// Up to here, in bytes from the start of the file, there are durable records.
    end: u64,
    /// The segment is damaged. The writer must roll over, so that it can be compacted.
    must_roll: bool,
}

impl LogFiles {
    /// The segment has durable records up to `end`.
    pub fn note(&self, number: u64, end: u64) {
        self.segments.lock().entry(number).or_default().end = end;
    }

    /// The segment is not part of the log any more. To be called before its file is changed.
    pub fn remove(&self, number: u64) {
        self.segments.lock().remove(&number);
    }

    /// Whether the writer must roll over from this segment.
    pub fn must_roll(&self, number: u64) -> bool {
        let files = self.segments.lock();
        files.get(&number).is_some_and(|file| file.must_roll)
    }

    /// Marks a segment as damaged, so that the writer appends no more records to it.
    pub fn give_up(&self, number: u64) {
        if let Some(file) = self.segments.lock().get_mut(&number) {
            file.must_roll = true;
        }
    }

    pub fn end(&self, number: u64) -> Option<u64> {
        self.segments.lock().get(&number).map(|file| file.end)
    }

    /// The first segment from `number` on.
    pub fn next(&self, number: u64) -> Option<u64> {
        let files = self.segments.lock();
        files.range(number..).next().map(|(number, _)| *number)
    }

    pub fn bytes(&self) -> u64 {
        self.segments.lock().values().map(|file| file.end).sum()
    }
}
