//! An in-memory disk that calls a hook before each file access.

use std::fmt;
use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::storage::{Disk, DiskFile, SimDisk};

/// What is about to be done with a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Opening a file. Creation is not reported.
    Open,
    /// Reading this many bytes.
    Read(usize),
    /// Writing.
    Write,
    /// Syncing.
    Sync,
}

type Hook = Arc<dyn Fn(&str, Access) + Send + Sync>;

/// A [`SimDisk`] that calls a function before each access to a file, with the name that the file
/// had when it was opened. The thread that wants the access calls it, without a lock of the disk:
/// so the function may count, wait, or use the disk.
pub struct HookedDisk {
    disk: SimDisk,
    hook: Hook,
    lean: bool,
    clock: Option<Box<dyn Fn() -> u64 + Send + Sync>>,
}

impl fmt::Debug for HookedDisk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("HookedDisk").field("disk", &self.disk).finish_non_exhaustive()
    }
}

struct HookedFile {
    file: Box<dyn DiskFile>,
    name: String,
    hook: Hook,
    lean: bool,
}

impl HookedDisk {
    /// Calls `hook` before each access to a file of `disk`.
    pub fn new(disk: SimDisk, hook: impl Fn(&str, Access) + Send + Sync + 'static) -> Self {
        Self { disk, hook: Arc::new(hook), lean: false, clock: None }
    }

    /// A disk whose Unix time in milliseconds comes from `clock`. A node reads the time of day from
    /// its disk.
    pub fn with_clock(disk: SimDisk, clock: impl Fn() -> u64 + Send + Sync + 'static) -> Self {
        Self { clock: Some(Box::new(clock)), ..Self::new(disk, |_, _| {}) }
    }

    /// Skips preallocation, which would dominate a test that starts thousands of nodes.
    pub fn lean(self) -> Self {
        Self { lean: true, ..self }
    }

    /// The disk underneath.
    pub fn disk(&self) -> &SimDisk {
        &self.disk
    }

    fn file(&self, name: &str, file: Box<dyn DiskFile>) -> Box<dyn DiskFile> {
        Box::new(HookedFile {
            file,
            name: name.to_string(),
            hook: self.hook.clone(),
            lean: self.lean,
        })
    }
}

impl Disk for HookedDisk {
    fn dir(&self) -> &Path {
        self.disk.dir()
    }

    fn list(&self) -> io::Result<Vec<String>> {
        self.disk.list()
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(self.file(name, self.disk.create(name)?))
    }

    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        (self.hook)(name, Access::Open);
        Ok(self.file(name, self.disk.open(name)?))
    }

    fn rename(&self, from: &str, to: &str) -> io::Result<()> {
        self.disk.rename(from, to)
    }

    fn remove(&self, name: &str) -> io::Result<()> {
        self.disk.remove(name)
    }

    fn sync_dir(&self) -> io::Result<()> {
        self.disk.sync_dir()
    }

    fn unique_id(&self) -> u64 {
        self.disk.unique_id()
    }

    fn now_ms(&self) -> u64 {
        match &self.clock {
            Some(clock) => clock(),
            None => self.disk.now_ms(),
        }
    }
}

impl DiskFile for HookedFile {
    fn len(&self) -> io::Result<u64> {
        self.file.len()
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        (self.hook)(&self.name, Access::Read(buffer.len()));
        self.file.read_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        (self.hook)(&self.name, Access::Write);
        self.file.write_at(bytes, offset)
    }

    fn sync_data(&self) -> io::Result<()> {
        (self.hook)(&self.name, Access::Sync);
        self.file.sync_data()
    }

    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        if self.lean { Ok(()) } else { self.file.allocate(from, to) }
    }
}
