//! Work with files that takes long and that the log's next write does not depend on: sending and
//! storing parts of snapshots, also for clients that copy them, removing files of the log that are
//! no longer needed, making the log's next segment ready, writing down the members.

use std::collections::VecDeque;
use std::sync::atomic::Ordering;

use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::runtime::sync::Nudged;
use crate::node::shared::Shared;
use crate::node::snapshot::backup::BackupRead;
use crate::node::snapshot::reader::{ChunkReader, Gone};
use crate::raft::{EntryId, LoggedConfiguration, Part, PartRequest, StoredSnapshot};
use crate::storage::{Incoming, Sealed, SnapshotInfo, Snapshots, StorageError, Unneeded};

/// Runs one errand after the other, on a thread of its own, so that neither heartbeats nor the log
/// wait for them.
#[derive(Default)]
pub struct IoWorker {
    /// The errand that the next step runs; `None` if there is no errand.
    current: Option<Job>,
    /// The errands after that one: those that the core handed out at one time. The courier asks the
    /// core for more only when this queue is empty.
    waiting: VecDeque<Job>,
    /// The snapshot that is being received: its last entry, and its file as far as it has come.
    incoming: Option<(EntryId, Incoming)>,
    reader: ChunkReader,
}

/// One piece of work with files, which one step runs from its beginning to its end. Between two
/// steps anything else may happen to the node, a crash included.
enum Job {
    /// Removes files of the log that the snapshots cover.
    Remove(Unneeded),
    /// Makes a little more of the log's next segment ready.
    MakeSpare,
    /// Writes the members of the cluster down, for a start at which the log cannot be read.
    NoteMembers(LoggedConfiguration),
    /// Reads a piece of a snapshot for a client that makes a backup.
    Backup(BackupRead),
    /// Reads a part of a snapshot and sends it to the follower that needs it.
    Send(PartRequest),
    /// Stores a part of a snapshot that the leader has sent.
    Store(Part),
    /// All parts of a snapshot have come: verifies the file and makes it durable.
    Seal(EntryId, Incoming),
    /// Gives the file its final name, durably, and tells the core, which then has the state machine
    /// take over the state.
    Place(EntryId, Sealed),
}

impl IoWorker {
    /// Runs the errand that is under way, and chooses the next one. Returns false if there is no
    /// next one.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if files of the log cannot be removed: then the disk has failed, and
    /// the node must stop. If another errand fails, the node goes on: nothing that was acknowledged
    /// depends on it.
    pub fn step<S: StateMachine>(&mut self, shared: &Shared<S>) -> Result<bool, NodeError> {
        let follow_up = match self.current.take() {
            Some(job) => self.run_job(shared, job)?,
            None => None,
        };
        self.current = match follow_up {
            Some(job) => Some(job),
            None => self.next(shared),
        };
        Ok(self.current.is_some())
    }

    /// If the next step gives a received snapshot its final name, the last entry of that snapshot.
    pub fn placing(&self) -> Option<EntryId> {
        match self.current {
            Some(Job::Place(last, _)) => Some(last),
            _ => None,
        }
    }

    /// Whether there is an errand under way.
    pub fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// Whether the next step removes files of the log.
    pub fn is_removing(&self) -> bool {
        matches!(self.current, Some(Job::Remove(_)))
    }

    /// Chooses the next errand. To remove files comes first: if the disk is full, only that makes
    /// room for the other errands.
    fn next<S: StateMachine>(&mut self, shared: &Shared<S>) -> Option<Job> {
        if let Some(unneeded) = shared.files.next_unneeded() {
            return Some(Job::Remove(unneeded));
        }
        if self.waiting.is_empty() {
            let errands = shared.next_snapshot_jobs();
            let to_send = errands.to_send.into_iter().map(Job::Send);
            let to_store = errands.to_store.into_iter().map(Job::Store);
            self.waiting = to_send.chain(to_store).collect();
        }
        // Parts come before segments: a follower waits for the part, but the log needs the next
        // segment only when the present one is full. If the segment is not ready then, the writer
        // of the log makes it.
        let spare = shared.files.spares.are_wanted().then_some(Job::MakeSpare);
        let members = || shared.files.next_members().map(Job::NoteMembers);
        let backup = || shared.files.backups.next().map(Job::Backup);
        let own = self.waiting.pop_front().or(spare).or_else(members);
        own.or_else(backup)
    }

