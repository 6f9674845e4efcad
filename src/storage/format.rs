//! The on-disk format version, and its upgrade.
//!
//! A directory that version 0.1.0 has made is in format 2. It stays so, and that version can open
//! it again, as long as nothing is written in it that format 2 cannot hold. So an upgrade can be
//! rolled back until the cluster uses a new feature, the first being membership in the log.
//!
//! - Each block is written in the format that the directory has ([`Folder::seal`]).
//! - Before anything is written that only the newer format can hold, the directory is upgraded: its
//!   file `identity` is replaced, in one step and durably, by one of the newer format
//!   ([`Folder::upgrade`]). Version 0.1.0 reads that file first, and refuses the directory.
//!
//! So at any moment, and after any crash, either all files are of format 2, or the `identity` is of
//! a newer one. The other files of an upgraded directory stay as they are until they are replaced.
//!
//! Only votes lose information in format 2, which stores the candidate's id without its directory.
//! Only the cluster's founders get votes while their directories are not in the log, and of each of
//! them no two directories are ever admitted (see `voter/peers.rs`): so the id is sufficient.

use super::block::{self, Body, FORMAT, OLDEST};
use super::disk::Folder;
use super::error::StorageError;
use super::voter::identity;

impl Folder {
    /// Records the format found on disk.
    pub(in crate::storage) fn set_format(&self, format: u32) {
        *self.format.lock() = format;
    }

    /// Whether version 0.1.0 can open the directory.
    pub(in crate::storage) fn is_older(&self) -> bool {
        *self.format.lock() < FORMAT
    }

    /// Encodes a block, first upgrading the directory if its format cannot hold the value.
    pub(in crate::storage) fn seal<T: Body>(
        &self,
        magic: &[u8; 8],
        value: &T,
    ) -> Result<Vec<u8>, StorageError> {
        if self.is_older() {
            if let Some(body) = value.older() {
                return Ok(block::with_body(magic, OLDEST, &body));
            }
            self.upgrade()?;
        }
        Ok(block::seal(magic, value))
    }

    /// Durably upgrades the directory to the current format.
    pub(in crate::storage) fn upgrade(&self) -> Result<(), StorageError> {
        let mut format = self.format.lock();
        if *format == FORMAT {
            return Ok(());
        }

        let mut bytes = Vec::new();
        self.open(identity::NAME)?.read_all(&mut bytes)?;
        // The body is the same in both formats.
        let upgraded = block::with_format(bytes, FORMAT);
        self.create(identity::NAME, |file| file.write(&upgraded, 0))?;
        *format = FORMAT;

        log::info!(
            "the data directory was upgraded to format {FORMAT}: version 0.1.0 can no longer open \
             it"
        );
        Ok(())
    }
}
