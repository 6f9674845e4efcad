//! Steps a simulated node's snapshotter, I/O worker and apply loop.
//!
//! Checks that snapshots hold the right state, on disk and when installed.

use raftkv::node::NodeError;
use raftkv::node::steps::{self, Task};
use raftkv::raft::{EntryId, SnapshotMeta};
use raftkv::storage::Unreadable;

use super::Step;
use super::environment::{State, Watched};
use crate::sim::Failure;
use crate::sim::world::World;
use crate::sim::world::trace::trace;

impl World {
    /// The thread that writes snapshots takes its next step. Whether it goes on.
    pub(crate) fn take_snapshot(&mut self, n: usize) -> Result<bool, Failure> {
        let placing = self.running(n).snapshotter.placing();
        self.perhaps(n, placing);
        let running = self.running(n);
        let was_busy = running.snapshotter.is_busy();
        let goes_on = running.snapshotter.step(&running.shared);
        if self.was_placed(n, placing)? {
            self.stats.snapshots += 1;
        } else if was_busy && !goes_on {
            trace!(self, "node {} takes no snapshot", n + 1);
            self.stats.snapshots_failed += 1;
        }
        Ok(goes_on)
    }

    /// The I/O worker ends a job and begins the next one. Whether there is one.
    pub(crate) fn carry(&mut self, n: usize) -> Result<Result<bool, NodeError>, Failure> {
        let placing = self.running(n).io_worker.placing();
        self.perhaps(n, placing);
        let running = self.running(n);
        let removes = running.io_worker.is_removing();
        let stepped = running.io_worker.step(&running.shared);
        self.stats.cuts += u64::from(removes && stepped.is_ok());
        self.pass_over_unread(n);
        self.was_placed(n, placing)?;
        self.rot_on_the_way(n);
        Ok(stepped)
    }

    /// The apply thread executes what it has taken, and takes what there is by then.
    pub(crate) fn apply(&mut self, n: usize) -> Result<Result<(), NodeError>, Failure> {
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
            let mut took = 5 + self.random.exponential(100);
            if installs {
                // To read a snapshot takes its time.
                took += self.disk_time(n);
            }
            self.later(n, took, Step::Run(Task::Apply));
        } else {
            self.fall_asleep(n, Task::Apply);
        }
        Ok(Ok(()))
    }

    /// A node has taken the state of a snapshot over: it must go forward, to the right state.
    pub(crate) fn installed(
        &mut self,
        n: usize,
        before: EntryId,
        last: EntryId,
    ) -> Result<(), Failure> {
        trace!(self, "node {} installs {last}", n + 1);
        if last.index <= before.index {
            let sentence = format!("node {} goes from {before} to {last}", n + 1);
            return Err(Failure::new("no install goes back", sentence));
        }
        self.stats.installs += 1;
        let states = self.running(n).shared.with_machine(Watched::take_states);
        for state in states {
            match state {
                State::Restored(kv) => self.checks.snapshot(n, last, &kv)?,
                State::After(index, kv) => self.checks.state(n, index, &kv)?,
            }
        }
        Ok(())
    }

    /// A snapshot is about to get its name: a crash may leave it there or not.
    pub(crate) fn perhaps(&mut self, n: usize, placing: Option<EntryId>) {
        if let Some(last) = placing {
            self.nodes[n].durable.perhaps(last);
        }
    }

    /// Whether a snapshot has got its place, by the step that was to bring it there. Then it must
    /// hold the state of its entry.
    fn was_placed(&mut self, n: usize, placing: Option<EntryId>) -> Result<bool, Failure> {
        let newest = self.running(n).shared.snapshots().newest();
        let Some(info) = newest.filter(|newest| Some(newest.meta.last) == placing) else {
            return Ok(false);
        };
        trace!(self, "node {} has snapshot {}", n + 1, info.meta.last);
        self.nodes[n].durable.placed(info.meta.last);
        self.running(n).sent.placed(info.meta.last);
        self.verify(n, &info.meta)?;
        Ok(true)
    }

    /// Reads a snapshot that has come to its place.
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
                let sentence = format!("node {}, snapshot {}: {error}", n + 1, meta.last);
                Err(Failure::new("a snapshot in its place is whole", sentence))
            }
        }
    }
}
