//! Reads the snapshots and the log of a data directory, for the offline commands.
//!
//! No lock is taken, so a node may run meanwhile. Its writes can look like damage, and it may
//! remove a file that was just listed. So damage is trusted only if a second reading agrees.
//!
//! The commit index is not on disk. The end of the log may hold entries that were never committed;
//! no client was told that they succeeded. Leaving the end out would drop acknowledged writes.

use std::cell::RefCell;
use std::io;
use std::ops::ControlFlow;
use std::sync::Arc;

use crate::raft::{Entry, EntryId, Index, LoggedConfiguration, Payload};

use super::disk::{DataDir, Disk};
use super::error::StorageError;
use super::log::outline::Outline;
use super::log::replay::{self, Replay};
use super::log::segment::{self, Extent};
use super::repair::in_place;
use super::snapshot::{self, SnapshotInfo, SnapshotOwner, SnapshotReader};
use super::voter::owner::{DirOwner, Identity};
use super::voter::quarantine::{self, Quarantined};
use super::voter::{identity, members};
use super::{Abridger, backup, clean_stop, recovery};

/// How often a directory is read at most.
const ATTEMPTS: usize = 5;

/// All that can be read of a data directory. Its state is a snapshot and the entries after it.
pub struct StoredState {
    pub(super) dir: DataDir,
    pub(super) owner: DirOwner,
    identity: Identity,
    snapshot: Option<SnapshotInfo>,
    /// Kept open, because a running node may remove the file.
    reader: RefCell<Option<SnapshotReader>>,
    entries: Vec<Entry>,
    /// The bytes after which `entries` is abridged.
    log_memory: usize,
    /// The whole log, which reaches back to an older snapshot. Of a damaged log, the part that
    /// continues the snapshot.
    outline: Outline,
    segments: Vec<Extent>,
    /// The snapshots that this log continues, ascending. [`EntryId::ZERO`] is the empty state.
    bases: Vec<EntryId>,
    committed: Index,
    quarantined: Option<Quarantined>,
    damage: Vec<String>,
    /// Why a node would not start from this log.
    log_error: Option<StorageError>,
}

impl StoredState {
    /// Reads a data directory whose state is to be used, and keeps about `log_memory` bytes of the
    /// log in memory.
    ///
    /// # Errors
    /// [`StorageError::Unusable`] if no entry can be read; [`StorageError::WrongDirectory`] if it
    /// is quarantined as diverged; as [`inspect`](super::inspect).
    pub(crate) fn read(disk: Arc<dyn Disk>, log_memory: usize) -> Result<Self, StorageError> {
        let state = Self::open(disk, log_memory)?;
        quarantine::check_not_diverged(&state.dir)?;
        if state.last().index > 0 {
            return Ok(state);
        }

        let mut problems = vec!["it holds no valid snapshot and no usable log entry".to_string()];
        problems.extend(state.damage);
        let advice = "Use the data directory of another node";
        Err(backup::unusable(state.dir.path(), problems.join("; "), advice))
    }

    /// As [`read`](Self::read), also if the directory is empty or diverged.
    pub(crate) fn open(disk: Arc<dyn Disk>, log_memory: usize) -> Result<Self, StorageError> {
        let dir = DataDir::new(disk);
        let mut found = Self::read_once(&dir, log_memory);
        let mut last_damage = Vec::new();
        for _ in 1..ATTEMPTS {
            match &found {
                Ok(state) if state.damage.is_empty() || state.damage == last_damage => break,
                Ok(state) => last_damage.clone_from(&state.damage),
                // A running node may have replaced the snapshot since it was listed.
                Err(StorageError::NoSnapshot { .. }) => {}
                Err(_) => break,
            }
            found = Self::read_once(&dir, log_memory);
        }
        found
    }

