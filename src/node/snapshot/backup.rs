//! Serves snapshot chunks to clients that make a backup. This is the I/O worker's lowest priority.

use std::collections::VecDeque;

use crate::node::outcome::AnswerCallback;
use crate::node::runtime::sync::Mutex;
use crate::raft::Index;
use crate::storage::{Snapshots, StorageError};
use crate::wire::client::Answer;

/// Each chunk costs the client a round trip, and the node this much memory.
const CHUNK_BYTES: usize = 1 << 20;

/// A client requests one chunk at a time.
const MAX_WAITING: usize = 16;

/// Requested chunks, in arrival order.
#[derive(Default)]
pub(crate) struct BackupQueue {
    waiting: Mutex<VecDeque<BackupRead>>,
}

pub(crate) struct BackupRead {
    /// The last index that the snapshot covers.
    snapshot: Index,
    offset: u64,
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
        waiting.push_back(BackupRead { snapshot, offset, respond });
        Ok(())
    }
}

impl BackupRead {
    /// Reads the chunk and answers the client.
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
