//! Fault injection. Crashes and partitions are here, disk faults in the submodules; `heal` ends the
//! fault phase.

pub(crate) mod bit_rot;
pub(crate) mod data_loss;
pub(crate) mod heal;
pub(crate) mod hung_disk;
pub(crate) mod late_starter;
pub(crate) mod self_repair;

use std::ops::Range;
use std::sync::Arc;

use super::Time;
use super::check::durable::Damage;
use super::node::Step;
use super::world::plan::Fault;
use super::world::trace::trace;
use super::world::{Event, World};
use raftkv::node::steps::Task;
use raftkv::raft::{EntryId, NodeId, Raft, RoleName};
use raftkv::storage::{Inspection, Unreadable, inspect};

/// An injected write error occurs within this many disk operations.
const MAX_OPERATIONS: u64 = 8;
/// The slowdown factors of a slow disk, during and after the fault phase.
const SLOW: Time = 50;
const LASTING_SLOW: Time = 10;
/// How long a leader is partitioned before it fails.
const CUT_OFF: Time = 300_000;
/// The block size of the storage files, in bytes. Log records begin after the first block.
pub(super) const BLOCK: usize = 4096;

impl World {
    /// Injects a fault, and schedules the next of its kind.
    pub(super) fn inject_fault(&mut self, fault: Fault, mean: Time) {
        if !self.in_fault_phase {
            return;
        }
        let next = self.now + 1 + self.random.exponential(mean);
        self.queue.add(next, Event::Fault(fault, mean));
        self.stats.faults += 1;
        let n = self.random_node();
        let until = self.now + 1 + self.random.exponential(2 * self.plan.mean_outage);
        trace!(self, "fault {fault:?} (node {}, unless it picks its own target)", n + 1);
        match fault {
            Fault::CutLink => {
                let (from, to) = self.random_link();
                self.network.cut(from, to, until);
            }
            Fault::Clog => {
                let (from, to) = self.random_link();
                self.network.clog(from, to, until);
            }
            Fault::Partition => self.partition(until),
            Fault::PowerCut | Fault::Kill => {
                let victim = self.victim();
                self.crash(victim, fault == Fault::PowerCut);
            }
            Fault::LeaderCrash => {
                if let Some(leader) = self.find_leader() {
                    self.crash(leader, true);
                }
            }
            Fault::Blackout => (0..self.nodes.len()).for_each(|n| self.crash(n, true)),
            Fault::Pause => self.pause(n, until),
            Fault::SlowDisk | Fault::FullDisk | Fault::HangDisk => {
                self.nodes[n].has_bad_disk = true;
                self.degrade_disk(n, fault, until);
            }
            Fault::FailDisk => {
                let most = *self.random.pick(&[2, MAX_OPERATIONS]);
                self.nodes[n].fail_next = Some(self.random.below(most));
            }
            Fault::RotLog | Fault::RotVote | Fault::RotNames => self.rot(fault),
            Fault::RotVoteCopy | Fault::RotSnapshot => self.rot(fault),
            Fault::ClientDies => {
                let c = self.random.below(self.clients.len() as u64) as usize;
                self.client_dies(c);
            }
            Fault::Transfer => self.ask_for_transfer(),
            Fault::WantSnapshot => self.ask_for_snapshot(n),
            Fault::Wipe => self.wipe(self.node_to_wipe(n)),
            Fault::RotRunningLog | Fault::RotRunningSnapshot => self.corrupt_running_node(n, fault),
            Fault::FailReads => self.reads_fail(n, until),
            Fault::Change => self.operate(),
            Fault::SetQuota => self.ask_for_quota(n),
        }
    }

    /// Makes a disk slow, full or hung for a while, without data loss.
    fn degrade_disk(&mut self, n: usize, fault: Fault, until: Time) {
        match fault {
            Fault::HangDisk => return self.disk_hangs(n),
            Fault::FullDisk => {
                let room = self.nodes[n].disk.used_bytes() + self.random.below(2 * BLOCK as u64);
                self.nodes[n].disk.set_capacity(Some(room));
            }
            _ => self.nodes[n].slowness = SLOW,
        }
        self.queue.add(until, Event::DiskRecovers(n));
    }

