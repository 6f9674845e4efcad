//! Hung disks: I/O blocks for seconds, or until the machine restarts.
//!
//! Only the tasks that use the disk block. The node still ticks, exchanges messages and applies
//! entries, but persists neither entries nor votes. A leader must transfer leadership if the others
//! are a quorum without it.
//!
//! In some runs one disk stays hung after the fault phase. The cluster must still serve clients,
//! under another leader.

use crate::sim::node::{Running, Step};
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use crate::sim::{Failure, Time};
use raftkv::node::steps::Task;
use raftkv::raft::{Raft, RoleName};

/// The mean duration of a hang. A node considers its disk hung after one second.
const MEAN: Time = 4_000_000;
/// How long a leader with a hung disk may stay leader after the fault phase: one second to detect
/// the hang, then the transfer, and an election if that fails.
const TRANSFER_LIMIT: Time = 4_000_000;

impl World {
    /// Hangs a node's disk, until it recovers or the machine is power-cycled.
    pub(crate) fn disk_hangs(&mut self, n: usize) {
        let until = self.now + self.random.exponential(MEAN);
        let incarnation = self.nodes[n].incarnation;
        if !self.hold_disk(n) {
            return;
        }
        self.stats.hangs += 1;
        self.queue.add(
            until,
            if self.random.chance(0.5) {
                Event::DiskRecovers(n)
            } else {
                Event::PowerCycle(n, incarnation)
            },
        );
    }

    /// Blocks a node's disk I/O. Returns false if the node is down.
    pub(crate) fn hold_disk(&mut self, n: usize) -> bool {
        let running = self.nodes[n].running.as_mut();
        running.is_some_and(|running| {
            running.held_by_disk.get_or_insert_default();
            true
        })
    }

    /// Whether a step is blocked by a hung disk. If so, it is deferred until the disk recovers.
    pub(crate) fn waits_for_disk(&mut self, n: usize, step: Step) -> bool {
        let running = self.running(n);
        let uses_disk = match step {
            Step::Run(Task::Replicate) => running.log_writer.under_way().is_some(),
            Step::Run(Task::Io) => running.io_worker.is_busy(),
            Step::Run(Task::TakeSnapshot) => running.snapshotter.is_busy(),
            Step::Run(Task::Apply) => running.shared.installing().is_some(),
            Step::Run(Task::Scrub) | Step::Register => true,
            Step::Run(Task::Tick | Task::Watch) | Step::Rpc | Step::Evaluate => false,
        };
        match &mut running.held_by_disk {
            Some(held) if uses_disk => {
                held.push(step);
                true
            }
            _ => false,
        }
    }

    /// Ends a hang, and schedules the blocked steps.
    pub(crate) fn disk_returns(&mut self, n: usize) {
        let running = self.nodes[n].running.as_mut();
        let held = running.and_then(|running| running.held_by_disk.take());
        for step in held.unwrap_or_default() {
            self.soon(n, step);
        }
    }

    /// In some runs, removes one live node that the quorum does not need; its disk will hang
    /// permanently. A node that has had a disk fault since it started is excluded, because it may
    /// have used up its one leadership transfer per minute.
    pub(crate) fn draw_hanging(&mut self, live_nodes: &mut Vec<usize>) {
        if !self.random.chance(0.4) {
            return;
        }
        let leader = self.find_leader().filter(|leader| live_nodes.contains(leader));
        let n = match leader {
            Some(leader) if self.random.chance(0.7) => leader,
            _ => *self.random.pick(live_nodes),
        };
        let others = live_nodes.iter().copied().filter(|other| *other != n);
        let others: Vec<usize> = others.collect();
        // During bootstrap, a node must write to its disk to accept a new peer. Without those peers
        // it hears no quorum, and so does not transfer leadership.
        let is_founding = self.checks.members.newest().is_none();
        let is_accepted = |other: &usize| {
            let is_down = self.plan.has_handshakes && self.nodes[*other].running.is_none();
            !is_down && self.is_connected(*other, n)
        };
        if is_founding && !others.iter().all(is_accepted) {
            return;
        }
        let node = &self.nodes[n];
        let was_in_order = |running: &Running| !running.had_bad_disk && !node.has_bad_disk;
        if node.running.as_ref().is_some_and(was_in_order) && self.may_stop_all_but(&others) {
            self.hanging = Some(n);
            *live_nodes = others;
        }
    }

    /// Hangs a node's disk for the rest of the run.
    pub(crate) fn hang_permanently(&mut self, n: usize) {
        trace!(self, "the disk of node {} hangs permanently", n + 1);
        self.wake(n);
        self.hold_disk(n);
    }

    /// Runs until no leader has unsynced entries on a hung disk.
    pub(crate) fn until_handed_over(&mut self) -> Result<(), Failure> {
        let latest = self.now + TRANSFER_LIMIT;
        while let Some(n) = self.hanging.filter(|n| self.must_hand_over(*n)) {
            if self.now > latest {
                let detail = format!("node {} is still the leader: {}", n + 1, self.state());
                return Err(Failure::new("a leader with a hung disk transfers leadership", detail));
            }
            self.next()?;
        }
        Ok(())
    }

    /// Whether a node is the leader and has unsynced entries on a hung disk.
    fn must_hand_over(&self, n: usize) -> bool {
        let Some(running) = &self.nodes[n].running else {
            return false;
        };
        let leads_on = |raft: &Raft| {
            raft.role() == RoleName::Leader && raft.last().index > raft.durable_index()
        };
        running.held_by_disk.is_some() && running.shared.with_raft(leads_on)
    }
}
