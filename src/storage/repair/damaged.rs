//! Self-repair: sets a damaged data directory aside, so that its node rejoins as a new member.
//!
//! # What is kept
//!
//! Other nodes rely on this node's vote and on the entries that it acknowledged, and the damaged
//! bytes may have held either. Truncating the log at the damage is a known mistake ("Protocol-Aware
//! Recovery for Consensus-Based Storage", FAST 2018, section 2.3): the node could then elect a
//! candidate that lacks a committed entry. A lost vote cannot be reconstructed either.
//!
//! So the new directory gets a new id, under which nothing was ever voted or acknowledged. It joins
//! through a membership change, as a learner until it has caught up. That change commits without
//! the damaged directory, on a majority that has every committed entry.
//!
//! The newest intact snapshot is kept to save a transfer, if it names the cluster's lineage. It
//! holds only committed entries, so no future leader contradicts it. The node starts in the
//! snapshot's term without a vote. That is safe because it cannot vote before it is a member: vote
//! requests name the directory id, and the Raft core of an unadmitted node ignores those that name
//! none. The address book is kept too, and the node may never bootstrap a cluster.
//!
//! # What counts as damage
//!
//! Only [`StorageError::Damaged`]: durable data is missing or changed. A directory is left alone if
//! it is locked, unreadable, of a newer format, or belongs to another node, cluster or machine.

use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::raft::{Configuration, DirectoryId, HardState, LoggedConfiguration, Write};
use crate::storage::address_setting;
use crate::storage::disk::{DataDir, Disk, RealDisk};
use crate::storage::error::StorageError;
use crate::storage::layout::DAMAGED;
use crate::storage::snapshot::{self, SnapshotInfo, SnapshotOwner};
use crate::storage::voter::identity;
use crate::storage::voter::owner::{DirOwner, Identity};
use crate::storage::voter::{members, quarantine};
use crate::storage::{Abridger, Options, Storage, backup, recovery};

use super::{in_place, siblings};

/// A data directory that is damaged, locked against other processes.
pub struct DamagedDir {
    disk: Arc<dyn Disk>,
    identity: Identity,
    options: Options,
    owner: DirOwner,
    problem: StorageError,
    founders: Option<Configuration>,
}

/// What was done with a damaged directory.
#[derive(Debug)]
pub struct SetAside {
    /// Where the damaged files are now.
    pub aside: PathBuf,
    /// The id of the new directory.
    pub dir: DirectoryId,
    /// The snapshot that the new directory took over, if one was intact.
    pub snapshot: Option<SnapshotInfo>,
}

impl DamagedDir {
    /// Checks whether the data directory at this path, which must be there, is damaged. `None` if
    /// it is intact. Nothing is changed but the leftovers of an interrupted replacement.
    ///
    /// # Errors
    /// Whatever keeps a node from opening the directory and is not damage.
    pub fn find(path: &Path, identity: &Identity) -> Result<Option<Self>, StorageError> {
        let disk = Arc::new(RealDisk::open(path)?);
        siblings::remove_stale(path)?;
        Self::find_on(disk, identity, Options::default())
    }

    /// As [`find`](Self::find), on any disk. The new directory gets a log with these options.
    ///
    /// # Errors
    /// As [`find`](Self::find).
    pub fn find_on(
        disk: Arc<dyn Disk>,
        identity: &Identity,
        options: Options,
    ) -> Result<Option<Self>, StorageError> {
        let dir = DataDir::new(disk.clone());
        let Some((owner, problem)) = problem_of(&dir, identity)? else {
            return Ok(None);
        };
        Ok(Some(Self { disk, identity: identity.clone(), options, owner, problem, founders: None }))
    }

    /// Sets the initial members, through which the node rejoins if the directory names no members.
    #[must_use]
    pub fn with_founders(mut self, founders: Configuration) -> Self {
        self.founders = Some(founders).filter(|founders| !founders.is_empty());
        self
    }

    /// What is wrong with the directory.
    pub fn problem(&self) -> &StorageError {
        &self.problem
    }

    /// The id of the damaged directory.
    pub fn dir(&self) -> DirectoryId {
        self.owner.dir
    }

