//! Slow file I/O that neither heartbeats nor log writes may wait for.

use std::collections::VecDeque;
use std::fmt::Display;
use std::io::ErrorKind;

use super::reserve;
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::runtime::sync::Nudged;
use crate::node::shared::Shared;
use crate::node::snapshot::backup::BackupRead;
use crate::node::snapshot::reader::{ChunkReader, Gone, keep_sent_files};
use crate::node::snapshot::trial;
use crate::raft::{
    ChunkRequest, EntryId, LogRead, LoggedConfiguration, SnapshotChunk, StoredSnapshot,
};
use crate::storage::{Incoming, ObsoleteSegments, Sealed, SnapshotInfo, Snapshots, StorageError};

/// Runs background I/O jobs, one at a time.
#[derive(Default)]
pub struct IoWorker {
    /// The job that the next step runs.
    current: Option<Job>,
    /// Jobs from the core. The worker asks for more only when this is empty.
    waiting: VecDeque<Job>,
    /// The snapshot being received: its last entry and its partial file.
    incoming: Option<(EntryId, Incoming)>,
    /// Whether that transfer waits for disk space.
    is_paused: bool,
    reader: ChunkReader,
}

/// The work of one step. Anything may happen between two steps, including a crash.
enum Job {
    /// Removes log segments that the snapshots cover.
    Remove(ObsoleteSegments),
    /// Keeps the [`reserve`] free.
    CheckSpace,
    /// Preallocates a little more of the next log segment.
    MakeSpare,
    /// Writes the address book, for a start with an unreadable log.
    NoteMembers(LoggedConfiguration),
    /// Reads a snapshot chunk for a client's backup.
    Backup(BackupRead),
    /// Reads a snapshot chunk and sends it to a follower.
    Send(ChunkRequest),
    /// Reads entries that are not in memory, for a follower or a replay.
    ReadEntries(LogRead),
    /// Stores a snapshot chunk from the leader.
    Store(SnapshotChunk),
    /// Verifies and syncs a completely received snapshot.
    Seal(EntryId, Incoming),
    /// Durably gives the file its final name, and tells the core to install it.
    Place(EntryId, Sealed),
}

impl IoWorker {
    /// Runs the current job and chooses the next. Returns false if there is none.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if log segments cannot be removed or replayed, and
    /// [`NodeError::Restore`] if the machine refuses the leader's snapshot; the node must stop.
    /// Other failures are tolerated, because nothing acknowledged depends on those jobs.
    pub fn step<S: StateMachine>(&mut self, shared: &Shared<S>) -> Result<bool, NodeError> {
        let follow_up = match self.current.take() {
            Some(job) => self.run_job(shared, job)?,
            None => None,
        };
        self.current = follow_up.or_else(|| self.next(shared));
        Ok(self.current.is_some())
    }

    /// The last entry of the received snapshot that the next step renames, if any.
    #[cfg(any(test, feature = "unstable"))]
    pub fn placing(&self) -> Option<EntryId> {
        match self.current {
            Some(Job::Place(last, _)) => Some(last),
            _ => None,
        }
    }

