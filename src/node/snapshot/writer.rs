//! Writes snapshots of this node's state, on the `snapshot` thread.

use std::error::Error;
use std::ops::ControlFlow;
use std::sync::Arc;
use std::time::Duration;

use super::reader::keep_sent_files;
use super::throttle::{Pace, Throttled};
use super::trial;
use crate::machine::{SnapshotComparison, StateMachine};
use crate::memory::pressure::Pressure;
use crate::node::NodeError;
use crate::node::apply_loop::state::StateCopy;
use crate::node::disk::io_worker::stored_as;
use crate::node::disk::reserve;
use crate::node::runtime::sync::Nudged;
use crate::node::shared::Shared;
use crate::raft::{EntryId, Index};
use crate::storage::{Sealed, SnapshotInfo, SnapshotWriter, StorageError};

/// Writes one snapshot at a time. A failure only delays compaction: no acknowledged write is lost.
pub struct Snapshotter<S: StateMachine> {
    current: Option<Stage<S>>,
    /// When the current snapshot began.
    since: Option<Duration>,
}

/// A snapshot's progress. Anything may happen between two stages, including a crash.
enum Stage<S: StateMachine> {
    /// The state is copied, nothing is written.
    StateCopy(StateCopy<S>),
    /// The whole state is in the file, which is neither complete nor durable.
    Written(EntryId, Box<SnapshotWriter>, Option<SnapshotComparison>),
    /// The file is complete and durable, under a name that the next start removes.
    Sealed(EntryId, Sealed),
}

impl<S: StateMachine> Snapshotter<S> {
    pub(crate) fn new() -> Self {
        Self { current: None, since: None }
    }

    /// Advances the current snapshot, or begins the next. Returns false if there is none.
    pub fn step(&mut self, shared: &Shared<S>) -> bool {
        if let Some(stage) = self.current.take() {
            let index = stage.last().index;
            match stage.advance(shared) {
                Ok(ControlFlow::Continue(stage)) => self.current = Some(stage),
                Ok(ControlFlow::Break(info)) => {
                    let now = (shared.clock().now)();
                    let took = now.saturating_sub(self.since.unwrap_or(now));
                    shared.counters.snapshot_taken(took);
                    log::info!("snapshot up to {index}: {} bytes in {took:.1?}", info.bytes);

                    shared.compact_log();
                    shared.update(|replica| replica.snapshot_taken(stored_as(info)));
                    shared.check_space();
                }
                Err(error) => {
                    log_failure(index, &*error, shared);

                    // A late `snapshot_gone` may have made the core forget the snapshot on disk.
                    // Report it again, or the core would request superseded snapshots forever.
                    let newest = shared.files.snapshots.newest();
                    let on_disk = if is_superseded(&*error) { newest } else { None };
                    shared.update(|replica| match on_disk {
                        Some(info) => replica.snapshot_taken(stored_as(info)),
                        None => replica.snapshot_failed(),
                    });
                }
            }
        }

        if self.current.is_none() {
            self.current = shared.take_state_copy().map(Stage::StateCopy);
            self.since = Some((shared.clock().now)());
        }
        self.current.is_some()
    }

    /// Whether a snapshot is in progress.
    #[cfg(any(test, feature = "unstable"))]
    pub fn is_busy(&self) -> bool {
        self.current.is_some()
    }

    /// If the next step gives the snapshot its final name, the last entry of that snapshot.
    #[cfg(any(test, feature = "unstable"))]
    pub fn placing(&self) -> Option<EntryId> {
        match self.current {
            Some(Stage::Sealed(last, _)) => Some(last),
            _ => None,
        }
    }

    /// Runs until the node stops. The priority is normal, because writes may wait for a snapshot:
    /// at a low one, a busy program beside the node would stall them for seconds.
    pub(crate) fn run(mut self, shared: &Arc<Shared<S>>, nudged: &Nudged) -> Result<(), NodeError> {
        while !shared.is_stopping() {
            if !self.step(shared) {
                nudged.wait();
            }
        }
        Ok(())
    }
}

impl<S: StateMachine> Stage<S> {
    fn last(&self) -> EntryId {
        match self {
            Self::StateCopy(copied) => copied.meta.last,
            Self::Written(last, ..) | Self::Sealed(last, _) => *last,
        }
    }

    /// Takes the step to the next stage. Breaks with the snapshot when it has its final name.
    fn advance(
        self,
        shared: &Shared<S>,
    ) -> Result<ControlFlow<SnapshotInfo, Self>, Box<dyn Error + Send + Sync>> {
        let stage = match self {
            Self::StateCopy(copied) => {
                let last = copied.meta.last;
                // Abort on shutdown, which would otherwise wait minutes for a large store.
                let pace = |written| {
                    let mut replica = shared.replica();
                    replica.note_snapshot_progress(written);
                    // The leader's snapshot supersedes this one, and needs the memory of its copy.
                    let must_yield =
                        replica.is_installing() && replica.snapshot_pressure() >= Pressure::High;
                    if shared.is_stopping() || must_yield {
                        Pace::GiveUp
                    } else if replica.snapshot_is_late() {
                        Pace::Hurry
                    } else {
                        Pace::Rest
                    }
                };

                reserve::make_room_for_snapshot(shared);
                let file = shared.files.snapshots.create(copied.meta)?;
                let mut file = Throttled::new(file, shared.clock(), || shared.activity(), pace);
                S::write_snapshot(&copied.state, &mut file)?;
                let comparison = S::snapshot_comparison(&copied.state);
                Self::Written(last, Box::new(file.into_inner()), comparison)
            }
            Self::Written(last, file, comparison) => {
                let sealed = file.seal()?;
                trial::check(shared, &sealed, comparison)?;
                Self::Sealed(last, sealed)
            }
            Self::Sealed(_, sealed) => {
                keep_sent_files(shared);
                return Ok(ControlFlow::Break(sealed.place()?));
            }
        };
        Ok(ControlFlow::Continue(stage))
    }
}

fn log_failure<S: StateMachine>(index: Index, error: &(dyn Error + 'static), shared: &Shared<S>) {
    if shared.is_stopping() {
        log::info!("no snapshot up to {index}: the node stops");
    } else if is_superseded(error) || shared.replica().is_installing() {
        log::info!("no snapshot up to {index}: a newer one has come from the leader");
    } else {
        log::error!("no snapshot up to {index}: {error}. The log keeps growing");
    }
}

/// Whether a snapshot failed only because a newer one is on disk by now.
pub(crate) fn is_superseded(error: &(dyn Error + 'static)) -> bool {
    let error = error.downcast_ref();
    matches!(error, Some(StorageError::Superseded { .. }))
}
