//! Writing the log, and sending the messages that had to wait for the write.

use std::sync::Arc;

use crate::machine::StateMachine;
use crate::node::metrics::stages::Written;
use crate::node::nudge::Task;
use crate::node::replica::output::ReadyFilter;
use crate::node::runtime::scheduling::Worker;
use crate::node::runtime::sync::{self, Nudged};
use crate::node::shared::Shared;
use crate::node::{NodeError, apply_loop};
use crate::raft::Write;
use crate::storage::{Storage, StorageError};

/// Writes the log, one write after the other. All entries that are proposed or received while one
/// write is under way go into the next write together (group commit).
pub struct LogWriter {
    storage: Storage,
    /// The write that the core has handed out and that is not durable yet.
    in_flight: Option<Write>,
    /// Whether the write that is under way waits for space on the disk.
    waits: bool,
}

impl LogWriter {
    pub(crate) fn new(storage: Storage) -> Self {
        Self {
            storage,
            in_flight: None,
            waits: false,
        }
    }

    /// The write that the next step brings to the disk, if there is one.
    pub fn under_way(&self) -> Option<&Write> {
        self.in_flight.as_ref()
    }

    /// Whether the write that is under way waits for space on the disk. Of such a write term and
    /// vote are durable, and nothing of its entries is written.
    pub fn waits_for_space(&self) -> bool {
        self.waits
    }

    /// The files of the log on disk.
    pub fn storage(&mut self) -> &mut Storage {
        &mut self.storage
    }

    /// Brings the write that is under way to the disk, reports it as durable, and takes the next
    /// one. In the same step the messages leave that waited for the disk, and so do the entries of
    /// the next write, before that write begins: the followers write at the same time as this node
    /// (thesis 10.2.1). Returns false if there is nothing to write, or no space for it: then the
    /// same write is tried again later, when [`Task::Replicate`](crate::node::nudge::Task::Replicate)
    /// is woken.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if the disk failed. The node must stop: after a failed sync it is not
    /// known what the disk holds, and another sync may report success for data that was lost.
    pub fn step<S: StateMachine>(&mut self, shared: &Arc<Shared<S>>) -> Result<bool, NodeError> {
        self.in_flight = match self.in_flight.take() {
            None => shared.next_write(),
            // Whatever else wakes the replicator, a full disk is not asked more often than that.
            Some(write) if self.waits && !shared.files.take_retry() => Some(write),
            Some(write) => self.try_to_write(shared, write)?,
        };
        shared
            .files
            .note_write(self.in_flight.as_ref().map(|write| write.id));
        self.compact(shared);
        Ok(self.in_flight.is_some() && !self.waits)
    }

    /// Makes a write durable, if there is space for it. Returns the next one, or the same one if
    /// there is no space.
    fn try_to_write<S: StateMachine>(
        &mut self,
        shared: &Arc<Shared<S>>,
        write: Write,
    ) -> Result<Option<Write>, NodeError> {
        match self.write(shared, &write) {
            Err(NodeError::Storage(StorageError::NoSpace { .. })) => {
                self.waits = true;
                Ok(Some(write))
            }
            done => {
                self.waits = false;
                done
            }
        }
    }

    /// Makes a write durable. Returns the next one.
    fn write<S: StateMachine>(
        &mut self,
        shared: &Arc<Shared<S>>,
        write: &Write,
    ) -> Result<Option<Write>, NodeError> {
        let put_in = shared.stages.oldest_input();
        let (began, mut written) = (sync::now(), None);
        self.storage
            .write_and_tell(write, || written = Some(sync::now()))
            .map_err(NodeError::Storage)?;
        let durable = sync::now();
        let written = written.map(|written| Written {
            put_in,
            began,
            written,
            durable,
            entries: write.entries.len(),
        });
        if let Some(written) = &written {
            // Before the requests are answered that have waited for this write.
            shared.slow_log.wrote(written);
        }
        if shared.files.spares.are_wanted() {
            shared.wake(Task::Carry);
        }
        let next = apply_loop::update_and_apply(shared, durable, ReadyFilter::WRITE, |replica| {
            replica.durable(write.id);
        });
        if let Some(written) = &written {
            shared.stages.wrote(written);
        }
        Ok(next)
    }

    /// Drops the part of the log on disk that the snapshots cover, and notes the log's size for the
    /// status. This is done after each write, even if another write waits: two groups of clients
    /// that take turns can keep a write waiting for hours, and the log would fill the disk.
    fn compact<S: StateMachine>(&mut self, shared: &Shared<S>) {
        if let Some(index) = shared.files.take_cut() {
            let unneeded = self.storage.let_go_if_covered(index);
            if !unneeded.is_empty() {
                shared.files.queue_removal(unneeded);
                shared.wake(Task::Carry);
            }
        }
        shared.files.note_log_bytes(self.storage.log_bytes());
    }

    /// The body of the replicator's thread: writes the log until the node stops.
    pub(crate) fn run<S: StateMachine>(
        mut self,
        shared: &Arc<Shared<S>>,
        nudged: &Nudged,
    ) -> Result<(), NodeError> {
        let mut worker = Worker::new();
        while !shared.is_stopping() {
            worker.look(&shared.scheduling);
            if !self.step(shared)? {
                nudged.wait();
            }
        }
        Ok(())
    }
}
