//! Reads the newest snapshot of a data directory and the log after it, for a backup.
//!
//! No lock is taken, so a node may run meanwhile. Its writes can look like damage, and it may
//! remove a file that was just listed. So damage is trusted only if a second reading agrees.
//!
//! The commit index is not on disk. The end of the log may hold entries that were never committed;
//! no client was told that they succeeded. Leaving the end out would drop acknowledged writes.

use std::io;
use std::path::Path;
use std::sync::Arc;

use crate::raft::{
    Configuration, Entry, EntryId, Index, LoggedConfiguration, Payload, SnapshotMeta,
};

use super::disk::{DataDir, Disk, Owner};
use super::error::StorageError;
use super::log::replay;
use super::repair::in_place;
use super::snapshot::{self, SnapshotInfo, SnapshotOwner, SnapshotReader};
use super::voter::identity;
use super::voter::members;
use super::voter::owner::{DirOwner, Identity};
use super::voter::quarantine::{self, Quarantined};
use super::{Abridger, backup, recovery};

/// How often a directory is read at most.
const ATTEMPTS: usize = 5;

/// All that can be read of the state in a data directory.
pub struct StoredState {
    dir: DataDir,
    owner: DirOwner,
    identity: Identity,
    snapshot: Option<SnapshotInfo>,
    /// Kept open, because a running node may remove the file.
    reader: Option<SnapshotReader>,
    entries: Vec<Entry>,
    /// The bytes after which `entries` is abridged.
    log_memory: usize,
    quarantined: Option<Quarantined>,
    damage: Vec<String>,
}

impl StoredState {
    /// Reads a data directory. Nothing is changed.
    ///
    /// # Errors
    /// [`StorageError::Unusable`] if no entry can be read; [`StorageError::WrongDirectory`] if it
    /// is quarantined as diverged; as [`inspect`](super::inspect).
    #[cfg(test)]
    pub fn read(disk: Arc<dyn Disk>) -> Result<Self, StorageError> {
        Self::read_abridged(disk, usize::MAX)
    }

    /// As [`read`](Self::read), with about `log_memory` bytes of the log in memory.
    pub(crate) fn read_abridged(
        disk: Arc<dyn Disk>,
        log_memory: usize,
    ) -> Result<Self, StorageError> {
        let dir = DataDir::new(disk);
        let mut found = Self::read_once(&dir, log_memory);
        // A running node's writes can look like damage, so damage counts only if two readings in a
        // row agree. The node may also remove a snapshot just before it is opened here.
        let mut earlier = Vec::new();
        for _ in 1..ATTEMPTS {
            match &found {
                Ok(state) if state.damage.is_empty() || state.damage == earlier => break,
                Ok(state) => earlier.clone_from(&state.damage),
                Err(StorageError::NoSnapshot { .. }) => {}
                Err(_) => break,
            }
            found = Self::read_once(&dir, log_memory);
        }

        let state = found?;
        if state.last().index > 0 {
            return Ok(state);
        }

        let mut problems = vec!["it holds no valid snapshot and no usable log entry".to_string()];
        problems.extend(state.damage);
        Err(StorageError::Unusable {
            path: dir.path().to_path_buf(),
            problem: problems.join("; "),
            advice: "Use the data directory of another node",
        })
    }

    fn read_once(dir: &DataDir, log_memory: usize) -> Result<Self, StorageError> {
        in_place::check_complete(dir, &dir.list()?)?;
        let (owner, identity) = identity::read_any(dir)?;
        let quarantined = quarantine::check_not_diverged(dir)?;

        let snapshot_owner = SnapshotOwner::from(&identity);
        let mut snapshots = recovery::find(dir, &snapshot_owner)?;
        let base = snapshots.last();
        let reader = (base.index > 0).then(|| snapshot::open(dir, &snapshot_owner, base));
        let reader = reader.transpose()?;

        let mut damage: Vec<String> = snapshots.problems().collect();
        let log = replay::read(dir, &owner, Abridger::after(log_memory), base.index);
        let log = log.and_then(|(mut log, _)| snapshots.fit(dir, &mut log).map(|_| log.entries));
        let entries = match log {
            Ok(entries) => entries,
            // The file is probably intact, so a partial backup would lose writes needlessly.
            Err(error) if is_denied(&error) => return Err(error),
            Err(error) => {
                damage.push(error.damage().unwrap_or_else(|| error.to_string()));
                let salvaged = replay::salvage(dir, &owner, base, log_memory)?;
                salvaged.map_or(Vec::new(), |log| log.entries)
            }
        };

        Ok(Self {
            dir: dir.clone(),
            owner,
            identity,
            snapshot: snapshots.newest,
            reader,
            entries,
            log_memory,
            quarantined,
            damage,
        })
    }

