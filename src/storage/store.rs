//! Opens a data directory, and makes the Raft core's writes durable in the order recovery needs.

use std::sync::Arc;

use crate::raft::{DirectoryId, Entry, EntryId, HardState, Index, Write};

use super::clean_stop;
use super::disk::{DataDir, Disk, Owner, RealDisk};
use super::error::StorageError;
use super::layout::LOCK;
use super::log::OldEntries;
use super::log::writer::{self, LogWriter};
use super::log::{Abridger, ObsoleteSegments, Spares};
use super::options::Options;
use super::recovery::{self, Contents, Fit};
use super::repair::in_place;
use super::scrub::Scrub;
use super::snapshot::{self, SnapshotInfo, Snapshots};
use super::voter::identity;
use super::voter::owner::{DirOwner, Identity};
use super::voter::vote::{self, VoteFile};
use super::voter::{AddressBook, Origin, Peers, Quarantine};

/// The node's state, as recovery read it from the data directory. All of it is durable when
/// [`Storage::open`] returns.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Recovered {
    /// The node's term, and its vote in that term.
    pub hard_state: HardState,
    /// The newest valid snapshot, from which the node starts; `None` if there is no valid snapshot.
    pub snapshot: Option<SnapshotInfo>,
    /// The last entry that the snapshot covers, or [`EntryId::ZERO`] without a snapshot. The first
    /// entry of the log is the one after it.
    pub base: EntryId,
    /// The log's entries after `base`, in order and without a gap.
    pub entries: Vec<Entry>,
    /// One message for the operator about each thing that recovery repaired or skipped.
    pub notes: Vec<String>,
}

/// The data directory of a running node, open for writing.
pub struct Storage {
    pub(super) dir: DataDir,
    pub(super) owner: DirOwner,
    vote: VoteFile,
    log: LogWriter,
    snapshots: Snapshots,
    origin: Option<Origin>,
    /// The first error of writing the log or of removing its start. Once it is set, every further
    /// write fails with [`StorageError::Stopped`].
    stopped: Option<String>,
}

impl Storage {
    /// Opens the data directory of a node, or makes a new one in an empty directory. The state that
    /// is returned is durable.
    ///
    /// Recovery reads and checks every file before it changes any of them. So after an error about
    /// what the directory holds, the directory is unchanged. Only then recovery upgrades an older
    /// format, writes the last record and the vote again, cuts off a torn record, resets the log if
    /// it does not fit the snapshot, and renames or removes files that nothing depends on. A crash
    /// during these changes leaves a directory from which the next start recovers the same state.
    ///
    /// # Errors
    /// [`StorageError::WrongDirectory`] if the directory belongs to another node, cluster or state
    /// machine, or is of another format; [`StorageError::Damaged`] if something that was durable is
    /// missing or changed; [`StorageError::Io`].
    pub fn open(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        options: Options,
    ) -> Result<(Self, Recovered), StorageError> {
        Self::open_abridged(disk, identity, options, Abridger::after(usize::MAX))
    }

    /// As [`open`](Self::open), but [`Recovered::entries`] lacks those that `abridger` leaves out.
    pub(crate) fn open_abridged(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        options: Options,
        abridger: Abridger,
    ) -> Result<(Self, Recovered), StorageError> {
        let dir = DataDir::new(disk);
        let names = in_place::finish(&dir)?;
        let found = identity::read(&dir, &names, identity)?;
        let owner = match found {
            Some(owner) => owner,
            None => {
                in_place::check_nothing_staged(&dir, &names)?;
                create(&dir, identity, &options)?
            }
        };

        let snapshot_owner = snapshot::SnapshotOwner::from(identity);
        let Contents { vote, snapshots, mut replay, last, fit, origin } =
            recovery::read(&dir, &owner, &snapshot_owner, abridger)?;
        let base = snapshots.last();
        let recovered = Recovered {
            hard_state: vote.state(),
            base,
            notes: vote.note().into_iter().chain(last.note()).chain(snapshots.notes()).collect(),
            snapshot: snapshots.newest.clone(),
            entries: std::mem::take(&mut replay.entries),
        };

        // All that a start needs has been read and verified, so the cleanup may begin.
        in_place::remove_staged(&dir, &names)?;
        dir.remove_unfinished()?;
        identity::upgrade(&dir)?;
        let vote = vote.settle()?;

        let writing = snapshot::SnapshotOptions::from(&options);
        // The segment size depends on the disk's size. The node's own files count as space, so that
        // segments do not shrink as the node fills the disk.
        let log_bytes: u64 = replay.extents.iter().map(|extent| extent.file_bytes).sum();
        let used = log_bytes + snapshots.newest.as_ref().map_or(0, |info| info.bytes);
        let space = dir.free_bytes().unwrap_or(u64::MAX).saturating_add(used);
        let mut log = LogWriter::settle(&dir, options, space, replay, last)?;

        let kept = snapshots.settle(&dir)?;
        dir.sync()?;
        // The snapshot may end below the index that a clean stop recorded. The file `stopped` is
        // removed before the reset, or the next start would take the shorter log for damage.
        if fit == Fit::Reset {
            clean_stop::remove(&dir)?;
            log.append(Some(base), &[], || ()).map_err(StorageError::at_start)?;
        }

        let storage = Self {
            owner,
            vote,
            log,
            snapshots: Snapshots::new(&dir, snapshot_owner, kept, writing),
            dir,
            origin,
            stopped: None,
        };
        Ok((storage, recovered))
    }

