//! The file `applying`: which entry the node was applying if it dies.
//!
//! It exists while a node runs, so finding it at a start means that the last run did not stop
//! cleanly. It is one line of six numbers, the fields of [`ApplyMark`], padded with spaces and
//! overwritten in place. It is never synced: the kernel keeps what a dying process has written.
//! After a power failure it may be stale, so it only informs the operator and decides nothing.

use std::sync::Arc;

use crate::raft::EntryId;

use super::disk::{DataDir, Disk, NamedFile};
use super::error::StorageError;

pub(super) const NAME: &str = "applying";

/// Six numbers of 20 digits fit.
const LINE: usize = 127;

/// The contents of the file. [`EntryId::ZERO`] stands for no entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct ApplyMark {
    /// The entry that is being applied.
    pub applying: EntryId,
    /// The entry during which an earlier run ended, until it has been applied.
    pub suspect: EntryId,
    /// How many runs have ended during `suspect`.
    pub deaths: u64,
    /// Whether this run has yet to apply the log that it found after an unclean stop.
    pub is_replaying: bool,
}

impl ApplyMark {
    pub const NONE: Self =
        Self { applying: EntryId::ZERO, suspect: EntryId::ZERO, deaths: 0, is_replaying: false };

    /// The mark in a data directory as the next start sees it, with the entry that was being
    /// applied as the suspect. `None` after a clean stop.
    #[cfg(feature = "cli")]
    pub fn left_in(disk: Arc<dyn Disk>) -> Option<Self> {
        Self::read(&DataDir::new(disk))
    }

    fn read(dir: &DataDir) -> Option<Self> {
        let bytes = dir.read_if_present(NAME).ok()??;
        let mut mark = Self::parse(&bytes).unwrap_or(Self::NONE);
        if mark.applying != EntryId::ZERO {
            let earlier = u64::from(mark.applying == mark.suspect) * mark.deaths;
            mark.suspect = mark.applying;
            mark.deaths = earlier.saturating_add(1);
            mark.applying = EntryId::ZERO;
        }
        Some(mark)
    }

    fn parse(bytes: &[u8]) -> Option<Self> {
        let mut words = str::from_utf8(bytes).ok()?.split_whitespace();
        let mut next = || words.next()?.parse::<u64>().ok();
        let mut id = || {
            let (index, term) = (next()?, next()?);
            Some(EntryId { term, index })
        };
        Some(Self { applying: id()?, suspect: id()?, deaths: next()?, is_replaying: next()? != 0 })
    }

    fn line(&self) -> String {
        let numbers = format!(
            "{} {} {} {} {} {}",
            self.applying.index,
            self.applying.term,
            self.suspect.index,
            self.suspect.term,
            self.deaths,
            u8::from(self.is_replaying)
        );
        format!("{numbers:LINE$}\n")
    }
}

/// The file of a running node.
pub(crate) struct ApplyMarker {
    dir: DataDir,
    file: NamedFile,
}

impl ApplyMarker {
    /// Opens or creates the file. Also returns what the last run has left in it, with the entry
    /// that it was applying as the suspect; `None` if it stopped cleanly.
    pub fn open(disk: Arc<dyn Disk>) -> Result<(Self, Option<ApplyMark>), StorageError> {
        let dir = DataDir::new(disk);
        let last_run = ApplyMark::read(&dir);
        let file = match last_run {
            Some(_) => dir.open(NAME)?,
            None => dir.create_unfinished(NAME)?,
        };
        Ok((Self { dir, file }, last_run))
    }

    pub fn write(&self, mark: &ApplyMark) -> Result<(), StorageError> {
        self.file.write(mark.line().as_bytes(), 0)
    }

    /// Records a clean stop.
    pub fn remove(self) -> Result<(), StorageError> {
        self.dir.remove(NAME)
    }
}