    /// Leaves out the entry `index` and all later ones. Call it before taking the snapshot.
    pub(crate) fn stop_before(&mut self, index: Index) -> Result<(), StorageError> {
        let newest = self.base();
        super::log_reader::rewind(
            &self.dir,
            &mut self.snapshot,
            &mut self.entries,
            index,
            self.log_memory,
        )?;

        let base = self.base();
        let owner = SnapshotOwner::from(&self.identity);
        if base != newest {
            let reader = (base.index > 0).then(|| snapshot::open(&self.dir, &owner, base));
            self.reader = reader.transpose()?;
        }
        Ok(())
    }

    /// The cluster, node and state machine that the directory belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The state of the newest valid snapshot; `None` if there is none, or it was taken before.
    pub fn take_snapshot(&mut self) -> Option<SnapshotReader> {
        self.reader.take()
    }

    #[cfg(feature = "cli")]
    pub(crate) fn has_snapshot(&self) -> bool {
        self.reader.is_some()
    }

    /// The log entries after the snapshot.
    #[cfg(test)]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Whether a command follows the snapshot.
    #[cfg(feature = "cli")]
    pub(crate) fn has_commands(&self) -> Result<bool, StorageError> {
        let visited = self.visit_entries(|entry| match entry.payload {
            Payload::Command(_) => Err(()),
            _ => Ok(()),
        });
        Ok(visited?.is_err())
    }

    /// Visits all entries after the snapshot, even if [`entries`](Self::entries) is abridged.
    pub(crate) fn visit_entries<E>(
        &self,
        visit: impl FnMut(&Entry) -> Result<(), E>,
    ) -> Result<Result<(), E>, StorageError> {
        crate::storage::log_reader::visit_all(
            &self.dir,
            self.snapshot.as_ref(),
            &self.entries,
            visit,
        )
    }

    /// The last entry of the log, or of the snapshot if none follows it.
    pub fn last(&self) -> EntryId {
        self.entries.last().map_or(self.base(), |entry| entry.id)
    }

    fn base(&self) -> EntryId {
        self.snapshot.as_ref().map_or(EntryId::ZERO, |info| info.meta.last)
    }

    /// The last configuration in the log or in the snapshot.
    pub(crate) fn members(&self) -> Option<LoggedConfiguration> {
        last_members(self.snapshot.as_ref(), &self.entries)
    }

    /// The index up to which the directory proves that entries are committed.
    pub fn committed(&self) -> Index {
        // The address book holds only committed configurations.
        let book = members::members(&self.dir, &self.owner).ok();
        let recorded = self.base().index.max(super::clean_stop::committed(&self.dir, self.last()));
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

    /// One message for each damage. If there is any, acknowledged writes may be missing.
    pub fn damage(&self) -> &[String] {
        &self.damage
    }

    /// Why the directory is quarantined, if it is. It may then lack acknowledged writes.
    pub fn quarantined(&self) -> Option<&Quarantined> {
        self.quarantined.as_ref()
    }

    /// Writes the backup `to` and verifies it. `write_state` writes the state of the machine as of
    /// [`last`](Self::last). A backup that root writes belongs to the owner of the data directory.
    ///
    /// # Errors
    /// [`StorageError::Unusable`] if `to` exists already; [`StorageError::Io`].
    pub fn back_up(
        &self,
        to: &Path,
        write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<SnapshotInfo, StorageError> {
        // A snapshot must name a voter. A restore replaces the members anyway.
        let alone = Configuration::founding([(self.identity.node, String::new())]);
        let members = last_members(self.snapshot.as_ref(), &self.entries);
        let time_ms = self.entries.last().map(|entry| entry.time_ms);
        let snapshot_time_ms = self.snapshot.as_ref().map(|info| info.meta.time_ms);
        let meta = SnapshotMeta {
            last: self.last(),
            time_ms: time_ms.or(snapshot_time_ms).unwrap_or(0),
            configuration: members.unwrap_or_else(|| LoggedConfiguration::founding(alone)),
        };

        let owner = Owner::of(self.dir.path());
        backup::write(to, owner, &self.identity, meta, write_state)
    }
}

fn is_denied(error: &StorageError) -> bool {
    let denied = io::ErrorKind::PermissionDenied;
    matches!(error, StorageError::Io { source, .. } if source.kind() == denied)
}

/// The last configuration in the entries, or else that of the snapshot before them.
pub(super) fn last_members(
    snapshot: Option<&SnapshotInfo>,
    entries: &[Entry],
) -> Option<LoggedConfiguration> {
    let logged = entries.iter().rev().find_map(|entry| {
        let Payload::Configuration(configuration) = &entry.payload else {
            return None;
        };
        Some(LoggedConfiguration {
            index: entry.id.index,
            configuration: (**configuration).clone(),
        })
    });
    logged.or_else(|| snapshot.map(|info| info.meta.configuration.clone()))
}
