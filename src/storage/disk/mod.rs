//! All access to files: [`Disk`] is a directory, [`DiskFile`] is a file in it.
//!
//! | file | what |
//! | --- | --- |
//! | `mod.rs` | what is assumed of a disk, and the traits |
//! | [`real_disk`], [`real_file`] | the machine's file system, with the file `lock` in the directory |
//! | [`read_only_disk`] | a directory that can be read but not changed |
//! | [`sim`] | an in-memory disk with fault injection |
//! | [`dir`] | adds the file's name to errors, and creates files as a whole |
//! | [`ownership`] | the owners and modes of real files |
//! | [`prefixed`] | a second set of files in one directory |
//! | [`temporary`] | a file without a name, for data from or to a pipe |
//! | [`parent`] | the parent directory, for replacing a data directory |
//!
//! # Assumptions
//!
//! All arguments about crashes in the storage rest on these assumptions about a disk, and on no
//! others. [`SimDisk`] breaks everything else that a disk could be expected to do.
//!
//! 1. Bytes that were written to a file survive a crash once `sync_data` has returned without an
//!    error.
//! 2. Of bytes that were not synced, a crash may keep any part, in units of 512 bytes that are
//!    aligned to 512 bytes. Bytes that no write touched do not change.
//! 3. When a file is created, renamed or removed, a crash may undo that until `sync_dir` has
//!    returned. Syncing the file itself does not prevent it. A rename is atomic.
//! 4. After a write or a sync that failed, nothing is known about the bytes written since the last
//!    good sync. A later sync that succeeds proves nothing about them.
//!
//! `SimDisk` is for tests. It is here, and not in `testkit`, because it is this list as a program:
//! the two must change together. Tests of the storage alone need no other module.

mod dir;
mod ownership;
mod prefixed;
pub(super) mod read_only_disk;
pub(super) mod real_disk;
mod real_file;
mod sim;
pub(super) mod temporary;

use std::io;
use std::path::Path;

pub use read_only_disk::ReadOnlyDisk;
pub use real_disk::RealDisk;
pub use sim::crash::Outcome;
pub use sim::{SimDisk, Unreadable};

pub(super) use dir::{DataDir, NamedFile, is_unfinished, unfinished};
pub(super) use ownership::Owner;
pub(super) use prefixed::Prefixed;

/// The unit in bytes that a disk writes as a whole. The log's memory and files are aligned to it.
pub(super) const SECTOR: usize = 512;

/// The directory of one node. File names contain no path.
pub trait Disk: Send + Sync {
    /// The directory's path, for error messages.
    fn dir(&self) -> &Path;

    /// The names of the files in the directory, in no particular order.
    ///
    /// # Errors
    /// Any I/O error.
    fn list(&self) -> io::Result<Vec<String>>;

    /// Creates an empty file, and replaces any file of that name.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Opens an existing file for reading and writing.
    ///
    /// # Errors
    /// `NotFound` if there is no such file, else any I/O error.
    fn open(&self, name: &str) -> io::Result<Box<dyn DiskFile>>;

    /// Renames a file, and replaces any file of the new name in the same step.
    ///
    /// # Errors
    /// Any I/O error.
    fn rename(&self, from: &str, to: &str) -> io::Result<()>;

    /// Moves files into a subdirectory, which is created if it is missing. Each move is atomic, and
    /// durable after [`sync_dir`](Self::sync_dir). A self-repair, a recovery and a restore set
    /// the old files aside with this.
    ///
    /// # Errors
    /// Any I/O error; by default `Unsupported`.
    fn move_into(&self, subdirectory: &str, names: &[String]) -> io::Result<()> {
        let _ = (subdirectory, names);
        Err(io::ErrorKind::Unsupported.into())
    }

    /// Removes a file.
    ///
    /// # Errors
    /// Any I/O error.
    fn remove(&self, name: &str) -> io::Result<()>;

    /// Makes the names in the directory durable, so that no crash undoes earlier calls of `create`,
    /// `rename` and `remove`.
    ///
    /// # Errors
    /// Any I/O error.
    fn sync_dir(&self) -> io::Result<()>;

    /// A fresh random number. It comes from the disk so that a simulation can derive it from its
    /// seed.
    fn unique_id(&self) -> u64;

    /// Unix time in milliseconds. Used for display, for retaining a snapshot during a download, and
    /// for moving revisions forward after a restore or a recovery.
    fn now_ms(&self) -> u64;

    /// How many bytes are free; `None` if that is unknown.
    fn free_bytes(&self) -> Option<u64> {
        None
    }
}

/// An open file in a data directory.
pub trait DiskFile: Send + Sync {
    /// The file's length in bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn len(&self) -> io::Result<u64>;

    /// Whether the file has no bytes.
    ///
    /// # Errors
    /// Any I/O error.
    fn is_empty(&self) -> io::Result<bool> {
        Ok(self.len()? == 0)
    }

    /// Fills the buffer with the file's bytes from `offset` on.
    ///
    /// # Errors
    /// `UnexpectedEof` if the file ends before that, else any I/O error.
    fn read_at(&self, buffer: &mut [u8], offset: u64) -> io::Result<()>;

    /// Writes all the bytes at `offset`; the file grows as needed.
    ///
    /// # Errors
    /// Any I/O error. Any part of the bytes may have been written then.
    fn write_at(&self, bytes: &[u8], offset: u64) -> io::Result<()>;

    /// Makes all bytes written to this file durable, and the file's length.
    ///
    /// # Errors
    /// Any I/O error. The file must not be written to after that: see the fourth assumption at the
    /// head of this file.
    fn sync_data(&self) -> io::Result<()>;

    /// Announces that most writes from now on are whole sectors of 512 bytes, from memory that is
    /// aligned to 512 bytes, and that nothing will be read. A disk may then write such sectors
    /// without the kernel's page cache, which changes only the speed.
    fn expect_whole_sectors(&mut self) {}

    /// Hints that a range should be evicted from the page cache, so that a scrub reads the disk.
    fn forget(&self, from: u64, len: u64) {
        let _ = (from, len);
    }

    /// Writes zeros from offset `from` up to `to`, exclusive. Once the zeros are synced, a write to
    /// this range changes no metadata of the file, so its sync is faster.
    ///
    /// # Errors
    /// As [`write_at`](Self::write_at).
    fn allocate(&self, from: u64, to: u64) -> io::Result<()> {
        let zeros = self.zeros();
        let unit = zeros.len() as u64;
        let mut at = from;
        while at < to {
            let len = (to - at).min(unit - at % unit);
            self.write_at(&zeros[..len as usize], at)?;
            at += len;
        }
        Ok(())
    }

    /// A buffer of zeros, as long as one write of zeros should be.
    fn zeros(&self) -> &'static [u8] {
        static ZEROS: [u8; 4 << 10] = [0; 4 << 10];
        &ZEROS
    }
}
