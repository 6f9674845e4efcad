//! The in-memory log, with its durable, committed and applied indexes.
//!
//! Invariants, asserted by [`Log::check`] (all bounds inclusive):
//! - entries have consecutive indexes from `base.index + 1` on, and terms never go back;
//! - cluster time never goes back along the log;
//! - the last configuration entry is the one in effect;
//! - `compacted <= applying <= committed <= last`, and `applied <= applying`;
//! - `durable <= issued <= last`.
//!
//! `committed` may run ahead of `durable`: a quorum of others suffices (thesis 10.2.1).
//!
//! A node that starts with a long log *replays* it: `applying < base`, and the entries in between
//! are read from disk in pieces. Their terms are known, so the node votes, follows and leads as
//! usual meanwhile. Only during a replay can `base` be uncommitted.

pub(crate) mod arena;
pub(crate) mod on_disk;
mod read_ahead;

use std::collections::VecDeque;

use super::configuration::Configuration;
use super::configuration::history::ConfigurationHistory;
use super::entry::{Entry, SnapshotMeta};
use super::message::Conflict;
use super::types::{EntryId, Index, NodeId, Term, WriteId};
use on_disk::{LogRead, OnDisk};
use read_ahead::ReadAhead;

#[derive(Debug)]
pub(crate) struct Log {
    /// The entry before `entries`.
    base: EntryId,
    /// The cluster time of the entry `base`, in milliseconds; a lower bound during a replay.
    base_time_ms: u64,
    configurations: ConfigurationHistory,
    /// Set by a snapshot: the next write restarts the on-disk log after this entry.
    restart: Option<EntryId>,
    entries: VecDeque<Entry>,
    /// The weight of `entries`.
    bytes: usize,
    /// Above this weight, applied entries leave memory even if a member lacks them. `None` if the
    /// caller cannot read them from its disk.
    pub memory_limit: Option<usize>,
    /// The entries up to `base` that the caller can read.
    pub on_disk: OnDisk,
    read_ahead: ReadAhead,
    /// Whether a read for the replay is in flight.
    pub awaits_disk: bool,
    /// Entries that were dropped from `entries`, for the caller to free.
    removed: Removed,
    /// The last index issued to the disk. Truncation lowers it.
    issued: Index,
    /// The last index known to be synced. Truncation lowers it.
    durable: Index,
    /// Writes in flight, each with the last index of the *current* log that it covers. Truncation
    /// lowers the coverage permanently, even if the same entry returns (the ABA problem).
    in_flight: VecDeque<(WriteId, Index)>,
    /// The paper's `commitIndex`. Never decreases.
    committed: Index,
    /// The last index handed to the state machine.
    applying: Index,
    /// The paper's `lastApplied`.
    applied: Index,
    /// The last index known to be durable on every member.
    matched_by_all: Index,
}

/// The limit on entries evicted per call, since the caller may hold a contended lock.
const MAX_EVICTED: usize = 256;

/// A replay reads further entries while fewer bytes than this wait to be applied.
const READ_AHEAD: usize = 4 << 20;

/// With smaller reads, a replay could be slower than the writes that follow it.
const MIN_READ: usize = 8 << 10;

impl Log {
    /// Rebuilds the log from disk. `founding` applies until the first logged configuration.
    /// `entries` may be [abridged](super::Raft::restore_abridged).
    pub fn recovered(
        founding: Configuration,
        snapshot: Option<&SnapshotMeta>,
        entries: Vec<Entry>,
    ) -> Self {
        let base = snapshot.map_or(EntryId::ZERO, |meta| meta.last);
        let mut log = Self {
            base,
            base_time_ms: snapshot.map_or(0, |meta| meta.time_ms),
            configurations: ConfigurationHistory::found(founding, snapshot),
            restart: None,
            entries: VecDeque::with_capacity(entries.len()),
            bytes: 0,
            memory_limit: None,
            on_disk: OnDisk::after(base),
            read_ahead: ReadAhead::default(),
            awaits_disk: false,
            removed: Removed::default(),
            issued: base.index,
            durable: base.index,
            in_flight: VecDeque::new(),
            committed: base.index,
            applying: base.index,
            applied: base.index,
            matched_by_all: 0,
        };

        for entry in entries {
            // Abridged entries have gaps, which stand for entries that are only on disk.
            if entry.id.index > log.last().index + 1 {
                log.leave_on_disk(entry.id.index - 1);
            }
            log.push(entry);
        }

        log.issued = log.last().index;
        log.durable = log.issued;
        log
    }

