//! The next entries to apply while a node replays its log from disk.

use std::collections::VecDeque;

use crate::raft::entry::Entry;
use crate::raft::types::Index;

/// Consecutive entries. The first follows the last one that the state machine was given.
#[derive(Debug, Default)]
pub(super) struct ReadAhead {
    entries: VecDeque<Entry>,
    bytes: usize,
}

impl ReadAhead {
    pub fn of(entries: VecDeque<Entry>) -> Self {
        let bytes = entries.iter().map(Entry::weight).sum();
        Self { entries, bytes }
    }

    pub fn count(&self) -> Index {
        self.entries.len() as Index
    }

    pub fn bytes(&self) -> usize {
        self.bytes
    }

    pub fn extend(&mut self, entries: Vec<Entry>) {
        self.bytes += entries.iter().map(Entry::weight).sum::<usize>();
        self.entries.extend(entries);
    }

    /// Takes entries through `last`, up to `max_bytes`, but at least one if any exists.
    pub fn take(&mut self, last: Index, max_bytes: usize) -> Vec<Entry> {
        let mut taken = Vec::new();
        let mut bytes = 0;
        while let Some(entry) = self.entries.pop_front_if(|entry| {
            entry.id.index <= last && (bytes == 0 || bytes + entry.weight() <= max_bytes)
        }) {
            bytes += entry.weight();
            taken.push(entry);
        }

        self.bytes -= bytes;
        if self.entries.is_empty() {
            self.entries.shrink_to_fit();
        }
        taken
    }

    /// Removes the entry `from` and all that follow it.
    pub fn split_off(&mut self, from: Index) -> VecDeque<Entry> {
        let kept = self.entries.partition_point(|entry| entry.id.index < from);
        if kept == 0 {
            return std::mem::take(self).entries;
        }
        let removed = self.entries.split_off(kept);
        self.bytes -= removed.iter().map(Entry::weight).sum::<usize>();
        removed
    }
}
