//! Writes and syncs the local log, and sends the messages around each write. The thread is
//! `replicator`.

use std::sync::Arc;

use crate::machine::StateMachine;
use crate::node::metrics::stages::Written;
use crate::node::nudge::Task;
use crate::node::replica::output::ReadyFilter;
use crate::node::runtime::scheduling::ThreadPolicy;
use crate::node::runtime::sync::{self, Nudged};
use crate::node::shared::Shared;
use crate::node::{NodeError, apply_loop};
use crate::raft::Write;
use crate::storage::{Storage, StorageError};

/// The free space is checked each time the log has grown by this many bytes.
const SPACE_CHECK_BYTES: u64 = 1 << 20;

/// Writes the log with group commit: entries that arrive during one write share the next.
pub struct LogWriter {
    storage: Storage,
    /// The write that the core has handed out and that is not durable yet.
    in_flight: Option<Write>,
    /// Whether that write waits for disk space.
    waits: bool,
}

impl LogWriter {
    pub(crate) fn new(storage: Storage) -> Self {
        Self { storage, in_flight: None, waits: false }
    }

    /// The write that the next step makes durable.
    #[cfg(any(test, feature = "unstable"))]
    pub fn under_way(&self) -> Option<&Write> {
        self.in_flight.as_ref()
    }

    /// Whether the write waits for disk space. Its term and vote are durable, its entries
    /// unwritten.
    #[cfg(any(test, feature = "unstable"))]
    pub fn waits_for_space(&self) -> bool {
        self.waits
    }

    /// The files of the log on disk.
    #[cfg(any(test, feature = "unstable"))]
    pub fn storage(&mut self) -> &mut Storage {
        &mut self.storage
    }

    /// Makes the current write durable, sends the messages that waited for it, and takes the next
    /// write. Its entries are sent first, so followers write in parallel (Raft thesis, 10.2.1).
    /// Returns false if there is no write, or no space until [`Task::Replicate`] is woken again.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if the disk failed. The node must stop: a retried sync may report
    /// success for lost data.
    pub fn step<S: StateMachine>(&mut self, shared: &Arc<Shared<S>>) -> Result<bool, NodeError> {
        self.in_flight = match self.in_flight.take() {
            None => shared.next_write(),
            // A full disk is retried only when the ticker allows it.
            Some(write) if self.waits && !shared.files.take_retry() => Some(write),
            Some(write) => self.try_to_write(shared, write)?,
        };

        shared.files.note_write(self.in_flight.as_ref().map(|write| write.id));
        self.compact(shared);
        Ok(self.in_flight.is_some() && !self.waits)
    }

    /// Returns the next write, or the same one if the disk is full.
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
        let oldest_input = shared.stages.oldest_input();
        let began = sync::now();
        let mut written = None;
        self.storage
            .write_and_tell(write, || written = Some(sync::now()))
            .map_err(NodeError::Storage)?;
        let durable = sync::now();

        let written = written.map(|written| Written {
            oldest_input,
            began,
            written,
            durable,
            entries: write.entries.len(),
        });
        if let Some(written) = &written {
            // Before the replies, so that the slow request log can blame this write.
            shared.slow_log.wrote(written);
        }

        if shared.files.spares.are_wanted() {
            shared.wake(Task::Io);
        }

        // Mark the write as finished before applying commands. Otherwise a slow command would count
        // as a hung disk write, and the leader would transfer its leadership.
        shared.files.note_write(None);
        let next = apply_loop::update_and_apply(shared, durable, ReadyFilter::WRITE, |replica| {
            replica.durable(write.id);
        });

        if let Some(written) = &written {
            shared.stages.wrote(written);
        }
        Ok(next)
    }

    /// Drops the segments that snapshots cover, and records the log's size. Runs after every write:
    /// under steady load the writer is never idle, and the log would fill the disk.
    fn compact<S: StateMachine>(&mut self, shared: &Shared<S>) {
        if let Some(index) = shared.files.take_cut() {
            // A snapshot from the leader can be on disk without replacing the state.
            let replayed = shared.replica().raft().replay_position();
            let index = replayed.map_or(index, |replayed| index.min(replayed));
            let unneeded = self.storage.compact_to_snapshot(index);
            if !unneeded.is_empty() {
                shared.files.queue_removal(unneeded);
                shared.wake(Task::Io);
            }
        }

        let before = shared.files.log_bytes();
        let bytes = self.storage.log_bytes();
        shared.files.note_log_bytes(bytes);
        if bytes / SPACE_CHECK_BYTES > before / SPACE_CHECK_BYTES {
            shared.check_space();
        }
    }

    /// Runs until the node stops.
    pub(crate) fn run<S: StateMachine>(
        mut self,
        shared: &Arc<Shared<S>>,
        nudged: &Nudged,
    ) -> Result<(), NodeError> {
        let mut thread_policy = ThreadPolicy::new();
        while !shared.is_stopping() {
            thread_policy.adjust(&shared.scheduling);
            if !self.step(shared)? {
                nudged.wait();
            }
        }
        Ok(())
    }
}