    fn read_once(dir: &DataDir, log_memory: usize) -> Result<Self, StorageError> {
        in_place::check_complete(dir, &dir.list()?)?;
        let (owner, identity) = identity::read_any(dir)?;
        let mut snapshots = recovery::find(dir, &SnapshotOwner::from(&identity))?;
        let mut state = Self {
            dir: dir.clone(),
            owner,
            identity,
            snapshot: snapshots.newest.clone(),
            reader: RefCell::default(),
            entries: Vec::new(),
            log_memory,
            outline: Outline::default(),
            segments: Vec::new(),
            bases: Vec::new(),
            committed: 0,
            quarantined: quarantine::read(dir)?,
            damage: snapshots.problems().collect(),
            log_error: None,
        };
        let base = state.base();
        state.reader = state.open_snapshot(base.index)?.into();

        let abridger = Abridger::after(log_memory);
        let (log, error) = match replay::read(dir, &state.owner, abridger, base.index) {
            Ok((mut log, _)) => {
                // Fitting the log to the snapshot changes the outline, but older stop points need
                // all of it.
                let whole = log.outline.clone();
                let error = snapshots.fit(dir, &mut log).err();
                log.outline = whole;
                (Some(log), error)
            }
            Err(error) => (replay::salvage(dir, &state.owner, base, log_memory)?, Some(error)),
        };
        match error {
            // The file is probably intact, so a partial backup would lose writes needlessly.
            Some(error) if is_denied(&error) => return Err(error),
            Some(error) => {
                state.damage.push(error.damage().unwrap_or_else(|| error.to_string()));
                state.log_error = Some(error);
            }
            None => {}
        }
        if let Some(log) = log {
            state.entries = if log.outline.agrees(base) { log.entries } else { Vec::new() };
            (state.outline, state.segments) = (log.outline, log.extents.into());
        }

        let older = snapshot::newest_first(dir)?.into_iter().chain([EntryId::ZERO]).rev();
        state.bases =
            older.filter(|last| last.index < base.index && state.outline.agrees(*last)).collect();
        state.bases.push(base);
        state.committed = state.proven_commit();
        Ok(state)
    }

    fn proven_commit(&self) -> Index {
        // The address book holds only committed configurations.
        let book = members::members(&self.dir, &self.owner).ok();
        let log_has = |id: EntryId| id.index <= self.last().index && self.outline.agrees(id);
        let recorded = self.base().index.max(clean_stop::committed(&self.dir, log_has));
        let Some(known) = self.members().filter(|logged| Some(logged) == book.as_ref()) else {
            return recorded;
        };

        let members = &known.configuration;
        let own = Some(self.owner.dir);
        if !members.is_joint() && members.voters().all(|voter| voter.dir == own) {
            // The only voter's disk is a majority.
            return self.last().index;
        }
        known.index.max(recorded)
    }

    /// Fails, once, if the log is damaged or does not reach back to a valid snapshot.
    pub(crate) fn check_log(&mut self) -> Result<(), StorageError> {
        self.log_error.take().map_or(Ok(()), Err)
    }

    /// Leaves the entry `index` and all later ones out of the state. An error changes nothing.
    pub(crate) fn stop_before(&mut self, index: Index) -> Result<(), StorageError> {
        let last = self.last().index;
        // A mistyped index must not apply the entry that it was meant to leave out.
        if index > last + 1 {
            let problem = format!("its log ends with entry {last}, so it has no entry {index}");
            let advice = "Choose a log index that kvnode inspect --entries lists, not a revision. \
                          Nothing was changed";
            return Err(backup::unusable(self.dir.path(), problem, advice));
        }

        // A data directory needs at least one entry, so there is no state before entry 1.
        let stop_of = |base: &EntryId| base.index.max(1) + 1;
        let mut earlier = self.bases.iter().rev().filter(|base| stop_of(base) <= index);
        let newest_intact = earlier.find_map(|base| Some((base, self.verified(base)?)));
        if let Some((base, snapshot)) = newest_intact {
            let mut entries = Vec::new();
            let mut abridger = Abridger::after(self.log_memory);
            self.for_each(base.index, |entry| {
                if entry.id.index >= index {
                    return ControlFlow::Break(());
                }
                abridger.push(&mut entries, entry.clone());
                ControlFlow::Continue(())
            })?;
            if entries.last().map_or(base.index, |entry| entry.id.index) + 1 == index {
                (self.snapshot, self.entries) = (snapshot, entries);
                return Ok(());
            }
        }

        let mut problem = format!("it does not have the state before entry {index}");
        if let Some(base) = self.bases.iter().find(|base| self.verified(base).is_some()) {
            problem += &format!(": the earliest point is before entry {}", stop_of(base));
        }
        let advice = "Another node's directory or a backup may reach further back. Nothing was \
                      changed";
        Err(backup::unusable(self.dir.path(), problem, advice))
    }

    /// `None` if the snapshot is damaged; `Some(None)` for the empty state.
    fn verified(&self, base: &EntryId) -> Option<Option<SnapshotInfo>> {
        if *base == self.base() {
            return Some(self.snapshot.clone());
        }
        let owner = SnapshotOwner::from(&self.identity);
        (base.index > 0).then(|| snapshot::verify(&self.dir, &owner, *base)).transpose().ok()
    }

    /// The last indexes of the snapshots that the log continues, ascending; 0 is the empty state.
    pub(crate) fn bases(&self) -> impl Iterator<Item = Index> {
        self.bases.iter().map(|base| base.index)
    }

