//! Disk state that threads share, and the file work that they hand to each other.
//!
//! A new snapshot lets the log writer compact the log, and the log writer leaves the obsolete
//! segments to the I/O worker. The caller wakes the thread that has the work.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crate::node::nudge::Task;
use crate::node::replica::disk_health::DiskState;
use crate::node::runtime::sync::{AtomicBool, AtomicU64, Mutex};
use crate::node::snapshot::backup::BackupQueue;
use crate::raft::{Index, LoggedConfiguration, WriteId};
use crate::storage::{
    AddressBook, HeldIdentity, ObsoleteSegments, OldEntries, Snapshots, Spares, Storage,
    StorageError,
};
use crate::wire::client::DiskStatus;

const NO_WRITE: WriteId = WriteId::MAX;

pub(crate) struct Files {
    pub snapshots: Snapshots,
    pub identity: HeldIdentity,
    /// Only the I/O worker uses this.
    pub old_entries: Mutex<OldEntries>,
    /// Preallocates log segments.
    pub spares: Spares,
    /// The size of the log on disk, for the status.
    log_bytes: AtomicU64,
    /// The log writer may compact up to this index, inclusive; 0 for nothing.
    cut_to: AtomicU64,
    /// The log write in flight, or [`NO_WRITE`].
    write: AtomicU64,
    /// Whether a write that waits for space may be tried again.
    may_write_again: AtomicBool,
    /// The scrubber's bytes and complete passes since the start.
    verified_bytes: AtomicU64,
    verified_times: AtomicU64,
    /// `u64::MAX` if unknown.
    free_bytes: AtomicU64,
    /// The free space that the [reserve](super::reserve) needs.
    reserve_bytes: AtomicU64,
    is_space_check_due: AtomicBool,
    /// Corruption that was found and is not repaired yet.
    damage: Mutex<Option<String>>,
    /// Obsolete segments to remove; at most one item for each snapshot.
    unneeded: Mutex<VecDeque<ObsoleteSegments>>,
    pub backups: BackupQueue,
    address_book: Mutex<AddressBook>,
    /// The newest committed configuration.
    members: Mutex<(LoggedConfiguration, MembersWrite)>,
    /// Whether the last write of the members has failed. Only a change is logged.
    are_members_failing: AtomicBool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum MembersWrite {
    Queued,
    /// In progress, or done.
    Taken,
    Failed,
}

impl Files {
    pub fn of(storage: &Storage) -> Result<Self, StorageError> {
        Ok(Self {
            snapshots: storage.snapshots(),
            identity: HeldIdentity::default(),
            old_entries: Mutex::new(storage.old_entries()),
            spares: storage.spares(),
            log_bytes: AtomicU64::new(storage.log_bytes()),
            cut_to: AtomicU64::new(0),
            write: AtomicU64::new(NO_WRITE),
            may_write_again: AtomicBool::new(false),
            verified_bytes: AtomicU64::new(0),
            verified_times: AtomicU64::new(0),
            free_bytes: AtomicU64::new(storage.snapshots().free_bytes().unwrap_or(u64::MAX)),
            reserve_bytes: AtomicU64::new(0),
            is_space_check_due: AtomicBool::new(false),
            damage: Mutex::new(None),
            unneeded: Mutex::new(VecDeque::new()),
            backups: BackupQueue::default(),
            address_book: Mutex::new(storage.address_book()?),
            members: Mutex::new((LoggedConfiguration::default(), MembersWrite::Taken)),
            are_members_failing: AtomicBool::new(false),
        })
    }

    /// Queues members for the address book. Returns false if newer ones have overtaken them.
    pub fn note_members(&self, members: LoggedConfiguration) -> bool {
        let mut newest = self.members.lock();
        let is_newer = members.index > newest.0.index;
        if is_newer {
            *newest = (members, MembersWrite::Queued);
        }
        is_newer
    }

