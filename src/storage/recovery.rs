//! Chooses the snapshot from which a node starts, and fits the log to the snapshot.
//!
//! The node starts from the newest valid snapshot. A damaged snapshot is skipped and reported; its
//! file is renamed, so that its name ends in `.damaged`, and is never removed. A snapshot that the
//! disk refuses to read is skipped and reported, too, but keeps its name: it may be intact, and the
//! next start may be able to read it. The snapshot is chosen before the log is read, so that the
//! entries which the snapshot covers need not be kept in memory. Then one of three cases holds:
//!
//! 1. **The log continues the snapshot.** The log holds the snapshot's last entry, or its first
//!    entry is the next one. Entries that the snapshot covers stay in the log on disk, for the
//!    older snapshot.
//! 2. **The log has to be reset.** The log ends before the snapshot's last entry, or has an entry
//!    of another term at that index. A crash can be the cause in two ways. In the first, a snapshot
//!    from the leader was durable, but the record with which the log is reset after it was not. In
//!    the second, the node executed committed entries before its own disk had them and took a
//!    snapshot, and the crash came before the sync of these entries. Nothing is lost in either case
//!    when recovery resets the log: the snapshot holds all committed entries up to its last one,
//!    and a log entry that conflicts with the snapshot was never committed.
//! 3. **The log starts too late.** A part of the log, or the snapshot that replaced it, is missing,
//!    damaged or cannot be read. The node does not start. If a snapshot could not be read, the
//!    error is that of the disk, and not one that says that the node has to be replaced.
//!
//! Nor does the node start if both end below the entry that a [clean stop](super::clean_stop) has
//! recorded.
//!
//! # When an older snapshot can replace a damaged one
//!
//! An older snapshot can replace a damaged one if the log has all entries after the older one. The
//! log is cut only up to the older of the newest two snapshots. So it has these entries, unless the
//! log was reset after the newer snapshot.
//!
//! If the log was reset, this disk has no entries that continue the older snapshot. (A snapshot
//! from the leader covers entries that were never in this log.) The node must not start from the
//! older snapshot without these entries: it has acknowledged them, and some of them may be
//! committed only because of this acknowledgement. So until the node has taken the next snapshot
//! itself, damage to the newer snapshot is case 3, and the node has to be replaced.
//!
//! There is one exception: before the record with which the log is reset is durable, the older
//! snapshot and the old log can still replace a snapshot from the leader. That is safe, because the
//! acknowledgement of the leader's snapshot waits for that record, so the node has acknowledged
//! nothing of it. The entries that the snapshot covers beyond this node's log were committed by a
//! majority that did not need this node.

use crate::raft::{EntryId, HardState};

use super::Abridger;
use super::clean_stop;
use super::disk::DataDir;
use super::error::{NO_START_ADVICE, StorageError, VOTE_ADVICE};
use super::log::replay::{self, LastSegment, Replay};
use super::snapshot::{self, SnapshotInfo, SnapshotOwner};
use super::voter::origin::{self, Origin};
use super::voter::owner::DirOwner;
use super::voter::peers::Peers;
use super::voter::quarantine;
use super::voter::vote::{self, FoundVote};

/// What a data directory holds, as a start reads it.
pub(super) struct Contents {
    pub(super) vote: FoundVote,
    pub(super) snapshots: FoundSnapshots,
    pub(super) replay: Replay,
    pub(super) last: LastSegment,
    pub(super) fit: Fit,
    pub(super) origin: Option<Origin>,
}

/// Reads and verifies all that a start needs. Changes nothing.
pub(super) fn read(
    dir: &DataDir,
    owner: &DirOwner,
    snapshot_owner: &SnapshotOwner,
    abridger: Abridger,
) -> Result<Contents, StorageError> {
    quarantine::check(dir)?;
    let vote = vote::read(dir, owner)?;
    let mut snapshots = find(dir, snapshot_owner)?;
    let base = snapshots.last();
    let (mut replay, last) = replay::read(dir, owner, abridger, base.index)?;

    check_term(dir, vote.state(), "the log", replay.outline.last())?;
    check_term(dir, vote.state(), "a snapshot", base)?;
    let fit = snapshots.fit(dir, &mut replay)?;
    // Only verified here: damage must be detected before anything is changed.
    Peers::open(dir, owner)?;
    Ok(Contents { vote, snapshots, replay, last, fit, origin: origin::read(dir, owner)? })
}

