//! Reads and verifies a data directory without changing it, for `kvnode inspect`.

use std::ops::RangeInclusive;
use std::sync::Arc;

use bytes::Bytes;

use crate::raft::{Entry, EntryId, HardState, Index, Payload};

use super::block::BLOCK;
use super::disk::{DataDir, Disk, is_unfinished};
use super::error::StorageError;
use super::log::Abridger;
use super::log::replay::{self, Replay};
use super::log::segment;
use super::recovery;
use super::repair::in_place;
use super::snapshot::{self, SnapshotInfo};
use super::voter::identity;
use super::voter::origin::{self, Origin};
use super::voter::owner::{DirOwner, Identity};
use super::voter::peers::Peers;
use super::voter::quarantine::{self, Quarantined};
use super::voter::vote;

/// What a data directory contains, and what is damaged in it.
#[derive(Clone, Debug)]
pub struct Inspection {
    /// The cluster, node and state machine that the directory belongs to.
    pub identity: Identity,
    /// The random id of the directory, by which other nodes recognise it.
    pub dir: u128,
    /// The node's term and vote; `None` if the vote file cannot be read.
    pub hard_state: Option<HardState>,
    /// The segments of the log, in order.
    pub segments: Vec<InspectedSegment>,
    /// The snapshots, valid or damaged, oldest first.
    pub snapshots: Vec<InspectedSnapshot>,
    /// From which state a node would start: the last entry of the snapshot that it would use, and
    /// the last entry of the log that continues this snapshot. `None` if the files do not allow a
    /// start.
    pub start: Option<(EntryId, EntryId)>,
    /// The commands that a node would replay at a start but that its state machine cannot execute.
    /// If there is any, the node does not start.
    pub inadmissible: Vec<InspectedCommand>,
    /// The names of files that the node does not use: unfinished ones, and snapshots set aside as
    /// damaged.
    pub unused: Vec<String>,
    /// What the next start would repair, one message for each repair. A crash can be the cause of
    /// each, so none is counted as damage.
    pub notes: Vec<String>,
    /// One message for each damage that was found in the directory.
    pub damage: Vec<String>,
}

/// A segment, which is one file of the log.
#[derive(Clone, Debug)]
pub struct InspectedSegment {
    /// The name of the segment's file.
    pub name: String,
    /// The length of the file in bytes, including the free space after the last record.
    pub bytes: u64,
    /// How many bytes of the segment's file are records.
    pub record_bytes: u64,
    /// How many records the segment has. Each record is one write of the Raft core, with one or
    /// more entries.
    pub records: u64,
    /// The lowest and the highest index of an entry in this segment; `None` if there are no
    /// entries. Entries may replace others in earlier segments, and may be replaced by later
    /// records.
    pub entries: Option<RangeInclusive<Index>>,
}

/// A command in the log that the state machine cannot execute.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InspectedCommand {
    /// The log entry that holds the command.
    pub id: EntryId,
    /// The encoded command, as the state machine would get it.
    pub bytes: Bytes,
    /// Why the state machine cannot execute the command, as a message.
    pub reason: String,
}

/// A snapshot's file in a data directory.
#[derive(Clone, Debug)]
pub struct InspectedSnapshot {
    /// The name of the snapshot's file.
    pub name: String,
    /// Which entries the snapshot covers, its length and its age; `None` if the snapshot is
    /// damaged.
    pub info: Option<SnapshotInfo>,
}

/// Reads the data directory of any node and verifies all of its checksums.
///
/// A node may run on the directory meanwhile. Then the end of the log may look torn or damaged, and
/// files may appear or vanish.
///
/// # Errors
/// If the directory or its file `identity` cannot be read: [`StorageError::Io`],
/// [`StorageError::WrongDirectory`], [`StorageError::Damaged`]. All other damage is reported in the
/// [`Inspection`].
#[cfg(any(test, feature = "unstable"))]
pub fn inspect(disk: Arc<dyn Disk>) -> Result<Inspection, StorageError> {
    inspect_with(disk, |_| Box::new(|_| Ok(())))
}