    /// Runs an errand. Returns the errand that has to follow it at once, if there is one.
    fn run_job<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
        job: Job,
    ) -> Result<Option<Job>, NodeError> {
        let files = &shared.files.snapshots;
        let (last, stored) = match job {
            Job::Remove(unneeded) => {
                unneeded.remove().map_err(NodeError::Storage)?;
                shared.files.note_free_bytes();
                return Ok(None);
            }
            Job::MakeSpare => {
                let was_short = shared.files.spares.shortage().is_some();
                match shared.files.spares.make() {
                    // A disk that stays full is in the log once.
                    Err(StorageError::NoSpace { .. }) if was_short => {}
                    Err(error) => {
                        log::warn!("the log's next segment is not ready ahead of time: {error}");
                    }
                    Ok(()) => {}
                }
                shared.files.note_free_bytes();
                return Ok(None);
            }
            Job::NoteMembers(members) => {
                shared.files.write_members(&members);
                return Ok(None);
            }
            Job::Backup(wanted) => {
                wanted.serve(files);
                return Ok(None);
            }
            Job::Send(request) => {
                self.send(shared, request);
                return Ok(None);
            }
            Job::Store(part) => match self.store(files, part) {
                (last, Ok(Stored::Complete(incoming))) => {
                    return Ok(Some(Job::Seal(last, *incoming)));
                }
                other => other,
            },
            Job::Seal(last, incoming) => match incoming.seal() {
                Ok(sealed) => return Ok(Some(Job::Place(last, sealed))),
                Err(error) => (last, Err(error)),
            },
            Job::Place(last, sealed) => (last, or_newest(files, sealed.place())),
        };
        report_stored(shared, last, stored);
        Ok(None)
    }

    fn send<S: StateMachine>(&mut self, shared: &Shared<S>, request: PartRequest) {
        match self.reader.fetch(&shared.files.snapshots, request) {
            Ok(envelope) => shared.transmit(envelope),
            Err(gone) => {
                let Gone {
                    to,
                    snapshot,
                    error,
                } = *gone;
                log::warn!("cannot send a snapshot to node {to}: {error}");
                shared.update(|replica| replica.snapshot_gone(to, &snapshot));
            }
        }
    }

    /// Writes a part to the file of its snapshot. After an error the file is dropped, and the
    /// leader has to send the snapshot from the start.
    pub(crate) fn store(
        &mut self,
        files: &Snapshots,
        part: Part,
    ) -> (EntryId, Result<Stored, StorageError>) {
        let last = part.meta.last;
        let mut incoming = match self.incoming.take() {
            Some((of, incoming)) if of == last => incoming,
            _ => match files.receive(part.meta, part.bytes) {
                Ok(incoming) => incoming,
                Err(error) => return (last, or_newest(files, Err(error))),
            },
        };
        let stored = incoming.write(part.offset, &part.data).map(|received| {
            if received < part.bytes {
                self.incoming = Some((last, incoming));
                return Stored::Partly(received);
            }
            Stored::Complete(Box::new(incoming))
        });
        (last, stored)
    }

    /// The body of the courier's thread: runs errands until the node stops.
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

/// How much of a snapshot's file there is after a part was stored.
pub(crate) enum Stored {
    /// The file holds the bytes up to this offset, and more are to come.
    Partly(u64),
    /// All bytes have arrived. The file is neither verified nor under its final name.
    Complete(Box<Incoming>),
    /// The snapshot is verified and durable under its final name: the core can install it.
    Whole(SnapshotInfo),
}

/// Judges a snapshot that was to get its final name. If it was refused because this disk has a
/// newer snapshot or the same one, the snapshot on the disk counts as the one that has arrived.
/// This happens if the core could not install it when it came. If it were reported as an error, the
/// leader would send the snapshot again and again.
pub(crate) fn or_newest(
    files: &Snapshots,
    result: Result<SnapshotInfo, StorageError>,
) -> Result<Stored, StorageError> {
    match (result, files.newest()) {
        (Err(StorageError::Superseded { .. }), Some(newest)) => Ok(Stored::Whole(newest)),
        (result, _) => result.map(Stored::Whole),
    }
}

/// Tells the core how far the file of the snapshot up to `last` is.
fn report_stored<S: StateMachine>(
    shared: &Shared<S>,
    last: EntryId,
    stored: Result<Stored, StorageError>,
) {
    match stored {
        // The core hears of a complete file only when it is verified and under its final name.
        Ok(Stored::Complete(_)) => {}
        Ok(Stored::Partly(received)) => {
            shared.update_and_send(|replica| replica.part_stored(last, received))
        }
        Ok(Stored::Whole(info)) => {
            let (index, bytes) = (info.meta.last.index, info.bytes);
            shared
                .counters
                .snapshots_received
                .fetch_add(1, Ordering::Relaxed);
            log::info!("snapshot up to {index} received: {bytes} bytes");
            shared.compact_log();
            shared.update_and_send(|replica| replica.install(stored_as(info)));
        }
        Err(error) => {
            log::error!("cannot take in the leader's snapshot: {error}");
            shared.update_and_send(|replica| replica.part_stored(last, 0));
        }
    }
}

/// Converts the description of a snapshot on disk to the one that the core uses.
pub(crate) fn stored_as(info: SnapshotInfo) -> StoredSnapshot {
    StoredSnapshot {
        meta: info.meta,
        bytes: info.bytes,
    }
}
