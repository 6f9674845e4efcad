//! A disk in memory, for tests, that crashes, tears writes, fails and flips bits on demand. With
//! the same seed it does so in the same way.
//!
//! The disk keeps written data apart from durable data, both for the bytes of files and for the
//! names in the directory. It promises only the assumptions at the head of `disk/mod.rs`. To
//! simulate a crash of the process alone, open the same disk again: everything written is still
//! there, durable or not.
//!
//! The disk never loses what was synced successfully, and never tears a write within a sector.

pub(crate) mod contents;
pub(super) mod crash;
pub(crate) mod names;

use std::collections::BTreeSet;
use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use parking_lot::Mutex;

use self::crash::{Outcome, next};
use super::{Disk, DiskFile};
use contents::Contents;
use names::{Names, Renaming};

/// A simulated disk. Clones are the same disk.
#[derive(Clone)]
pub struct SimDisk {
    state: Arc<Mutex<DiskState>>,
}

/// Omits the files, which are behind a lock and may hold password hashes.
impl fmt::Debug for SimDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("SimDisk").finish_non_exhaustive()
    }
}

/// Which reads of a simulated disk fail.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Unreadable {
    /// None.
    #[default]
    Nothing,
    /// Every read of this file.
    File(String),
    /// Every read of this file, for lack of permission.
    Forbidden(String),
    /// Every read and directory listing.
    Everything,
    /// One read, after this many successful ones.
    Once(u64),
}

#[derive(Clone, Debug)]
struct DiskState {
    random: u64,
    files: Vec<Contents>,
    names: Names,
    /// How many operations have changed the disk or tried to, since it was made.
    operations: u64,
    stop_at: Option<u64>,
    fail_at: Option<u64>,
    capacity: Option<u64>,
    reports_free_bytes: bool,
    written_bytes: u64,
    unreadable: Unreadable,
    /// The names of the files of which a read has failed; that of the directory is empty.
    failed_reads: BTreeSet<String>,
}

impl SimDisk {
    /// An empty disk, whose random choices follow from `seed`.
    pub fn new(seed: u64) -> Self {
        let state = DiskState {
            random: seed,
            files: Vec::new(),
            names: Names::default(),
            operations: 0,
            stop_at: None,
            fail_at: None,
            capacity: None,
            reports_free_bytes: false,
            written_bytes: 0,
            unreadable: Unreadable::Nothing,
            failed_reads: BTreeSet::new(),
        };
        Self::with(state)
    }

    fn with(state: DiskState) -> Self {
        Self { state: Arc::new(Mutex::new(state)) }
    }

    /// Returns the disk as it may be after a power failure at this moment. Everything on the
    /// returned disk is durable, and no operation is set to fail; reads fail as before. This disk
    /// does not change. Each call draws another outcome, so that a test can try many outcomes of
    /// one moment.
    pub fn crash(&self) -> Self {
        self.crash_with(Outcome::Chance)
    }

    /// Like [`crash`](Self::crash), but with this outcome for everything unsynced.
    pub fn crash_with(&self, outcome: Outcome) -> Self {
        let mut state = self.state.lock();
        let mut random = next(&mut state.random);

        let names = state.names.after_crash(outcome, &mut random);
        let files = state.files.iter();
        let files = files.map(|file| file.after_crash(outcome, &mut random));
        let files = files.collect();

        Self::with(DiskState {
            files,
            names,
            random,
            operations: 0,
            stop_at: None,
            fail_at: None,
            capacity: state.capacity,
            reports_free_bytes: state.reports_free_bytes,
            written_bytes: 0,
            unreadable: state.unreadable.clone(),
            failed_reads: BTreeSet::new(),
        })
    }

    /// How many operations have changed the disk so far, or tried to: writes, syncs of files,
    /// changes of names, and syncs of the directory.
    pub fn operations(&self) -> u64 {
        self.state.lock().operations
    }

    /// Stops the machine before the operation with this number, counted from 0. This operation and
    /// all later ones fail and change nothing.
    pub fn stop_at(&self, operation: u64) {
        self.state.lock().stop_at = Some(operation);
    }

    /// Makes the operation with this number fail, counted from 0; later ones succeed. If it is a
    /// write, half of the bytes are written. If it is a sync of a file, the unsynced bytes can
    /// still be read, but become durable only if they are written again, as on Linux file systems.
    /// If it is a change or a sync of the directory, nothing changes.
    pub fn fail_at(&self, operation: u64) {
        self.state.lock().fail_at = Some(operation);
    }