    /// A node that believes it is the leader, if there is one.
    pub(super) fn find_leader(&self) -> Option<usize> {
        let leads = |node: &super::node::Node| {
            let running = node.running.as_ref();
            running.is_some_and(|running| running.shared.with_raft(Raft::role) == RoleName::Leader)
        };
        self.nodes.iter().position(leads)
    }

    /// A random node, biased towards the leader.
    fn random_node(&mut self) -> usize {
        let anybody = self.random.below(self.nodes.len() as u64) as usize;
        match self.find_leader() {
            Some(leader) if self.random.chance(0.4) => leader,
            _ => anybody,
        }
    }

    /// May schedule the failure of a newly elected leader (Figure 8 of the Raft paper).
    pub(super) fn elected(&mut self, n: usize) {
        self.nodes[n].leads_since = self.now;
        if !self.in_fault_phase || !self.random.chance(self.plan.fail_leader) {
            return;
        }
        let network = &self.plan.network;
        let mut mean = network.min_delay + 2 * network.mean_delay + self.plan.sync;
        if self.plan.figure_eight {
            self.limit_reach(n);
            mean *= 8;
        }
        // It fails either before or after its first commit.
        let mean = mean * *self.random.pick(&[1, 20]);
        let at = self.now + self.random.exponential(mean);
        let incarnation = self.nodes[n].incarnation;
        self.queue.add(at, Event::FailLeader(n, incarnation));
    }

    /// Cuts a new leader off from all but at most two followers.
    fn limit_reach(&mut self, n: usize) {
        let mut others: Vec<usize> = (0..self.nodes.len()).filter(|other| *other != n).collect();
        self.random.shuffle(&mut others);
        let heard = *self.random.pick(&[0, 1, 1, 2, 2]);
        for other in others.into_iter().skip(heard) {
            self.network.cut(n, other, self.now + CUT_OFF);
        }
    }

    /// Called after a leader commits. In Figure 8 runs it often crashes now, before any follower
    /// learns the new commit index.
    pub(super) fn has_committed(&mut self, n: usize) {
        self.maybe_wipe_late_starter(n);
        if !self.plan.figure_eight || !self.in_fault_phase || self.random.chance(0.3) {
            return;
        }
        for other in 0..self.nodes.len() {
            self.network.cut(n, other, self.now + CUT_OFF);
        }
        let incarnation = self.nodes[n].incarnation;
        self.queue.add(self.now + 1, Event::FailLeader(n, incarnation));
    }

    pub(super) fn fail_leader(&mut self, n: usize) {
        let permanent = self.plan.figure_eight || self.plan.late_starter;
        if permanent || self.random.chance(0.5) {
            self.crash(n, true);
            return;
        }
        let until = self.now + self.random.exponential(2 * self.plan.mean_outage);
        for other in 0..self.nodes.len() {
            self.network.cut(n, other, until);
            self.network.cut(other, n, until);
        }
    }

    /// A directed link between two nodes, or between a node and a client.
    fn random_link(&mut self) -> (usize, usize) {
        let places = (self.nodes.len() + self.clients.len()) as u64;
        let from = self.random.below(places) as usize;
        let to = self.random.below(places) as usize;
        (from, to)
    }

    /// Partitions the nodes, in one direction or both: at random, one against the rest, or around a
    /// bridge node that both sides reach.
    fn partition(&mut self, until: Time) {
        let count = self.nodes.len();
        let alone = self.random_node();
        let side: Vec<u64> = match self.random.below(4) {
            0 => (0..count).map(|_| self.random.below(2)).collect(),
            1 | 2 => (0..count).map(|n| u64::from(n == alone)).collect(),
            _ => {
                let half = |n: usize| if n == alone { 2 } else { (n % 2) as u64 };
                (0..count).map(half).collect()
            }
        };
        let one_way = self.random.chance(0.3);
        for from in 0..count {
            for to in 0..count {
                let parted = side[from] != side[to] && side[from] != 2 && side[to] != 2;
                if parted && (!one_way || side[from] < side[to]) {
                    self.network.cut(from, to, until);
                }
            }
        }
    }

