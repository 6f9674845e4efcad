//! Reads the whole log on disk, which reaches back to the older snapshot: to list its entries, and
//! to find the state before one of them. Nothing is changed, and no lock is taken.

use std::convert::Infallible;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::raft::{Entry, EntryId, Index};

use super::Abridger;
use super::disk::{DataDir, Disk};
use super::error::StorageError;
use super::log::outline::Outline;
use super::log::replay::{self, Replay};
use super::log::segment::{self, Extent};
use super::repair::in_place;
use super::snapshot::{self, SnapshotInfo, SnapshotOwner, SnapshotReader};
use super::voter::identity;
use super::voter::owner::{DirOwner, Identity};

/// The writes of a running node can look like damage.
const ATTEMPTS: usize = 3;

/// The log of a data directory as it was when it was opened. It holds no entries in memory.
pub(crate) struct LogReader {
    dir: DataDir,
    owner: DirOwner,
    identity: Identity,
    outline: Outline,
    segments: Vec<Extent>,
}

/// A state in the past: a snapshot, if any, and the entries after it.
pub(super) type Past = (Option<SnapshotInfo>, Vec<Entry>);

impl LogReader {
    /// Verifies the log. Fails if it is damaged.
    pub fn open(disk: Arc<dyn Disk>) -> Result<Self, StorageError> {
        Self::of(DataDir::new(disk))
    }

    pub(super) fn of(dir: DataDir) -> Result<Self, StorageError> {
        in_place::check_complete(&dir, &dir.list()?)?;
        let (owner, identity) = identity::read_any(&dir)?;
        let read = || replay::read(&dir, &owner, Abridger::after(0), Index::MAX);
        let (log, _) = (1..ATTEMPTS).fold(read(), |found, _| found.or_else(|_| read()))?;
        Ok(Self { segments: log.extents.into(), outline: log.outline, dir, owner, identity })
    }

    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    pub fn last(&self) -> EntryId {
        self.outline.last()
    }

    /// Visits the entries in order, with one segment in memory. Replaced entries are left out.
    pub fn for_each(
        &self,
        visit: impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        self.for_each_after(self.outline.base().index, visit)
    }

    fn for_each_after(
        &self,
        index: Index,
        mut visit: impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let mut visited = index.max(self.outline.base().index);
        let mut bytes = Vec::new();
        for &Extent { number, .. } in self.segments.iter().filter(|extent| extent.highest > index) {
            let file = self.dir.open(&segment::name(number))?;
            file.read_all(&mut bytes)?;
            let header = replay::read_header(&file, &bytes, number, &self.owner)?;

            let mut part = Replay::starting_with(&header);
            let decoded = part.records(number, &bytes, header.marks);
            // A later segment may replace entries of this one. The outline of the whole log tells
            // by their terms which entries still count.
            for entry in &part.entries {
                if entry.id.index > visited && self.outline.agrees(entry.id) {
                    visited = entry.id.index;
                    if visit(entry).is_break() {
                        return Ok(());
                    }
                }
            }
            // Damage is reported last, because the caller may need only the entries before it.
            decoded.map_err(replay::damaged_in(&file))?;
        }
        Ok(())
    }

    /// The last entries of the snapshots that the log continues, newest first.
    /// [`EntryId::ZERO`] stands for the empty state.
    fn bases(&self) -> Result<Vec<EntryId>, StorageError> {
        let mut bases = snapshot::newest_first(&self.dir)?;
        bases.push(EntryId::ZERO);
        bases.retain(|base| self.outline.agrees(*base));
        Ok(bases)
    }

    /// The oldest readable snapshot that the log continues; `None` if the log is complete.
    pub fn oldest_snapshot(&self) -> Option<SnapshotReader> {
        let owner = SnapshotOwner::from(&self.identity);
        let bases = self.bases().ok()?.into_iter().rev();
        let mut bases = bases.take_while(|base| base.index > 0);
        bases.find_map(|base| snapshot::open(&self.dir, &owner, base).ok())
    }

    /// The lowest index before which the state can be rebuilt, if there is one.
    pub fn earliest_stop(&self) -> Result<Option<Index>, StorageError> {
        let mut bases = self.bases()?.into_iter().rev();
        let base = bases.find(|base| self.verified(*base).is_ok());
        // A data directory needs at least one entry.
        Ok(base.map(|base| base.index.max(1) + 1))
    }

    fn verified(&self, base: EntryId) -> Result<Option<SnapshotInfo>, StorageError> {
        let owner = SnapshotOwner::from(&self.identity);
        let info = (base.index > 0).then(|| snapshot::verify(&self.dir, &owner, base));
        info.transpose()
    }

