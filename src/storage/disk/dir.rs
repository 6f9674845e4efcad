//! A data directory and its files. Errors name the file and the operation, and a file is created
//! entirely or not at all.
//!
//! A file is created under a name that ends in `.new`, written, synced, and renamed; then the
//! directory is synced. After a crash before the rename, the next start removes the file. After a
//! crash before the sync of the directory, the file may have either name. So a file without `.new`
//! is always complete.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::storage::error::{ALLOCATE, CREATE, StorageError, WRITE, at};

use super::{Disk, DiskFile};
use crate::storage::resize_zeroed;

/// The ending of an incomplete file's name.
const UNFINISHED: &str = ".new";

/// The data directory of a node: creates, reads, replaces and removes files in it by name.
#[derive(Clone)]
pub(in crate::storage) struct DataDir {
    disk: Arc<dyn Disk>,
}

/// An open file that knows its path, for error messages.
pub(in crate::storage) struct NamedFile {
    path: PathBuf,
    file: Box<dyn DiskFile>,
    /// See [`end_at`](Self::end_at).
    end: Option<u64>,
}

impl DataDir {
    pub(in crate::storage) fn new(disk: Arc<dyn Disk>) -> Self {
        Self { disk }
    }

    pub(in crate::storage) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    fn file(&self, path: PathBuf, file: Box<dyn DiskFile>) -> NamedFile {
        NamedFile { path, file, end: None }
    }

    pub(in crate::storage) fn path(&self) -> &Path {
        self.disk.dir()
    }

    pub(in crate::storage) fn list(&self) -> Result<Vec<String>, StorageError> {
        self.disk.list().map_err(at(self.path(), "list the directory"))
    }

    pub(in crate::storage) fn open(&self, name: &str) -> Result<NamedFile, StorageError> {
        let path = self.path().join(name);
        match self.disk.open(name) {
            Ok(file) => Ok(self.file(path, file)),
            Err(source) => Err(at(&path, "open")(source)),
        }
    }

    /// The contents of a small file; `None` if there is no such file.
    pub(in crate::storage) fn read_if_present(
        &self,
        name: &str,
    ) -> Result<Option<Vec<u8>>, StorageError> {
        if !self.list()?.iter().any(|found| found == name) {
            return Ok(None);
        }
        let mut bytes = Vec::new();
        self.open(name)?.read_all(&mut bytes)?;
        Ok(Some(bytes))
    }

    pub(in crate::storage) fn sync(&self) -> Result<(), StorageError> {
        self.disk.sync_dir().map_err(at(self.path(), "sync the directory"))
    }

    pub(in crate::storage) fn remove(&self, name: &str) -> Result<(), StorageError> {
        let path = self.path().join(name);
        self.disk.remove(name).map_err(at(&path, "remove"))
    }

    pub(in crate::storage) fn rename(&self, from: &str, to: &str) -> Result<(), StorageError> {
        let path = self.path().join(to);
        let renamed = self.disk.rename(from, to);
        renamed.map_err(at(&path, "rename a file to"))
    }

    pub(in crate::storage) fn move_into(
        &self,
        subdirectory: &str,
        names: &[String],
    ) -> Result<(), StorageError> {
        let moved = self.disk.move_into(subdirectory, names);
        moved.map_err(at(&self.path().join(subdirectory), "move files to"))
    }

    /// Creates an empty file under a name that [`unfinished`] returned, which ends in `.new`.
    pub(in crate::storage) fn create_unfinished(
        &self,
        unfinished: &str,
    ) -> Result<NamedFile, StorageError> {
        let path = self.path().join(unfinished);
        let file = self.disk.create(unfinished).map_err(at(&path, CREATE))?;
        Ok(self.file(path, file))
    }

    /// Writes and syncs a file whose name still ends in `.new`. [`finish`](Self::finish) renames
    /// it.
    pub(in crate::storage) fn begin(
        &self,
        name: &str,
        fill: impl FnOnce(&NamedFile) -> Result<(), StorageError>,
    ) -> Result<NamedFile, StorageError> {
        let file = self.create_unfinished(&unfinished(name))?;
        fill(&file)?;
        file.sync()?;
        Ok(file)
    }

