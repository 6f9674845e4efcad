//! The file `stopped`: how far the log was committed when the node stopped cleanly.
//!
//! It is one [block] with the magic `rkvstop\n`, whose body is a [`CleanStop`]. The next start
//! removes the file durably before it serves anything, so a file never outlives a later run.

use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::block::{self, Body};
use super::disk::{Disk, Folder};
use super::error::StorageError;
use crate::raft::{EntryId, Index};

pub(super) const NAME: &str = "stopped";

const MAGIC: &[u8; 8] = b"rkvstop\n";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CleanStop {
    /// The node has served no state after this index.
    pub commit: Index,
    /// The end of the log. The record does not hold for a log that ends elsewhere: its last write
    /// was lost, or an older release has run since.
    pub last: EntryId,
}

impl Body for CleanStop {}

impl CleanStop {
    #[cfg(feature = "cli")]
    pub fn write(&self, disk: Arc<dyn Disk>) -> Result<(), StorageError> {
        let folder = Folder::new(disk);
        let block = block::seal(MAGIC, self);
        folder.create(NAME, |file| file.write(&block, 0)).map(drop)
    }

    /// Reads and removes the file. A damaged one counts as missing.
    pub fn take(disk: Arc<dyn Disk>) -> Result<Option<Self>, StorageError> {
        let folder = Folder::new(disk);
        let Some(bytes) = folder.read_if_present(NAME)? else {
            return Ok(None);
        };
        folder.remove(NAME)?;
        folder.sync()?;
        Ok(block::unseal(MAGIC, &bytes).ok())
    }
}
