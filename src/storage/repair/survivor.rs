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
use std::path::{Path, PathBuf};
use std::sync::Arc;

use crate::raft::{
    Configuration, DirectoryId, Entry, EntryId, HardState, LoggedConfiguration, Member, MemberRole,
    Payload, SnapshotMeta, Term, Write,
};
use crate::storage::disk::{DataDir, Disk};
use crate::storage::error::{StorageError, at};
use crate::storage::log::replay;
use crate::storage::recovery::{self, Fit};
use crate::storage::snapshot::{self, SnapshotInfo, SnapshotOwner, SnapshotReader};
use crate::storage::voter::identity;
use crate::storage::voter::origin::{self, Origin, OriginWriter};
use crate::storage::voter::owner::Identity;
use crate::storage::voter::quarantine::{self, Quarantined};
use crate::storage::voter::vote;
use crate::storage::{Abridger, Options, Storage, address_setting, clean_stop, stored_state};

use super::in_place;
use super::replacing::{Place, Purpose};

/// The bytes of entries after which a copied log begins a new record.
const RECORD_BYTES: usize = 1 << 20;

/// A surviving node's data directory, locked while this value lives.
pub struct Survivor {
    place: Place,
    disk: Arc<dyn Disk>,
    identity: Identity,
    options: Options,
    /// `None` if the vote file is damaged. Earlier votes do not bind the new cluster.
    term: Option<Term>,
    snapshot: Option<SnapshotInfo>,
    entries: Vec<Entry>,
    /// The bytes after which `entries` is abridged.
    log_memory: usize,
    last: EntryId,
    origin: Option<Origin>,
    quarantined: Option<Quarantined>,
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
        Self::find_abridged(path, usize::MAX)
    }

    /// As [`find`](Self::find), with about `log_memory` bytes of the log in memory.
    pub(crate) fn find_abridged(path: &Path, log_memory: usize) -> Result<Self, StorageError> {
        Self::inspect_at(Place::of(path)?, Options::default(), log_memory)
    }

    /// As [`find`](Self::find), for the directory of this name in `parent`. The new directory gets
    /// a log with these options.
    ///
    /// # Errors
    /// As [`find`](Self::find).
    #[cfg(feature = "unstable")]
    pub fn find_in(
        parent: Arc<dyn crate::storage::Parent>,
        name: &str,
        options: Options,
    ) -> Result<Self, StorageError> {
        let name = name.to_string();
        Self::inspect_at(Place { parent, name }, options, usize::MAX)
    }

    fn inspect_at(place: Place, options: Options, log_memory: usize) -> Result<Self, StorageError> {
        let disk = place.parent.look(&place.name)?;
        let dir = DataDir::new(disk.clone());
        in_place::check_complete(&dir, &dir.list()?)?;
        let (owner, identity) = identity::read_any(&dir)?;
        let quarantined = quarantine::check_not_diverged(&dir)?;

        let origin = match origin::read(&dir, &owner) {
            // The new directory gets an origin of its own.
            Err(StorageError::Damaged { .. }) => None,
            found => found?,
        };
        let term = match vote::read(&dir, &owner) {
            Ok(found) => Some(found.state().term),
            Err(StorageError::Damaged { .. }) => None,
            Err(error) => return Err(error),
        };

        let mut snapshots = recovery::find(&dir, &SnapshotOwner::from(&identity))?;
        let base = snapshots.last();
        let (mut replay, _) = replay::read(&dir, &owner, Abridger::after(log_memory), base.index)?;
        let (last, entries) = match snapshots.fit(&dir, &mut replay)? {
            Fit::Continues => (replay.outline.last(), replay.entries),
            Fit::Reset => (base, Vec::new()),
        };
        if last.index == 0 {
            return Err(StorageError::Unusable {
                path: place.path(),
                problem: "its log is empty, so there is nothing to recover".into(),
                advice: "Choose the directory of another node",
            });
        }

        Ok(Self {
            place,
            disk,
            identity,
            options,
            term,
            snapshot: snapshots.newest,
            entries,
            log_memory,
            last,
            origin,
            quarantined,
        })
    }

    /// Leaves out the entry `index` and all later ones. The directory is not changed.
    pub(crate) fn stop_before(&mut self, index: u64) -> Result<(), StorageError> {
        let dir = DataDir::new(self.disk.clone());
        crate::storage::log_reader::rewind(
            &dir,
            &mut self.snapshot,
            &mut self.entries,
            index,
            self.log_memory,
        )?;

        // The new cluster's terms must stay above those of the entries that are left out.
        self.term = self.term.max(Some(self.last.term));
        let base = self.snapshot.as_ref().map(|info| info.meta.last);
        let last = self.entries.last().map(|entry| entry.id).or(base);
        self.last = last.expect("a state has at least one entry");
        Ok(())
    }

    /// The cluster, node and state machine that the directory belongs to.
    pub fn identity(&self) -> &Identity {
        &self.identity
    }

    /// The newest snapshot, up to which all is known to be committed.
    #[cfg(feature = "unstable")]
    pub fn snapshot(&self) -> Option<&SnapshotInfo> {
        self.snapshot.as_ref()
    }

    /// The entries of the log after the snapshot.
    #[cfg(feature = "unstable")]
    pub fn entries(&self) -> &[Entry] {
        &self.entries
    }

    /// Visits all entries after the snapshot, even if [`entries`](Self::entries) is abridged.
    pub(crate) fn visit_entries<E>(
        &self,
        visit: impl FnMut(&Entry) -> Result<(), E>,
    ) -> Result<Result<(), E>, StorageError> {
        let dir = DataDir::new(self.disk.clone());
        crate::storage::log_reader::visit_all(&dir, self.snapshot.as_ref(), &self.entries, visit)
    }

    /// The last entry of the log, or of the snapshot if there is none after it.
    pub fn last(&self) -> EntryId {
        self.last
    }

    /// The last configuration in the log or in the snapshot; `None` if no directories were ever
    /// logged.
    pub fn members(&self) -> Option<LoggedConfiguration> {
        stored_state::last_members(self.snapshot.as_ref(), &self.entries)
    }

    /// The index up to which the log is known to be committed. Call before choosing a stop point.
    pub(crate) fn committed(&self) -> u64 {
        let stopped = clean_stop::committed(&DataDir::new(self.disk.clone()), self.last);
        self.snapshot.as_ref().map_or(0, |info| info.meta.last.index).max(stopped)
    }

    /// Whether a node could start on the directory and vote.
    pub(crate) fn can_vote(&self) -> bool {
        let dir = DataDir::new(self.disk.clone());
        self.term.is_some()
            && self.quarantined.is_none()
            && clean_stop::check(&dir, self.last, self.last).is_ok()
    }

    /// Whether a recovery has made this directory, and another with these options would only
    /// discard later writes.
    pub(crate) fn is_recovered(&self, address: &str, stop: Option<u64>) -> bool {
        let Some(LoggedConfiguration { configuration, .. }) = self.members() else {
            return false;
        };
        let is_own = |voter: &Member| voter.id == self.identity.node && voter.address == address;
        let is_same_point = |stop| self.origin.is_some_and(|origin| origin.index + 1 == stop);
        configuration.is_made_anew()
            && !configuration.is_joint()
            && configuration.voters().all(is_own)
            && self.can_vote()
            && stop.is_none_or(is_same_point)
    }

    /// Why the directory is quarantined, if it is. It may then lack acknowledged writes.
    pub fn quarantined(&self) -> Option<&Quarantined> {
        self.quarantined.as_ref()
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
                    let other = other.place.path();
                    return Err(StorageError::WrongDirectory {
                        dir: one.place.path(),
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
        let best = candidates.max_by_key(|(_, survivor)| (survivor.last.term, survivor.last.index));
        let (position, _) = best.expect("there is a survivor");
        Ok(position)
    }

    /// What shows that the two are of different clusters.
    fn difference(&self, other: &Self) -> Option<&'static str> {
        if self.identity.cluster != other.identity.cluster {
            return Some("the cluster names differ");
        }
        if self.identity.machine != other.identity.machine {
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

    /// Opens the snapshot to read its state.
    ///
    /// # Errors
    /// As [`Snapshots::open`](crate::storage::Snapshots::open).
    pub fn open_snapshot(&self) -> Result<Option<SnapshotReader>, StorageError> {
        let owner = SnapshotOwner::from(&self.identity);
        let dir = DataDir::new(self.disk.clone());
        let last = self.snapshot.as_ref().map(|info| info.meta.last);
        last.map(|last| snapshot::open(&dir, &owner, last)).transpose()
    }

    /// Makes the directory of a cluster that consists of this node alone, reached at `address`, and
    /// puts it in the place of the directory, which stays as `NAME.before-recover`; see
    /// [`replacing`](super::replacing) for the steps. `write_state` writes the state of the machine
    /// as of [`last`](Self::last). A directory that cannot be renamed keeps its old files in
    /// `NAME/before-recover`.
    ///
    /// # Errors
    /// [`StorageError::Io`]; then the directory is as it was, or a repetition finishes the work.
    pub fn recover(
        &self,
        address: &str,
        write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<Recovery, StorageError> {
        let made =
            self.place.replace(Purpose::Recovering, |new| self.fill(new, address, write_state));
        let (aside, dir_id) = made?;
        Ok(Recovery { aside, dir: dir_id })
    }

    /// Fills the new directory; all of it is durable when this returns.
    fn fill(
        &self,
        new: Arc<dyn Disk>,
        address: &str,
        write_state: impl FnOnce(&mut dyn io::Write) -> io::Result<()>,
    ) -> Result<DirectoryId, StorageError> {
        let path = new.dir().to_path_buf();
        let (storage, configuration) = self.found(new, address, self.last.index)?;
        let dir_id = storage.own_dir();

        // The whole state and the new configuration go into a snapshot, and the log stays empty.
        // The node's first start resets the log after that snapshot.
        let writer = storage.snapshots().create(SnapshotMeta {
            last: self.last,
            time_ms: self.time_ms(),
            configuration,
        })?;
        let mut writer = OriginWriter::new(writer, self.last);

        let written = write_state(&mut writer).and_then(|()| writer.flush());
        written.map_err(|error| match error.downcast() {
            Ok(error) => error,
            Err(error) => at(&path, "write the state to")(error),
        })?;

        let writer = writer.finish(&storage.dir, &storage.owner)?;
        writer.finish()?;
        Ok(dir_id)
    }

    /// The cluster time of the last entry.
    fn time_ms(&self) -> u64 {
        let time_ms = self.entries.last().map(|entry| entry.time_ms);
        let snapshot_time_ms = self.snapshot.as_ref().map(|info| info.meta.time_ms);
        time_ms.or(snapshot_time_ms).unwrap_or(0)
    }

    /// Lets the recovered node tell a changed address setting, which it records, from an unchanged
    /// one, which must not replace the address of the recovery.
    fn copy_address_setting(&self, new: &Arc<dyn Disk>) -> Result<(), StorageError> {
        // A directory that has not saved its setting most likely ran at its recorded address.
        if address_setting::read(self.disk.clone(), address_setting::NAME).is_none()
            && let Some(members) = self.members()
            && let Some(own) = members.configuration.contact(self.identity.node)
        {
            address_setting::write(new.clone(), address_setting::NAME, &own.address)?;
        }
        address_setting::copy(&self.disk, new)
    }

    /// Creates the files of a cluster whose only member is this node, from the entry `index` on.
    fn found(
        &self,
        new: Arc<dyn Disk>,
        address: &str,
        index: u64,
    ) -> Result<(Storage, LoggedConfiguration), StorageError> {
        let lineage = Configuration::lineage_made_anew(new.unique_id());
        let (mut storage, _) = Storage::open(new.clone(), &self.identity, self.options.clone())?;
        self.copy_address_setting(&new)?;
        let dir_id = storage.own_dir();
        storage.peers()?.found_no_more()?;

        let member = Member {
            id: self.identity.node,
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
                term: self.last.term.max(self.term.unwrap_or(0)),
                vote: None,
            }),
            entries: Vec::new(),
            restart: None,
        })?;
        Ok((storage, configuration))
    }
}