    /// Whether there is a job to run.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Whether the next step removes files of the log.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_removing(&self) -> bool {
        matches!(self.current, Some(Job::Remove(_)))
    }

    /// Removal comes first: on a full disk, it makes room for the other jobs.
    fn next<S: StateMachine>(&mut self, shared: &Shared<S>) -> Option<Job> {
        if let Some(unneeded) = shared.files.next_unneeded() {
            return Some(Job::Remove(unneeded));
        }
        if shared.files.take_space_check() {
            return Some(Job::CheckSpace);
        }

        if self.waiting.is_empty() {
            let jobs = shared.next_snapshot_jobs();
            let to_send = jobs.to_send.into_iter().map(Job::Send);
            let to_store = jobs.to_store.into_iter().map(Job::Store);
            let entries = shared.replica().take_log_read().map(Job::ReadEntries);
            self.waiting = to_send.chain(to_store).chain(entries).collect();
        }

        // Chunks come before preallocation: a follower is waiting, while the log writer can create
        // a missing segment itself.
        let spare = shared.files.spares.are_wanted().then_some(Job::MakeSpare);
        let members = || shared.files.next_members().map(Job::NoteMembers);
        let backup = || shared.files.backups.next().map(Job::Backup);
        let own = self.waiting.pop_front().or(spare).or_else(members);
        own.or_else(backup)
    }

    /// Returns the job that must follow at once, if any.
    fn run_job<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        job: Job,
    ) -> Result<Option<Job>, NodeError> {
        let snapshots = &shared.files.snapshots;
        let make_room = || reserve::make_room_to_receive(shared);

        match job {
            Job::Remove(unneeded) => {
                unneeded.remove().map_err(NodeError::Storage)?;
                shared.files.want_space_check();
            }
            Job::CheckSpace => {
                // If its files were moved away, the node must stop. It would otherwise vote and
                // acknowledge entries that its next start has lost.
                let checked = snapshots.check_data_dir(&shared.files.identity);
                checked.map_err(NodeError::Storage)?;
                reserve::check(shared);
            }
            Job::MakeSpare => make_spare(shared),
            Job::NoteMembers(members) => shared.files.write_members(&members),
            Job::Backup(read) => read.serve(snapshots),
            Job::Send(request) => self.send(shared, request),
            Job::ReadEntries(read) => read_entries(shared, &read)?,
            Job::Store(chunk) => match self.store(snapshots, chunk, make_room) {
                (last, Ok(Stored::Complete(incoming))) => {
                    return Ok(Some(Job::Seal(last, *incoming)));
                }
                (last, stored) => report_stored(shared, last, stored),
            },
            Job::Seal(last, incoming) => match incoming.seal() {
                Ok(sealed) => return admit(shared, last, sealed),
                Err(error) => restart_transfer(shared, last, error),
            },
            Job::Place(last, sealed) => {
                // Placing a snapshot removes older ones, which this node may still be sending.
                keep_sent_files(shared);
                report_stored(shared, last, or_newest(snapshots, sealed.place()));
            }
        }
        Ok(None)
    }

    fn send<S: StateMachine>(&mut self, shared: &Shared<S>, request: ChunkRequest) {
        match self.reader.fetch(&shared.files.snapshots, request) {
            Ok(envelope) => shared.transmit(envelope),
            Err(gone) => {
                let Gone { to, snapshot, error } = *gone;
                log::warn!("cannot send a snapshot to node {to}: {error}");
                shared.update(|replica| replica.snapshot_gone(to, &snapshot));
            }
        }
    }

    /// Writes a chunk. An error drops the file, and the leader must restart the transfer. So if
    /// the rest does not fit even after `make_room`, the transfer pauses instead.
    pub(crate) fn store(
        &mut self,
        snapshots: &Snapshots,
        chunk: SnapshotChunk,
        make_room: impl FnOnce(),
    ) -> (EntryId, Result<Stored, StorageError>) {
        let last = chunk.meta.last;
        let mut incoming = match self.incoming.take() {
            Some((receiving, incoming)) if receiving == last => incoming,
            _ => match snapshots.receive(chunk.meta, chunk.bytes) {
                Ok(incoming) => incoming,
                Err(error) => return (last, or_newest(snapshots, Err(error))),
            },
        };

        let received = incoming.next();
        let rest = chunk.bytes.saturating_sub(received);
        let lacks_room = || snapshots.free_bytes().is_some_and(|free| free < rest);
        if lacks_room() {
            make_room();
        }
        let was_paused = std::mem::replace(&mut self.is_paused, lacks_room());

        if self.is_paused {
            if !was_paused {
                log::error!(
                    "cannot store the leader's snapshot: no space is left for its remaining {rest} \
                     bytes. Enlarge the disk, or delete keys and then write any key"
                );
            }
            self.incoming = Some((last, incoming));
            return (last, Ok(Stored::Partly(received)));
        }

        let stored = incoming.write(chunk.offset, &chunk.data).map(|received| {
            if received < chunk.bytes {
                self.incoming = Some((last, incoming));
                return Stored::Partly(received);
            }
            Stored::Complete(Box::new(incoming))
        });
        (last, stored)
    }

    /// Runs until the node stops.
    pub(crate) fn run<S: StateMachine>(
        mut self,
        shared: &Shared<S>,
        nudged: &Nudged,
    ) -> Result<(), NodeError> {
        while !shared.is_stopping() {
            if !self.step(shared)? {
                nudged.wait();
            }
        }
        Ok(())
    }
}