    /// Makes a write of the Raft core durable: when this returns, no crash can undo the write.
    ///
    /// # Errors
    /// [`StorageError::Io`] if the write could not be made durable; after a restart it may be there
    /// or not. Every later write then fails with [`StorageError::Stopped`].
    /// [`StorageError::NoSpace`] if there is no space for the write's entries: they are not
    /// written, but its term and vote are durable. The caller tries the same write again, and no
    /// other one.
    ///
    /// # Panics
    /// If the write breaks the order that recovery relies on: the term goes back, the vote in a
    /// term changes, an entry is of a later term than the node's, the entries do not continue the
    /// log, or the log would be reset after an entry that no snapshot covers.
    pub fn write(&mut self, write: &Write) -> Result<(), StorageError> {
        self.write_and_tell(write, || ())
    }

    /// Like [`write`](Self::write), but calls `written` after the record is written and before it
    /// is synced. `written` is not called if the write has only term and vote, and so no record.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    ///
    /// # Panics
    /// As [`write`](Self::write).
    pub fn write_and_tell(
        &mut self,
        write: &Write,
        written: impl FnOnce(),
    ) -> Result<(), StorageError> {
        self.unless_stopped(|storage| storage.write_in_order(write, written))
    }

    /// Removes those segments from the start of the log that hold no entry above `up_to`, and
    /// returns how many bytes their files have. An entry up to `up_to` stays if its segment also
    /// holds a later entry. [`Snapshots::log_needed_behind`] says which index is safe.
    ///
    /// # Errors
    /// As [`write`](Self::write).
    ///
    /// # Panics
    /// If no snapshot covers the entries up to `up_to`.
    #[cfg(any(test, feature = "unstable"))]
    pub fn cut(&mut self, up_to: Index) -> Result<u64, StorageError> {
        self.unless_stopped(|storage| storage.compact(up_to).remove())
    }

    /// Like [`cut`](Self::cut), but removes the segments only from the list in memory. Their files
    /// stay until [`ObsoleteSegments::remove`] is called, which may happen on any thread.
    ///
    /// # Panics
    /// If no snapshot covers the entries up to `up_to`.
    #[cfg(any(test, feature = "unstable"))]
    pub fn compact(&mut self, up_to: Index) -> ObsoleteSegments {
        let newest = self.newest_snapshot();
        assert!(
            up_to <= newest.index,
            "the log would be cut up to {up_to}, and the newest snapshot is of entry {newest}"
        );
        self.log.compact(up_to)
    }

    /// Like [`compact`](Self::compact), but capped at [`Snapshots::log_needed_behind`]. A snapshot
    /// may have been found damaged since the caller chose `up_to`; the next start then needs the
    /// log that it covers.
    pub fn compact_to_snapshot(&mut self, up_to: Index) -> ObsoleteSegments {
        let covered = self.snapshots.log_needed_behind();
        self.log.compact(up_to.min(covered))
    }

    /// The id of this directory.
    pub fn own_dir(&self) -> DirectoryId {
        self.owner.dir
    }

    /// The state that a restore or a recovery started this directory with; `None` if it started
    /// empty.
    pub fn origin(&self) -> Option<Origin> {
        self.origin
    }

    /// A handle with which any thread can quarantine this directory.
    pub fn quarantine(&self) -> Quarantine {
        Quarantine(self.dir.clone())
    }