impl Survivor {
    /// As [`recover`](Self::recover), but leaves the execution of the log to the node. Returns
    /// where the old files are, and the id of the new directory.
    pub(crate) fn recover_unexecuted(
        &self,
        address: &str,
    ) -> Result<(PathBuf, DirectoryId), StorageError> {
        self.place.replace(Purpose::Recovering, |new| {
            let path = new.dir().to_path_buf();
            let base = self.snapshot.as_ref().map(|info| info.meta.last);
            let (mut storage, members) =
                self.found(new, address, base.map_or(1, |last| last.index))?;

            if let Some(mut reader) = self.open_snapshot()? {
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
            restart: self.snapshot.as_ref().map(|info| info.meta.last),
        };
        storage.write(&write)?;
        write.restart = None;

        let mut bytes = 0;
        self.visit_entries(|entry| {
            let is_first = entry.id.index == members.index;
            let payload = match &entry.payload {
                Payload::Command(_) if is_first => {
                    return Err(StorageError::Unusable {
                        path: self.place.path(),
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
        })??;

        // A client of the old cluster notices the new lineage only in a member list with a higher
        // index than its own, so the log ends with the members again.
        let id = EntryId { index: self.last.index + 1, ..self.last };
        write.entries.push(Entry {
            id,
            time_ms: self.time_ms(),
            payload: Payload::Configuration(Box::new(members.configuration.clone())),
        });
        storage.write(&write).map(|()| id)
    }
}
