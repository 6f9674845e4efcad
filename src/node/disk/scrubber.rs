//! Verifies the node's files in the background, and repairs corruption.
//!
//! Nothing else reads the log while a node runs, so the scrubber reads it and all snapshots once a
//! [period](crate::node::Config::scrub). Repair uses the state in memory, and needs no peer:
//!
//! - A damaged snapshot is set aside, and another is taken.
//! - A damaged segment is compacted away, which takes two snapshots with a command between them. If
//!   it is the active segment, the log moves on to the next.
//!
//! Until then those entries have one copy fewer and the node could not restart, so a leader
//! transfers leadership if it can. If snapshots keep failing, the node stops with the corruption
//! error, and its next start must get the state from its peers.

use std::time::Duration;

use super::io_worker::stored_as;
use crate::machine::StateMachine;
use crate::node::NodeError;
use crate::node::runtime::sync::{self, Nudged};
use crate::node::shared::Shared;
use crate::raft::Index;
use crate::storage::{DamagedPart, Scrub, Scrubbed, StorageError};

const MAX_BYTES_PER_SECOND: u64 = 32 << 20;

/// A wait is at most the period divided by this, so a directory that grows is noticed soon.
const LONGEST_WAIT: u32 = 1000;

const REPAIR_POLL: Duration = Duration::from_millis(500);

/// How many snapshots in a row may fail before the node stops.
const ATTEMPTS: u32 = 10;

/// Verifies the node's files.
pub struct Scrubber {
    scrub: Scrub,
    /// The duration of one pass; `None` disables scrubbing.
    period: Option<Duration>,
    repair: Option<Repair>,
}

/// A damaged part that is still used.
struct Repair {
    part: DamagedPart,
    error: StorageError,
    /// The newest snapshot's index when another was last requested.
    asked: Option<Index>,
    /// How many snapshots in a row have failed.
    failed: u32,
}

impl Scrubber {
    pub(crate) fn new(scrub: Scrub, period: Option<Duration>) -> Self {
        Self { scrub, period, repair: None }
    }

    /// Verifies a little more, or continues a repair. Returns the delay until the next step; `None`
    /// if scrubbing is disabled.
    ///
    /// # Errors
    /// [`NodeError::Storage`] if corruption cannot be repaired. The node must stop.
    pub fn step<S: StateMachine>(
        &mut self,
        shared: &Shared<S>,
    ) -> Result<Option<Duration>, NodeError> {
        let Some(period) = self.period else {
            return Ok(None);
        };

        shared.files.note_free_bytes();
        if let Some(repair) = self.repair.take() {
            return self.continue_repair(repair, shared).map(Some);
        }

        Ok(Some(match self.scrub.step() {
            Scrubbed::Whole(bytes) => {
                shared.files.verified(bytes);
                self.wait_after(bytes, period)
            }
            Scrubbed::All => {
                shared.files.verified_all();
                period / LONGEST_WAIT
            }
            Scrubbed::Unread(error) => {
                log::warn!("cannot read a file to verify it: {error}");
                period / LONGEST_WAIT
            }
            Scrubbed::Damaged(part, error) => {
                self.begin_repair(part, error, shared);
                Duration::ZERO
            }
        }))
    }

    /// The delay that spreads a pass over the period.
    fn wait_after(&self, bytes: u64, period: Duration) -> Duration {
        let total_bytes = self.scrub.bytes().max(bytes).max(1);
        let budget = period.mul_f64(bytes as f64 / total_bytes as f64);
        let min_wait = Duration::from_secs_f64(bytes as f64 / MAX_BYTES_PER_SECOND as f64);
        budget.min(period / LONGEST_WAIT).max(min_wait)
    }

    fn begin_repair<S: StateMachine>(
        &mut self,
        part: DamagedPart,
        error: StorageError,
        shared: &Shared<S>,
    ) {
        log::error!("the scrubber found corruption: {error}");
        shared.files.note_damage(Some(error.to_string()));

        match part {
            DamagedPart::Segment(number) => {
                // A node with a damaged segment cannot restart until the segment is repaired. A
                // leader therefore transfers leadership to a member whose log is intact.
                self.scrub.give_up(number);
                let successor = shared.update_and_send(|replica| {
                    let successor = replica.raft().successor_by_disk(None)?;
                    replica.transfer(Some(successor))
                });
                if let Some(successor) = successor {
                    log::warn!(
                        "leadership is handed to node {successor}: this node's log is damaged"
                    );
                }
            }
            DamagedPart::Snapshot(last) => {
                // The lookup comes first, because `set_aside` takes the snapshot off the list.
                let snapshots = &shared.files.snapshots;
                let lost = snapshots.list().into_iter().find(|info| info.meta.last == last);
                if let Err(error) = snapshots.set_aside(last) {
                    log::warn!("a damaged snapshot cannot be renamed: {error}");
                }
                if let Some(lost) = lost {
                    shared.update(|replica| replica.snapshot_lost(&stored_as(lost)));
                }
            }
        }

        self.repair = Some(Repair { part, error, asked: None, failed: 0 });
    }

    /// Requests snapshots until the damaged file is obsolete or replaced.
    fn continue_repair<S: StateMachine>(
        &mut self,
        mut repair: Repair,
        shared: &Shared<S>,
    ) -> Result<Duration, NodeError> {
        let newest = shared.files.snapshots.newest();
        let newest = newest.map_or(0, |info| info.meta.last.index);
        let is_repaired = match repair.part {
            DamagedPart::Segment(number) => !self.scrub.is_in_log(number),
            // The damaged snapshot was set aside, so `newest` is a different file, even if it ends
            // with the same entry.
            DamagedPart::Snapshot(last) => newest >= last.index,
        };
        if is_repaired {
            log::info!("repaired: the damaged file is no longer used");
            shared.files.note_damage(None);
            return Ok(Duration::ZERO);
        }

        let (pending, executed) = {
            let replica = shared.replica();
            (replica.snapshot_pending(), replica.applying())
        };
        if !pending && executed > newest {
            if repair.asked == Some(newest) {
                repair.failed += 1;
                if repair.failed == ATTEMPTS {
                    return Err(NodeError::Storage(repair.error));
                }
            } else {
                repair.failed = 0;
            }
            repair.asked = Some(newest);
            shared.update(|replica| replica.want_snapshot());
        }

        self.repair = Some(repair);
        Ok(REPAIR_POLL)
    }

    /// Runs at low priority until the node stops.
    pub(crate) fn run<S: StateMachine>(
        mut self,
        shared: &Shared<S>,
        nudged: &Nudged,
    ) -> Result<(), NodeError> {
        sync::lower_priority();
        if let Some(period) = self.period {
            // Startup has just verified the files.
            nudged.wait_for(period / LONGEST_WAIT);
        }

        while !shared.is_stopping() {
            match self.step(shared)? {
                Some(wait) if wait.is_zero() => {}
                Some(wait) => nudged.wait_for(wait),
                None => nudged.wait(),
            }
        }
        Ok(())
    }
}
