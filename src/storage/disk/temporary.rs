//! Files in `TMPDIR` that have no name, so that no crash leaves data behind.

use std::fs::{self, File};
use std::hash::{BuildHasher, RandomState};
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use super::{Disk, DiskFile, ReadOnlyDisk};

/// A private file that disappears when it is closed.
pub(crate) fn unlinked_file() -> io::Result<File> {
    let name = format!("raftkv-{:x}", RandomState::new().hash_one(0));
    let path = std::env::temp_dir().join(name);
    let mut options = File::options();
    options.read(true).write(true).create_new(true).mode(0o600);
    let file = options.open(&path)?;
    fs::remove_file(&path)?;
    Ok(file)
}

/// Lets a file of this size take at most half of the space, because a node may share its disk.
pub(crate) fn check_space(file: &File, bytes: u64) -> io::Result<()> {
    let system = rustix::fs::fstatvfs(file)?;
    if system.f_blocks > 0 && system.f_bavail.saturating_mul(system.f_frsize) < bytes {
        return Err(io::ErrorKind::StorageFull.into());
    }
    Ok(())
}

/// One [unlinked file](unlinked_file), as a directory in which every name stands for it.
#[derive(Clone)]
pub(in crate::storage) struct Temporary(pub Arc<File>);

impl Temporary {
    pub fn new() -> io::Result<Self> {
        Ok(Self(Arc::new(unlinked_file().map_err(unsaved)?)))
    }
}

fn unsaved(error: io::Error) -> io::Error {
    io::Error::other(format!(
        "its temporary copy in {} failed: {error}. Set TMPDIR to a directory with room for twice \
         the backup",
        std::env::temp_dir().display()
    ))
}

impl Disk for Temporary {
    fn dir(&self) -> &Path {
        Path::new("")
    }

    fn list(&self) -> io::Result<Vec<String>> {
        Ok(Vec::new())
    }

    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>> {
        self.0.set_len(0)?;
        self.open(name)
    }

    fn open(&self, _: &str) -> io::Result<Box<dyn DiskFile>> {
        Ok(Box::new(self.clone()))
    }

    fn rename(&self, _: &str, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn remove(&self, _: &str) -> io::Result<()> {
        Ok(())
    }

    fn sync_dir(&self) -> io::Result<()> {
        Ok(())
    }

    fn unique_id(&self) -> u64 {
        0
    }

    fn now_ms(&self) -> u64 {
        ReadOnlyDisk::new(self.dir()).now_ms()
    }
}

impl DiskFile for Temporary {
    fn len(&self) -> io::Result<u64> {
        Ok(self.0.metadata()?.len())
    }

    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()> {
        self.0.read_exact_at(buffer, offset)
    }

    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()> {
        check_space(&self.0, offset + bytes.len() as u64).map_err(unsaved)?;
        self.0.write_all_at(bytes, offset).map_err(unsaved)
    }

    fn sync_data(&self) -> io::Result<()> {
        Ok(())
    }
}
