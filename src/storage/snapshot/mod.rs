//! Snapshots: files that hold the state as of one log entry, and replace the log up to that entry.
//!
//! A snapshot's file is named `snapshot-`, the index and the term of its last entry. The newest two
//! snapshots are kept.
//!
//! # Invariants
//!
//! 1. **A file with a snapshot's name is complete and durable.** The file is written under a name
//!    that ends in `.new`, synced, verified if another node sent it, and renamed. Then the
//!    directory is synced. After a crash before the rename, the next start removes the file. After
//!    a crash before the sync of the directory, the file may have either name. So the log is cut,
//!    or is reset, only after that sync.
//! 2. **The older snapshot can replace the newest one**, should the newest one be found damaged,
//!    because the log keeps all entries after the older one: see [`Snapshots::log_needed_behind`].
//!    The older snapshot is no replacement once the log has been reset after the newest snapshot,
//!    as it is when that snapshot came from the leader: see `recovery.rs`. A disk that is low on
//!    space gives it up: see [`Snapshots::keep_only_newest`].
//! 3. **Every byte is verified before it is used.** Damaged bytes are never taken for a state.
//!
//! # Files
//!
//! | file | what |
//! | --- | --- |
//! | `mod.rs` | which snapshots there are, and which may be removed |
//! | [`loans`] | which older snapshots stay, because they are being copied |
//! | [`format`] | the format of the file, to the byte |
//! | [`writer`] | writes a snapshot of this node's own state |
//! | [`incoming`] | receives a snapshot from another node |
//! | [`sealed`] | the last step of both: gives the complete file its name |
//! | [`reader`] | reads the state back |
//! | `padding.rs` | the padding of a backup that `etcdctl snapshot save` has written |

mod format;
mod incoming;
mod loans;
pub(super) mod padding;
mod reader;
mod sealed;
mod writer;

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};

use bytes::Bytes;
use parking_lot::Mutex;

use crate::raft::{EntryId, Index, SnapshotMeta, StoredSnapshot};

use crate::storage::block::BLOCK;
use crate::storage::disk::{DataDir, NamedFile, unfinished};
use crate::storage::error::StorageError;
use crate::storage::options::{Options, PIECE};

use loans::Loans;

pub(super) use format::HEADER_MAGIC;
pub use format::SnapshotInfo;
pub use incoming::Incoming;
pub use reader::SnapshotReader;
pub use sealed::Sealed;
pub use writer::SnapshotWriter;

pub(super) use format::{SnapshotOwner, last_of, name};

/// How many snapshots a data directory keeps: the newest one, and one to replace it if it is
/// damaged.
const KEPT: usize = 2;

/// How many bytes of a snapshot are compressed at a time, and how many are synced at a time.
#[derive(Clone, Copy)]
pub(super) struct SnapshotOptions {
    /// How many bytes of the state each piece of a new snapshot holds, at most [`PIECE`].
    piece: usize,
    /// A snapshot's file that is being written or received is synced each time it has grown by this
    /// many bytes.
    sync: u64,
}

impl From<&Options> for SnapshotOptions {
    fn from(options: &Options) -> Self {
        Self { piece: options.snapshot_piece_bytes, sync: options.snapshot_sync_bytes }
    }
}

/// The snapshots of a data directory. Clones refer to the same snapshots. Any thread may use a
/// clone, also while another thread writes the log. An error in writing or reading a snapshot does
/// not stop the log, because no log record depends on it.
#[derive(Clone)]
pub struct Snapshots {
    shared: Arc<SnapshotDir>,
}

struct SnapshotDir {
    dir: DataDir,
    owner: SnapshotOwner,
    writing: SnapshotOptions,
    /// The valid snapshots, oldest first. No thread keeps this lock while it waits for the disk.
    kept: Mutex<Vec<SnapshotInfo>>,
    /// The highest last index of the snapshots that were taken out of use since the start.
    lost: AtomicU64,
    /// The snapshot from which the state machine is being restored, if there is one. Its file is
    /// kept even if there are two newer snapshots.
    pinned: Mutex<Option<EntryId>>,
    loans: Mutex<Loans>,
    /// Locked while a thread gives a snapshot its final name, so that only one thread does this at
    /// a time.
    placing: Mutex<()>,
    /// The snapshot that another node is sending to this node: the number of the transfer, and the
    /// name of the unfinished file. `None` before the first transfer.
    receiving: Mutex<Option<(u64, String)>>,
    /// How many bytes of its file the most recent [`SnapshotWriter`] has written.
    written: AtomicU64,
    /// The bytes of all unfinished files.
    unfinished: AtomicU64,
    /// A snapshot that was verified so that the log may be cut up to it without an older one.
    verified: Mutex<Option<EntryId>>,
    /// A counter from which each transfer and each unfinished file gets its number, so that no two
    /// have the same.
    counter: AtomicU64,
}

