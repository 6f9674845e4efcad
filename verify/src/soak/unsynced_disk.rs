//! A disk that keeps unsynced changes in process memory, so that `kill -9` acts like a power
//! failure.
//!
//! On a real disk, `kill -9` loses nothing because the writes are in the page cache, so a missing
//! sync goes unnoticed. This disk loses exactly what `storage/disk/mod.rs` allows:
//!
//! - File writes stay in memory until `sync_data`. After any write, random 512-byte sectors may
//!   reach the real file early. A sync writes runs of random length in random order, so a kill
//!   during a sync leaves a torn write.
//! - Creations, renames and removals are visible only to this process until `sync_dir`. Some may be
//!   applied early, in any order that keeps the changes to each name in sequence. A new file stays
//!   in a staging directory until its creation is applied. The next process removes what a killed
//!   one left there.
//!
//! The real syncs are also called, so that sync latency is realistic.

mod file;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsString;
use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;

use raftkv::storage::{Disk, DiskFile, RealDisk, StorageError};

use file::{BufferedFile, EARLY_FLUSH_ONE_IN, Rng, UnsyncedFile};

/// A data directory whose changes are only guaranteed to reach the disk when they are synced.
pub struct UnsyncedDisk {
    real: RealDisk,
    /// Holds the files whose creation has not been applied yet.
    staging: RealDisk,
    staging_path: PathBuf,
    names: Mutex<Names>,
}

struct Names {
    /// The directory as this process sees it.
    files: BTreeMap<String, Arc<BufferedFile>>,
    /// The changes not yet applied to the real directory, oldest first.
    pending: VecDeque<Change>,
    /// Counts created files. A file in the staging directory is named by its number.
    created: u64,
    /// A change failed, so the state of the real directory is unknown.
    failed: bool,
    rng: Rng,
}

/// A pending directory change.
enum Change {
    /// Moves the numbered file from the staging directory to this name.
    Create(u64, String),
    Rename(String, String),
    Remove(String),
}

impl UnsyncedDisk {
    /// Opens a data directory, creating it if necessary. The staging directory has the same path
    /// with the suffix `.unsynced`.
    ///
    /// # Errors
    /// As [`RealDisk::open`].
    pub fn open(dir: &Path) -> Result<Self, StorageError> {
        let real = RealDisk::open(dir)?;
        let mut staging_path = OsString::from(dir.file_name().unwrap_or_default());
        staging_path.push(".unsynced");
        let staging_path = dir.with_file_name(staging_path);
        let staging = RealDisk::open(&staging_path)?;
        let at = |path: &Path, operation| {
            let path = path.to_path_buf();
            move |source| StorageError::Io { path, operation, source }
        };
        let left = staging.list().map_err(at(&staging_path, "list the directory"))?;
        for name in left {
            let removed = staging.remove(&name);
            removed.map_err(at(&staging_path.join(name), "remove"))?;
        }
        let mut rng = Rng(real.unique_id());
        let mut files = BTreeMap::new();
        let names = real.list().map_err(at(dir, "list the directory"))?;
        // A self-repair leaves a subdirectory with the old files.
        for name in names.into_iter().filter(|name| !dir.join(name).is_dir()) {
            let buffered = real
                .open(&name)
                .and_then(|file| BufferedFile::new(file, &dir.join(&name), &mut rng));
            let buffered = buffered.map_err(at(&dir.join(&name), "open"))?;
            files.insert(name, buffered);
        }
        let names =
            Mutex::new(Names { files, pending: VecDeque::new(), created: 0, failed: false, rng });
        Ok(Self { real, staging, staging_path, names })
    }

    /// Queues a change, and randomly applies some pending changes early.
    fn enqueue(&self, names: &mut Names, change: Change) -> io::Result<()> {
        names.pending.push_back(change);
        while !names.pending.is_empty() && names.rng.below(EARLY_FLUSH_ONE_IN) == 0 {
            let wanted = names.rng.below(names.pending.len() as u64) as usize;
            let pending = &names.pending;
            let waits = pending.iter().take(wanted).any(|earlier| {
                let mut earlier = earlier.names();
                earlier.any(|name| pending[wanted].names().any(|own| own == name))
            });
            self.apply(names, if waits { 0 } else { wanted })?;
        }
        Ok(())
    }

    /// Applies the pending change at this position.
    fn apply(&self, names: &mut Names, number: usize) -> io::Result<()> {
        let Some(change) = names.pending.remove(number) else {
            return Ok(());
        };
        let done = match &change {
            Change::Create(number, name) => {
                let from = self.staging.dir().join(number.to_string());
                fs::rename(from, self.real.dir().join(name))
            }
            Change::Rename(from, to) => self.real.rename(from, to),
            Change::Remove(name) => self.real.remove(name),
        };
        names.failed |= done.is_err();
        done
    }
}

impl Change {
    /// The names that the change affects.
    fn names(&self) -> impl Iterator<Item = &String> {
        let (first, second) = match self {
            Change::Create(_, name) | Change::Remove(name) => (name, None),
            Change::Rename(from, to) => (from, Some(to)),
        };
        std::iter::once(first).chain(second)
    }
}

impl Disk for UnsyncedDisk {
    fn dir(&self) -> &Path {
        self.real.dir()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(self.names.lock().files.keys().cloned().collect())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut names = self.names.lock();
        names.created += 1;
        let number = names.created;
        let real = self.staging.create(&number.to_string())?;
        let path = self.staging_path.join(number.to_string());
        let buffered = BufferedFile::new(real, &path, &mut names.rng)?;
        names.files.insert(name.to_string(), buffered.clone());
        self.enqueue(&mut names, Change::Create(number, name.to_string()))?;
        Ok(Box::new(UnsyncedFile(buffered)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let names = self.names.lock();
        let buffered = names.files.get(name).ok_or(io::ErrorKind::NotFound)?;
        Ok(Box::new(UnsyncedFile(buffered.clone())))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut names = self.names.lock();
        let buffered = names.files.remove(from).ok_or(io::ErrorKind::NotFound)?;
        names.files.insert(to.to_string(), buffered);
        let change = Change::Rename(from.to_string(), to.to_string());
        self.enqueue(&mut names, change)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        let mut names = self.names.lock();
        names.files.remove(name).ok_or(io::ErrorKind::NotFound)?;
        self.enqueue(&mut names, Change::Remove(name.to_string()))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut names = self.names.lock();
        if names.failed {
            return Err(io::Error::other("an earlier directory change failed"));
        }
        while !names.pending.is_empty() {
            self.apply(&mut names, 0)?;
        }
        self.real.sync_dir()
    }

    fn unique_id(&self) -> u64 {
        self.real.unique_id()
    }

    fn now_ms(&self) -> u64 {
        self.real.now_ms()
    }
}