    /// Picks a node to crash. One with a write in flight is ten times as likely.
    fn victim(&mut self) -> usize {
        let weigh = |node: &super::node::Node| match &node.running {
            Some(running) if running.is_writing() => 10,
            _ => 1,
        };
        let weights: Vec<u64> = self.nodes.iter().map(weigh).collect();
        let mut at = self.random.below(weights.iter().sum());
        for (n, weight) in weights.into_iter().enumerate() {
            if at < weight {
                return n;
            }
            at -= weight;
        }
        0
    }

    pub(super) fn pause(&mut self, n: usize, until: Time) {
        let incarnation = self.nodes[n].incarnation;
        if let Some(running) = &mut self.nodes[n].running
            && running.paused.is_none()
        {
            running.paused = Some(Vec::new());
            self.queue.add(until, Event::Wake(n, incarnation));
        }
    }

    /// Ends all faults of a disk. I/O in progress is rescheduled to finish soon, because its
    /// duration was drawn while the disk was slow.
    pub(super) fn disk_recovers(&mut self, n: usize) {
        self.nodes[n].has_bad_disk = false;
        self.disk_returns(n);
        self.nodes[n].slowness = if self.slow_node == Some(n) { LASTING_SLOW } else { 1 };
        self.nodes[n].disk.set_capacity(None);
        self.nodes[n].disk.fail_reads(Unreadable::Nothing);
        let latest = self.now + self.disk_time(n);
        let incarnation = self.nodes[n].incarnation;
        // A slow write of the peer registry may outlast its fault, but not the fault phase: the
        // first election waits for it.
        let has_healed = !self.in_fault_phase;
        let on_disk = |event: &Event| {
            let tasks = [Task::Replicate, Task::Io, Task::TakeSnapshot].map(Step::Run);
            let Event::Node(of, in_incarnation, step) = event else {
                return false;
            };
            let uses_disk = tasks.contains(step) || has_healed && *step == Step::Register;
            (*of, *in_incarnation) == (n, incarnation) && uses_disk
        };
        self.queue.bring_forward(latest, on_disk);
    }

    /// Prefers a damaged node that will not repair itself; otherwise `n`.
    fn node_to_wipe(&self, n: usize) -> usize {
        let damaged = self.nodes.iter().position(|node| node.damaged);
        damaged.filter(|_| !self.plan.rejoins).unwrap_or(n)
    }

    /// Marks a node's data directory as damaged, so it must refuse to start.
    pub(super) fn damaged(&mut self, n: usize) {
        self.nodes[n].damaged = true;
        // It counts as lost, because its votes and entries are unreadable.
        self.lose_directory(n);
    }

    /// Flips bits on the disk of a stopped node, but only while the undamaged nodes remain a
    /// quorum. Otherwise the cluster could rightly become unavailable.
    fn rot(&mut self, fault: Fault) {
        let down = |n: &usize| {
            let node = &self.nodes[*n];
            node.running.is_none() && node.was_up && !node.damaged
        };
        let Some(n) = (0..self.nodes.len()).find(down) else {
            return;
        };
        // Cut the power first, or a write still in the page cache could undo the flip.
        self.crash(n, true);
        self.note_rot(n);
        let room = self.may_lose_directory(n);
        match fault {
            Fault::RotLog if room => self.rot_log(n),
            Fault::RotVote if room => {
                for copy in [0, BLOCK] {
                    self.flip(n, "vote", copy..copy + BLOCK);
                }
                self.damaged(n);
            }
            Fault::RotNames if room => {
                let file = *self.random.pick(&["identity", "peers"]);
                if self.nodes[n].disk.contents(file).is_some() {
                    self.flip_anywhere(n, file);
                    self.damaged(n);
                }
            }
            Fault::RotSnapshot => self.rot_snapshot(n, room),
            // After an interrupted write, only one copy of the vote may be valid.
            Fault::RotVoteCopy
                if self.nodes[n].durable.unfinished.is_none() && !self.nodes[n].has_one_vote =>
            {
                let copy = *self.random.pick(&[0, BLOCK]);
                self.flip(n, "vote", copy..copy + BLOCK);
                self.nodes[n].has_one_vote = true;
            }
            _ => {}
        }
    }