    /// Extends the last term through `index`, with entries that are only on disk.
    fn leave_on_disk(&mut self, index: Index) {
        let term = self.last().term;
        let entries = std::mem::take(&mut self.entries);
        self.bytes = 0;
        entries.iter().for_each(|entry| self.on_disk.push(entry.id));

        if !self.is_replaying() {
            self.read_ahead = ReadAhead::of(entries);
        }
        self.base = EntryId { term, index };
        self.on_disk.push(self.base);
    }

    pub fn is_replaying(&self) -> bool {
        self.applying < self.base.index
    }

    /// The lowest index that [`term_at`](Self::term_at) knows. That entry is committed.
    pub fn start(&self) -> Index {
        self.base.index.min(self.applying)
    }

    fn next_to_read(&self) -> Index {
        self.applying + self.read_ahead.count() + 1
    }

    pub fn needs_read(&self) -> bool {
        self.next_to_read() <= self.base.index.min(self.committed)
            && self.read_ahead.bytes() < READ_AHEAD
            && !self.awaits_disk
    }

    /// Takes the next read of a replay. It covers only committed entries, because others could be
    /// replaced while it is in flight.
    pub fn take_read(&mut self, to: NodeId, max_bytes: usize) -> Option<LogRead> {
        let mut terms = self.needs_read().then(|| self.on_disk.clone())?;
        terms.keep_through(self.committed);
        self.awaits_disk = true;
        Some(LogRead { to, from: self.next_to_read(), max_bytes: max_bytes.max(MIN_READ), terms })
    }

    /// Ends the read for the replay. A snapshot may have made its entries obsolete.
    pub fn finish_read(&mut self, entries: Vec<Entry>) {
        self.awaits_disk = false;
        if entries.first().is_some_and(|first| first.id.index == self.next_to_read()) {
            self.read_ahead.extend(entries);
        }
    }

    /// Whether none of the entries that `read` asks for has been replaced or given up since.
    pub fn is_current(&self, read: &LogRead) -> bool {
        let last = read.terms.last();
        read.from > self.compacted() && self.on_disk.term_at(last.index) == Some(last.term)
    }

    /// Gives up the entries on disk through `index`, except those that a replay still needs.
    pub fn forget_on_disk(&mut self, index: Index) {
        self.on_disk.forget(index.min(self.applying));
    }

    pub fn configurations(&self) -> &ConfigurationHistory {
        &self.configurations
    }

    pub fn base(&self) -> EntryId {
        self.base
    }

    /// The last entry that a follower can get only in a snapshot.
    pub fn compacted(&self) -> Index {
        self.on_disk.base().index
    }

    pub fn last(&self) -> EntryId {
        self.entries.back().map_or(self.base, |entry| entry.id)
    }

    pub fn last_time_ms(&self) -> u64 {
        let last = self.entries.back();
        last.map_or(self.base_time_ms, |entry| entry.time_ms)
    }

    pub fn committed(&self) -> Index {
        self.committed
    }

    pub fn applied(&self) -> Index {
        self.applied
    }

    pub fn durable(&self) -> Index {
        self.durable
    }

    /// The term at `index`, from the [start](Self::start) to the last entry.
    pub fn term_at(&self, index: Index) -> Option<Term> {
        if index == self.base.index {
            return Some(self.base.term);
        }
        if (self.applying..self.base.index).contains(&index) {
            return self.on_disk.term_at(index);
        }
        self.get(index).map(|entry| entry.id.term)
    }

