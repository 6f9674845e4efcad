//! The file `stopped`: where the log ended when the node stopped cleanly.
//!
//! It is one [block] with the magic `rkvstop\n`, whose body is a [`CleanStop`]. After a crash, a
//! missing end of the log looks like a write that was never acknowledged. With this file it is
//! known to be damage.
//!
//! A running node may shorten its log, so a start removes the file durably before it writes there.
//! A file that cannot be decoded, such as one of 0.9.0, proves nothing and counts as missing.

use serde::{Deserialize, Serialize};

use super::block::{self, Body};
use super::disk::DataDir;
use super::error::StorageError;
use super::snapshot::Snapshots;
use crate::raft::{EntryId, Index};

pub(super) const NAME: &str = "stopped";

const MAGIC: &[u8; 8] = b"rkvstop\n";

const ADVICE: &str = "The node does not start with it, because it would lack entries that it has \
    acknowledged. Check the disk, and start the node again once the other nodes have a quorum: it \
    is then rebuilt from them. If there is no other node, restore a backup, or save what is left \
    with `kvnode backup DIR FILE` and give that file to `kvnode restore`";

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CleanStop {
    /// The log or a snapshot was durable up to this index.
    pub durable: Index,
    /// An entry at or after `commit`. Readers use `commit` only if the log on disk has this entry,
    /// because only then are all earlier entries the same as at the stop (Log Matching).
    pub last: EntryId,
    pub commit: Index,
    /// Whether the node served local reads, and none of them saw a state after `commit`. The next
    /// run may then serve local reads from `commit` on.
    pub is_read_floor: bool,
}

impl Body for CleanStop {}

impl CleanStop {
    pub fn write(&self, snapshots: &Snapshots) -> Result<(), StorageError> {
        let block = block::seal(MAGIC, self);
        snapshots.dir().create(NAME, |file| file.write(&block, 0)).map(drop)
    }

    /// Reads and removes the file.
    pub fn take(snapshots: &Snapshots) -> Result<Option<Self>, StorageError> {
        let stop = read(snapshots.dir())?;
        remove(snapshots.dir())?;
        Ok(stop)
    }
}

fn read(dir: &DataDir) -> Result<Option<CleanStop>, StorageError> {
    Ok(dir.read_if_present(NAME)?.and_then(|bytes| block::unseal(MAGIC, &bytes).ok()))
}

/// The commit index that a clean stop has recorded for this log; else 0.
pub(super) fn committed(dir: &DataDir, log_has: impl Fn(EntryId) -> bool) -> Index {
    read(dir).ok().flatten().filter(|stop| log_has(stop.last)).map_or(0, |stop| stop.commit)
}

pub(super) fn remove(dir: &DataDir) -> Result<(), StorageError> {
    if dir.list()?.iter().any(|name| name == NAME) {
        dir.remove(NAME)?;
        dir.sync()?;
    }
    Ok(())
}

/// Checks that the log or the snapshot, which end with these entries, reach as far as at the stop.
pub(super) fn check(dir: &DataDir, log: EntryId, snapshot: EntryId) -> Result<(), StorageError> {
    let end = log.index.max(snapshot.index);
    match read(dir)? {
        Some(CleanStop { durable, .. }) if end < durable => Err(StorageError::Damaged {
            path: dir.path().join(NAME),
            offset: 0,
            problem: format!(
                "the node stopped cleanly with a log up to entry {durable}, but the log now ends \
                 at entry {end}"
            ),
            advice: ADVICE,
        }),
        _ => Ok(()),
    }
}
