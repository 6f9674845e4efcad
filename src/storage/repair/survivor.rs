//! Disaster recovery: forces a one-node cluster from a survivor of permanent quorum loss.
//!
//! One directory cannot show what the lost nodes committed without it, so only an operator starts
//! this. The new state is the newest snapshot plus *all* later entries, committed or not. An
//! uncommitted write may thus take effect, which is consistent with its unknown outcome. The
//! operator can also stop before an entry, to get past one that is fatal or mistaken.
//!
//! The new directory has a new id, and a one-node configuration with a new lineage. Old nodes
//! address the old id and do not know the new one, and both sides refuse another lineage. So the
//! two clusters never form a quorum together.
//!
//! Terms and indexes continue. The directory records its [`Origin`](crate::storage::Origin), so
//! that the state machine starts a new history there.
//!
//! A program that lacks the state machine cannot compute the new state. It copies the snapshot and
//! the later entries instead, without their configurations, and the node executes them.

use std::io::{self, Write as _};
use std::ops::{ControlFlow, Deref};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::raft::{
    Configuration, DirectoryId, Entry, EntryId, HardState, LoggedConfiguration, Member, MemberRole,
    Payload, SnapshotMeta, Term, Write,
};
use crate::storage::disk::{DataDir, Disk, ReadOnlyDisk, RealDisk};
use crate::storage::error::{StorageError, at};
use crate::storage::layout::BEFORE_RECOVER;
use crate::storage::voter::origin::{self, Origin, OriginWriter};
use crate::storage::voter::{quarantine, vote};
use crate::storage::{Options, Storage, StoredState, address_setting, clean_stop};

use super::{in_place, siblings};

/// The bytes of entries after which a copied log begins a new record.
const RECORD_BYTES: usize = 1 << 20;

/// A surviving node's data directory, locked while this value lives.
pub struct Survivor {
    stored: StoredState,
    /// Whether the disk of `stored` is a real directory that is open only for reading.
    is_read_only: bool,
    options: Options,
    /// The highest term that the node has seen; `None` if the vote file is damaged. Earlier votes
    /// do not bind the new cluster.
    term: Option<Term>,
    origin: Option<Origin>,
}

impl Deref for Survivor {
    type Target = StoredState;

    fn deref(&self) -> &StoredState {
        &self.stored
    }
}

/// Finishes a recovery that was interrupted after its commit point. Returns whether there was one.
///
/// # Errors
/// [`StorageError::Io`].
pub fn finish_recovery(path: &Path) -> Result<bool, StorageError> {
    if !path.exists() {
        return siblings::finish_recovery(path);
    }
    let locked = match ReadOnlyDisk::locked(path.into()) {
        // A node runs on it, so nothing is left to finish.
        Err(StorageError::Locked { .. }) => return Ok(false),
        disk => DataDir::new(Arc::new(disk?)),
    };

    let is_recovering = in_place::is_recovering(&locked)?;
    if is_recovering {
        in_place::finish(&DataDir::new(Arc::new(RealDisk::reopen(path.into())?)))?;
    }
    Ok(is_recovering)
}

/// The result of a recovery.
#[derive(Debug)]
pub struct Recovery {
    /// Where the old files are now.
    pub aside: PathBuf,
    /// The id of the new directory.
    pub dir: DirectoryId,
}

impl Survivor {
    /// Reads the data directory at this path. Nothing is changed.
    ///
    /// # Errors
    /// [`StorageError::Locked`] if a node runs on it; [`StorageError::Damaged`] if a part of its
    /// log is; [`StorageError::Unusable`] if it holds no entry; [`StorageError::WrongDirectory`] if
    /// it is quarantined as diverged; as for a node's start.
    pub fn find(path: &Path) -> Result<Self, StorageError> {
        let disk = Arc::new(ReadOnlyDisk::locked(path.into())?);
        Ok(Self { is_read_only: true, ..Self::find_on(disk, Options::default(), 0)? })
    }

