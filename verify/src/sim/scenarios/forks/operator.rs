//! The script of a run: the operator takes backups, and handles a few incidents, often wrongly at
//! first. After each incident, all nodes must become equal voters of one cluster that serves.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raftkv::machine::{At, StateMachine};
use raftkv::node::steps;
use raftkv::raft::{Configuration, Index, MemberRole, NodeId, Payload, Raft, RoleName};
use raftkv::storage::{QuarantineCause, SimDisk, Survivor, restore_in};
use raftkv::wire::client::Answer;
use raftkv::wire::replica::gauge;

use super::ledger::{Cut, EQUAL_REPLICAS};
use super::machine::Tracked;
use super::peers::committed_role;
use super::server::{STORAGE, Server, position};
use super::{Event, MS, SECOND, Site};
use crate::sim::node::address;
use crate::sim::node::disk::CLUSTER;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Time};

const INCIDENTS: usize = 3;
const BACKUP: &str = "backup";
/// How long the cluster may take to reach a state that the operator waits for.
const TIMEOUT: Time = 30 * SECOND;

/// What the operator does with the nodes that a botched restore misses.
#[derive(Clone, Copy, Debug)]
enum Mistake {
    WrongBackup,
    Empty,
    LeftRunning,
    LeftDown,
}

fn failed(error: impl std::fmt::Display) -> Failure {
    Failure::new("operator procedures succeed", error)
}

impl Site {
    pub(super) fn operate(&mut self) -> Result<(), Failure> {
        (0..self.servers.len()).for_each(|n| self.enable(n));
        (0..self.clients.len()).for_each(|c| self.after(0, Event::Begin(c)));
        self.after(0, Event::Fault);
        self.converge()?;
        for _ in 0..INCIDENTS {
            self.run_with_faults()?;
            match self.random.below(8) {
                0..4 => self.restore()?,
                4..6 => self.recover()?,
                6 => self.roll_back()?,
                _ => self.diverge()?,
            }
            self.converge()?;
        }
        Ok(())
    }

    /// Lets clients work under faults, with a backup in between.
    fn run_with_faults(&mut self) -> Result<(), Failure> {
        self.has_faults = true;
        let before = self.random.between(500 * MS, 1500 * MS);
        self.run_for(before)?;
        self.back_up()?;
        let after = self.random.below(1500 * MS);
        self.run_for(after)
    }

    /// Asks any node for a snapshot and fetches it, as `kvcli backup` does. A crash may prevent it.
    fn back_up(&mut self) -> Result<(), Failure> {
        let n = self.any_node();
        let Some(shared) = self.servers[n].shared() else {
            return Ok(());
        };
        let Answer::Snapshot { up_to, .. } = steps::snapshot(&shared) else {
            return Err(failed("a snapshot is refused"));
        };
        let outbox = self.process(n).outbox.clone();
        self.run_for(50 * MS)?;
        let (newest, told) = (shared.status().snapshot_index, outbox.clone());
        if newest >= up_to {
            shared.lend(newest, 0, Box::new(move |answer| told.push_admin_answer(answer)));
            self.run_for(30 * MS)?;
        }
        if let Some(Answer::Piece { bytes, .. }) = outbox.take_admin_answers().pop() {
            let disk = SimDisk::new(0);
            disk.set_contents(BACKUP, &bytes);
            self.backups.push(disk);
            self.count("backup");
        }
        Ok(())
    }

    fn enable(&mut self, n: usize) {
        self.servers[n].is_disabled = false;
        let delay = self.random.below(100 * MS);
        self.after(delay, Event::Start(n));
    }

    fn disable(&mut self, n: usize) {
        self.power_off(n);
        self.servers[n].is_disabled = true;
    }

    /// Restarts a node on an empty disk.
    fn wipe(&mut self, n: usize) {
        trace!(self, "operator: node {} gets a new disk", n + 1);
        self.servers[n] = Server {
            incarnation: self.servers[n].incarnation,
            ..Server::new(self.random.number())
        };
        self.enable(n);
    }

    fn join_empty(&mut self, n: usize) {
        self.wipe(n);
        self.servers[n].joins = true;
    }

    fn cut_at(&self, index: Index) -> Cut {
        Cut { index, time: self.now, token: self.locks.highest_token() }
    }

    fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut nodes: Vec<usize> = (0..self.servers.len()).collect();
        self.random.shuffle(&mut nodes);
        nodes
    }

    /// Restores the cluster, repeatedly until the operator makes no mistake.
    fn restore(&mut self) -> Result<(), Failure> {
        for _ in 0..100 {
            if self.backups.len() < 2 {
                self.run_for(100 * MS)?;
                self.back_up()?;
            }
        }
        if self.backups.len() < 2 {
            return Err(failed("no backup succeeds"));
        }
        loop {
            let backup = self.choose_backup();
            let mut nodes = self.shuffled_nodes();
            // Four empty founders of five would bootstrap a new cluster, for which no check holds.
            let missed = *self.random.pick(&[0, 0, 0, 1, 1, 1, nodes.len() / 2 + 1]);
            let missed = nodes.split_off(nodes.len() - missed);
            for n in &nodes {
                self.restore_node(*n, backup)?;
            }
            if missed.is_empty() {
                self.count("restore");
                return Ok(());
            }
            self.make_mistake(&missed, backup)?;
            self.run_with_faults()?;
            // A node left from an earlier restore of this backup may tell a founder that the
            // cluster exists. The three remaining founders then cannot bootstrap.
            let has_leftover =
                self.servers[missed[0]].cut.index == self.servers[nodes[0]].cut.index;
            if nodes.len() == 4 && !has_leftover && self.random.chance(0.5) {
                self.count("restore on four of five");
                self.join_empty(missed[0]);
                return Ok(());
            }
        }
    }

    fn choose_backup(&mut self) -> usize {
        let newest = self.backups.len() - 1;
        let any = self.random.between(0, newest as u64) as usize;
        let backup = *self.random.pick(&[newest, any, self.restored.unwrap_or(newest)]);
        if self.restored.replace(backup) == Some(backup) {
            self.count("same backup twice");
        }
        backup
    }

    fn make_mistake(&mut self, nodes: &[usize], backup: usize) -> Result<(), Failure> {
        let (mistake, name) = *self.random.pick(&[
            (Mistake::WrongBackup, "restore beside another backup"),
            (Mistake::Empty, "restore beside empty nodes"),
            (Mistake::LeftRunning, "restore beside old nodes"),
            (Mistake::LeftDown, "restore beside stopped nodes"),
        ]);
        self.count(name);
        for &n in nodes {
            match mistake {
                Mistake::WrongBackup => self.restore_node(n, (backup + 1) % self.backups.len())?,
                Mistake::Empty => self.wipe(n),
                Mistake::LeftRunning => self.enable(n),
                Mistake::LeftDown => self.disable(n),
            }
        }
        Ok(())
    }

    fn restore_node(&mut self, n: usize, backup: usize) -> Result<(), Failure> {
        self.wipe(n);
        trace!(self, "operator: node {} is restored from backup {backup}", n + 1);
        let from = Arc::new(self.backups[backup].clone());
        let to = Arc::new(self.servers[n].disk.clone());
        let id = n as NodeId + 1;
        let members = Configuration::founding(self.founders());
        let info = restore_in(from, BACKUP, to, CLUSTER, id, members, STORAGE).map_err(failed)?;
        self.servers[n].cut = self.cut_at(info.meta.last.index);
        Ok(())
    }

    /// Recovers one survivor as a single-node cluster, and lets the others join with empty disks.
    fn recover(&mut self) -> Result<(), Failure> {
        let mut others = self.shuffled_nodes();
        let survivor = others.remove(0);
        // The survivor misses what the others acknowledge meanwhile.
        self.disable(survivor);
        let lag = self.random.below(SECOND);
        self.run_for(lag)?;
        self.recover_node(survivor)?;
        match self.random.below(3) {
            0 => self.count("recover beside old nodes"),
            1 => {
                self.count("recover on two nodes");
                self.run_for(lag)?;
                self.recover_node(others[0])?;
            }
            _ => {
                self.count("recover");
                others.iter().for_each(|n| self.disable(*n));
            }
        }
        if self.random.chance(0.8) {
            self.run_with_faults()?;
        }
        others.into_iter().for_each(|n| self.join_empty(n));
        Ok(())
    }

    /// Recovers a data directory, as `kvnode recover` does.
    fn recover_node(&mut self, n: usize) -> Result<(), Failure> {
        self.power_off(n);
        let disk = Arc::new(self.servers[n].disk.clone());
        let survivor = Survivor::find_on(disk, STORAGE, usize::MAX).map_err(failed)?;
        trace!(self, "operator: node {} is recovered at {}", n + 1, survivor.last());
        let cut = self.cut_at(survivor.last().index);
        let mut state = Tracked::new(&self.ledger, cut);
        if let Some(mut reader) = survivor.open_snapshot(survivor.base().index).map_err(failed)? {
            state = state.restore(&mut reader).map_err(failed)?;
        }
        for entry in survivor.entries() {
            if let Payload::Command(command) = &entry.payload {
                let (index, time_ms) = (entry.id.index, entry.time_ms);
                state.kv.apply(At { index, time_ms }, command);
            }
        }
        // The log may end with uncommitted entries, so this state may be in no existing history.
        state.hooks.position = self.ledger.lock().add(None, cut, state.kv.clone());
        let recovered =
            survivor.recover(&address(n), |out| Tracked::write_snapshot(&state.snapshot(), out));
        recovered.map_err(failed)?;
        self.servers[n].cut = cut;
        self.enable(n);
        Ok(())
    }

    /// Restarts a follower on an older copy of its disk. No other fault is injected meanwhile: only
    /// the leader that received the lost acknowledgements can detect the rollback.
    fn roll_back(&mut self) -> Result<(), Failure> {
        self.converge()?;
        let follows = |n: &usize| {
            self.servers[*n]
                .shared()
                .is_some_and(|shared| shared.with_raft(Raft::role) == RoleName::Follower)
        };
        let n = (0..self.servers.len()).find(follows).expect("all nodes follow one leader");
        let copy = self.servers[n].disk.crash();
        self.run_for(1500 * MS)?;
        self.count("rolled-back directory");
        self.power_off(n);
        self.servers[n].disk = copy;
        self.servers[n].defect = Some(QuarantineCause::RolledBack);
        self.enable(n);
        self.wait_for("a rolled-back node is rebuilt", |site| site.servers[n].defect.is_none())
    }

    /// Corrupts the state of a replica, which may be the leader. No other fault is injected
    /// meanwhile: a restart could undo the damage, and a snapshot transfer could spread it.
    fn diverge(&mut self) -> Result<(), Failure> {
        self.converge()?;
        self.wait_for("a copied state is confirmed", |site| {
            let mut running_nodes = site.servers.iter().filter_map(Server::shared);
            running_nodes.all(|shared| shared.status().gauge(gauge::VERIFY_COPIED) == Some(0))
        })?;
        let n = self.any_node();
        self.count("diverged replica");
        let shared = &self.process(n).parts.shared;
        shared.with_machine(|machine| machine.hooks.is_faulty.store(true, Ordering::Relaxed));
        self.servers[n].defect = Some(QuarantineCause::Diverged);
        self.wait_for("a diverged replica is rebuilt", |site| site.servers[n].defect.is_none())
    }

    /// Ends the faults, waits until all nodes are voters and serve clients, and checks their
    /// states.
    fn converge(&mut self) -> Result<(), Failure> {
        self.has_faults = false;
        self.network.heal();
        self.wait_for("all nodes become voters", Self::is_converged)?;
        let replies = self.stats.replies;
        self.wait_for("the cluster serves again", |site| {
            site.stats.replies > replies + 10 && site.is_converged()
        })?;
        for n in 0..self.servers.len() {
            let shared = &self.process(n).parts.shared;
            let at = position(shared);
            let digest = shared.with_machine(Tracked::digest);
            if digest != self.ledger.lock().state(at).digest() {
                let detail = format!("node {} has a wrong state at {at:?}", n + 1);
                return Err(Failure::new(EQUAL_REPLICAS, detail));
            }
        }
        Ok(())
    }

    /// Whether all nodes are voters with the same leader and the same position.
    fn is_converged(&self) -> bool {
        let view = |server: &Server| {
            let shared = server.shared()?;
            let leader = shared.with_raft(|raft| {
                let is_stable = !raft.configuration().configuration.is_joint();
                raft.leader()
                    .filter(|_| is_stable && committed_role(raft) == Some(MemberRole::Voter))
            })?;
            Some((leader, position(&shared)))
        };
        let first = view(&self.servers[0]);
        first.is_some() && self.servers.iter().all(|server| view(server) == first)
    }

    fn wait_for(
        &mut self,
        check: &'static str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let deadline = self.now + TIMEOUT;
        while !holds(self) {
            if self.now > deadline {
                let nodes: Vec<String> = self.servers.iter().map(describe).collect();
                return Err(Failure::new(check, nodes.join("; ")));
            }
            self.run_for(20 * MS)?;
        }
        Ok(())
    }
}

fn describe(server: &Server) -> String {
    let Some(shared) = server.shared() else {
        return "down".into();
    };
    let at = position(&shared);
    shared.with_raft(|raft| {
        let (id, role, members) = (raft.id(), raft.role(), &raft.configuration().configuration);
        format!("node {id} is {role} at {at:?} with members {members}")
    })
}
