//! The past of a state machine: snapshots to start from, and the entries after them.
//!
//! A data directory, a backup directory and a running cluster are three sources of a [`History`].
//! Backups, restores, recoveries and undos all rebuild a state with [`Replay`]. [`dated`] gives each
//! entry its time, and [`time_search`] finds the entry of a time.

#[cfg(feature = "cli")]
pub mod dated;
mod rebuild;
#[cfg(feature = "cli")]
pub mod time_search;

use std::io::{Read, Seek};
use std::ops::ControlFlow;

pub use rebuild::{Replay, ReplayError};

use crate::raft::{Entry, Index, SnapshotMeta};
use crate::storage::{Identity, SnapshotReader, StorageError, StoredState};
#[cfg(feature = "cli")]
use crate::storage::{WallClock, archive::Archive};

pub type Visit<'a> = &'a mut dyn FnMut(&Entry) -> ControlFlow<()>;

pub trait State: Read + Seek {}

impl<T: Read + Seek> State for T {}

pub struct Snapshot {
    pub meta: SnapshotMeta,
    /// Verifies what it reads, and then fails with a [`StorageError`].
    pub state: Box<dyn State>,
}

impl From<SnapshotReader> for Snapshot {
    fn from(reader: SnapshotReader) -> Self {
        Self { meta: reader.info().meta.clone(), state: Box::new(reader) }
    }
}

pub trait History {
    type Error: From<StorageError>;

    fn identity(&self) -> &Identity;

    /// The last indexes of the snapshots, ascending. 0 stands for the empty state.
    fn bases(&self) -> Vec<Index>;

    /// Opens one of them; `None` for the empty state.
    fn snapshot(&self, base: Index) -> Result<Option<Snapshot>, Self::Error>;

    /// Visits the entries after the index `after` in order, and that entry first if it is at hand.
    /// There may be gaps.
    fn entries(&self, after: Index, visit: Visit<'_>) -> Result<(), Self::Error>;

    /// Dates the entries from before the cluster had a clock.
    #[cfg(feature = "cli")]
    fn wall_clock(&self) -> WallClock {
        WallClock::default()
    }
}

impl History for StoredState {
    type Error = StorageError;

    fn identity(&self) -> &Identity {
        self.identity()
    }

    fn bases(&self) -> Vec<Index> {
        self.bases().collect()
    }

    fn snapshot(&self, base: Index) -> Result<Option<Snapshot>, StorageError> {
        Ok(self.open_snapshot(base)?.map(Snapshot::from))
    }

    fn entries(&self, after: Index, visit: Visit<'_>) -> Result<(), StorageError> {
        self.for_each(after, visit)
    }

    #[cfg(feature = "cli")]
    fn wall_clock(&self) -> WallClock {
        self.wall_clock()
    }
}

/// It must have a backup.
#[cfg(feature = "cli")]
impl History for Archive {
    type Error = StorageError;

    fn identity(&self) -> &Identity {
        &self.bases()[0].identity
    }

    fn bases(&self) -> Vec<Index> {
        self.bases().iter().map(|base| base.index()).collect()
    }

    fn snapshot(&self, base: Index) -> Result<Option<Snapshot>, StorageError> {
        self.base_at(base).map(|base| base.read().map(Snapshot::from)).transpose()
    }

    fn entries(&self, after: Index, visit: Visit<'_>) -> Result<(), StorageError> {
        self.for_each(after, visit);
        Ok(())
    }
}
