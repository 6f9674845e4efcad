//! Ends the fault phase, so that liveness can be checked. Enough nodes become healthy; the others
//! stay down, and some disks stay damaged.

use crate::sim::node::address;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, TICK, World};
use raftkv::raft::{Configuration, Member, MemberRole, NodeId};
use raftkv::storage::welcomes_needed;

impl World {
    /// Ends all faults except those of [`keep_lasting_faults`](Self::keep_lasting_faults), and
    /// draws the live nodes. The others stay down or partitioned. The live nodes form a quorum of
    /// every possible configuration. They may include a node that lost its data directory, which
    /// must then rejoin.
    ///
    /// A live node may have flipped bits on its disk. If it is down, it can start from what is
    /// intact. If it is running, it needs only a log that it has yet to replay, and a snapshot that
    /// it has received and not yet installed; those must be intact.
    ///
    /// If bootstrap is unfinished and the admitted nodes are not a quorum, more than a quorum must
    /// be up (`storage/voter/peers.rs`). Then all nodes start, the damaged ones with an empty
    /// directory, and all that kept their original directory must make progress.
    pub(crate) fn heal(&mut self) {
        self.in_fault_phase = false;
        self.healed_at = self.now;
        self.network.heal();
        for n in 0..self.nodes.len() {
            if self.nodes[n].running.is_none() && !self.nodes[n].retired {
                self.predict_start(n);
            }
        }
        self.choose_live_nodes();
        trace!(
            self,
            "fault phase ends; live nodes (0-based): {:?}; required to make progress: {:?}",
            self.live_nodes,
            self.must_progress
        );
        self.keep_lasting_faults();
        for n in 0..self.nodes.len() {
            self.disk_recovers(n);
            self.nodes[n].fail_next = None;
            self.nodes[n].tick = TICK;
            let now = self.now;
            if let Some(running) = &mut self.nodes[n].running {
                running.set_tick(now, TICK);
            }
            if self.live_nodes.contains(&n) {
                if self.nodes[n].running.is_some() {
                    self.wake(n);
                }
                self.queue.add(self.now + 1, Event::Start(n));
            } else if self.hanging == Some(n) {
                self.hang_permanently(n);
            } else if self.random.chance(0.5) {
                self.network.sever(n);
            } else {
                self.nodes[n].retired = true;
                self.crash(n, true);
            }
        }
        for c in 0..self.clients.len() {
            self.give_live_address(c);
            (0..self.plan.concurrency).for_each(|_| self.think(c));
        }
    }

    fn choose_live_nodes(&mut self) {
        let all = 0..self.nodes.len();
        let intact: Vec<usize> = all.clone().filter(|n| self.is_intact(*n)).collect();
        if !self.are_quorum(&intact) {
            let first = |n: &usize| {
                let node = &self.nodes[*n];
                node.has_original_directory && !node.damaged && !self.may_still_stop(*n)
            };
            self.must_progress = (0..self.plan.nodes).filter(first).collect();
            self.live_nodes = all.clone().collect();
            let lacks_witnesses = self.lacks_witnesses();
            for n in all {
                // `wipe` would otherwise count the same node's loss a second time.
                let node = &mut self.nodes[n];
                node.damaged |= lacks_witnesses && node.self_repaired;
                if self.nodes[n].damaged || self.may_still_stop(n) {
                    self.wipe(n);
                }
            }
        } else {
            for n in all {
                if self.needs_operator(n) && self.random.chance(0.5) {
                    self.wipe(n);
                }
            }
            let mut live_nodes: Vec<usize> = (0..self.nodes.len())
                .filter(|n| !self.needs_operator(*n) && !self.may_still_stop(*n))
                .collect();
            self.draw_hanging(&mut live_nodes);
            let mut order = live_nodes.clone();
            self.random.shuffle(&mut order);
            let likely = *self.random.pick(&[0.1, 0.5, 1.0]);
            for n in order {
                let mut rest = live_nodes.clone();
                rest.retain(|other| *other != n);
                if self.random.chance(likely) && self.may_stop_all_but(&rest) {
                    live_nodes = rest;
                }
            }
            let core = live_nodes.iter().filter(|n| self.is_intact(**n));
            self.must_progress = core.copied().collect();
            // A damaged node may know only the founders, and then cannot rejoin if none is up.
            if self.must_progress.iter().all(|n| *n >= self.plan.nodes) {
                live_nodes.retain(|n| !self.nodes[*n].damaged);
            }
            self.live_nodes = live_nodes;
        }
        // An operator would now let any node that is not a member rejoin.
        self.plan.rejoins = true;
        for n in 0..self.nodes.len() {
            if n >= self.plan.nodes && self.is_unlisted_replacement(n) {
                self.nodes[n].joins = Some(MemberRole::Joining);
            }
            if self.nodes[n].running.is_some() {
                self.begin_to_join(n);
            }
        }
    }