impl Snapshots {
    /// Makes the handle of a directory's snapshots after recovery has read them. `kept` are the
    /// valid snapshots, oldest first.
    pub(super) fn new(
        dir: &DataDir,
        owner: SnapshotOwner,
        kept: Vec<SnapshotInfo>,
        writing: SnapshotOptions,
    ) -> Self {
        let piece = writing.piece;
        assert!((1..=PIECE).contains(&piece), "invalid snapshot piece size");
        Self {
            shared: Arc::new(SnapshotDir {
                dir: dir.clone(),
                owner,
                writing,
                kept: Mutex::new(kept),
                lost: AtomicU64::new(0),
                pinned: Mutex::new(None),
                loans: Mutex::default(),
                placing: Mutex::new(()),
                receiving: Mutex::new(None),
                written: AtomicU64::new(0),
                unfinished: AtomicU64::new(0),
                verified: Mutex::new(None),
                counter: AtomicU64::new(0),
            }),
        }
    }

    /// The newest valid snapshot; `None` if there is none.
    pub fn newest(&self) -> Option<SnapshotInfo> {
        self.shared.kept.lock().last().cloned()
    }

    /// All valid snapshots, oldest first: at most two.
    pub fn list(&self) -> Vec<SnapshotInfo> {
        self.shared.kept.lock().clone()
    }

    /// How many bytes are free on the disk; `None` if that is unknown.
    pub fn free_bytes(&self) -> Option<u64> {
        self.shared.dir.free_bytes()
    }

    pub(super) fn dir(&self) -> &DataDir {
        &self.shared.dir
    }

    /// Fails if the node's files have left its data directory.
    pub(crate) fn check_data_dir(&self, held: &super::HeldIdentity) -> Result<(), StorageError> {
        super::layout::check_present(&self.shared.dir, held)
    }

    /// The wall clock, in Unix milliseconds; see [`Disk::now_ms`](super::Disk::now_ms).
    pub(crate) fn now_ms(&self) -> u64 {
        self.shared.dir.now_ms()
    }

    /// A snapshot's age by the wall clock, for display; 0 if the clock was set back.
    pub fn age_ms(&self, info: &SnapshotInfo) -> u64 {
        self.shared.dir.now_ms().saturating_sub(info.created_ms)
    }

    /// How many bytes the most recent [`SnapshotWriter`] has written, to show progress to the
    /// operator.
    pub fn written(&self) -> u64 {
        self.shared.written.load(Ordering::Relaxed)
    }

    /// Up to which index [`Storage::cut`](super::Storage::cut) may cut the log: the last index of
    /// the older of the newest two snapshots, or 0 if there are not two. The entries after this
    /// index stay, so that the older snapshot and these entries can replace the newest snapshot,
    /// unless the log has been reset between the two.
    pub fn log_needed_behind(&self) -> Index {
        let verified = *self.shared.verified.lock();
        let kept = self.shared.kept.lock();
        let second = kept.len().checked_sub(KEPT).and_then(|at| kept.get(at));
        let only = || kept.first().filter(|info| Some(info.meta.last) == verified);
        second.or_else(only).map_or(0, |info| info.meta.last.index)
    }