    /// Opens the snapshot of one of the [`bases`](Self::bases); `None` for the empty state.
    ///
    /// # Errors
    /// As [`Snapshots::open`](crate::storage::Snapshots::open).
    pub fn open_snapshot(&self, index: Index) -> Result<Option<SnapshotReader>, StorageError> {
        let open =
            self.reader.borrow_mut().take_if(|reader| reader.info().meta.last.index == index);
        if open.is_some() || index == 0 {
            return Ok(open);
        }
        let base = self.bases.iter().find(|base| base.index == index).copied();
        let owner = SnapshotOwner::from(&self.identity);
        snapshot::open(&self.dir, &owner, base.unwrap_or(self.base())).map(Some)
    }

    /// Visits the entries after the index `after` in order, with one segment in memory. Replaced
    /// entries are left out.
    ///
    /// # Errors
    /// If a running node has removed some meanwhile, or a segment cannot be read.
    pub fn for_each(
        &self,
        after: Index,
        mut visit: impl FnMut(&Entry) -> ControlFlow<()>,
    ) -> Result<(), StorageError> {
        let mut next = after.max(self.outline.base().index) + 1;
        let mut take = |entries: &[Entry], next: &mut Index| {
            // A later segment may replace entries of an earlier one. The outline of the whole log
            // tells by their terms which entries still count.
            entries.iter().filter(|entry| self.outline.agrees(entry.id)).try_for_each(|entry| {
                if entry.id.index != *next {
                    return ControlFlow::Continue(());
                }
                *next += 1;
                visit(entry)
            })
        };

        // The entries in memory spare reading the segments, unless some of them were left out.
        let is_whole = self.base().index + self.entries.len() as Index == self.last().index;
        if is_whole && take(&self.entries, &mut next).is_break() {
            return Ok(());
        }
        let mut bytes = Vec::new();
        for &Extent { number, highest, .. } in &self.segments {
            if highest < next || next > self.log_end() {
                continue;
            }
            let file = self.dir.open(&segment::name(number))?;
            file.read_all(&mut bytes)?;
            let header = replay::read_header(&file, &bytes, number, &self.owner)?;
            let mut part = Replay::starting_with(&header);
            // Damage matters only if it hides an entry, which shows below.
            let _ = part.records(number, &bytes, header.marks);
            if take(&part.entries, &mut next).is_break() {
                return Ok(());
            }
        }

        if next > self.log_end() {
            return Ok(());
        }
        let problem = format!("its log has changed while entry {next} was read");
        let advice = "Try again, or use kvcli backup while the node runs";
        Err(backup::unusable(self.dir.path(), problem, advice))
    }

    /// The last index that [`for_each`](Self::for_each) visits.
    pub(crate) fn log_end(&self) -> Index {
        self.outline.last().index
    }

    /// The cluster, node and state machine that the directory belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The snapshot from which the state begins.
    pub fn snapshot(&self) -> Option<&SnapshotInfo> {
        self.snapshot.as_ref()
    }

    /// The last entry of that snapshot.
    pub fn base(&self) -> EntryId {
        self.snapshot.as_ref().map_or(EntryId::ZERO, |info| info.meta.last)
    }

    /// The state's entries after the snapshot, abridged.
    #[cfg(any(test, feature = "unstable"))]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// The last entry of the state.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base(), |entry| entry.id)
    }

    /// The cluster time of that entry.
    pub(super) fn time_ms(&self) -> u64 {
        let time_ms = self.entries.last().map(|entry| entry.time_ms);
        time_ms.or(self.snapshot.as_ref().map(|info| info.meta.time_ms)).unwrap_or(0)
    }

    /// The last configuration of the state; `None` if no directories were ever logged.
    pub fn members(&self) -> Option<LoggedConfiguration> {
        let logged = self.entries.iter().rev().find_map(|entry| {
            let Payload::Configuration(configuration) = &entry.payload else {
                return None;
            };
            let configuration = (**configuration).clone();
            Some(LoggedConfiguration { index: entry.id.index, configuration })
        });
        logged.or_else(|| self.snapshot.as_ref().map(|info| info.meta.configuration.clone()))
    }

    /// The index up to which the directory proves that the state's entries are committed.
    pub fn committed(&self) -> Index {
        self.committed.min(self.last().index)
    }

    #[cfg(feature = "cli")]
    pub(crate) fn wall_clock(&self) -> super::WallClock {
        super::WallClock::read(self.dir.disk())
    }

    /// One message for each damage. If there is any, acknowledged writes may be missing.
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// Why the directory is quarantined, if it is. It may then lack acknowledged writes.
    pub fn quarantined(&self) -> Option<&Quarantined> {
        self.quarantined.as_ref()
    }
}

fn is_denied(error: &StorageError) -> bool {
    let denied = io::ErrorKind::PermissionDenied;
    matches!(error, StorageError::Io { source, .. } if source.kind() == denied)
}
