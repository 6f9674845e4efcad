//! Pieces of snapshots for clients that copy them, to keep them as backups.
//!
//! A client asks for one piece after the other. The courier reads them, after all that the cluster
//! needs, so that nobody else waits for the disk.

use std::collections::VecDeque;

use crate::node::outcome::AnswerCallback;
use crate::node::runtime::sync::Mutex;
use crate::raft::Index;
use crate::storage::{Snapshots, StorageError};
use crate::wire::client::Answer;

/// How many bytes a piece has. Each one costs the client a round trip, and the node this much
/// memory.
const CHUNK_BYTES: usize = 1 << 20;

/// How many pieces may wait to be read. A client asks for one at a time.
const MAX_WAITING: usize = 16;

/// The pieces that clients have asked for, in the order in which they asked.
#[derive(Default)]
pub(crate) struct BackupQueue {
    waiting: Mutex<VecDeque<BackupRead>>,
}

/// A piece of a snapshot that a client has asked for.
pub(crate) struct BackupRead {
    /// The last index that the snapshot covers.
    snapshot: Index,
    /// Where in the snapshot's file the piece begins.
    offset: u64,
    /// Gets the answer.
    respond: AnswerCallback,
}

impl BackupQueue {
    pub fn next(&self) -> Option<BackupRead> {
        self.waiting.lock().pop_front()
    }

    /// Queues a request. Gives the callback back if the queue is full.
    pub fn push(
        &self,
        snapshot: Index,
        offset: u64,
        respond: AnswerCallback,
    ) -> Result<(), AnswerCallback> {
        let mut waiting = self.waiting.lock();
        if waiting.len() == MAX_WAITING {
            return Err(respond);
        }
        waiting.push_back(BackupRead {
            snapshot,
            offset,
            respond,
        });
        Ok(())
    }
}

impl BackupRead {
    /// Reads the piece and answers the client.
    pub fn serve(self, files: &Snapshots) {
        let piece = files.lend(self.snapshot, self.offset, CHUNK_BYTES);
        (self.respond)(match piece {
            Ok((bytes, length)) => Answer::Piece { bytes, length },
            Err(StorageError::NoSnapshot { .. }) => Answer::Invalid(format!(
                "there is no snapshot up to index {} any more: take a new one",
                self.snapshot
            )),
            Err(error) => Answer::Invalid(format!("a snapshot cannot be read: {error}")),
        });
    }
}