/// Returns the job that places a received snapshot, if the machine accepts it.
///
/// The check precedes the acknowledgement. Otherwise the leader could make a joiner a voter just
/// before it stops, and a small cluster would lose its quorum.
fn admit<S: StateMachine>(
    shared: &Shared<S>,
    last: EntryId,
    sealed: Sealed,
) -> Result<Option<Job>, NodeError> {
    match trial::check_received(shared, &sealed) {
        Ok(()) => return Ok(Some(Job::Place(last, sealed))),
        Err(error) if error.kind() == ErrorKind::InvalidData => {
            return Err(NodeError::Restore { index: last.index, reason: error.to_string() });
        }
        Err(_) if shared.is_stopping() => {}
        Err(error) => restart_transfer(shared, last, error),
    }
    Ok(None)
}

fn restart_transfer<S: StateMachine>(shared: &Shared<S>, last: EntryId, error: impl Display) {
    log::error!("cannot store the leader's snapshot: {error}");
    shared.update_and_send(|replica| replica.part_stored(last, 0));
}

fn read_entries<S: StateMachine>(shared: &Shared<S>, read: &LogRead) -> Result<(), NodeError> {
    let result = shared.files.old_entries.lock().read(read);
    if let Err(why) = &result {
        let LogRead { to, from, .. } = *read;
        if shared.with_raft(|raft| raft.depends_on(read)) {
            let why = format!("the entries from {from} on are unreadable: {why}");
            let error = shared.files.old_entries.lock().replay_error(why);
            return Err(NodeError::Storage(error));
        }
        log::info!("node {to} gets a snapshot instead of the entries from {from} on: {why}");
    }

    shared.update_and_send(|replica| replica.log_read(read, result.unwrap_or_default()));
    Ok(())
}

fn make_spare<S: StateMachine>(shared: &Shared<S>) {
    let was_short = shared.files.spares.shortage().is_some();
    match shared.files.spares.make() {
        // A disk that stays full is logged once.
        Err(StorageError::NoSpace { .. }) if was_short => {}
        Err(error) => log::warn!("cannot preallocate the next log segment: {error}"),
        Ok(()) => {}
    }
    shared.files.note_free_bytes();
}

/// The state of a snapshot file after a chunk was stored.
pub(crate) enum Stored {
    /// The file holds the bytes up to this offset, and more are to come.
    Partly(u64),
    /// All bytes have arrived. The file is neither verified nor under its final name.
    Complete(Box<Incoming>),
    /// The snapshot is verified and durable under its final name: the core can install it.
    Whole(SnapshotInfo),
}

/// Treats a superseded snapshot as the arrival of the newest one on disk, which the core could not
/// install earlier. An error would make the leader resend forever.
pub(crate) fn or_newest(
    snapshots: &Snapshots,
    result: Result<SnapshotInfo, StorageError>,
) -> Result<Stored, StorageError> {
    match (result, snapshots.newest()) {
        (Err(StorageError::Superseded { .. }), Some(newest)) => Ok(Stored::Whole(newest)),
        (result, _) => result.map(Stored::Whole),
    }
}

/// Reports the progress of the snapshot up to `last` to the core.
fn report_stored<S: StateMachine>(
    shared: &Shared<S>,
    last: EntryId,
    stored: Result<Stored, StorageError>,
) {
    match stored {
        // The core is told only after verification and the rename.
        Ok(Stored::Complete(_)) => {}
        Ok(Stored::Partly(received)) => {
            shared.update_and_send(|replica| replica.part_stored(last, received))
        }
        Ok(Stored::Whole(info)) => {
            let index = info.meta.last.index;
            let bytes = info.bytes;
            shared.compact_log();
            // A probe that was queued behind the last chunk also ends here, and installs nothing.
            if shared.update_and_send(|replica| replica.install(stored_as(info))) {
                shared.counters.snapshot_received();
                log::info!("snapshot up to {index} received: {bytes} bytes");
            }
        }
        Err(error) => restart_transfer(shared, last, error),
    }
}

pub(crate) fn stored_as(info: SnapshotInfo) -> StoredSnapshot {
    StoredSnapshot { meta: info.meta, bytes: info.bytes }
}