    /// As [`find`](Self::find), on any disk, with about `log_memory` bytes of the log in memory.
    /// The new directory gets a log with these options.
    ///
    /// # Errors
    /// As [`find`](Self::find).
    pub fn find_on(
        disk: Arc<dyn Disk>,
        options: Options,
        log_memory: usize,
    ) -> Result<Self, StorageError> {
        let mut stored = StoredState::open(disk, log_memory)?;
        quarantine::check_not_diverged(&stored.dir)?;
        stored.check_log()?;

        let origin = match origin::read(&stored.dir, &stored.owner) {
            // The new directory gets an origin of its own.
            Err(StorageError::Damaged { .. }) => None,
            found => found?,
        };
        let term = match vote::read(&stored.dir, &stored.owner) {
            Ok(found) => Some(found.state().term),
            Err(StorageError::Damaged { .. }) => None,
            Err(error) => return Err(error),
        };
        if stored.last().index == 0 {
            return Err(StorageError::Unusable {
                path: stored.dir.path().into(),
                problem: "its log is empty, so there is nothing to recover".into(),
                advice: "Choose the directory of another node",
            });
        }
        Ok(Self { stored, is_read_only: false, options, term, origin })
    }

    /// Leaves out the entry `index` and all later ones. The directory is not changed.
    pub(crate) fn stop_before(&mut self, index: u64) -> Result<(), StorageError> {
        // The new cluster's terms must stay above those of the entries that are left out.
        let term = self.term.max(Some(self.last().term));
        self.stored.stop_before(index)?;
        self.term = term;
        Ok(())
    }

    /// Whether a node could start on the directory and vote.
    pub(crate) fn can_vote(&self) -> bool {
        self.term.is_some()
            && self.quarantined().is_none()
            && clean_stop::check(&self.dir, self.last(), self.last()).is_ok()
    }

    /// Whether a recovery has made this directory, and another with these options would only
    /// discard later writes.
    pub(crate) fn is_recovered(&self, address: &str, stop: Option<u64>) -> bool {
        let Some(LoggedConfiguration { configuration, .. }) = self.members() else {
            return false;
        };
        let is_own = |voter: &Member| voter.id == self.identity().node && voter.address == address;
        let is_same_point = |stop| self.origin.is_some_and(|origin| origin.index + 1 == stop);
        configuration.is_made_anew()
            && !configuration.is_joint()
            && configuration.voters().all(is_own)
            && self.can_vote()
            && stop.is_none_or(is_same_point)
    }

    /// The position of the survivor to recover from: the one whose last entry has the highest term,
    /// then the highest index; of equals, the first. As in an election, that log has every
    /// committed entry that any of the others has. A longer log may be a deposed leader's.
    ///
    /// # Errors
    /// [`StorageError::WrongDirectory`] if two of them are not of one cluster, so that their terms
    /// cannot be compared.
    ///
    /// # Panics
    /// If there is no survivor.
    pub fn choose(survivors: &[Self]) -> Result<usize, StorageError> {
        for (at, one) in survivors.iter().enumerate() {
            for other in &survivors[..at] {
                if let Some(what) = one.difference(other) {
                    let other = other.dir.path();
                    return Err(StorageError::WrongDirectory {
                        dir: one.dir.path().into(),
                        problem: format!(
                            "it is not of the same cluster as {}: {what}",
                            other.display()
                        ),
                        advice: "Name only directories of the cluster that is to be recovered",
                    });
                }
            }
        }

        // Reversed, because `max_by_key` returns the last of equal elements.
        let candidates = survivors.iter().enumerate().rev();
        let best =
            candidates.max_by_key(|(_, survivor)| (survivor.last().term, survivor.last().index));
        let (position, _) = best.expect("there is a survivor");
        Ok(position)
    }

    /// What shows that the two are of different clusters.
    fn difference(&self, other: &Self) -> Option<&'static str> {
        if self.identity().cluster != other.identity().cluster {
            return Some("the cluster names differ");
        }
        if self.identity().machine != other.identity().machine {
            return Some("the state machines or their limits differ");
        }