    /// Frees space: verifies the newest snapshot, removes the older one, and lets the log be cut up
    /// to the newest. The first call spares snapshots in transfer to followers; the second removes
    /// those too. Returns false if no snapshot exists, or if no further space can be freed.
    pub(crate) fn keep_only_newest(&self) -> Result<bool, StorageError> {
        let Some(last) = self.newest().map(|info| info.meta.last) else {
            return Ok(false);
        };

        let is_new = *self.shared.verified.lock() != Some(last);
        if is_new {
            // The newest snapshot is about to be the only copy of the state on this disk.
            self.verify(last)?;
            self.shared.kept.lock().retain(|info| info.meta.last.index >= last.index);
            *self.shared.verified.lock() = Some(last);
        }

        let ends_transfers = !is_new && self.shared.loans.lock().end_transfers_before(last);
        // Every call removes files, because an earlier call has kept those that were being copied.
        let has_removed = self.remove_before(last)?;
        Ok(is_new || ends_transfers && has_removed)
    }

    /// Keeps the files of these snapshots, which are being sent to followers, until the next call.
    pub(crate) fn keep_for_transfers(&self, sending: Vec<EntryId>) {
        self.shared.loans.lock().set_transfers(sending);
    }

    /// The bytes of the snapshots that are being written or received.
    pub(crate) fn unfinished_bytes(&self) -> u64 {
        self.shared.unfinished.load(Ordering::Relaxed)
    }

    /// Keeps the file of this snapshot until [`unpin`](Self::unpin), even if newer snapshots come.
    /// Only one snapshot is pinned at a time: a previous pin ends.
    pub fn pin(&self, last: EntryId) {
        *self.shared.pinned.lock() = Some(last);
    }

    /// Ends the protection of the snapshot that was [pinned](Self::pin). Its file stays until the
    /// next snapshot is complete, and is removed then, unless it is one of the newest two.
    pub fn unpin(&self) {
        *self.shared.pinned.lock() = None;
    }

    /// Begins to write a snapshot of this node's state.
    ///
    /// # Errors
    /// [`StorageError::Superseded`] if there is a snapshot of this entry or of a later one already;
    /// [`StorageError::Io`].
    ///
    /// # Panics
    /// If there are so many members that they do not fit into a block: some two hundred.
    pub fn create(&self, meta: SnapshotMeta) -> Result<SnapshotWriter, StorageError> {
        self.check_new(meta.last)?;
        SnapshotWriter::new(self, meta, self.temp_name("snapshot"))
    }

    /// Opens the snapshot that ends with the entry `last`, to read its state.
    ///
    /// # Errors
    /// [`StorageError::NoSnapshot`] if the snapshot does not exist or was removed;
    /// [`StorageError::Damaged`]; [`StorageError::Io`].
    pub fn open(&self, last: EntryId) -> Result<SnapshotReader, StorageError> {
        open(&self.shared.dir, &self.shared.owner, last)
    }

