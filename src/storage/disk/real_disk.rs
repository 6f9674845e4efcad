//! A data directory in the machine's file system, locked against other processes.

use std::fmt;
use std::fs::{self, File, OpenOptions, TryLockError};
use std::hash::{BuildHasher, RandomState};
use std::io::{self, Read, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant, SystemTime, UNIX_EPOCH};

use parking_lot::Mutex;

use crate::storage::error::{StorageError, at};
use crate::storage::layout::{self, LOCK, names_in};
use crate::storage::repair::{self, in_place};

use super::ownership::{Owner, PRIVATE};
use super::real_file::RealFile;
use super::{DataDir, Disk, DiskFile};

/// How long to wait for another process's lock, and the retry interval.
const LOCK_TIMEOUT: Duration = Duration::from_secs(1);
const PAUSE: Duration = Duration::from_millis(10);

/// A directory in the machine's file system, locked against other processes.
///
/// The operating system releases the lock when the process ends, however that happens.
pub struct RealDisk {
    dir: PathBuf,
    /// A handle of the directory, for syncing it. `None` after a sync has failed: the kernel
    /// reports a failure only once, but every thread that syncs the directory later must get an
    /// error, too.
    handle: Mutex<Option<File>>,
    owner: Owner,
    _lock: Option<File>,
}

impl fmt::Debug for RealDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RealDisk").field("dir", &self.dir).finish_non_exhaustive()
    }
}

impl RealDisk {
    /// Opens a directory without a lock, because it is not a data directory or the caller has the
    /// lock.
    pub(in crate::storage) fn unlocked(dir: &Path, owner: Owner) -> io::Result<Self> {
        Ok(Self {
            handle: Mutex::new(Some(File::open(dir)?)),
            dir: dir.to_path_buf(),
            owner,
            _lock: None,
        })
    }

    /// Opens and locks a data directory, and creates it if it does not exist. Its files are private
    /// to their owner. Files that root creates in another user's directory belong to that user.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process has it open; [`StorageError::Unusable`] if
    /// restoring or recovering it was interrupted, or if it is new and inside another data
    /// directory; [`StorageError::Io`] if it cannot be created, read or written.
    pub fn open(dir: impl Into<PathBuf>) -> Result<Self, StorageError> {
        let dir = dir.into();
        Self::prepare(&dir)?;
        let owner = Owner::of(&dir);
        Self::open_for(dir, owner)
    }

    /// Finishes an interrupted self-repair, and refuses a path at which a node would wrongly start
    /// empty.
    pub(in crate::storage) fn prepare(dir: &Path) -> Result<(), StorageError> {
        repair::finish_interrupted(dir)?;
        layout::check_not_half_restored(dir)?;
        layout::check_not_nested(dir)
    }

    /// Opens a data directory for writing while the caller holds its lock, if it has a lock file.
    pub(in crate::storage) fn reopen(dir: PathBuf) -> Result<Self, StorageError> {
        let owner = Owner::of(&dir);
        if !dir.join(LOCK).exists() {
            return Self::open_for(dir, owner);
        }
        owner.make_private(&dir);
        Self::unlocked(&dir, owner).map_err(at(&dir, "open the data directory"))
    }

    /// As [`open`](Self::open) without [`prepare`](Self::prepare). New files belong to `owner`.
    pub(in crate::storage) fn open_for(dir: PathBuf, owner: Owner) -> Result<Self, StorageError> {
        let failed = |operation| at(&dir, operation);
        owner.create_dir(&dir, PRIVATE).map_err(failed("create the data directory"))?;

        let mut lock = owner
            .create(&dir.join(LOCK), false)
            .map_err(failed("open the lock file in the data directory"))?;
        acquire(&dir, &mut lock)?;
        lock.set_len(0)
            .and_then(|()| write!(lock, "{}", std::process::id()))
            .map_err(failed("write the lock file in the data directory"))?;

        let unlocked = || Self::unlocked(&dir, owner).map_err(failed("open the data directory"));
        // Not left to `Storage::open`: a disk that wraps this one may lack `move_into`.
        in_place::finish(&DataDir::new(Arc::new(unlocked()?)))?;
        owner.make_private(&dir);
        Ok(Self { _lock: Some(lock), ..unlocked()? })
    }

    fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }
}

/// Locks a data directory without changing it; `None` if it has no lock file.
pub(super) fn lock_existing(dir: &Path) -> Result<Option<File>, StorageError> {
    let failed = |operation| at(dir, operation);
    File::open(dir).map_err(failed("open the data directory"))?;
    let mut lock = match File::open(dir.join(LOCK)) {
        Ok(lock) => lock,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        Err(error) => return Err(failed("open the lock file in the data directory")(error)),
    };
    acquire(dir, &mut lock)?;
    Ok(Some(lock))
}

/// Takes the lock, or reports the process that holds it.
fn acquire(dir: &Path, lock: &mut File) -> Result<(), StorageError> {
    match lock_with_retry(lock) {
        Ok(()) => Ok(()),
        Err(TryLockError::WouldBlock) => {
            Err(StorageError::Locked { dir: dir.to_path_buf(), owner: process_id(lock) })
        }
        Err(TryLockError::Error(error)) => Err(at(dir, "lock the data directory")(error)),
    }
}

/// Takes the lock, and waits up to a second if another process has it. After `kill -9`, a process
/// keeps its lock until the kernel has ended the last of its threads, and the node may be started
/// again before that.
fn lock_with_retry(lock: &File) -> Result<(), TryLockError> {
    let until = Instant::now() + LOCK_TIMEOUT;
    loop {
        match lock.try_lock() {
            Err(TryLockError::WouldBlock) if Instant::now() < until => thread::sleep(PAUSE),
            result => return result,
        }
    }
}

/// The process id in the lock file; `None` if the file holds something else.
fn process_id(lock: &mut File) -> Option<String> {
    let mut text = String::new();
    lock.take(32).read_to_string(&mut text).ok()?;
    (!text.is_empty() && text.bytes().all(|b| b.is_ascii_digit())).then_some(text)
}

impl Disk for RealDisk {
    fn dir(&self) -> &Path {
        &self.dir
    }

    fn list(&self) -> io::Result<Vec<String>> {
        names_in(&self.dir)
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let file = self.owner.create(&self.path(name), true)?;
        Ok(Box::new(RealFile::new(file)))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).open(self.path(name))?;
        Ok(Box::new(RealFile::new(file)))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        fs::rename(self.path(from), self.path(to))
    }

    fn move_into(&self, subdirectory: &str, names: &[String]) -> io::Result<()> {
        let target = self.path(subdirectory);
        self.owner.create_dir(&target, PRIVATE)?;
        for name in names {
            fs::rename(self.path(name), target.join(name))?;
        }
        File::open(target)?.sync_all()
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_file(self.path(name))
    }

    fn sync_dir(&self) -> io::Result<()> {
        let mut handle = self.handle.lock();
        let Some(open) = handle.as_ref() else {
            return Err(io::Error::other("an earlier sync of the directory failed"));
        };
        let synced = open.sync_all();
        if synced.is_err() {
            *handle = None;
        }
        synced
    }

    fn unique_id(&self) -> u64 {
        // Each `RandomState` has other keys, drawn from the operating system's random generator, so
        // its hashes serve as random numbers.
        RandomState::new().hash_one((std::process::id(), SystemTime::now()))
    }

    fn now_ms(&self) -> u64 {
        let since = SystemTime::now().duration_since(UNIX_EPOCH);
        since.map_or(0, |since| since.as_millis() as u64)
    }

    fn free_bytes(&self) -> Option<u64> {
        let system = rustix::fs::statvfs(&self.dir).ok()?;
        // ramfs, an unlimited tmpfs and some FUSE file systems report no size.
        let has_size = system.f_blocks > 0 && system.f_frsize > 0;
        has_size.then(|| system.f_bavail.saturating_mul(system.f_frsize))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_locked_directory_is_refused_only_after_the_lock_timeout() {
        let dir = tempfile::tempdir().expect("a temporary directory");
        let _owner = RealDisk::open(dir.path()).expect("it is nobody's");
        let asked = Instant::now();
        let refused = RealDisk::open(dir.path());
        assert!(matches!(refused, Err(StorageError::Locked { .. })));
        assert!(asked.elapsed() >= LOCK_TIMEOUT, "{:?}", asked.elapsed());
    }
}