/// Decides whether the state machine can execute an encoded command; the error says why not.
pub type CommandValidator = Box<dyn Fn(&[u8]) -> Result<(), String>>;

/// Like [`inspect`], but also checks the commands that a start would replay. `validator` gets the
/// identity of the state machine ([`Identity::machine`]) and returns the function that checks its
/// commands.
///
/// # Errors
/// As [`inspect`].
pub fn inspect_with(
    disk: Arc<dyn Disk>,
    validator: impl Fn(&str) -> CommandValidator,
) -> Result<Inspection, StorageError> {
    let dir = DataDir::new(disk);
    let mut names = dir.list()?;
    names.sort();
    in_place::check_complete(&dir, &names)?;
    let (owner, identity) = identity::read_any(&dir)?;

    let mut inspection = Inspection {
        identity,
        hard_state: None,
        segments: Vec::new(),
        snapshots: Vec::new(),
        start: None,
        inadmissible: Vec::new(),
        unused: Vec::new(),
        dir: owner.dir,
        notes: Vec::new(),
        damage: Vec::new(),
    };

    inspection.vote(&dir, &owner);
    inspection.note_damage(Peers::open(&dir, &owner));

    let last = names.iter().filter_map(|name| segment::number(name)).max();
    for name in &names {
        if let Some(number) = segment::number(name) {
            let read = inspection.segment(&dir, &owner, number, Some(number) == last);
            inspection.note_damage(read);
        } else if let Some(last) = snapshot::last_of(name) {
            inspection.snapshot(&dir, name, last);
        } else if is_unfinished(name)
            || in_place::is_leftover(name)
            || name.ends_with(snapshot::SET_ASIDE)
        {
            inspection.unused.push(name.clone());
        }
    }

    let origin = inspection.note_damage(origin::read(&dir, &owner));
    let allowed = inspection.note_damage(quarantine::check(&dir));

    let check = validator(&inspection.identity.machine);
    // Keep the commands that the validator refuses, and drop most others to bound the memory.
    let abridger = Abridger::after(0).keeping(move |command| check(command).is_err());
    let start = inspection.start(&dir, &owner, abridger);
    if let Some((start, log)) = inspection.note_damage(start).flatten() {
        let validator = validator(&inspection.identity.machine);
        let refused = log.iter().filter_map(|entry| refused(entry, &validator));
        inspection.inadmissible = refused.collect();
        inspection.start = origin.and(allowed).and(Some(start));
    }
    Ok(inspection)
}

/// The cluster, node and state machine that a data directory belongs to.
///
/// # Errors
/// As [`inspect`].
pub fn identity_of(disk: Arc<dyn Disk>) -> Result<Identity, StorageError> {
    let (_, identity) = identity::read_any(&DataDir::new(disk))?;
    Ok(identity)
}

/// The state that a restore or a recovery started a data directory with; `None` if it started
/// empty.
///
/// # Errors
/// As [`inspect`], also for the file `origin`.
pub fn origin_of(disk: Arc<dyn Disk>) -> Result<Option<Origin>, StorageError> {
    let dir = DataDir::new(disk);
    let (owner, _) = identity::read_any(&dir)?;
    origin::read(&dir, &owner)
}

/// Why a data directory is quarantined; `None` if it is not.
///
/// # Errors
/// [`StorageError::Io`].
pub fn quarantine_of(disk: Arc<dyn Disk>) -> Result<Option<Quarantined>, StorageError> {
    quarantine::read(&DataDir::new(disk))
}

impl Inspection {
    fn note_damage<T>(&mut self, result: Result<T, StorageError>) -> Option<T> {
        match result {
            Ok(value) => Some(value),
            Err(error) => {
                let message = error.to_string();
                if !self.damage.contains(&message) {
                    self.damage.push(message);
                }
                None
            }
        }
    }