    /// Whether the entry `id` provably differs from the entry that this log has committed at the
    /// same index. Compaction discards terms, but terms never decrease along a log: below the
    /// [start](Self::start), a term above the start's term proves a difference.
    pub fn contradicts(&self, id: EntryId) -> bool {
        if id.index < self.start() {
            return self.term_at(self.start()) < Some(id.term);
        }
        id.index <= self.committed && self.term_at(id.index) != Some(id.term)
    }

    pub fn get(&self, index: Index) -> Option<&Entry> {
        let offset = index.checked_sub(self.base.index + 1)?;
        self.entries.get(usize::try_from(offset).ok()?)
    }

    /// Adds an entry after the last one.
    pub fn push(&mut self, entry: Entry) {
        let last = self.last();
        assert_eq!(entry.id.index, last.index + 1, "the log would get a hole");
        assert!(entry.id.term >= last.term, "the log's terms would go back");
        self.configurations.pushed(&entry);
        self.bytes += entry.weight();
        self.entries.push_back(entry);
    }

    /// Deletes the conflicting entry `from` and all that follow it (paper 5.3).
    pub fn truncate(&mut self, from: Index) {
        assert!(from > self.committed, "a committed entry would be dropped");

        if from <= self.base.index {
            self.removed.add(self.read_ahead.split_off(from));
            self.on_disk.keep_through(from - 1);
            self.base = self.on_disk.last();
        }

        let keep = from - self.base.index - 1;
        let removed = self.entries.split_off(keep as usize);
        self.bytes -= removed.iter().map(Entry::weight).sum::<usize>();
        self.removed.add(removed);
        self.configurations.truncated(from);

        let last = from - 1;
        self.issued = self.issued.min(last);
        self.durable = self.durable.min(last);
        for (_, covers) in &mut self.in_flight {
            *covers = (*covers).min(last);
        }
    }

    /// Assigns all unwritten entries to the write `id`.
    pub fn issue(&mut self, id: WriteId) -> Vec<Entry> {
        let entries = self.slice(self.issued + 1, Index::MAX, usize::MAX);
        self.issued = self.last().index;
        self.in_flight.push_back((id, self.issued));
        entries
    }

    pub fn has_unwritten(&self) -> bool {
        self.restart.is_some() || self.issued < self.last().index
    }

    /// The entry after which the next write must restart the on-disk log, if any.
    pub fn take_restart(&mut self) -> Option<EntryId> {
        self.restart.take()
    }

    /// Compacts through the snapshot index `up_to`, keeping `trailing` bytes for slow followers.
    pub fn compact(&mut self, up_to: Index, trailing: usize) {
        // Keep applied entries that are not written yet: each write must continue the last.
        let up_to = up_to.min(self.applied).min(self.issued);
        let covered = up_to.saturating_sub(self.base.index) as usize;
        let covered = covered.min(self.entries.len());

        let mut weight = 0;
        let kept = self.entries.range(..covered).rev().take_while(|entry| {
            weight += entry.weight();
            weight <= trailing
        });
        let dropped = covered - kept.count();
        self.remove_first(dropped);
    }

    /// The size of the entries in `from..=to`; `None` if it exceeds `most`, or some are compacted.
    pub fn weight_within(&self, from: Index, to: Index, most: usize) -> Option<usize> {
        let start = from.checked_sub(self.base.index + 1)? as usize;
        let entries = self.entries.iter().skip(start);
        let mut wanted = entries.take_while(|entry| entry.id.index <= to);
        wanted.try_fold(0, |sum, entry| Some(sum + entry.weight()).filter(|sum| *sum <= most))
    }

    /// Removes the oldest `count` entries: the log then begins after them.
    fn remove_first(&mut self, count: usize) {
        // Move the smaller half, since the caller may hold a contended lock.
        let removed: VecDeque<Entry> = if count <= self.entries.len() / 2 {
            self.entries.drain(..count).collect()
        } else {
            let kept = self.entries.split_off(count);
            std::mem::replace(&mut self.entries, kept)
        };

        if let Some(last) = removed.back() {
            self.base = last.id;
            self.base_time_ms = last.time_ms;
        }
        for entry in &removed {
            self.bytes -= entry.weight();
            self.on_disk.push(entry.id);
        }
        if self.memory_limit.is_none() {
            self.forget_on_disk(self.base.index);
        }
        self.removed.add(removed);
    }