    /// Lets all operations succeed again, whatever [`stop_at`](Self::stop_at) and
    /// [`fail_at`](Self::fail_at) have set.
    pub fn heal(&self) {
        let mut state = self.state.lock();
        state.stop_at = None;
        state.fail_at = None;
    }

    /// Limits how many bytes all files may hold together; `None` for no limit.
    pub fn set_capacity(&self, bytes: Option<u64>) {
        self.state.lock().capacity = bytes;
    }

    /// Makes [`Disk::free_bytes`] report what is left of the [capacity](Self::set_capacity), so
    /// that a node keeps its reserve. Otherwise the disk fills up without warning.
    pub fn report_free_bytes(&self) {
        self.state.lock().reports_free_bytes = true;
    }

    /// How many bytes have been written since the disk was made, or last crashed.
    pub fn written_bytes(&self) -> u64 {
        self.state.lock().written_bytes
    }

    /// How many bytes all files have together.
    pub fn used_bytes(&self) -> u64 {
        self.state.lock().used()
    }

    /// Makes reads fail from now on: to open a file, to ask for its length, to read from it, and to
    /// list the directory. Returns which ones failed before.
    pub fn fail_reads(&self, which: Unreadable) -> Unreadable {
        std::mem::replace(&mut self.state.lock().unreadable, which)
    }

    /// The names of the files of which a read has failed since the last call. That of the directory
    /// is empty, and so is that of a file that has no name any more.
    pub fn take_failed_reads(&self) -> BTreeSet<String> {
        std::mem::take(&mut self.state.lock().failed_reads)
    }

    /// Flips one bit of a file, durably.
    ///
    /// # Panics
    /// If there is no such file, or the file ends before the offset.
    pub fn flip_bit(&self, name: &str, offset: usize, bit: u8) {
        let mut state = self.state.lock();
        let id = state.names.now[name];
        let file = &mut state.files[id];
        file.flip(offset, bit);
    }

    /// The bits of a file that have flipped and were not written again since: the offset of each
    /// one's byte, and its place in the byte. None if the file is not there.
    pub fn flipped_bits(&self, name: &str) -> Vec<(usize, u8)> {
        let state = self.state.lock();
        let id = state.names.now.get(name);
        let file = id.map(|id| &state.files[*id]);
        file.map_or(Vec::new(), |file| file.flipped.iter().copied().collect())
    }

    /// Returns all bytes of a file, durable or not; `None` if there is no such file.
    pub fn contents(&self, name: &str) -> Option<Vec<u8>> {
        let state = self.state.lock();
        let id = *state.names.now.get(name)?;
        Some(state.files[id].written.clone())
    }

    /// Creates or replaces a file with these bytes, durably.
    pub fn set_contents(&self, name: &str, bytes: &[u8]) {
        let mut state = self.state.lock();
        let id = state.files.len();
        state.files.push(Contents::durable(bytes));
        state.names.change_durably(vec![(name.into(), Some(id))]);
    }

    /// Removes a file, durably.
    pub fn take_away(&self, name: &str) {
        let mut state = self.state.lock();
        state.names.change_durably(vec![(name.into(), None)]);
    }

    /// Returns a copy of this disk, with the same contents, durable and not. Later changes to one
    /// disk do not affect the other.
    pub fn fork(&self) -> Self {
        Self::with(self.state.lock().clone())
    }
}

impl DiskState {
    /// Counts an operation that is about to change the disk. Returns whether this operation has to
    /// fail; an error if the machine has stopped.
    fn operate(&mut self) -> io::Result<bool> {
        let number = self.operations;
        if self.stop_at.is_some_and(|stop| number >= stop) {
            return Err(io::Error::other("the simulated machine has stopped"));
        }
        self.operations += 1;
        Ok(self.fail_at == Some(number))
    }