        let logged = |survivor: &Self| {
            let members = survivor.members().map(|members| members.configuration);
            members.filter(|members| !members.is_founding())
        };
        let is_same = match (logged(self), logged(other)) {
            (Some(one), Some(two)) => one.lineage() == two.lineage(),
            (Some(one), None) | (None, Some(one)) if one.is_made_anew() => false,
            // A founder has no lineage until the members are in its log.
            _ => self.origin == other.origin,
        };
        (!is_same).then_some("they were founded, restored or recovered separately")
    }

    /// Moves the files to the subdirectory `before-recover`, and puts those of a cluster in their
    /// place that consists of this node alone, reached at `address`. `write_state` writes the state
    /// of the machine as of the last entry.
    ///
    /// # Errors
    /// [`StorageError::Io`]; then the directory is as it was, or a repetition finishes the work.
    pub fn recover(
        &self,
        address: &str,
        write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<Recovery, StorageError> {
        self.replace(|new| self.fill(new, address, write_state))
    }

    fn replace(
        &self,
        fill: impl FnOnce(Arc<dyn Disk>) -> Result<DirectoryId, StorageError>,
    ) -> Result<Recovery, StorageError> {
        let mut disk = self.dir.disk();
        if self.is_read_only {
            siblings::remove_stale(disk.dir())?;
            disk = Arc::new(RealDisk::reopen(disk.dir().into())?);
        }
        let (aside, dir) = in_place::set_aside(disk, BEFORE_RECOVER, fill)?;
        Ok(Recovery { aside, dir })
    }

    /// Fills the new directory; all of it is durable when this returns.
    fn fill(
        &self,
        new: Arc<dyn Disk>,
        address: &str,
        write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<DirectoryId, StorageError> {
        let path = new.dir().to_path_buf();
        let (storage, configuration) = self.found(new, address, self.last().index)?;
        let dir_id = storage.own_dir();

        // The whole state and the new configuration go into a snapshot, and the log stays empty.
        // The node's first start resets the log after that snapshot.
        let writer = storage.snapshots().create(SnapshotMeta {
            last: self.last(),
            time_ms: self.time_ms(),
            configuration,
        })?;
        let mut writer = OriginWriter::new(writer, self.last());

        let written = write_state(&mut writer).and_then(|()| writer.flush());
        written.map_err(|error| match error.downcast() {
            Ok(error) => error,
            Err(error) => at(&path, "write the state to")(error),
        })?;

        let writer = writer.finish(&storage.dir, &storage.owner)?;
        writer.finish()?;
        Ok(dir_id)
    }

    /// Lets the recovered node tell a changed address setting, which it records, from an unchanged
    /// one, which must not replace the address of the recovery.
    fn copy_address_setting(&self, new: &Arc<dyn Disk>) -> Result<(), StorageError> {
        // A directory that has not saved its setting most likely ran at its recorded address.
        let recorded = || {
            let members = self.members()?;
            let address = members.configuration.contact(self.identity().node)?.address.clone();
            Some(address_setting::Saved { address, list: String::new() })
        };
        let setting = address_setting::read(self.dir.disk()).or_else(recorded);
        setting.map_or(Ok(()), |setting| address_setting::write(new.clone(), &setting))
    }

    /// Creates the files of a cluster whose only member is this node, from the entry `index` on.
    fn found(
        &self,
        new: Arc<dyn Disk>,
        address: &str,
        index: u64,
    ) -> Result<(Storage, LoggedConfiguration), StorageError> {
        let lineage = Configuration::lineage_made_anew(new.unique_id());
        let (mut storage, _) = Storage::open(new.clone(), self.identity(), self.options.clone())?;
        self.copy_address_setting(&new)?;
        let dir_id = storage.own_dir();
        storage.peers()?.found_no_more()?;

        let member = Member {
            id: self.identity().node,
            dir: Some(dir_id),
            address: address.into(),
            role: MemberRole::Voter,
        };
        let configuration = LoggedConfiguration {
            index,
            configuration: Configuration::of(lineage, vec![member], Vec::new()),
        };
        storage.address_book()?.write(&configuration)?;

        // The first election then starts a term above all that this node has seen.
        storage.write(&Write {
            id: 0,
            hard_state: Some(HardState {
                term: self.last().term.max(self.term.unwrap_or(0)),
                vote: None,
            }),
            entries: Vec::new(),
            restart: None,
        })?;
        Ok((storage, configuration))
    }
}

impl Survivor {
    /// As [`recover`](Self::recover), but leaves the execution of the log to the node.
    pub(crate) fn recover_unexecuted(&self, address: &str) -> Result<Recovery, StorageError> {
        self.replace(|new| {
            let path = new.dir().to_path_buf();
            let base = self.base().index;
            let (mut storage, members) = self.found(new, address, base.max(1))?;

            if let Some(mut reader) = self.open_snapshot(base)? {
                let mut writer = storage.snapshots().create(SnapshotMeta {
                    configuration: members.clone(),
                    ..reader.info().meta.clone()
                })?;
                io::copy(&mut reader, &mut writer)
                    .map_err(|error| error.downcast().unwrap_or_else(at(&path, "write to")))?;
                writer.finish()?;
            }

            let last = self.copy_log(&mut storage, &members)?;
            // No other founder shares this origin, so the lineage can stand for the state.
            let mut origin = OriginWriter::new(io::sink(), last);
            let lineage = members.configuration.lineage().to_le_bytes();
            origin.write_all(&lineage).map_err(at(&path, "write to"))?;
            origin.finish(&storage.dir, &storage.owner)?;
            Ok(storage.own_dir())
        })
    }

    /// Copies the entries after the snapshot. Their indexes and times stay, because commands
    /// depend on them. Without a snapshot, `members` replaces the first leader's no-op. Returns the
    /// last entry of the new log.
    fn copy_log(
        &self,
        storage: &mut Storage,
        members: &LoggedConfiguration,
    ) -> Result<EntryId, StorageError> {
        let mut write = Write {
            id: 0,
            hard_state: None,
            entries: Vec::new(),
            restart: self.snapshot().map(|info| info.meta.last),
        };
        storage.write(&write)?;
        write.restart = None;

        let mut bytes = 0;
        let mut copy = |entry: &Entry| {
            let is_first = entry.id.index == members.index;
            let payload = match &entry.payload {
                Payload::Command(_) if is_first => {
                    return Err(StorageError::Unusable {
                        path: self.dir.path().into(),
                        problem: "its log begins with a command".into(),
                        advice: "Call raftkv::node::offline::recover in the program that wrote it",
                    });
                }
                Payload::Command(command) => {
                    bytes += command.len();
                    Payload::Command(command.clone())
                }
                _ if is_first => Payload::Configuration(Box::new(members.configuration.clone())),
                // An old configuration would bring the lost members back.
                Payload::Configuration(_) | Payload::Empty => Payload::Empty,
            };

            write.entries.push(Entry { payload, ..*entry });
            bytes += size_of::<Entry>();
            if bytes >= RECORD_BYTES {
                storage.write(&write)?;
                write.entries.clear();
                bytes = 0;
            }
            Ok(())
        };
        let mut copied = Ok(());
        self.for_each(self.base().index, |entry| {
            if entry.id.index > self.last().index || copied.is_err() {
                return ControlFlow::Break(());
            }
            copied = copy(entry);
            ControlFlow::Continue(())
        })?;
        copied?;

        // A client of the old cluster notices the new lineage only in a member list with a higher
        // index than its own, so the log ends with the members again.
        let id = EntryId { index: self.last().index + 1, ..self.last() };
        write.entries.push(Entry {
            id,
            time_ms: self.time_ms(),
            payload: Payload::Configuration(Box::new(members.configuration.clone())),
        });
        storage.write(&write).map(|()| id)
    }
}