    /// The members that the directory's address book names.
    pub fn members(&self) -> Option<LoggedConfiguration> {
        members::members(&DataDir::new(self.disk.clone()), &self.owner).ok()
    }

    pub(crate) fn disk(&self) -> Arc<dyn Disk> {
        self.disk.clone()
    }

    /// Moves the files to the subdirectory `damaged-N`, and puts new ones in their place.
    ///
    /// The caller has made sure that the cluster will admit the new directory.
    ///
    /// # Errors
    /// [`StorageError::Io`]; then the directory is as it was, or the next start finishes the work.
    pub fn set_aside(self) -> Result<SetAside, StorageError> {
        let (aside, (dir_id, snapshot)) =
            in_place::set_aside(self.disk.clone(), DAMAGED, |new| self.renew(new))?;
        Ok(SetAside { aside, dir: dir_id, snapshot })
    }

    /// Fills the new directory; all of it is durable when this returns.
    fn renew(
        &self,
        new: Arc<dyn Disk>,
    ) -> Result<(DirectoryId, Option<SnapshotInfo>), StorageError> {
        let old = DataDir::new(self.disk.clone());
        let options = self.options.clone();
        let (mut storage, _) = Storage::open(new.clone(), &self.identity, options)?;
        storage.peers()?.found_no_more()?;
        if let Some(setting) = address_setting::read(self.disk.clone()) {
            address_setting::write(new.clone(), &setting)?;
        }

        let owner = SnapshotOwner::from(&self.identity);
        let intact = newest_intact(&old, &owner)?;
        let of_snapshot = intact.as_ref().map(|info| info.meta.configuration.clone());
        let founders = self.founders.clone().map(LoggedConfiguration::founding);
        if let Some(known) = self.members().or(of_snapshot).or(founders) {
            storage.address_book()?.begin(known)?;
        }

        // A snapshot taken before the membership was logged has no lineage. The leader could not
        // match it to this cluster, and would refuse the join.
        let is_ours = |info: &SnapshotInfo| !info.meta.configuration.configuration.is_founding();
        // The snapshots of a diverged replica may hold the wrong state under valid checksums.
        let is_trusted = quarantine::read(&old)?.is_none();
        let Some(info) = intact.filter(|info| is_trusted && is_ours(info)) else {
            return Ok((storage.own_dir(), None));
        };

        let last = info.meta.last;
        storage.write(&Write {
            id: 0,
            hard_state: Some(HardState { term: last.term, vote: None }),
            entries: Vec::new(),
            restart: None,
        })?;
        let name = snapshot::name(last);
        backup::copy_into(&old.open(&name)?, &DataDir::new(new), &name)?;
        Ok((storage.own_dir(), Some(info)))
    }
}

/// What is wrong with the directory, and whose directory it is; `None` if it is intact.
fn problem_of(
    dir: &DataDir,
    wanted: &Identity,
) -> Result<Option<(DirOwner, StorageError)>, StorageError> {
    let names = in_place::finish(dir)?;
    let owner = match identity::read(dir, &names, wanted) {
        Ok(Some(owner)) => owner,
        // An empty directory, or one whose creation was interrupted.
        Ok(None) => return Ok(None),
        Err(error @ StorageError::Damaged { .. }) => {
            // If no other file names the owner, the directory is left alone.
            return match identity::owner_elsewhere(dir, &names, wanted)? {
                Some(owner) => Ok(Some((owner, error))),
                None => Err(error),
            };
        }
        Err(error) => return Err(error),
    };

    let snapshot_owner = SnapshotOwner::from(wanted);
    match recovery::read(dir, &owner, &snapshot_owner, Abridger::after(0)) {
        Ok(_) => Ok(None),
        Err(error @ StorageError::Damaged { .. }) => Ok(Some((owner, error))),
        Err(error) => Err(error),
    }
}

/// The newest snapshot of which every byte verifies.
fn newest_intact(
    dir: &DataDir,
    owner: &SnapshotOwner,
) -> Result<Option<SnapshotInfo>, StorageError> {
    let mut candidates = snapshot::newest_first(dir)?.into_iter();
    Ok(candidates.find_map(|last| snapshot::verify(dir, owner, last).ok()))
}