    /// Reads the file `peers`: the directories of the nodes that this node has met, and whether
    /// this node's own directory is admitted, so that its votes count.
    ///
    /// # Errors
    /// [`StorageError::Damaged`], [`StorageError::Io`].
    pub fn peers(&self) -> Result<Peers, StorageError> {
        Peers::open(&self.dir, &self.owner)
    }

    /// Reads the file `members`, the last known committed membership.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn address_book(&self) -> Result<AddressBook, StorageError> {
        AddressBook::open(&self.dir, &self.owner)
    }

    /// A handle of the snapshots in this data directory. Any thread may use it, also while another
    /// thread writes the log.
    pub fn snapshots(&self) -> Snapshots {
        self.snapshots.clone()
    }

    /// Returns the handle with which files for the log's next segments are prepared. Another thread
    /// than the one that writes the log should do this, because filling files with zeros is slow.
    pub fn spares(&self) -> Spares {
        self.log.spares()
    }

    /// The directory in the machine's file system, for the files `address`, `applying` and `clock`.
    /// It bypasses any disk that wraps it. `None` for a simulated disk.
    pub(crate) fn real_disk(&self) -> Option<Arc<dyn Disk>> {
        let path = self.dir.path();
        let is_real = path.join(LOCK).is_file();
        let disk = is_real.then(|| RealDisk::unlocked(path, Owner::of(path)))?;
        Some(Arc::new(disk.ok()?))
    }

    /// A reader of this directory that verifies the log and the snapshots while they are written.
    pub fn scrub(&self) -> Scrub {
        let log = self.log.files();
        let snapshots = self.snapshots();
        Scrub::new(&self.dir, &self.owner, log, snapshots)
    }

    /// A reader of entries that runs while the log is written.
    pub(crate) fn old_entries(&self) -> OldEntries {
        OldEntries::new(&self.dir, &self.owner, self.log.files())
    }

    pub(super) fn newest_snapshot(&self) -> EntryId {
        let newest = self.snapshots.newest();
        newest.map_or(EntryId::ZERO, |info| info.meta.last)
    }

    /// Runs `act`, unless an earlier write has failed. It is unknown which part of a failed write
    /// the disk holds. Recovery ends at the first invalid record, so a record that was written
    /// after the failed one might never be read.
    fn unless_stopped<T>(
        &mut self,
        act: impl FnOnce(&mut Self) -> Result<T, StorageError>,
    ) -> Result<T, StorageError> {
        if let Some(reason) = self.stopped.clone() {
            return Err(StorageError::Stopped { reason });
        }
        let result = act(self);
        if let Err(error) = &result
            && !matches!(error, StorageError::NoSpace { .. })
        {
            self.stopped = Some(error.to_string());
        }
        result
    }

    fn write_in_order(
        &mut self,
        write: &Write,
        written: impl FnOnce(),
    ) -> Result<(), StorageError> {
        // Term and vote are durable before the entries. Recovery takes an entry of a later term
        // than the node's for a sign of a lost vote.
        if let Some(hard_state) = write.hard_state {
            self.vote.store(hard_state)?;
        }

        let last = write.entries.last().map(|entry| entry.id);
        let Some(last) = last.or(write.restart) else {
            return Ok(());
        };
        assert!(
            last.term <= self.vote.state().term,
            "entry {last} is of a later term than the node's, which is {}",
            self.vote.state().term
        );

        if let Some(base) = write.restart {
            // The snapshot may have been found damaged since it was received. The node then repairs
            // it, as it would after this write.
            assert!(
                self.snapshots.has_covered(base.index),
                "the log would start after entry {base}, and the newest snapshot is of {}",
                self.newest_snapshot()
            );
        }

        self.log.append(write.restart, &write.entries, written)
    }

    /// How many bytes the log's records take on disk, including records whose entries later records
    /// have replaced.
    pub fn log_bytes(&self) -> u64 {
        self.log.record_bytes()
    }
}

/// Makes the files of a new data directory. [`identity`] explains the order of the steps.
fn create(dir: &DataDir, identity: &Identity, options: &Options) -> Result<DirOwner, StorageError> {
    let owner = identity::begin(dir, identity)?;
    vote::create(dir, &owner)?;
    writer::create(dir, &owner, options)?;
    identity::finish(dir)?;
    Ok(owner)
}
