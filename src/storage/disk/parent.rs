//! The parent of a data directory, in which self-repair and recovery swap directories.

use std::fs::{self, File};
use std::io;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use rustix::fs::{Access, access};

use crate::storage::error::StorageError;
use crate::storage::layout::LOST_AND_FOUND;
use crate::storage::repair;

use super::sim::failure;
use super::sim::names::Names;
use super::{Disk, Owner, ReadOnlyDisk, RealDisk, SimDisk};

/// A directory that contains data directories. Renames are atomic, and durable only after
/// [`sync`](Self::sync).
pub trait Parent: Send + Sync {
    /// The directory's path, for error messages.
    fn path(&self) -> &Path;

    /// Whether there is a directory, or anything else, of this name.
    ///
    /// # Errors
    /// Any I/O error.
    fn has(&self, name: &str) -> io::Result<bool>;

    /// Opens the data directory of this name, and makes it if it is missing; the name is durable
    /// then.
    ///
    /// # Errors
    /// As [`RealDisk::open`].
    fn open(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError>;

    /// Locks a data directory and opens it read-only.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if another process has it open; [`StorageError::Io`].
    fn look(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError>;

    /// Creates the data directory `name`, which is to replace `old` and gets its owner.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    fn open_successor(&self, name: &str, old: &str) -> Result<Arc<dyn Disk>, StorageError> {
        let _ = old;
        self.open(name)
    }

    /// Opens a data directory for writing that the caller has open already.
    ///
    /// # Errors
    /// As [`open`](Self::open).
    fn reopen(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        self.open(name)
    }

    /// Whether the directory must stay where it is, as a mount point must. Self-repair and recovery
    /// then replace the files inside it.
    fn is_pinned(&self, name: &str) -> bool {
        let _ = name;
        false
    }

    /// Renames a directory. There must be nothing of the new name.
    ///
    /// # Errors
    /// `AlreadyExists` if there is, else any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Removes a directory and all files in it. A crash may leave some of them.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the names in this directory durable.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync(&self) -> io::Result<()>;
}

/// A directory in the machine's file system.
pub(in crate::storage) struct RealParent {
    dir: PathBuf,
}

impl RealParent {
    /// The directory at this path; an empty path is the working directory.
    pub(in crate::storage) fn new(dir: &Path) -> Self {
        let dir = if dir == Path::new("") { Path::new(".") } else { dir };
        let dir = dir.to_path_buf();
        Self { dir }
    }
}

impl Parent for RealParent {
    fn path(&self) -> &Path {
        &self.dir
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        // Not `exists`, which follows a link, and takes an error for "it is not there".
        match fs::symlink_metadata(self.dir.join(name)) {
            Ok(_) => Ok(true),
            Err(error) => match error.kind() {
                io::ErrorKind::NotFound | io::ErrorKind::NotADirectory => Ok(false),
                _ => Err(error),
            },
        }
    }

    fn open(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        Ok(Arc::new(RealDisk::open(self.dir.join(name))?))
    }

    fn look(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        Ok(Arc::new(ReadOnlyDisk::locked(self.dir.join(name))?))
    }

    fn open_successor(&self, name: &str, old: &str) -> Result<Arc<dyn Disk>, StorageError> {
        let old = self.dir.join(old);
        let owner = Owner::of(&old);
        owner.make_private(&old);
        Ok(Arc::new(RealDisk::open_for(self.dir.join(name), owner)?))
    }

    fn reopen(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        Ok(Arc::new(RealDisk::reopen(self.dir.join(name))?))
    }

    fn is_pinned(&self, name: &str) -> bool {
        let dir = self.dir.join(name);
        let device = |path: &Path| fs::metadata(path).map(|found| found.dev()).ok();
        // Another device or a `lost+found` shows a mount point, which cannot be renamed. A rename
        // also needs a parent that can be written, and opened for the sync.
        device(&dir) != device(&self.dir)
            || dir.join(LOST_AND_FOUND).exists()
            || access(&self.dir, Access::READ_OK | Access::WRITE_OK).is_err()
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        // rename(2) would replace an empty directory.
        if self.has(to)? {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        fs::rename(self.dir.join(from), self.dir.join(to))
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        fs::remove_dir_all(self.dir.join(name))
    }

    fn sync(&self) -> io::Result<()> {
        File::open(&self.dir)?.sync_all()
    }
}

impl Parent for SimDisk {
    fn path(&self) -> &Path {
        Disk::dir(self)
    }

    fn has(&self, name: &str) -> io::Result<bool> {
        Ok(self.state().lock().dir_names.now.contains_key(name))
    }

    fn open(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        let failed = |source| StorageError::Io {
            path: self.path().join(name),
            operation: "create the data directory",
            source,
        };

        repair::finish_interrupted_in(Arc::new(self.clone()), name)?;
        let known = self.dir_named(name);
        let dir = match known {
            Some(dir) => dir,
            None => self.make_dir(name).map_err(failed)?,
        };
        Ok(Arc::new(dir))
    }

    fn look(&self, name: &str) -> Result<Arc<dyn Disk>, StorageError> {
        let found = self.dir_named(name);
        let dir = found.ok_or_else(|| StorageError::Io {
            path: self.path().join(name),
            operation: "open the data directory",
            source: io::ErrorKind::NotFound.into(),
        })?;
        Ok(Arc::new(dir))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        let mut state = self.state().lock();
        if state.dir_names.now.contains_key(to) {
            return Err(io::ErrorKind::AlreadyExists.into());
        }
        let id = state.dir_names.id(from)?;

        if state.operate()? {
            return Err(failure());
        }
        let renaming = vec![(from.into(), None), (to.into(), Some(id))];
        state.dir_names.change(renaming);
        Ok(())
    }

    /// Removes the files one by one, so that a crash may come between any two of them.
    fn remove(&self, name: &str) -> io::Result<()> {
        if let Some(dir) = self.dir_named(name) {
            for file in dir.list()? {
                Disk::remove(&dir, &file)?;
            }
        }

        let mut state = self.state().lock();
        state.dir_names.id(name)?;
        if state.operate()? {
            return Err(failure());
        }
        state.dir_names.change(vec![(name.into(), None)]);
        Ok(())
    }

    fn sync(&self) -> io::Result<()> {
        let mut state = self.state().lock();
        if state.operate()? {
            return Err(failure());
        }
        state.dir_names.sync();
        Ok(())
    }
}

impl SimDisk {
    /// The data directory of this name that lies in this directory, if there is one.
    pub fn dir_named(&self, name: &str) -> Option<SimDisk> {
        let at = *self.state().lock().dir_names.now.get(name)?;
        Some(self.dir_at(at, name))
    }

    fn make_dir(&self, name: &str) -> io::Result<SimDisk> {
        let mut state = self.state().lock();
        if state.operate()? {
            return Err(failure());
        }

        let at = state.dirs.len();
        state.dirs.push(Names::default());
        state.dir_names.change(vec![(name.into(), Some(at))]);
        drop(state);
        self.sync()?;
        Ok(self.dir_at(at, name))
    }
}
