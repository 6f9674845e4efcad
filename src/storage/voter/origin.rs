//! The file `origin`: marks a data directory that a restore or a recovery created.
//!
//! Both fork the history of the old cluster. The node needs to know where, so that its state
//! machine starts a new history there, and from which state, so that it founds a cluster only with
//! nodes that have the same one.
//!
//! The file is one [block] with the magic `rkvorig\n`. Its body is the owner, as in the file
//! `identity`, then the fields of [`Origin`]. It is written once, before a node can open the
//! directory.

use std::io;

use serde::{Deserialize, Serialize};

use crate::raft::{EntryId, Index};
use crate::storage::block::{self, Body};
use crate::storage::disk::DataDir;
use crate::storage::error::{LOG_ADVICE, StorageError};

use super::owner::DirOwner;

pub(in crate::storage) const NAME: &str = "origin";

const MAGIC: &[u8; 8] = b"rkvorig\n";

/// The state that a restore or a recovery put into a new data directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Origin {
    /// The last log index of the old cluster that the state includes.
    pub index: Index,
    /// Equal in all directories that were restored from one backup. Never 0.
    pub checksum: u32,
}

impl Body for (DirOwner, Origin) {}

/// Passes a state through to `out` and computes its [`Origin`].
pub(in crate::storage) struct OriginWriter<W> {
    out: W,
    origin: Origin,
}

impl<W: io::Write> OriginWriter<W> {
    /// For the state as of the entry `last`.
    pub(in crate::storage) fn new(out: W, last: EntryId) -> Self {
        let position = [last.index.to_le_bytes(), last.term.to_le_bytes()];
        let origin =
            Origin { index: last.index, checksum: crc32c::crc32c(position.as_flattened()) };
        Self { out, origin }
    }

    /// The origin of what has been written.
    pub(in crate::storage) fn origin(&self) -> Origin {
        // In the handshake, 0 stands for a directory that started empty.
        Origin { checksum: self.origin.checksum.max(1), ..self.origin }
    }

    /// Writes the file `origin` durably, and returns `out`.
    pub(in crate::storage) fn finish(
        self,
        dir: &DataDir,
        owner: &DirOwner,
    ) -> Result<W, StorageError> {
        let block = block::seal(MAGIC, &(owner.clone(), self.origin()));
        dir.create(NAME, |file| file.write(&block, 0))?;
        Ok(self.out)
    }
}

impl<W: io::Write> io::Write for OriginWriter<W> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let written = self.out.write(bytes)?;
        self.origin.checksum = crc32c::crc32c_append(self.origin.checksum, &bytes[..written]);
        Ok(written)
    }

    fn flush(&mut self) -> io::Result<()> {
        self.out.flush()
    }
}

/// The origin of a directory; `None` if it started empty.
pub(in crate::storage) fn read(
    dir: &DataDir,
    owner: &DirOwner,
) -> Result<Option<Origin>, StorageError> {
    let Some(bytes) = dir.read_if_present(NAME)? else {
        return Ok(None);
    };
    let problem = match block::unseal::<(DirOwner, Origin)>(MAGIC, &bytes) {
        Ok((found, origin)) if found == *owner => return Ok(Some(origin)),
        Ok((found, _)) => format!("it belongs to {found}, not to {owner}"),
        Err(error) => error.to_string(),
    };
    Err(StorageError::Damaged {
        path: dir.path().join(NAME),
        offset: 0,
        problem,
        advice: LOG_ADVICE,
    })
}
