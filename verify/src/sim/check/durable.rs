//! A record of what a node's disk must contain. When the node starts, the simulator compares what
//! the node recovered with this record.

use std::collections::BTreeSet;

use super::Promises;
use crate::sim::Failure;
use raftkv::raft::{Entry, EntryId, Envelope, HardState, Index, Message, Raft, Write};
use raftkv::storage::Recovered;

/// Everything that a node has reported durable, and the write that was in flight.
#[derive(Clone)]
pub(crate) struct Durable {
    hard_state: HardState,
    /// The entry after which the log was last reset. Entries compacted since then are kept here.
    base: EntryId,
    entries: Vec<Entry>,
    /// Whether the log may also reach back before `base`. The last start could not tell the two
    /// cases apart.
    perhaps_longer: bool,
    /// The write in flight. After a crash the disk may have all of it, only its term and vote, or
    /// nothing.
    pub unfinished: Option<Write>,
    /// The retained snapshots, oldest first.
    snapshots: Vec<EntryId>,
    /// Every snapshot that was ever renamed into place, durably or not.
    ever: BTreeSet<Index>,
    /// The snapshots with flipped bits.
    damaged: BTreeSet<Index>,
    /// The snapshots that could not be read. They stay on disk until a new one is stored.
    out_of_use: Vec<EntryId>,
    /// Log segments up to this index may have been removed.
    pub cut: Index,
    went_back: bool,
}

/// The consequence of flipped bits for a node's next start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Damage {
    /// It starts from another snapshot, and loses nothing.
    Harmless,
    /// It must refuse to start.
    Fatal,
    /// The record cannot tell; it depends on what else is on the disk.
    Unclear,
}

impl Durable {
    /// An empty disk.
    pub fn new() -> Self {
        Self {
            hard_state: HardState::default(),
            base: EntryId::ZERO,
            entries: Vec::new(),
            perhaps_longer: false,
            unfinished: None,
            snapshots: Vec::new(),
            ever: BTreeSet::new(),
            damaged: BTreeSet::new(),
            out_of_use: Vec::new(),
            cut: 0,
            went_back: false,
        }
    }

    /// The disk after a self-repair: no log entries, and the old directory's snapshot if it had an
    /// intact one.
    pub fn after_self_repair(hard_state: HardState, snapshot: Option<EntryId>) -> Self {
        Self {
            hard_state,
            snapshots: Vec::from_iter(snapshot),
            ever: snapshot.iter().map(|last| last.index).collect(),
            ..Self::new()
        }
    }

    /// Records that a write is durable.
    pub fn apply(&mut self, write: Write) {
        self.hard_state = write.hard_state.unwrap_or(self.hard_state);
        if let Some(base) = write.restart {
            self.reset_log(base);
        }
        if let Some(first) = write.entries.first() {
            let kept = first.id.index - self.base.index - 1;
            self.entries.truncate(kept as usize);
        }
        self.entries.extend(write.entries);
    }

    fn reset_log(&mut self, base: EntryId) {
        self.base = base;
        self.entries.clear();
        self.perhaps_longer = false;
    }

    /// The last entry before those that a write replaces, if it replaces any.
    pub fn kept_by(&self, write: &Write) -> Option<EntryId> {
        if let Some(base) = write.restart {
            return Some(base);
        }
        let first = write.entries.first()?.id.index;
        let replaces = first <= self.last().index;
        replaces.then(|| self.id_at(first - 1)).flatten()
    }

    fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base, |entry| entry.id)
    }

    /// The term and vote.
    pub fn hard_state(&self) -> HardState {
        self.hard_state
    }

    /// Whether the disk holds this committed entry, in the log or in a snapshot.
    pub fn holds(&self, id: EntryId) -> bool {
        let covered = self.snapshots.iter().any(|last| last.index >= id.index);
        covered || self.base.index > id.index || self.id_at(id.index) == Some(id)
    }

    /// Checks an outgoing message. A snapshot alone cannot back an acknowledgement: if it is
    /// damaged, only the log shows that entries are missing.
    pub fn check_acknowledgement(&self, envelope: &Envelope, raft: &Raft) -> Result<(), Failure> {
        let Message::Accepted { matched } = envelope.message else {
            return Ok(());
        };
        let (node, last) = (envelope.from, self.last());
        let both = self.id_at(matched).zip(raft.term_at(matched));
        let is_stored = matched <= last.index && both.is_none_or(|(id, term)| id.term == term);
        // Skip acknowledgements of earlier terms: a newer leader may have overwritten the entry
        // while the message was queued, which is no violation.
        if is_stored || envelope.term < raft.term() {
            return Ok(());
        }
        let detail = format!("node {node} acknowledges {matched}; its log on disk ends at {last}");
        Err(Failure::new("acknowledgements wait for the log", detail))
    }

    /// The entry at an index, if it is on the disk.
    pub fn entry(&self, index: Index) -> Option<&Entry> {
        let place = index.checked_sub(self.base.index + 1)?;
        self.entries.get(place as usize)
    }

    fn id_at(&self, index: Index) -> Option<EntryId> {
        let offset = index.checked_sub(self.base.index)?;
        match offset.checked_sub(1) {
            None => Some(self.base),
            Some(at) => self.entries.get(at as usize).map(|entry| entry.id),
        }
    }

    /// Records that a snapshot is about to be renamed into place.
    pub fn begin_placing(&mut self, last: EntryId) {
        self.ever.insert(last.index);
        // A corrupt snapshot of the same name was set aside earlier and does not return. The new
        // one exists only if the rename succeeds.
        if self.damaged.remove(&last.index) {
            self.snapshots.retain(|other| *other != last);
        }
    }

    /// Records that a snapshot is stored. Unreadable ones may be removed from now on.
    pub fn placed(&mut self, last: EntryId) {
        let out_of_use = std::mem::take(&mut self.out_of_use);
        self.snapshots.retain(|other| !out_of_use.contains(other));
        self.hold(last);
    }

    fn hold(&mut self, last: EntryId) {
        if !self.snapshots.contains(&last) {
            self.snapshots.push(last);
        }
        let excess = self.snapshots.len().saturating_sub(2);
        self.snapshots.drain(..excess);
    }

    /// Records that a snapshot could not be read. Its file stays until there is a newer one.
    pub fn mark_unreadable(&mut self, last: EntryId) {
        self.out_of_use.push(last);
    }

    /// Whether the last start was from an older snapshot than the newest.
    pub fn went_back(&self) -> bool {
        self.went_back
    }

    /// Whether bits of the snapshot up to this index have flipped.
    pub fn is_damaged(&self, index: Index) -> bool {
        self.damaged.contains(&index)
    }

    fn newest(&self, among: &[EntryId]) -> EntryId {
        let valid = among.iter().filter(|last| !self.is_damaged(last.index));
        let newest = valid.copied().max_by_key(|last| last.index);
        newest.unwrap_or(EntryId::ZERO)
    }

    /// The consequence of a flipped bit in the snapshot `last`, if `others` are also on the disk.
    pub fn if_damaged(&self, last: EntryId, others: &[EntryId]) -> Damage {
        let newest = self.newest(others);
        let restarts = |write: &Write| write.restart.is_some();
        if self.unfinished.as_ref().is_some_and(restarts) {
            return Damage::Unclear;
        }
        if self.base.index > newest.index {
            return if self.perhaps_longer { Damage::Unclear } else { Damage::Fatal };
        }
        // The snapshot's entries must also be in the log.
        let lacks_nothing = self.id_at(last.index) == Some(last);
        if self.cut <= newest.index && lacks_nothing { Damage::Harmless } else { Damage::Unclear }
    }

    /// The expected result of starting with the snapshots `found`, some of which may be corrupt.
    pub fn outlook(&self, found: &[EntryId]) -> Damage {
        let newest = found.iter().max_by_key(|last| last.index);
        if let Some(newest) = newest
            && self.is_damaged(newest.index)
        {
            return self.if_damaged(*newest, found);
        }
        // The node may have set aside every snapshot that its log continues, and crashed before it
        // stored the next one.
        let restart = self.unfinished.as_ref().and_then(|write| write.restart);
        let base = restart.map_or(0, |base| base.index).max(self.base.index);
        if self.cut.max(base) <= newest.map_or(0, |newest| newest.index) {
            Damage::Harmless
        } else {
            Damage::Unclear
        }
    }

    /// Records whether a snapshot on the disk is corrupt. A corrupt one that is no longer there was
    /// set aside, and stays marked.
    pub fn know_damaged(&mut self, last: EntryId, is_damaged: bool) {
        if is_damaged {
            self.damaged.insert(last.index)
        } else {
            self.damaged.remove(&last.index)
        };
    }

    /// Records that bits of a snapshot have flipped.
    pub fn damage(&mut self, last: EntryId) {
        self.damaged.insert(last.index);
    }

    /// The entries after a snapshot; `None` if the log does not reach back to it. A log that
    /// conflicts with the snapshot, or ends before it, is reset and so is empty.
    fn behind(&self, snapshot: EntryId) -> Option<&[Entry]> {
        if self.base.index > snapshot.index {
            return None;
        }
        let from = (snapshot.index - self.base.index) as usize;
        if self.id_at(snapshot.index) == Some(snapshot) {
            Some(&self.entries[from..])
        } else {
            Some(&[])
        }
    }

    fn is(&self, found: &Recovered) -> bool {
        self.hard_state == found.hard_state && self.behind(found.base) == Some(&found.entries)
    }

    /// Checks what a node recovered at startup, which is durable from now on. `unread` are the
    /// snapshots that it failed to read.
    pub fn recovered(
        &mut self,
        found: &Recovered,
        promises: &mut Promises,
        unread: &[EntryId],
    ) -> Result<(), Failure> {
        self.check_snapshot(found, unread)?;
        self.reach_back_to(found);
        let perhaps_longer = self.may_hold_more_than(found);
        if let Some(write) = self.unfinished.take()
            && !self.is(found)
        {
            self.hard_state = write.hard_state.unwrap_or(self.hard_state);
            if !self.is(found) {
                promises.replaced(self.kept_by(&write));
                self.apply(write);
            }
        }
        if !self.is(found) {
            return Err(Failure::new(
                "durable state survives a restart",
                format!(
                    "expected {:?} and a log from {} to {}, or the state before the last \
                     write; recovered {:?} and a log from {} to {}",
                    self.hard_state,
                    self.base,
                    self.last(),
                    found.hard_state,
                    found.base,
                    found.entries.last().map_or(found.base, |entry| entry.id)
                ),
            ));
        }
        if self.id_at(found.base.index) != Some(found.base) {
            promises.replaced(Some(found.base));
            self.reset_log(found.base);
            self.perhaps_longer = perhaps_longer;
        }
        Ok(())
    }

    /// If it was unknown how far the log reaches back, the recovered entries decide it.
    fn reach_back_to(&mut self, found: &Recovered) {
        let mut entries = found.entries.iter();
        let base = entries.position(|entry| entry.id == self.base);
        if let Some(base) = base
            && self.perhaps_longer
        {
            let before = found.entries[..=base].iter().cloned();
            self.entries.splice(..0, before);
            (self.base, self.perhaps_longer) = (found.base, false);
        }
    }

    /// Whether the write in flight, if it reached the disk, ends exactly at the snapshot from which
    /// the node started. Recovery then returns the same with and without the write, although only
    /// without it is the log reset.
    fn may_hold_more_than(&self, found: &Recovered) -> bool {
        let with_write = self.unfinished.clone().map(|write| {
            let mut durable = self.clone();
            durable.apply(write);
            durable
        });
        with_write.is_some_and(|durable| {
            durable.is(found) && durable.id_at(found.base.index) == Some(found.base)
        })
    }

    /// A node must start from its newest snapshot that is intact and readable.
    fn check_snapshot(&mut self, found: &Recovered, unread: &[EntryId]) -> Result<(), Failure> {
        let readable = self.snapshots.iter().filter(|last| !unread.contains(last));
        let readable: Vec<EntryId> = readable.copied().collect();
        let (last, newest) = (found.base, self.newest(&readable));
        // A removed snapshot may reappear, unless the directory was synced since.
        let known = self.ever.contains(&last.index);
        if last.index < newest.index
            || self.is_damaged(last.index)
            || !(known || last == EntryId::ZERO)
        {
            let detail = format!("expected snapshot {newest}, recovered {last}");
            return Err(Failure::new("a node starts from its newest snapshot", detail));
        }
        if known {
            self.hold(last);
        }
        // Any newer readable snapshot is corrupt, and was set aside.
        let stays = |other: &EntryId| other.index <= last.index || unread.contains(other);
        self.went_back = !self.snapshots.iter().all(stays);
        self.snapshots.retain(stays);
        self.out_of_use = unread.to_vec();
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use raftkv::raft::Payload;
    use raftkv::raft::{Configuration, LoggedConfiguration, SnapshotMeta};
    use raftkv::storage::SnapshotInfo;

    fn id(index: Index) -> EntryId {
        EntryId { term: 1, index }
    }

    fn write(index: Index) -> Write {
        Write {
            id: index,
            hard_state: None,
            entries: vec![Entry { id: id(index), time_ms: 0, payload: Payload::Empty }],
            restart: None,
        }
    }

    /// A start from a snapshot of this entry, with an empty log.
    fn started_from(last: EntryId) -> Recovered {
        Recovered {
            hard_state: HardState::default(),
            snapshot: Some(SnapshotInfo {
                meta: SnapshotMeta {
                    last,
                    time_ms: 0,
                    configuration: LoggedConfiguration::founding(Configuration::of_voters([1])),
                },
                bytes: 8192,
                created_ms: 0,
            }),
            base: last,
            entries: Vec::new(),
            notes: Vec::new(),
        }
    }

    /// A node with entry 1 on disk stores a snapshot of entry 2, and is killed while it writes
    /// entry 2. It starts from the snapshot either way: if the entry reached the disk, the whole
    /// log is kept; otherwise the log is reset.
    fn node_whose_snapshot_overtook_its_log() -> Durable {
        let mut durable = Durable::new();
        durable.apply(write(1));
        durable.begin_placing(id(2));
        durable.placed(id(2));
        durable.unfinished = Some(write(2));
        let found = started_from(id(2));
        let recovered = durable.recovered(&found, &mut Promises::default(), &[]);
        recovered.expect("the recovered state is valid");
        durable
    }

    #[test]
    fn corruption_of_a_snapshot_ahead_of_the_log_has_an_unknown_outcome() {
        let durable = node_whose_snapshot_overtook_its_log();
        assert_eq!(durable.if_damaged(id(2), &[]), Damage::Unclear);
    }

    #[test]
    fn corruption_of_the_snapshot_is_fatal_after_a_log_reset() {
        let mut durable = node_whose_snapshot_overtook_its_log();
        durable.begin_placing(id(9));
        durable.placed(id(9));
        durable.apply(Write { restart: Some(id(9)), ..write(10) });
        assert_eq!(durable.if_damaged(id(9), &[id(2)]), Damage::Fatal);
    }

    #[test]
    fn a_log_that_ends_before_the_snapshot_counts_as_reset() {
        let mut durable = Durable::new();
        durable.apply(write(1));
        durable.begin_placing(id(2));
        durable.placed(id(2));
        let found = started_from(id(2));
        let recovered = durable.recovered(&found, &mut Promises::default(), &[]);
        recovered.expect("the recovered state is valid");
        assert_eq!(durable.if_damaged(id(2), &[]), Damage::Fatal);
    }
}
