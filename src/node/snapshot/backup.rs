//! Pieces of snapshots for clients that copy them, to keep them as backups.
//!
//! A client asks for one piece after the other. The courier reads them, after all that the cluster
//! needs, so that nobody else waits for the disk.

use std::collections::VecDeque;

use crate::machine::StateMachine;
use crate::node::auth::confirmation::Stale;
use crate::node::membership::change::Tell;
use crate::node::nudge::Task;
use crate::node::runtime::sync::Mutex;
use crate::node::shared::Hub;
use crate::raft::Index;
use crate::storage::{Snapshots, StorageError};
use crate::wire::client::Answer;

/// How many bytes a piece has. Each one costs the client a round trip, and the node this much
/// memory.
const PIECE: usize = 1 << 20;

/// How many pieces may wait to be read. A client asks for one at a time.
const MAX_WAITING: usize = 16;

/// The pieces that clients have asked for, in the order in which they asked.
#[derive(Default)]
pub(crate) struct Lending {
    waiting: Mutex<VecDeque<Wanted>>,
}

/// A piece of a snapshot that a client has asked for.
pub(crate) struct Wanted {
    /// The last index that the snapshot covers.
    snapshot: Index,
    /// Where in the snapshot's file the piece begins.
    offset: u64,
    /// Gets the answer.
    tell: Tell,
}

impl<S: StateMachine> Hub<S> {
    /// Has the courier read a piece of the snapshot up to this index, for a client.
    pub fn lend(&self, snapshot: Index, offset: u64, tell: Tell) {
        // The snapshots of a diverged replica must not become backups.
        if self.replica().is_abandoned() {
            return tell(Answer::Invalid(Stale::Stopping.refusal()));
        }
        let mut waiting = self.files.lending.waiting.lock();
        if waiting.len() == MAX_WAITING {
            drop(waiting);
            return tell(Answer::Busy);
        }
        waiting.push_back(Wanted {
            snapshot: self.files.history.to_log(snapshot),
            offset,
            tell,
        });
        drop(waiting);
        self.wake(Task::Carry);
    }
}

impl Lending {
    pub fn next(&self) -> Option<Wanted> {
        self.waiting.lock().pop_front()
    }
}

impl Wanted {
    /// Reads the piece and answers the client.
    pub fn serve(self, files: &Snapshots) {
        let piece = files.lend(self.snapshot, self.offset, PIECE);
        (self.tell)(match piece {
            Ok((bytes, length)) => Answer::Piece { bytes, length },
            Err(StorageError::NoSnapshot { .. }) => Answer::Invalid(format!(
                "there is no snapshot up to index {} any more: take a new one",
                self.snapshot
            )),
            Err(error) => Answer::Invalid(format!("a snapshot cannot be read: {error}")),
        });
    }
}