    fn vote(&mut self, dir: &DataDir, owner: &DirOwner) {
        let found = vote::read(dir, owner);
        if let Some(found) = self.note_damage(found) {
            self.hard_state = Some(found.state());
            self.damage.extend(found.bad);
        }
    }

    /// Reads one segment without comparing it with the others, so that damage in one segment does
    /// not hide damage in the next.
    fn segment(
        &mut self,
        dir: &DataDir,
        owner: &DirOwner,
        number: u64,
        is_last: bool,
    ) -> Result<(), StorageError> {
        let name = segment::name(number);
        let file = dir.open(&name)?;
        let mut bytes = Vec::new();
        file.read_all(&mut bytes)?;
        let header = replay::read_header(&file, &bytes, number, owner)?;

        let mut replay = Replay::starting_with(&header);
        let read = replay.records(number, &bytes, header.marks);
        let extent = replay.extents.pop_back();
        let (highest, record_bytes) =
            extent.map_or((0, 0), |extent| (extent.highest, extent.record_bytes));

        // The segment is listed before any error is returned, so that the report shows how much of
        // a damaged segment is valid.
        let first = replay.outline.base().index + 1;
        self.segments.push(InspectedSegment {
            name,
            bytes: bytes.len() as u64,
            record_bytes,
            records: replay.sequence - header.first_sequence,
            entries: (first <= highest).then_some(first..=highest),
        });
        read.map_err(replay::damaged_in(&file))?;

        let end = BLOCK + record_bytes as usize;
        let torn = segment::torn_bytes(&bytes, end, header.marks, replay.sequence)
            .map_err(replay::damaged_in(&file))?;
        // A crash can tear only the last segment. In an earlier one, `start` reports the damage.
        if torn > 0 && is_last {
            let path = file.path().display();
            self.notes.push(format!(
                "{path} ends at offset {end} with {torn} bytes of a write that was not finished"
            ));
        }
        Ok(())
    }

    fn snapshot(&mut self, dir: &DataDir, name: &str, last: EntryId) {
        let owner = snapshot::SnapshotOwner::from(&self.identity);
        let verified = snapshot::verify(dir, &owner, last);
        let info = self.note_damage(verified);
        self.snapshots.push(InspectedSnapshot { name: name.into(), info });
    }

    /// Checks whether all files fit together, as a start of the node does. Returns the log that the
    /// node would start with; `None` if the node's term and vote are unreadable.
    fn start(
        &self,
        dir: &DataDir,
        owner: &DirOwner,
        abridger: Abridger,
    ) -> Result<Option<Start>, StorageError> {
        let mut snapshots = recovery::find(dir, &snapshot::SnapshotOwner::from(&self.identity))?;
        let covered = snapshots.last().index;
        let (mut replay, _) = replay::read(dir, owner, abridger, covered)?;

        let Some(hard_state) = self.hard_state else {
            return Ok(None);
        };
        recovery::check_term(dir, hard_state, "the log", replay.outline.last())?;
        recovery::check_term(dir, hard_state, "a snapshot", snapshots.last())?;

        let fit = snapshots.fit(dir, &mut replay)?;
        let base = snapshots.last();
        Ok(Some(match fit {
            recovery::Fit::Continues => ((base, replay.outline.last()), replay.entries),
            recovery::Fit::Reset => ((base, base), Vec::new()),
        }))
    }
}

/// The state from which a node would start: the last entry of its snapshot, the last entry of the
/// log that continues the snapshot, and the entries of that log.
type Start = ((EntryId, EntryId), Vec<Entry>);

fn refused(entry: &Entry, validator: &CommandValidator) -> Option<InspectedCommand> {
    let Payload::Command(bytes) = &entry.payload else {
        return None;
    };
    Some(InspectedCommand { id: entry.id, bytes: bytes.clone(), reason: validator(bytes).err()? })
}