    /// The newest valid snapshot that ends before `index`, and the entries between the two,
    /// abridged after `log_memory` bytes.
    pub(super) fn before(&self, index: Index, log_memory: usize) -> Result<Past, StorageError> {
        for base in self.bases()? {
            // A data directory needs at least one entry, so there is no state before entry 1. If a
            // snapshot is damaged, an older one and more of the log give the same state.
            if base.index.max(1) < index
                && let Ok(snapshot) = self.verified(base)
            {
                let mut entries = Vec::new();
                let mut abridger = Abridger::after(log_memory);
                let mut count = 0;
                self.for_each_after(base.index, |entry| {
                    if entry.id.index >= index {
                        return ControlFlow::Break(());
                    }
                    abridger.push(&mut entries, entry.clone());
                    count += 1;
                    ControlFlow::Continue(())
                })?;
                // `entries` is abridged, so only the count shows that no entry is missing.
                if base.index + count + 1 == index {
                    return Ok((snapshot, entries));
                }
            }
        }

        let earliest = self.earliest_stop()?;
        let earliest = earliest.map_or(String::new(), |earliest| {
            format!(": the earliest point is before entry {earliest}")
        });
        Err(StorageError::Unusable {
            path: self.dir.path().to_path_buf(),
            problem: format!("it does not have the state before entry {index}{earliest}"),
            advice: "Another node's directory or a backup may reach further back. Nothing was \
                     changed",
        })
    }
}

/// Moves a state back to just before the entry `index`. It is unchanged after an error.
pub(super) fn rewind(
    dir: &DataDir,
    snapshot: &mut Option<SnapshotInfo>,
    entries: &mut Vec<Entry>,
    index: Index,
    log_memory: usize,
) -> Result<(), StorageError> {
    let base = snapshot.as_ref().map_or(0, |info| info.meta.last.index);
    let last = entries.last().map_or(base, |entry| entry.id.index);
    // A mistyped index must not apply the entry that it was meant to leave out.
    if index > last + 1 {
        return Err(StorageError::Unusable {
            path: dir.path().to_path_buf(),
            problem: format!("its log ends with entry {last}, so it has no entry {index}"),
            advice: "Choose a log index that kvnode inspect --entries lists, not a revision. \
                     Nothing was changed",
        });
    }

    // If the snapshot already includes the entry `index`, an older snapshot is needed.
    if base.max(1) < index {
        let mut earlier = Vec::new();
        let mut abridger = Abridger::after(log_memory);
        let Ok(()) = visit_all(dir, snapshot.as_ref(), entries, |entry| {
            if entry.id.index < index {
                abridger.push(&mut earlier, entry.clone());
            }
            Ok::<(), Infallible>(())
        })?;
        *entries = earlier;
    } else {
        (*snapshot, *entries) = LogReader::of(dir.clone())?.before(index, log_memory)?;
    }
    Ok(())
}

/// Visits each entry of the abridged log after `snapshot`, and reads those from disk that it lacks.
/// Damage elsewhere in the log does not matter. The inner error is the first one of `visit`.
pub(super) fn visit_all<E>(
    dir: &DataDir,
    snapshot: Option<&SnapshotInfo>,
    abridged: &[Entry],
    mut visit: impl FnMut(&Entry) -> Result<(), E>,
) -> Result<Result<(), E>, StorageError> {
    let Some((first, last)) = abridged.first().zip(abridged.last()) else {
        return Ok(Ok(()));
    };

    let mut next = first.id.index;
    // If there are as many entries as indexes, nothing was left out, so the disk is not needed.
    if next + abridged.len() as Index > last.id.index {
        return Ok(abridged.iter().try_for_each(visit));
    }

    let (owner, identity) = identity::read_any(dir)?;
    let base = snapshot.map_or(EntryId::ZERO, |info| info.meta.last);
    let log = replay::salvage(dir, &owner, base, 0)?;

    let mut result = Ok(());
    if let Some(log) = log.filter(|log| log.outline.agrees(last.id)) {
        let reader = LogReader {
            dir: dir.clone(),
            owner,
            identity,
            outline: log.outline,
            segments: log.extents.into(),
        };
        reader.for_each_after(next - 1, |entry| {
            if entry.id.index != next {
                return ControlFlow::Break(());
            }
            result = visit(entry);
            next += 1;
            if result.is_err() || next > last.id.index {
                return ControlFlow::Break(());
            }
            ControlFlow::Continue(())
        })?;
    }

    if result.is_err() || next > last.id.index {
        return Ok(result);
    }
    Err(StorageError::Unusable {
        path: dir.path().to_path_buf(),
        problem: format!("its log has changed while entry {next} was read"),
        advice: "Try again, or use kvcli backup while the node runs",
    })
}