    /// Reads a whole snapshot and verifies all of its checksums.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    pub fn verify(&self, last: EntryId) -> Result<SnapshotInfo, StorageError> {
        self.open(last)?.verify()
    }

    /// Makes sure that a damaged snapshot is not used again: its file is renamed, so that its name
    /// ends in `.damaged`, and is kept for the operator.
    ///
    /// # Errors
    /// [`StorageError::Io`].
    pub fn set_aside(&self, last: EntryId) -> Result<(), StorageError> {
        // The lock is released before the disk is used, because other threads ask for the newest
        // snapshot and must not wait for the disk.
        self.pass_over(last);
        set_aside(&self.shared.dir, last)?;
        self.shared.dir.sync()
    }

    /// Takes a snapshot whose file the disk refuses to read out of use, until the next start. The
    /// file stays as it is: it may be intact, and the disk may read it again later. From now on a
    /// new snapshot of the same entry can take its place.
    pub fn pass_over(&self, last: EntryId) {
        let mut kept = self.shared.kept.lock();
        if let Some(place) = kept.iter().position(|info| info.meta.last == last) {
            kept.remove(place);
            self.shared.lost.fetch_max(last.index, Ordering::SeqCst);
        }
    }

    /// Whether a snapshot reaches this index, or did until it was taken out of use.
    pub(super) fn has_covered(&self, index: Index) -> bool {
        let newest = self.newest().map_or(0, |info| info.meta.last.index);
        index <= newest.max(self.shared.lost.load(Ordering::SeqCst))
    }

    /// Reads up to `max` bytes of a snapshot's file from `offset` on. Returns no bytes at the end
    /// of the file. The bytes are not verified.
    ///
    /// # Errors
    /// [`StorageError::NoSnapshot`] if the snapshot does not exist or was removed;
    /// [`StorageError::Io`].
    pub fn read_chunk(
        &self,
        last: EntryId,
        offset: u64,
        max: usize,
    ) -> Result<Bytes, StorageError> {
        let file = open_file(&self.shared.dir, last)?;
        let rest = file.len()?.saturating_sub(offset);
        let mut bytes = vec![0; rest.min(max as u64) as usize];
        file.read(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Reads up to `max` bytes of the snapshot up to `index`, from `offset` on, for a client that
    /// copies it. Returns them and the length of the whole file. The bytes are not verified here,
    /// because the client verifies its copy. The file stays for a minute after each piece, so that
    /// the client can read all of it although there are newer snapshots by then.
    ///
    /// # Errors
    /// [`StorageError::NoSnapshot`] if the snapshot does not exist or was removed;
    /// [`StorageError::Io`].
    pub fn lend(
        &self,
        index: Index,
        offset: u64,
        max: usize,
    ) -> Result<(Bytes, u64), StorageError> {
        let has_index = |info: &&SnapshotInfo| info.meta.last.index == index;
        let kept = self.shared.kept.lock().iter().find(has_index).cloned();
        let now_ms = self.now_ms();
        let lent = self.shared.loans.lock().backup_of(index, now_ms);
        let Some(info) = lent.or(kept) else {
            let last = EntryId { index, term: 0 };
            let path = self.shared.dir.path().to_path_buf();
            return Err(StorageError::NoSnapshot { path, last });
        };

        let is_complete = offset.saturating_add(max as u64) >= info.bytes;
        self.shared.loans.lock().note_backup(&info, is_complete, now_ms);

        Ok((self.read_chunk(info.meta.last, offset, max)?, info.bytes))
    }

    /// Reads `length` bytes of a snapshot's file from `offset` on, to send them to another node.
    /// The bytes are not verified here, because the receiving node verifies the whole file.
    ///
    /// # Errors
    /// [`StorageError::NoSnapshot`] if the snapshot does not exist or was removed;
    /// [`StorageError::Damaged`] if the file has another size than the snapshot has, or ends before
    /// these bytes do; [`StorageError::Io`].
    pub fn read_part(
        &self,
        of: &StoredSnapshot,
        offset: u64,
        length: u64,
    ) -> Result<Bytes, StorageError> {
        let file = open_file(&self.shared.dir, of.meta.last)?;
        let file_bytes = file.len()?;
        if file_bytes != of.bytes
            || offset.checked_add(length).is_none_or(|wanted| wanted > file_bytes)
        {
            let wanted = format!("a part of {length} bytes at {offset} of {}", of.bytes);
            let problem = format!("it has {file_bytes} bytes, and {wanted} was to be read");
            return Err(format::damaged(&file, file_bytes, problem));
        }

        let mut bytes = vec![0; length as usize];
        file.read(&mut bytes, offset)?;
        Ok(bytes.into())
    }

    /// Begins to receive a snapshot whose file has `bytes` bytes. Only one transfer runs at a time,
    /// so a previous one is discarded.
    ///
    /// # Errors
    /// [`StorageError::Superseded`] if there is a snapshot of this entry or of a later one already;
    /// [`StorageError::Io`].
    pub fn receive(&self, meta: SnapshotMeta, bytes: u64) -> Result<Incoming, StorageError> {
        self.check_new(meta.last)?;
        Incoming::new(self, meta, bytes)
    }

    fn check_new(&self, last: EntryId) -> Result<(), StorageError> {
        match self.newest() {
            Some(newest) if newest.meta.last.index >= last.index => {
                Err(StorageError::Superseded { last, newest: newest.meta.last })
            }
            _ => Ok(()),
        }
    }

    /// Removes the older files that are not in use. Returns whether there were any.
    fn remove_before(&self, oldest_kept: EntryId) -> Result<bool, StorageError> {
        let now_ms = self.now_ms();
        let mut in_use = self.shared.loans.lock().in_use(now_ms);
        in_use.extend(*self.shared.pinned.lock());
        let is_old = |last: EntryId| last.index < oldest_kept.index && !in_use.contains(&last);

        let dir = &self.shared.dir;
        let mut old = dir.list()?;
        old.retain(|name| last_of(name).is_some_and(is_old));
        old.iter().try_for_each(|name| dir.remove(name))?;
        Ok(!old.is_empty())
    }

    fn next_number(&self) -> u64 {
        self.shared.counter.fetch_add(1, Ordering::Relaxed)
    }

    fn temp_name(&self, kind: &str) -> String {
        unfinished(&format!("{kind}-{}", self.next_number()))
    }
}

/// The ending of a damaged snapshot's name once it is set aside. A file with this ending is never
/// used and never removed.
pub(super) const SET_ASIDE: &str = ".damaged";

/// Renames a damaged snapshot, so that it is not used any more. The directory has to be synced
/// afterwards. After a crash before that, the next start finds the snapshot damaged again.
pub(super) fn set_aside(dir: &DataDir, last: EntryId) -> Result<(), StorageError> {
    let name = name(last);
    dir.rename(&name, &format!("{name}{SET_ASIDE}"))
}

/// The last entries of the snapshot files in a directory, newest first.
pub(super) fn newest_first(dir: &DataDir) -> Result<Vec<EntryId>, StorageError> {
    let mut ids: Vec<_> = dir.list()?.iter().filter_map(|name| last_of(name)).collect();
    ids.sort_unstable_by_key(|id| std::cmp::Reverse((id.index, id.term)));
    Ok(ids)
}

/// Opens the snapshot that ends with the entry `last`, and checks that its contents fit its name.
pub(super) fn open(
    dir: &DataDir,
    owner: &SnapshotOwner,
    last: EntryId,
) -> Result<SnapshotReader, StorageError> {
    let file = open_file(dir, last)?;
    let path = file.path().to_path_buf();
    let reader = SnapshotReader::new(file, owner)?;

    let found = reader.info().meta.last;
    if found != last {
        return Err(StorageError::Damaged {
            path,
            offset: 0,
            problem: format!("it is the snapshot of entry {found} under another name"),
            advice: crate::storage::error::SNAPSHOT_ADVICE,
        });
    }
    Ok(reader)
}

/// Opens a snapshot's file, which may have any name and belong to any cluster. Also returns that
/// cluster and the state machine.
pub(super) fn open_any(file: NamedFile) -> Result<(SnapshotOwner, SnapshotReader), StorageError> {
    let file = padding::without_padding(file)?;
    if file.len()? < BLOCK as u64 {
        return Err(format::damaged(&file, 0, "it is too short for a snapshot"));
    }
    let owner = format::SnapshotHeader::read(&file)?.owner;
    let reader = SnapshotReader::new(file, &owner)?;
    Ok((owner, reader))
}

/// Reads the whole snapshot that ends with the entry `last`, and verifies all of its checksums.
pub(super) fn verify(
    dir: &DataDir,
    owner: &SnapshotOwner,
    last: EntryId,
) -> Result<SnapshotInfo, StorageError> {
    open(dir, owner, last)?.verify()
}

/// Writes a snapshot as the file `name` outside of any data directory. Until the file is synced and
/// verified, its name ends in `.new`.
pub(super) fn export(
    dir: &DataDir,
    name: &str,
    owner: SnapshotOwner,
    meta: SnapshotMeta,
    fill: impl FnOnce(&mut SnapshotWriter) -> Result<(), StorageError>,
) -> Result<SnapshotInfo, StorageError> {
    let snapshots = Snapshots::new(dir, owner, Vec::new(), (&Options::default()).into());
    let mut writer = SnapshotWriter::new(&snapshots, meta, unfinished(name))?;
    fill(&mut writer)?;

    let temp = writer.seal()?.temp;
    let info = open_any(dir.open(temp.name())?)?.1.verify()?;
    temp.keep(name)?;
    dir.sync()?;
    Ok(info)
}

fn open_file(dir: &DataDir, last: EntryId) -> Result<NamedFile, StorageError> {
    dir.open(&name(last)).map_err(|error| match error {
        StorageError::Io { path, source, .. } if source.kind() == std::io::ErrorKind::NotFound => {
            StorageError::NoSnapshot { path, last }
        }
        other => other,
    })
}