    /// Whether so many founders repaired themselves during bootstrap that the rest cannot admit a
    /// late one. An operator must then give them empty directories.
    fn lacks_witnesses(&self) -> bool {
        let founders = &self.nodes[..self.plan.nodes];
        let able = founders.iter().filter(|it| it.damaged || !it.self_repaired);
        let has_late = founders.iter().any(|it| it.has_original_directory && !it.admitted);
        let is_founding = self.checks.members.newest().is_none();
        // The late founder is among them, and cannot be its own witness.
        is_founding && has_late && able.count() <= welcomes_needed(founders.len())
    }

    /// Whether a node has a damaged data directory and cannot repair itself, because it is unknown
    /// to its peers or knows none to ask.
    fn needs_operator(&self, n: usize) -> bool {
        let repairs_itself = n < self.plan.nodes && self.was_ever_member(n);
        self.nodes[n].damaged && !repairs_itself
    }

    /// Whether a node has an intact data directory that can count towards a quorum.
    fn is_intact(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        let founding = self.checks.members.newest().is_none();
        let counts = if founding {
            node.has_original_directory && (node.admitted || !self.plan.has_handshakes)
        } else {
            node.dir.is_some()
        };
        counts && !node.damaged && !self.may_still_stop(n)
    }

    /// Whether the other nodes may fail permanently. The first configuration may list the
    /// directories of a bare majority, so the quorum may need any founder until that is logged.
    pub(super) fn may_stop_all_but(&self, these: &[usize]) -> bool {
        !self.is_logging_founders() && self.are_quorum(these)
    }

    /// Whether these nodes are a quorum of every possible configuration.
    fn are_quorum(&self, these: &[usize]) -> bool {
        let counts = |voter: &Member| {
            let n = voter.id as usize - 1;
            let node = &self.nodes[n];
            let its = voter.dir.is_none_or(|dir| node.dir == Some(dir));
            its && these.contains(&n) && self.is_intact(n)
        };
        let possible = self.possible_configurations();
        possible.iter().all(|it| Self::has_majorities(it, counts))
    }

    /// Gives a client the address of a live member, if it knows none.
    fn give_live_address(&mut self, c: usize) {
        // A node that is about to be removed may never learn who the leader is.
        let possible = self.possible_configurations();
        let is_of_use = |n: &usize| {
            let is_in = |configuration: &Configuration| {
                let mut members = configuration.members().iter();
                members.any(|member| {
                    let its = if configuration.is_founding() {
                        self.must_progress.contains(n)
                    } else {
                        member.dir == self.nodes[*n].dir
                    };
                    member.id == *n as NodeId + 1 && its
                })
            };
            self.live_nodes.contains(n) && possible.iter().all(is_in)
        };
        if self.clients[c].servers().any(|n| is_of_use(&n)) {
            return;
        }
        let of_use = (0..self.nodes.len()).find(is_of_use);
        if let Some(n) = of_use {
            trace!(self, "client {c} is given the address of node {}", n + 1);
            self.clients[c].add_server(&address(n));
        }
    }

    /// In some runs, leaves a disk slow, a link lossy, or both. Not if a disk hangs: a lossy link
    /// could drop each `TimeoutNow` of the leader with that disk, which then waits a minute.
    fn keep_lasting_faults(&mut self) {
        if !self.plan.has_lasting_faults || self.hanging.is_some() {
            return;
        }
        if self.random.chance(0.5) {
            let n = *self.random.pick(&self.must_progress);
            // With few sessions and slow commits, clients evict each other's sessions before use.
            let has_sessions = self.plan.limits.max_sessions >= self.clients.len();
            self.slow_node = has_sessions.then_some(n);
        }
        let mut link = self.must_progress.clone();
        self.random.shuffle(&mut link);
        if let [from, to, ..] = link[..]
            && self.random.chance(0.5)
        {
            self.network.make_lossy(from, to);
        }
        trace!(
            self,
            "lasting faults (0-based): slow disk on node {:?}; lossy links: {:?}",
            self.slow_node,
            self.network.lossy()
        );
    }
}