/// Checks that the node's term is at least that of the last entry in the log or in a snapshot
/// (`what`). A term is durable before any entry of that term is written. So a lower term means that
/// an older vote file has replaced the right one, and the node could vote twice in a term.
pub(super) fn check_term(
    dir: &DataDir,
    state: HardState,
    what: &str,
    last: EntryId,
) -> Result<(), StorageError> {
    if last.term <= state.term {
        return Ok(());
    }
    Err(StorageError::Damaged {
        path: dir.path().join(vote::NAME),
        offset: 0,
        problem: format!(
            "it holds term {}, but {what} ends with entry {last}: a vote has been lost",
            state.term
        ),
        advice: VOTE_ADVICE,
    })
}

/// The snapshots that recovery finds in a data directory.
pub(super) struct FoundSnapshots {
    /// The newest valid snapshot, from which the node starts. Its whole file has been read and
    /// verified.
    pub(super) newest: Option<SnapshotInfo>,
    /// The snapshot before the newest valid one. Only its header and footer have been read: the
    /// node does not need this snapshot now, and reading the whole file would make the start
    /// longer.
    older: Option<SnapshotInfo>,
    /// The snapshots that are damaged or cannot be read, and cover later entries than the newest
    /// valid one; newest first.
    bad: Vec<BadSnapshot>,
    /// The error of the newest snapshot in `bad` that could not be read.
    unreadable: Option<StorageError>,
}

struct BadSnapshot {
    last: EntryId,
    problem: String,
    /// Whether the file was read and is not valid; if not, it could not be read.
    is_damaged: bool,
}

/// How the log on disk fits the snapshot from which the node starts. A log that lacks entries right
/// after the snapshot's last one is an error, and has no value here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fit {
    /// The log continues the snapshot, so the entries after the snapshot's last one are used.
    Continues,
    /// The log has to be reset after the snapshot's last entry, and none of its entries is used.
    Reset,
}

/// Looks in the directory for the newest valid snapshot, from which the node will start. Changes
/// nothing.
pub(super) fn find(dir: &DataDir, owner: &SnapshotOwner) -> Result<FoundSnapshots, StorageError> {
    let mut found = FoundSnapshots { newest: None, older: None, bad: Vec::new(), unreadable: None };
    for last in snapshot::newest_first(dir)? {
        if found.newest.is_some() {
            // The older snapshot is only a fallback, so an error in it does not prevent the start.
            let older = snapshot::open(dir, owner, last).ok();
            found.older = older.map(|reader| reader.info().clone());
            break;
        }

        match snapshot::verify(dir, owner, last) {
            Ok(info) => found.newest = Some(info),
            // A snapshot of an unknown format is not damaged, and must not be set aside.
            Err(error @ StorageError::WrongDirectory { .. }) => return Err(error),
            Err(StorageError::Damaged { offset, problem, .. }) => found.bad.push(BadSnapshot {
                last,
                problem: format!("{problem} (at offset {offset})"),
                is_damaged: true,
            }),
            Err(error) => {
                found.bad.push(BadSnapshot { last, problem: error.to_string(), is_damaged: false });
                found.unreadable.get_or_insert(error);
            }
        }
    }
    Ok(found)
}

impl FoundSnapshots {
    /// The last entry of the snapshot from which the node starts; [`EntryId::ZERO`] without a
    /// snapshot.
    pub(super) fn last(&self) -> EntryId {
        let newest = self.newest.as_ref();
        newest.map_or(EntryId::ZERO, |info| info.meta.last)
    }

    /// One message for the operator about each damaged snapshot that is skipped.
    pub(super) fn notes(&self) -> impl Iterator<Item = String> {
        let instead = match &self.newest {
            Some(info) => format!("the one of entry {}", info.meta.last),
            None => "the log from its start".into(),
        };
        self.bad.iter().map(move |bad| {
            let name = snapshot::name(bad.last);
            let fate = if bad.is_damaged {
                format!("is set aside as {name}{}", snapshot::SET_ASIDE)
            } else {
                format!("stays as {name}")
            };
            format!(
                "used {instead} in place of the snapshot of entry {}, which {fate}: {}",
                bad.last, bad.problem
            )
        })
    }