    /// Fails if a read of this file, or of the directory, is to fail now.
    fn read(&mut self, file: Option<usize>) -> io::Result<()> {
        let fails = match &mut self.unreadable {
            Unreadable::Nothing => false,
            Unreadable::File(name) | Unreadable::Forbidden(name) => {
                file.is_some() && self.names.now.get(name) == file.as_ref()
            }
            Unreadable::Everything => true,
            Unreadable::Once(after) => match after.checked_sub(1) {
                Some(left) => {
                    *after = left;
                    false
                }
                None => {
                    self.unreadable = Unreadable::Nothing;
                    true
                }
            },
        };
        if !fails {
            return Ok(());
        }

        let name = self.names.now.iter().find(|(_, id)| Some(**id) == file);
        let name = name.map(|(name, _)| name.clone()).unwrap_or_default();
        self.failed_reads.insert(name);
        if matches!(self.unreadable, Unreadable::Forbidden(_)) {
            return Err(io::ErrorKind::PermissionDenied.into());
        }
        Err(io::Error::other("the simulated disk cannot read this"))
    }

    fn rename(&mut self, renaming: Renaming) -> io::Result<()> {
        if self.operate()? {
            return Err(failure());
        }
        self.names.change(renaming);
        Ok(())
    }

    fn used(&self) -> u64 {
        let files = self.names.now.values().map(|id| &self.files[*id]);
        files.map(|file| file.written.len() as u64).sum()
    }
}

fn failure() -> io::Error {
    io::Error::other("the simulated disk failed")
}

/// An open file of a [`SimDisk`].
struct SimFile {
    state: Arc<Mutex<DiskState>>,
    id: usize,
}

impl Disk for SimDisk {
    fn dir(&self) -> &Path {
        Path::new("/simulated")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        let mut state = self.state.lock();
        state.read(None)?;
        let paths = state.names.now.keys();
        let names = paths.filter_map(|path| path.split('/').next());
        let mut names: Vec<String> = names.map(String::from).collect();
        names.dedup();
        Ok(names)
    }

    /// A moved file is named `SUBDIRECTORY/NAME`.
    fn move_into(&self, subdirectory: &str, names: &[String]) -> io::Result<()> {
        let mut names = names.iter();
        names.try_for_each(|name| self.rename(name, &format!("{subdirectory}/{name}")))
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state.lock();
        let id = state.files.len();
        state.rename(vec![(name.into(), Some(id))])?;
        state.files.push(Contents::default());
        let state = self.state.clone();
        Ok(Box::new(SimFile { state, id }))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut state = self.state.lock();
        let id = state.names.id(name)?;
        state.read(Some(id))?;
        let state = self.state.clone();
        Ok(Box::new(SimFile { state, id }))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        let id = state.names.id(from)?;
        let renaming = vec![(from.into(), None), (to.into(), Some(id))];
        state.rename(renaming)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut state = self.state.lock();
        state.names.id(name)?;
        state.rename(vec![(name.into(), None)])
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.operate()? {
            return Err(failure());
        }
        state.names.sync();
        Ok(())
    }

    fn unique_id(&self) -> u64 {
        next(&mut self.state.lock().random)
    }

    fn now_ms(&self) -> u64 {
        self.operations()
    }

    fn free_bytes(&self) -> Option<u64> {
        let state = self.state.lock();
        let capacity = state.capacity.filter(|_| state.reports_free_bytes)?;
        Some(capacity.saturating_sub(state.used()))
    }
}

impl DiskFile for SimFile {
    fn len(&self) -> io::Result<u64> {
        let mut state = self.state.lock();
        state.read(Some(self.id))?;
        Ok(state.files[self.id].written.len() as u64)
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        state.read(Some(self.id))?;
        let start = offset as usize;
        let bytes = state.files[self.id].written.get(start..start + buffer.len());
        buffer.copy_from_slice(bytes.ok_or(io::ErrorKind::UnexpectedEof)?);
        Ok(())
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        let mut state = self.state.lock();
        let fails = state.operate()?;

        let growth =
            (offset + bytes.len() as u64).saturating_sub(state.files[self.id].written.len() as u64);
        if growth > 0 && state.capacity.is_some_and(|capacity| state.used() + growth > capacity) {
            return Err(io::ErrorKind::StorageFull.into());
        }

        let done = if fails { bytes.len() / 2 } else { bytes.len() };
        state.written_bytes += done as u64;
        state.files[self.id].write(&bytes[..done], offset as usize);
        if fails { Err(failure()) } else { Ok(()) }
    }

    fn sync_data(&self) -> io::Result<()> {
        let mut state = self.state.lock();
        if state.operate()? {
            state.files[self.id].sync_failed();
            return Err(failure());
        }
        state.files[self.id].sync();
        Ok(())
    }
}