    /// See [`AddressBook::removed_at`].
    pub fn removed_at(&self) -> Option<Index> {
        self.address_book.lock().removed_at()
    }

    /// The committed configuration that is on disk.
    pub fn stored_members(&self) -> Option<LoggedConfiguration> {
        self.address_book.lock().members().cloned()
    }

    pub fn next_members(&self) -> Option<LoggedConfiguration> {
        self.advance_members(MembersWrite::Queued, MembersWrite::Taken)
    }

    /// Returns the members if their write was in the state `from`.
    fn advance_members(&self, from: MembersWrite, to: MembersWrite) -> Option<LoggedConfiguration> {
        let (members, state) = &mut *self.members.lock();
        (*state == from).then(|| {
            *state = to;
            members.clone()
        })
    }

    /// A failed write is [retried](Self::retry_members). Without the file, the next start may not
    /// know that its members are committed, and could follow the leader of a second bootstrap.
    pub fn write_members(&self, members: &LoggedConfiguration) {
        let result = self.address_book.lock().write(members);
        if result.is_err() {
            self.advance_members(MembersWrite::Taken, MembersWrite::Failed);
        }

        let was_failing = self.are_members_failing.swap(result.is_err(), Ordering::Relaxed);
        match result {
            Err(error) if !was_failing => log::warn!(
                "cannot record the members for the next start: {error}. The node retries this \
                 write, and needs no restart for it"
            ),
            Ok(()) if was_failing => log::info!("the members are recorded for the next start"),
            _ => {}
        }
    }

    /// Queues a failed write of the members again. Returns whether there was one.
    pub fn retry_members(&self) -> bool {
        self.advance_members(MembersWrite::Failed, MembersWrite::Queued).is_some()
    }

    /// Makes the node resume joining after a restart. On failure it still asks until it stops.
    pub fn record_join_request(&self) {
        if let Err(error) = self.address_book.lock().ask() {
            log::warn!(
                "cannot record the join request: {error}. If this node stops before it has joined, \
                 start it with --join on an empty data directory"
            );
        }
    }

    pub fn log_bytes(&self) -> u64 {
        self.log_bytes.load(Ordering::Relaxed)
    }

    pub fn note_log_bytes(&self, bytes: u64) {
        self.log_bytes.store(bytes, Ordering::Relaxed);
    }

    /// Records the write in flight: handed out by the core and not durable yet.
    pub fn note_write(&self, write: Option<WriteId>) {
        self.write.store(write.unwrap_or(NO_WRITE), Ordering::Relaxed);
    }

    pub fn verified(&self, bytes: u64) {
        self.verified_bytes.fetch_add(bytes, Ordering::Relaxed);
    }

    /// The scrubber has completed a pass.
    pub fn verified_all(&self) {
        self.verified_times.fetch_add(1, Ordering::Relaxed);
    }

    pub fn note_damage(&self, damage: Option<String>) {
        *self.damage.lock() = damage;
    }

    pub fn damage(&self) -> Option<String> {
        self.damage.lock().clone()
    }

    /// Refreshes the free space. The call may be slow, so only background threads make it.
    pub fn note_free_bytes(&self) {
        let free = self.snapshots.free_bytes().unwrap_or(u64::MAX);
        self.free_bytes.store(free, Ordering::Relaxed);
    }

    /// The free disk space as last measured; `None` if the disk does not report it.
    pub fn free_bytes(&self) -> Option<u64> {
        Some(self.free_bytes.load(Ordering::Relaxed)).filter(|free| *free != u64::MAX)
    }

    pub fn note_reserve(&self, bytes: u64) {
        self.reserve_bytes.store(bytes, Ordering::Relaxed);
    }

    pub fn reserve_bytes(&self) -> u64 {
        self.reserve_bytes.load(Ordering::Relaxed)
    }