    /// The entries that were removed since the last call, for the caller to free.
    pub fn take_removed(&mut self) -> Removed {
        std::mem::take(&mut self.removed)
    }

    /// Records that every member has the log through `index`, so it can be evicted once applied.
    pub fn set_matched_by_all(&mut self, index: Index) {
        self.matched_by_all = self.matched_by_all.max(index);
    }

    /// Drops the oldest entries: at most [`MAX_EVICTED`] that no member needs any more, and those
    /// that exceed the memory limit.
    pub fn evict_replicated(&mut self) {
        let up_to = self.matched_by_all.min(self.applied).min(self.durable);
        let count = up_to.saturating_sub(self.base.index) as usize;
        self.remove_first(count.min(self.entries.len()).min(MAX_EVICTED));

        let mut excess = self.memory_limit.map_or(0, |most| self.bytes.saturating_sub(most));
        // New entries would otherwise accumulate in memory for as long as a replay takes.
        let last = if self.is_replaying() {
            self.committed.min(self.durable)
        } else {
            self.applied.min(self.durable)
        };
        let spilled = self.entries.iter().take_while(|entry| {
            let is_over = excess > 0;
            excess = excess.saturating_sub(entry.weight());
            is_over && entry.id.index <= last
        });
        self.remove_first(spilled.count());

        self.forget_on_disk(self.matched_by_all);
    }

    /// Replaces the log prefix with a snapshot beyond the commit index. The suffix is retained if
    /// the log `fits`: it contains the snapshot's last entry (paper figure 13, steps 6 and 7).
    ///
    /// The snapshot's entries count as durable only once the log on disk reaches them. Until then,
    /// a node that cannot read the snapshot would restart without them, and not notice.
    pub fn install(&mut self, meta: &SnapshotMeta, fits: bool) {
        let last = meta.last;
        assert!(last.index > self.committed, "a snapshot of the past");

        if fits {
            let covered = last.index.saturating_sub(self.base.index) as usize;
            self.remove_first(covered);
            if self.issued < last.index {
                // The covered entries will never be written, so the on-disk log must restart.
                self.restart = Some(last);
            }
        } else {
            self.remove_first(self.entries.len());
            self.restart = Some(last);
            self.issued = last.index;
            // The writes in flight belong to the replaced log, so they make nothing durable.
            for (_, covers) in &mut self.in_flight {
                *covers = 0;
            }
            self.durable = self.durable.min(self.committed);
        }

        if fits && last.index < self.base.index {
            // The replay continues after the snapshot.
            self.on_disk.forget(last.index);
        } else {
            self.base = last;
            self.on_disk = OnDisk::after(last);
        }

        self.base_time_ms = meta.time_ms;
        self.removed.add(self.read_ahead.split_off(0));
        self.configurations.installed(meta, fits);
        self.issued = self.issued.max(last.index);
        self.committed = last.index;
        self.applying = last.index;
    }

    /// The write that makes the log durable up to `index`: `Ok(None)` if it is durable already,
    /// `Err` if the entry has not been handed to the disk yet.
    pub fn write_covering(&self, index: Index) -> Result<Option<WriteId>, NotIssued> {
        if index <= self.durable {
            return Ok(None);
        }
        let covering = self.in_flight.iter().find(|(_, covers)| *covers >= index);
        covering.map(|(id, _)| Some(*id)).ok_or(NotIssued)
    }

    /// Marks all writes through `id` durable.
    pub fn mark_durable(&mut self, id: WriteId) {
        while let Some((first, covers)) = self.in_flight.front().copied() {
            if first > id {
                break;
            }
            self.durable = self.durable.max(covers);
            self.in_flight.pop_front();
        }
    }