    /// What is wrong with each snapshot that is skipped.
    pub(super) fn problems(&self) -> impl Iterator<Item = String> {
        let bad = self.bad.iter();
        bad.map(|bad| format!("{}: {}", snapshot::name(bad.last), bad.problem))
    }

    /// Decides how the log fits the snapshot, and keeps only the entries after the snapshot's last
    /// one in `replay`. Changes nothing on disk.
    ///
    /// # Errors
    /// In the third case: [`StorageError::Io`] if a snapshot could not be read, because with that
    /// snapshot the node might start; otherwise [`StorageError::Damaged`].
    pub(super) fn fit(&mut self, dir: &DataDir, replay: &mut Replay) -> Result<Fit, StorageError> {
        let last = self.last();
        let base = replay.outline.base();
        if base.index > last.index {
            // With a snapshot that ends before the log begins, the node could not start either.
            let mut unreadable = self.bad.iter().filter(|bad| !bad.is_damaged);
            let would_help = unreadable.any(|bad| bad.last.index >= base.index);
            let error = self.unreadable.take().filter(|_| would_help);
            return Err(error.unwrap_or_else(|| self.out_of_reach(dir, replay)));
        }

        // An unreadable snapshot may cover the missing entries. Its I/O error is reported instead
        // of damage, which would make the node rebuild its directory.
        if let Err(error) = clean_stop::check(dir, replay.outline.last(), last) {
            return Err(self.unreadable.take().unwrap_or(error));
        }

        if replay.outline.agrees(last) {
            replay.outline.start_after(last);
            let first = replay.entries.first().map(|entry| entry.id.index);
            debug_assert!(first.is_none_or(|first| first == last.index + 1));
            return Ok(Fit::Continues);
        }

        // Leave the outline alone: it describes the records on disk until the record with which the
        // log is reset is appended.
        replay.entries.clear();
        Ok(Fit::Reset)
    }

    /// The error when the log starts too late: entries are missing between the last entry of the
    /// newest valid snapshot and the first entry of the log.
    fn out_of_reach(&self, dir: &DataDir, replay: &Replay) -> StorageError {
        let base = replay.outline.base().index;
        let first = replay.extents.front().map_or(1, |extent| extent.number);
        let Some(bad) = self.bad.first() else {
            // No snapshot is damaged, so a snapshot or a segment is missing. If segment 1 is there,
            // no segment is missing: the log was reset after a snapshot that is gone.
            return match first {
                1 => self.no_snapshot(dir, base),
                _ => replay::missing(dir, first - 1),
            };
        };
        StorageError::Damaged {
            path: dir.path().join(snapshot::name(bad.last)),
            offset: 0,
            problem: format!(
                "{}. The log starts after entry {base}, and {}",
                bad.problem,
                self.describe_newest()
            ),
            advice: NO_START_ADVICE,
        }
    }

    fn no_snapshot(&self, dir: &DataDir, base: u64) -> StorageError {
        StorageError::Damaged {
            path: dir.path().to_path_buf(),
            offset: 0,
            problem: format!(
                "the log starts after entry {base} with a snapshot that is missing, and {}",
                self.describe_newest()
            ),
            advice: NO_START_ADVICE,
        }
    }

    fn describe_newest(&self) -> String {
        match &self.newest {
            Some(info) => format!("the newest valid snapshot ends with entry {}", info.meta.last),
            None => "there is no valid snapshot".into(),
        }
    }

    /// Renames the damaged snapshots, and returns the valid ones, oldest first. The directory has
    /// to be synced afterwards. After a crash before that, the next start may find the damaged
    /// snapshots under their old names, and renames them again.
    ///
    /// A snapshot that could not be read keeps its name. If the next start can read it, that start
    /// may use it, whatever happened in between: it covers committed entries only, and the log fits
    /// it or is reset after it, as with any other snapshot.
    pub(super) fn settle(self, dir: &DataDir) -> Result<Vec<SnapshotInfo>, StorageError> {
        for bad in self.bad.iter().filter(|bad| bad.is_damaged) {
            snapshot::set_aside(dir, bad.last)?;
        }
        Ok(self.older.into_iter().chain(self.newest).collect())
    }
}