    /// Has the I/O worker check the reserve. Returns false if the disk does not report its space.
    pub fn want_space_check(&self) -> bool {
        let is_known = self.free_bytes().is_some();
        if is_known {
            self.is_space_check_due.store(true, Ordering::SeqCst);
        }
        is_known
    }

    /// Returns whether a check of the reserve was requested, and clears the request.
    pub fn take_space_check(&self) -> bool {
        self.is_space_check_due.swap(false, Ordering::SeqCst)
    }

    /// Whether obsolete segments have yet to be removed.
    pub fn is_cutting(&self) -> bool {
        self.cut_to() != 0 || !self.unneeded.lock().is_empty()
    }

    /// `write_ms` is the age of the write in flight.
    pub fn disk_status(&self, write_ms: u64) -> DiskStatus {
        DiskStatus {
            write_ms,
            free_bytes: self.free_bytes(),
            no_space: self.spares.shortage().map(|shortage| shortage.reason),
            verified_bytes: self.verified_bytes.load(Ordering::Relaxed),
            verified_times: self.verified_times.load(Ordering::Relaxed),
            damage: self.damage(),
        }
    }

    pub fn disk_state(&self) -> DiskState {
        let write = self.write.load(Ordering::Relaxed);
        DiskState {
            is_full: self.spares.shortage().is_some(),
            write: Some(write).filter(|write| *write != NO_WRITE),
        }
    }

    /// Allows another try on a full disk, and returns the task to wake. The ticker polls this,
    /// because the OS does not announce free space.
    pub fn retry_full_disk(&self) -> Option<Task> {
        if self.spares.shortage()?.log_waits {
            self.may_write_again.store(true, Ordering::SeqCst);
            Some(Task::Replicate)
        } else {
            self.spares.try_again();
            Some(Task::Io)
        }
    }

    /// True once for each [`retry_full_disk`](Self::retry_full_disk) that finds a waiting write.
    pub fn take_retry(&self) -> bool {
        self.may_write_again.swap(false, Ordering::SeqCst)
    }

    /// Takes the inclusive index of [`request_compaction`](Self::request_compaction).
    pub fn take_cut(&self) -> Option<Index> {
        match self.cut_to.swap(0, Ordering::SeqCst) {
            0 => None,
            index => Some(index),
        }
    }

    /// The index that [`take_cut`](Self::take_cut) would return; 0 if it would return none.
    pub fn cut_to(&self) -> Index {
        self.cut_to.load(Ordering::SeqCst)
    }

    pub fn next_unneeded(&self) -> Option<ObsoleteSegments> {
        self.unneeded.lock().pop_front()
    }

    pub fn queue_removal(&self, unneeded: ObsoleteSegments) {
        self.unneeded.lock().push_back(unneeded);
    }

    /// Allows compaction up to the oldest snapshot that is kept.
    pub fn request_compaction(&self) {
        let index = self.snapshots.log_needed_behind();
        self.cut_to.fetch_max(index, Ordering::SeqCst);
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;

    use super::*;
    use crate::raft::Configuration;
    use crate::storage::{Identity, Options, SimDisk};

    #[test]
    fn the_newest_members_are_retried_after_several_failures() {
        let identity = Identity { cluster: "c".into(), node: 1, machine: "m".into() };
        let disk = Arc::new(SimDisk::new(1));
        let (storage, _) = Storage::open(disk.clone(), &identity, Options::default()).unwrap();
        let files = Files::of(&storage).unwrap();
        disk.stop_at(0);
        for index in [5, 6] {
            let configuration = Configuration::of_voters([1]);
            files.note_members(LoggedConfiguration { index, configuration });
            let members = files.next_members().unwrap();
            assert!(!files.retry_members(), "a retry overlaps a write");
            files.write_members(&members);
        }
        disk.heal();
        assert!(files.retry_members(), "the write is never retried");
        files.write_members(&files.next_members().unwrap());
        assert_eq!(storage.address_book().unwrap().members().unwrap().index, 6);
        assert!(!files.retry_members());
    }
}