    /// Renames a complete file from its name that ends in `.new` to `name`. When this returns, no
    /// crash can undo the rename.
    pub(in crate::storage) fn finish(&self, name: &str) -> Result<(), StorageError> {
        self.rename(&unfinished(name), name)?;
        self.sync()
    }

    /// Like [`finish`](Self::finish), for an open file, whose current name need not be `name` and
    /// `.new`.
    pub(in crate::storage) fn finish_file(
        &self,
        mut file: NamedFile,
        name: &str,
    ) -> Result<NamedFile, StorageError> {
        let unfinished = file.path.file_name().unwrap_or_default();
        self.rename(&unfinished.to_string_lossy(), name)?;
        self.sync()?;
        file.path = self.path().join(name);
        Ok(file)
    }

    /// Creates or replaces a file as a whole: a crash leaves the new contents, or what was there
    /// before.
    pub(in crate::storage) fn create(
        &self,
        name: &str,
        fill: impl FnOnce(&NamedFile) -> Result<(), StorageError>,
    ) -> Result<NamedFile, StorageError> {
        let file = self.begin(name, fill)?;
        self.finish_file(file, name)
    }

    /// Removes all files whose names end in `.new`. The directory has to be synced afterwards.
    /// After a crash before that, some of the files may be back, and the next start removes them.
    pub(in crate::storage) fn remove_unfinished(&self) -> Result<(), StorageError> {
        for name in self.list()? {
            if is_unfinished(&name) {
                self.remove(&name)?;
            }
        }
        Ok(())
    }

    pub(in crate::storage) fn unique_id(&self) -> u64 {
        self.disk.unique_id()
    }

    pub(in crate::storage) fn free_bytes(&self) -> Option<u64> {
        self.disk.free_bytes()
    }

    pub(in crate::storage) fn now_ms(&self) -> u64 {
        self.disk.now_ms()
    }
}

/// The name that a file has while it is incomplete.
pub(in crate::storage) fn unfinished(name: &str) -> String {
    format!("{name}{UNFINISHED}")
}

/// Whether a name is that of an incomplete file, which may be removed because nothing depends on
/// it.
pub(in crate::storage) fn is_unfinished(name: &str) -> bool {
    name.ends_with(UNFINISHED)
}

impl NamedFile {
    pub(in crate::storage) fn path(&self) -> &Path {
        &self.path
    }

    /// Reads the whole file into `buffer`, in place of what `buffer` contained.
    pub(in crate::storage) fn read_all(&self, buffer: &mut Vec<u8>) -> Result<(), StorageError> {
        let len = self.len()?;
        buffer.clear();
        resize_zeroed(buffer, len as usize);
        self.read(buffer, 0)
    }

    pub(in crate::storage) fn len(&self) -> Result<u64, StorageError> {
        let stored = || self.file.len().map_err(at(&self.path, "read"));
        self.end.map_or_else(stored, Ok)
    }

    /// Makes the file seem to have this length, without changing it.
    pub(in crate::storage) fn end_at(&mut self, len: u64) {
        self.end = Some(len);
    }

    /// Fills the buffer with the file's bytes from `offset` on.
    pub(in crate::storage) fn read(
        &self,
        buffer: &mut [u8],
        offset: u64,
    ) -> Result<(), StorageError> {
        let read = self.file.read_at(buffer, offset);
        read.map_err(at(&self.path, "read"))
    }

    pub(in crate::storage) fn write(&self, bytes: &[u8], offset: u64) -> Result<(), StorageError> {
        let written = self.file.write_at(bytes, offset);
        written.map_err(at(&self.path, WRITE))
    }

    /// Announces writes of whole sectors: see [`DiskFile::expect_whole_sectors`].
    pub(in crate::storage) fn expect_whole_sectors(&mut self) {
        self.file.expect_whole_sectors();
    }

    /// Evicts a range from the page cache.
    pub(in crate::storage) fn forget(&self, from: u64, len: u64) {
        self.file.forget(from, len);
    }

    pub(in crate::storage) fn allocate(&self, from: u64, to: u64) -> Result<(), StorageError> {
        let allocated = self.file.allocate(from, to);
        allocated.map_err(at(&self.path, ALLOCATE))
    }

    pub(in crate::storage) fn sync(&self) -> Result<(), StorageError> {
        self.file.sync_data().map_err(at(&self.path, "sync"))
    }
}
