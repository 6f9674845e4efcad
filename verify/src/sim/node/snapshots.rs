//! Steps a simulated node's snapshotter, I/O worker and apply loop.
//!
//! Checks that snapshots hold the right state, on disk and when installed.

use raftkv::node::NodeError;
use raftkv::node::steps::{self, Task};
use raftkv::raft::{EntryId, SnapshotMeta};
use raftkv::storage::Unreadable;

use super::Step;
use super::environment::{Recorded, State};
use crate::sim::Failure;
use crate::sim::world::World;
use crate::sim::world::trace::trace;

impl World {
    /// Steps the snapshotter. Returns whether it has more to do.
    pub(crate) fn take_snapshot(&mut self, n: usize) -> Result<bool, Failure> {
        let placing = self.running(n).snapshotter.placing();
        self.begin_placing(n, placing);
        let running = self.running(n);
        let was_busy = running.snapshotter.is_busy();
        let has_more = running.snapshotter.step(&running.shared);
        if self.was_placed(n, placing)? {
            self.stats.snapshots += 1;
        } else if was_busy && !has_more {
            trace!(self, "node {} fails to take a snapshot", n + 1);
            self.stats.snapshots_failed += 1;
        }
        Ok(has_more)
    }

    /// Steps the I/O worker: it completes one job and begins the next. Returns whether there is
    /// one.
    pub(crate) fn step_io_worker(&mut self, n: usize) -> Result<Result<bool, NodeError>, Failure> {
        let placing = self.running(n).io_worker.placing();
        self.begin_placing(n, placing);
        let running = self.running(n);
        let removes = running.io_worker.is_removing();
        let stepped = running.io_worker.step(&running.shared);
        self.stats.cuts += u64::from(removes && stepped.is_ok());
        self.mark_unreadable_snapshots(n);
        self.was_placed(n, placing)?;
        self.corrupt_incoming_snapshot(n);
        Ok(stepped)
    }

    /// Steps the apply thread: it applies its current batch and takes the next.
    pub(crate) fn apply(&mut self, n: usize) -> Result<Result<(), NodeError>, Failure> {
        self.end_slow_command(n);
        let running = self.running(n);
        if std::mem::take(&mut running.applying) {
            let (before, installing) = (running.shared.executed(), running.shared.installing());
            if let Err(error) = running.shared.finish_apply() {
                return Ok(Err(error));
            }
            if let Some(meta) = installing {
                self.installed(n, before, meta.last)?;
            }
        }
        let running = self.running(n);
        running.applying = running.shared.begin_apply();
        if running.applying {
            let installs = running.shared.installing().is_some();
            let mut took = 5 + self.random.exponential(100) + self.begin_slow_command(n);
            if installs {
                // Reading a snapshot takes disk time.
                took += self.disk_time(n);
            }
            self.later(n, took, Step::Run(Task::Apply));
        } else {
            self.mark_idle(n, Task::Apply);
        }
        Ok(Ok(()))
    }

    /// Checks an installed snapshot: it must advance the applied index, and hold the right state.
    pub(crate) fn installed(
        &mut self,
        n: usize,
        before: EntryId,
        last: EntryId,
    ) -> Result<(), Failure> {
        trace!(self, "node {} installs snapshot {last}", n + 1);
        if last.index <= before.index {
            let detail =
                format!("node {} had applied {before} and installed snapshot {last}", n + 1);
            return Err(Failure::new("a snapshot install moves forward", detail));
        }
        self.stats.installs += 1;
        let states = self.running(n).shared.with_machine(Recorded::take_states);
        for state in states {
            match state {
                State::Restored(kv) => self.checks.snapshot(n, last, &kv)?,
                State::After(index, kv) => self.checks.state(n, index, &kv)?,
            }
        }
        Ok(())
    }

    /// Records that a snapshot is about to be renamed into place, so it may or may not survive a
    /// crash.
    pub(crate) fn begin_placing(&mut self, n: usize, placing: Option<EntryId>) {
        if let Some(last) = placing {
            self.nodes[n].durable.begin_placing(last);
        }
    }

    /// Whether the last step has put the snapshot `placing` in place. If so, checks its contents.
    fn was_placed(&mut self, n: usize, placing: Option<EntryId>) -> Result<bool, Failure> {
        let newest = self.running(n).shared.snapshots().newest();
        let Some(info) = newest.filter(|newest| Some(newest.meta.last) == placing) else {
            return Ok(false);
        };
        trace!(self, "node {} stores snapshot {}", n + 1, info.meta.last);
        self.nodes[n].durable.placed(info.meta.last);
        self.running(n).sent.placed(info.meta.last);
        self.verify(n, &info.meta)?;
        Ok(true)
    }

    /// Restores a newly stored snapshot, and compares it with the committed log.
    fn verify(&mut self, n: usize, meta: &SnapshotMeta) -> Result<(), Failure> {
        let members = &self.checks.members;
        members.snapshot(n, meta.last, &meta.configuration)?;
        let running = self.running(n);
        let (shared, state) = (running.shared.clone(), running.state());
        let disk = &self.nodes[n].disk;
        let unreadable = disk.fail_reads(Unreadable::Nothing);
        let restored = steps::restore(&state, shared.snapshots(), meta);
        disk.fail_reads(unreadable);
        match restored {
            Ok(restored) => self.checks.snapshot(n, meta.last, &restored),
            Err(error) => {
                let detail = format!("node {}, snapshot {}: {error}", n + 1, meta.last);
                Err(Failure::new("a stored snapshot is intact", detail))
            }
        }
    }
}