    /// Flips a bit in one of a node's snapshots, unless the consequence is unclear, or is fatal and
    /// the cluster has no `room` to lose a directory.
    fn rot_snapshot(&mut self, n: usize, room: bool) {
        let mut found = self.snapshots_on_disk(n);
        let durable = &self.nodes[n].durable;
        found.retain(|last| !durable.is_damaged(last.index));
        if found.is_empty() {
            return;
        }
        let last = found.swap_remove(self.random.below(found.len() as u64) as usize);
        let damage = self.nodes[n].durable.if_damaged(last, &found);
        match damage {
            Damage::Unclear => return,
            Damage::Fatal if !room => return,
            Damage::Fatal => self.damaged(n),
            Damage::Harmless => {}
        }
        self.flip_anywhere(n, &snapshot_name(last));
        trace!(self, "that corruption is {damage:?}");
        self.nodes[n].durable.damage(last);
    }

    fn rot_log(&mut self, n: usize) {
        if let Some((file, bytes)) = self.place_in_log(n) {
            self.flip(n, &file, bytes);
            self.damaged(n);
        }
    }

    /// Picks a random log segment, and the byte range of its header or its records.
    pub(super) fn place_in_log(&mut self, n: usize) -> Option<(String, Range<usize>)> {
        let disk = self.nodes[n].disk.fork();
        disk.fail_reads(Unreadable::Nothing);
        let Inspection { segments, .. } = inspect(Arc::new(disk)).ok()?;
        if segments.is_empty() {
            return None;
        }
        let segment = self.random.pick(&segments);
        let end = BLOCK + segment.record_bytes as usize;
        // Prefer the records: in a short segment, most bytes belong to the header.
        let in_head = end == BLOCK || self.random.chance(0.2);
        let bytes = if in_head { 0..BLOCK } else { BLOCK..end };
        Some((segment.name.clone(), bytes))
    }

    pub(super) fn flip(&mut self, n: usize, file: &str, range: Range<usize>) {
        let offset = self.random.between(range.start as u64, range.end as u64 - 1) as usize;
        let bit = self.random.below(8) as u8;
        trace!(self, "node {}: bit {bit} of byte {offset} of {file} flips", n + 1);
        self.nodes[n].disk.flip_bit(file, offset, bit);
        self.stats.rotted += 1;
    }

    /// Draws a peer whose address refuses this node's connections, rightly or as a false alarm.
    pub(super) fn seems_unreachable(&mut self, n: usize) -> Option<NodeId> {
        if self.plan.detects_down == 0.0 {
            return None;
        }
        let other = self.random.below(self.nodes.len() as u64) as usize;
        let likely = match self.nodes[other].running {
            None => self.plan.detects_down,
            Some(_) if self.in_fault_phase => self.plan.false_alarms,
            Some(_) => 0.0,
        };
        (other != n && self.random.chance(likely)).then_some(other as NodeId + 1)
    }
}

pub(super) fn snapshot_name(last: EntryId) -> String {
    format!("snapshot-{:020}-{}", last.index, last.term)
}

pub(super) fn snapshot_of(name: &str) -> Option<EntryId> {
    let (index, term) = name.strip_prefix("snapshot-")?.split_once('-')?;
    let (index, term) = (index.parse().ok()?, term.parse().ok()?);
    let last = EntryId { term, index };
    (snapshot_name(last) == name).then_some(last)
}
