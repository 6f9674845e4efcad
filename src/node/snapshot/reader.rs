//! Reads snapshot chunks for followers.

use std::collections::BTreeMap;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::node::shared::Shared;
use crate::raft::{ChunkRequest, EntryId, Envelope, NodeId, StoredSnapshot};
use crate::storage::{Snapshots, StorageError};

/// Protects the files that are being sent, and releases the others. Call before old snapshots are
/// removed. A transfer that begins meanwhile is of the newest snapshot, which stays anyway.
pub(crate) fn keep_sent_files<S: StateMachine>(shared: &Shared<S>) {
    let sending = shared.replica().raft().snapshots_sending();
    let lasts = sending.iter().map(|(.., snapshot)| snapshot.meta.last);
    shared.files.snapshots.keep_for_transfers(lasts.collect());
}

#[derive(Default)]
pub(crate) struct ChunkReader {
    /// The snapshots that were verified and not sent completely since; at most two. Each has its
    /// creation time, because a new file can replace a damaged one with the same last entry.
    verified: BTreeMap<EntryId, u64>,
}

/// A chunk cannot be read, so the core must send another snapshot.
#[derive(Debug)]
pub(crate) struct Gone {
    pub to: NodeId,
    pub snapshot: StoredSnapshot,
    pub error: StorageError,
}

impl ChunkReader {
    /// Reads a chunk. Before the first one, the file is verified and set aside if damaged;
    /// otherwise a follower would reject it forever.
    ///
    /// The first chunk may be requested often, so until the last chunk is sent, only header and
    /// footer are checked again. That suffices, because a follower rejects a file only at its
    /// header or its end. So there is at most one full verification for each full transfer.
    pub fn fetch(
        &mut self,
        files: &Snapshots,
        request: ChunkRequest,
    ) -> Result<Envelope, Box<Gone>> {
        let to = request.to;
        let last = request.snapshot.meta.last;
        let read = self.read(files, &request);
        let data = match read {
            Ok(data) => data,
            Err(error) => {
                self.pass_over_unreadable(files, last, &error);
                let snapshot = request.snapshot;
                return Err(Box::new(Gone { to, snapshot, error }));
            }
        };

        if request.offset + request.length >= request.snapshot.bytes {
            self.verified.remove(&last);
        }
        Ok(request.message(data))
    }

    fn read(&mut self, files: &Snapshots, request: &ChunkRequest) -> Result<Bytes, StorageError> {
        let last = request.snapshot.meta.last;
        if request.offset == 0 {
            self.verify(files, last)?;
        }
        let read = files.read_part(&request.snapshot, request.offset, request.length);
        // The size differs. Either the file was truncated, which no follower would ever notice, or
        // a good file with the same last entry has replaced it, whose chunks must not be mixed in.
        if matches!(read, Err(StorageError::Damaged { .. })) {
            self.verified.remove(&last);
            self.verify(files, last)?;
        }
        read
    }

    /// Retires an unreadable file, so that a new snapshot of the same entry is not refused.
    fn pass_over_unreadable(&mut self, files: &Snapshots, last: EntryId, error: &StorageError) {
        if matches!(error, StorageError::Io { .. }) {
            self.verified.remove(&last);
            files.pass_over(last);
        }
    }

    fn verify(&mut self, files: &Snapshots, last: EntryId) -> Result<(), StorageError> {
        let kept = files.list();
        let created_ms =
            |id: &EntryId| Some(kept.iter().find(|info| info.meta.last == *id)?.created_ms);
        self.verified.retain(|id, ms| created_ms(id) == Some(*ms));

        let verified = if self.verified.contains_key(&last) {
            files.open(last).map(drop)
        } else {
            files.verify(last).map(drop)
        };

        match &verified {
            Ok(()) => self.verified.extend(created_ms(&last).map(|ms| (last, ms))),
            Err(StorageError::Damaged { .. }) => {
                self.verified.remove(&last);
                files.set_aside(last)?;
            }
            Err(_) => {}
        }
        verified
    }
}
