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

/// For how long a disk hangs, on average. A node gives its disk one second.
const MEAN: Time = 4_000_000;
/// How long a leader may lead on, once the other faults have ended, while its disk hangs and the
/// others write: the second that it gives its disk, the transfer, and an election if that fails.
const MOST_TIME_TO_HAND_OVER: Time = 4_000_000;

impl World {
    /// The disk of a node hangs from now on. It returns by itself, or somebody starts the machine
    /// again.
    pub(crate) fn disk_hangs(&mut self, n: usize) {
        let until = self.now + self.random.exponential(MEAN);
        let life = self.nodes[n].life;
        if !self.hold_disk(n) {
            return;
        }
        self.stats.hangs += 1;
        self.queue.add(
            until,
            match self.random.chance(0.5) {
                true => Event::DiskRecovers(n),
                false => Event::PowerCycle(n, life),
            },
        );
    }

    /// Whether the node runs, so that its disk hangs now.
    fn hold_disk(&mut self, n: usize) -> bool {
        let running = self.nodes[n].running.as_mut();
        running.is_some_and(|running| {
            running.held_by_disk.get_or_insert_default();
            true
        })
    }

    /// Whether a step has to wait because it uses a disk that hangs. If so, it is taken when the
    /// disk returns.
    pub(crate) fn waits_for_disk(&mut self, n: usize, step: Step) -> bool {
        let running = self.running(n);
        let uses_disk = match step {
            Step::Run(Task::Replicate) => running.log_writer.under_way().is_some(),
            Step::Run(Task::Carry) => running.io_worker.is_busy(),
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

    /// The disk of a node does not hang any more.
    pub(crate) fn disk_returns(&mut self, n: usize) {
        let running = self.nodes[n].running.as_mut();
        let held = running.and_then(|running| running.held_by_disk.take());
        for step in held.unwrap_or_default() {
            self.soon(n, step);
        }
    }

    /// In some runs takes a node out of those that are at work when the faults end: one whose disk
    /// hangs from then on, and without which the others are enough. Not one whose disk was bad
    /// since it started. It may have handed over because of that, and does so once a minute at
    /// most.
    pub(crate) fn draw_hanging(&mut self, at_work: &mut Vec<usize>) {
        if !self.random.chance(0.4) {
            return;
        }
        let leader = self.a_leader().filter(|leader| at_work.contains(leader));
        let n = match leader {
            Some(leader) if self.random.chance(0.7) => leader,
            _ => *self.random.pick(at_work),
        };
        let others = at_work.iter().copied().filter(|other| *other != n);
        let others: Vec<usize> = others.collect();
        // A founder cannot welcome one that it has not met without writing. Nor does it transfer
        // leadership then, because it hears no quorum of the others.
        let is_founding = self.checks.members.newest().is_none();
        if is_founding && !others.iter().all(|other| self.is_connected(*other, n)) {
            return;
        }
        let node = &self.nodes[n];
        let was_in_order = |running: &Running| !running.had_bad_disk && !node.has_bad_disk;
        if node.running.as_ref().is_some_and(was_in_order) && self.are_enough(&others) {
            (self.hanging, *at_work) = (Some(n), others);
        }
    }

    /// The disk that was drawn for it hangs permanently.
    pub(crate) fn hang_permanently(&mut self, n: usize) {
        trace!(self, "the disk of node {} hangs for good", n + 1);
        self.wake(n);
        self.hold_disk(n);
    }

    /// Lets time pass until no node leads whose disk hangs and lacks something.
    pub(crate) fn until_handed_over(&mut self) -> Result<(), Failure> {
        let latest = self.now + MOST_TIME_TO_HAND_OVER;
        while let Some(n) = self.hanging.filter(|n| self.must_hand_over(*n)) {
            if self.now > latest {
                let sentence = format!("node {} leads on: {}", n + 1, self.state());
                return Err(Failure::new(
                    "a leader whose disk hangs hands over",
                    sentence,
                ));
            }
            self.next()?;
        }
        Ok(())
    }

    /// Whether a node leads and has something that is not on its disk, which hangs. The others are
    /// enough without it.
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