    /// Raises the commit index; it never goes back.
    pub fn commit_to(&mut self, index: Index) {
        assert!(index <= self.last().index, "a commit beyond the log");
        self.committed = self.committed.max(index);
    }

    /// Takes the next committed entries to apply.
    pub fn take_committed(&mut self, max_bytes: usize) -> Vec<Entry> {
        let entries = if self.is_replaying() {
            self.read_ahead.take(self.committed, max_bytes)
        } else {
            self.slice(self.applying + 1, self.committed, max_bytes)
        };
        self.applying += entries.len() as Index;
        entries
    }

    pub fn has_committed(&self) -> bool {
        self.applying < self.committed && (!self.is_replaying() || self.read_ahead.count() > 0)
    }

    pub fn applied_to(&mut self, index: Index) {
        assert!(index <= self.applying, "applied what was not handed out");
        assert!(index >= self.applied, "applied state went back");
        self.applied = index;
        self.configurations.applied(index);
    }

    /// Asserts the invariants at the top of this file. Constant time: the order of the entries is
    /// asserted as each is pushed.
    pub fn check(&self) {
        let last = self.last().index;
        let length = self.entries.len() as Index;
        assert_eq!(last, self.base.index + length, "the log has a hole");

        let progress = [self.compacted(), self.applying, self.committed, last];
        assert!(progress.is_sorted(), "progress out of order: {progress:?}");
        assert!(self.applied <= self.applying, "applied what was not given");

        let disk = [self.durable, self.issued, last];
        assert!(disk.is_sorted(), "durability out of order: {disk:?}");
        self.configurations.check(self.applying, last);
    }

    /// The entries in `from..=to`, up to `max_bytes`, but at least one if any exists.
    pub fn slice(&self, from: Index, to: Index, max_bytes: usize) -> Vec<Entry> {
        let start = (from.saturating_sub(self.base.index + 1) as usize).min(self.entries.len());
        let mut weight = 0;
        let wanted = self.entries.range(start..).take_while(|entry| {
            let is_first = weight == 0;
            weight += entry.weight();
            entry.id.index <= to && (is_first || weight <= max_bytes)
        });
        // Count first, to allocate once.
        let end = start + wanted.count();
        self.entries.range(start..end).cloned().collect()
    }

    /// The conflict hint for rejecting an append whose `prev` does not match.
    pub fn conflict_at(&self, prev: EntryId) -> Conflict {
        // Up to `prev` the leader's log has no term above `prev`'s: entries of higher terms differ.
        let possible = self.last_index_up_to_term(prev.term).min(prev.index);
        let is_held = possible == prev.index && prev.index > self.start();
        let own_term = if is_held { self.term_at(prev.index) } else { None };
        match own_term {
            None => Conflict { term: None, first_index: possible + 1 },
            Some(term) => Conflict {
                term: Some(term),
                first_index: self.last_index_up_to_term(term.saturating_sub(1)) + 1,
            },
        }
    }

    /// The last index of an entry with this term or a lower one; at least the [start](Self::start).
    pub fn last_index_up_to_term(&self, term: Term) -> Index {
        if term < self.base.term {
            return self.on_disk.last_index_up_to_term(term).max(self.start());
        }
        let count = self.entries.partition_point(|entry| entry.id.term <= term);
        self.base.index + count as Index
    }
}

/// The entry is in memory only: the next write will contain it.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct NotIssued;

/// Entries dropped from the log. Freeing many is slow, so the caller does it outside its lock.
#[derive(Debug, Default)]
#[must_use = "to be dropped after the lock is released"]
pub struct Removed(Vec<VecDeque<Entry>>);

impl Removed {
    /// Takes a whole queue: moving entries one by one would be as slow as freeing them.
    fn add(&mut self, entries: VecDeque<Entry>) {
        if !entries.is_empty() {
            self.0.push(entries);
        }
    }

    /// The entries, in the order in which they were removed.
    pub fn entries(&self) -> impl Iterator<Item = &Entry> {
        self.0.iter().flatten()
    }
}

#[cfg(test)]
mod tests;
