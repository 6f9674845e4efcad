//! A simulated node's disk I/O: startup, log writes, and crashes during a write.
//!
//! A write takes virtual time, and is carried out as a whole when that time is over. If the node
//! goes down earlier, only the first operations of the write are carried out; how many is drawn. If
//! the node lost its power, [`SimDisk::crash`] also draws which unsynced data is kept, lost or
//! torn.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use super::clock::{self, Board};
use super::environment::{Outside, Watched};
use super::{Node, Running};
use crate::sim::check::durable::{Damage, Durable};
use crate::sim::check::{Promised, member};
use crate::sim::faults::snapshot_of;
use crate::sim::network::handshake::Handshakes;
use crate::sim::world::capacity::Pipe;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, TICK, World};
use crate::sim::{Failure, Time};
use raftkv::kv::Kv;
use raftkv::machine::StateMachine;
use raftkv::node::steps::{self, Task};
use raftkv::node::{self, ApplyBudget, ApplyBudgets, ApplyScope, NodeError, Timing};
use raftkv::raft::{self, EntryId, NodeId, Write};
use raftkv::storage::{self, Identity, Parent, Recovered, SimDisk, Storage, StorageError};

/// No write takes more operations than this.
const MAX_OPERATIONS: u64 = 14;
/// The name of the data directory on the disk of its machine.
pub(crate) const DATA: &str = "data";
/// How much a node executes at a time: less than in production, so that it happens that a batch
/// ends in the middle, and that answers are large.
const SHARES: ApplyBudgets = ApplyBudgets {
    own: ApplyBudget {
        log_bytes: 1 << 10,
        reply_bytes: 1 << 10,
        large_from: 100,
        takes: ApplyScope::All,
    },
    here: ApplyBudget {
        log_bytes: 512,
        reply_bytes: 512,
        large_from: 100,
        takes: ApplyScope::Short,
    },
};
/// The name of the simulated cluster.
pub(crate) const CLUSTER: &str = "simulated";

impl Node {
    pub fn new(seed: u64) -> Self {
        let machine = SimDisk::new(seed);
        Self {
            disk: data_folder(&machine),
            machine,
            folder: None,
            life: 0,
            running: None,
            heard_until: 0,
            inquiry: None,
            damaged: false,
            at_risk: false,
            retired: false,
            admitted: false,
            has_first_folder: true,
            tick: TICK,
            was_up: false,
            has_one_vote: false,
            joins: None,
            leads_since: 0,
            has_bad_disk: false,
            slowness: 1,
            background: Pipe::default(),
            fail_next: None,
            durable: Durable::new(),
            promised: Promised::default(),
        }
    }

    /// The power of its machine fails: what was not synced is lost, kept or torn.
    pub fn lose_power(&mut self) {
        self.machine = self.machine.crash();
        self.disk = data_folder(&self.machine);
    }
}

/// The data directory on the disk of a machine. If one was being put in its place when the power
/// failed, that is finished, as at each start.
pub(crate) fn data_folder(machine: &SimDisk) -> SimDisk {
    let opened = Parent::open(machine, DATA);
    opened.expect("a disk that was just started works");
    let folder = machine.folder_named(DATA);
    folder.expect("it was opened")
}

impl World {
    /// Starts a node from its disk. Sometimes it goes down again while it starts.
    pub(crate) fn start(&mut self, n: usize) -> Result<(), Failure> {
        let node = &self.nodes[n];
        if node.running.is_some() || node.retired || node.inquiry.is_some() {
            return Ok(());
        }
        if self.judge(n) == Damage::Unclear {
            // It got an empty directory, and starts later.
            return Ok(());
        }
        let machine = self.empty_machine(n);
        let identity = self.identity(n);
        let disk = self.nodes[n].disk.clone();
        self.failed_reads(n);
        let interrupted = self.faults_go_on && self.random.chance(0.1);
        if interrupted {
            let operations = self.random.below(MAX_OPERATIONS);
            disk.stop_at(disk.operations() + operations);
        }
        self.stop_in_time(n);
        let opened = Storage::open(Arc::new(disk.clone()), &identity, self.storage_options());
        disk.heal();
        let interrupted = interrupted || self.has_stopped(n);
        let unread = self.failed_reads(n);
        match opened {
            Ok(opened) if !interrupted => self.started(n, opened, machine, &unread),
            Err(error @ StorageError::Damaged { .. }) if self.nodes[n].damaged => {
                self.found_damaged(n, &error)
            }
            Ok(_) | Err(StorageError::Io { .. }) => {
                trace!(self, "node {} goes down while it starts", n + 1);
                if self.random.chance(0.5) {
                    self.nodes[n].lose_power();
                }
                self.restart_later(n);
                Ok(())
            }
            Err(error) => Err(Failure::new(
                "a node starts",
                format!("node {}: {error}", n + 1),
            )),
        }
    }

    fn empty_machine(&self, n: usize) -> Watched {
        let plan = &self.plan;
        let interval = plan.verify_interval.map(Duration::from_micros);
        let machine = Kv::new(plan.limits.clone()).with_verify_interval(interval);
        let machine = machine.with_memory_limit(plan.capacity.memory_of(n));
        Watched::new(machine, plan.compare_every, plan.newest_level)
    }

    /// Whose directory a node's is.
    pub(crate) fn identity(&self, n: usize) -> Identity {
        Identity {
            cluster: CLUSTER.into(),
            node: n as NodeId + 1,
            machine: self.empty_machine(n).identity(),
        }
    }

    pub(crate) fn storage_options(&self) -> storage::Options {
        storage::Options {
            segment_bytes: self.plan.segment_bytes,
            // In small steps, a disk of limited bandwidth would never have a segment ready.
            allocate_bytes: self.plan.capacity.disk_rate.map_or(4 << 10, |_| 64 << 10),
            snapshot_piece_bytes: self.plan.snapshots.piece_bytes,
            snapshot_sync_bytes: self.plan.snapshots.sync_bytes,
        }
    }

    fn started(
        &mut self,
        n: usize,
        (storage, recovered): (Storage, Recovered),
        machine: Watched,
        unread: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let has_another = self.nodes[n]
            .folder
            .is_some_and(|it| it != storage.own_folder());
        if has_another {
            self.check_self_repair(n, &storage, &recovered)?;
        }
        let node = &mut self.nodes[n];
        if node.damaged {
            let sentence = format!(
                "node {} starts from a disk with flipped bits, behind {} with {} entries; {}",
                n + 1,
                recovered.base,
                recovered.entries.len(),
                recovered.notes.join("; ")
            );
            return Err(Failure::new("damage is noticed", sentence));
        }
        let unread: Vec<EntryId> = unread.iter().filter_map(|name| snapshot_of(name)).collect();
        let (durable, promised) = (&mut node.durable, &mut node.promised);
        durable.recovered(&recovered, promised, &unread)?;
        node.promised.check(n, &recovered)?;
        node.life += 1;
        (node.was_up, node.has_one_vote, node.at_risk) = (true, false, false);
        node.folder = Some(storage.own_folder());
        if let Some(snapshot) = &recovered.snapshot {
            let meta = &snapshot.meta;
            let members = &self.checks.members;
            members.snapshot(n, meta.last, &meta.configuration)?;
        }
        trace!(
            self,
            "node {} starts in term {} behind {} with {} entries; {}",
            n + 1,
            recovered.hard_state.term,
            recovered.base,
            recovered.entries.len(),
            recovered.notes.join("; ")
        );
        self.stats.went_back += u64::from(self.nodes[n].durable.went_back());
        self.put_together(n, (storage, recovered), machine)
    }

    /// Puts a node together on what was found on its disk.
    fn put_together(
        &mut self,
        n: usize,
        opened: (Storage, Recovered),
        machine: Watched,
    ) -> Result<(), Failure> {
        // The node notes when it starts, which is no step of a thread.
        clock::begin_step(self.now, self.nodes[n].life);
        let snapshot = opened.1.snapshot.as_ref().map(|info| info.meta.last);
        let outside = Arc::new(Outside::default());
        let environment = outside.environment(SHARES);
        let board = Board::new(self.now, TICK);
        let config = self.node_config(n);
        let mut core = self.raft_config(&config);
        let mut handshakes = None;
        if self.plan.greets {
            let (peers, book) = match (opened.0.peers(), opened.0.address_book()) {
                (Ok(peers), Ok(book)) => (peers, book),
                (Err(error), _) | (_, Err(error)) => return self.does_not_start(n, &error),
            };
            let founders: Vec<NodeId> = config.members.keys().copied().collect();
            let told = (n, &founders[..]);
            let machine = machine.identity();
            let stored = (peers, &book, opened.0.origin());
            let knows = handshakes.insert(Handshakes::new(stored, told, &machine, &outside));
            core.admitted = knows.is_admitted();
        }
        self.nodes[n].admitted = core.admitted;
        if core.admitted {
            let who = member(n, &self.nodes[n]);
            who.into_iter()
                .for_each(|who| self.checks.members.admitted(who));
        }
        let now = board.at(self.now);
        let parts = steps::assemble(config, core, machine, opened, environment, now);
        let parts = match parts {
            Ok(parts) => parts,
            Err(error) => return self.does_not_start(n, &error),
        };
        if let Some(last) = snapshot {
            let machine = parts.hub.with_machine(|machine| machine.kv.clone());
            self.checks.snapshot(n, last, &machine)?;
            parts.hub.with_machine(Watched::take_states);
        }
        self.nodes[n].running = Some(Running::new(parts, handshakes, outside, board));
        self.begin_to_join(n);
        self.stats.starts += 1;
        self.set_off(n)
    }

    /// A node whose directory was found in order does not start: that is right only if its disk
    /// cannot be read any more.
    fn does_not_start(&mut self, n: usize, error: &dyn std::error::Error) -> Result<(), Failure> {
        if self.failed_reads(n).is_empty() {
            let sentence = format!("node {}: {error}", n + 1);
            return Err(Failure::new("a node starts", sentence));
        }
        trace!(self, "node {} does not start: {error}", n + 1);
        self.restart_later(n);
        Ok(())
    }

    /// The settings of a node, as a user of the library makes them.
    pub(crate) fn node_config(&self, n: usize) -> node::Config {
        // Who was no founder was told of nobody.
        let members = self.founders().filter(|_| n < self.plan.nodes);
        node::Config {
            cluster: CLUSTER.into(),
            snapshot_log_bytes: self.plan.snapshots.log_bytes,
            max_waiting: self.plan.max_waiting,
            // A step each 20 ms at most: a directory is read within a second or two.
            scrub: Some(Duration::from_secs(20)),
            timing: Timing {
                election: Duration::from_millis(self.plan.election_ms),
                ..Timing::default()
            },
            ..node::Config::new(n as NodeId + 1, members, "simulated")
        }
    }

    /// The settings of its core: those that follow from the node's, but for limits that are drawn.
    fn raft_config(&mut self, config: &node::Config) -> raft::Config {
        let config = config.raft(self.random.number());
        let mut config = config.expect("the settings can work");
        config.max_append_bytes = self.plan.max_append_bytes;
        config.max_inflight_messages = self.plan.max_inflight_messages;
        config.max_uncommitted_bytes = self.plan.max_uncommitted_bytes;
        let snapshots = &self.plan.snapshots;
        config.trailing_bytes = snapshots.trailing_bytes;
        config.keeps_matched = snapshots.keeps_matched;
        config.snapshot_part_bytes = snapshots.part_bytes;
        config.snapshot_window_bytes = snapshots.window_bytes;
        config
    }

    /// How much the disk's bandwidth delays the next step of a task. The log writer pays for a
    /// write before it is durable. The others pay afterwards, for what exceeds `written_before`.
    pub(crate) fn writing_time(&mut self, n: usize, task: Task, written_before: u64) -> Time {
        let Some(rate) = self.plan.capacity.disk_rate else {
            return 0;
        };
        if task == Task::Replicate {
            let write = self.running(n).log_writer.under_way();
            let entries = write.iter().flat_map(|write| &write.entries);
            let bytes: usize = entries.map(raft::Entry::weight).sum();
            return Pipe::default().pass(0, bytes as u64, rate);
        }
        let node = &mut self.nodes[n];
        let bytes = node.disk.written_bytes() - written_before;
        node.background.pass(self.now, bytes, rate) - self.now
    }

    /// If something on a disk is to fail next, it is what comes now.
    pub(crate) fn let_disk_fail(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        if let Some(operation) = node.fail_next.take() {
            node.disk.fail_at(node.disk.operations() + operation);
        }
        self.stop_in_time(n);
    }

    /// The log writer ends a write and takes the next one. Whether there is one.
    pub(crate) fn replicate(&mut self, n: usize) -> Result<Result<bool, NodeError>, Failure> {
        let node = &mut self.nodes[n];
        let running = node.running.as_mut().expect("it runs");
        let write = running.log_writer.under_way().cloned();
        node.durable.cut = node.durable.cut.max(running.shared.cut_to());
        let stepped = running.log_writer.step(&running.shared);
        if let Some(write) = write {
            if running.log_writer.waits_for_space() {
                // Its term and vote are there, and no entry.
                node.durable.unfinished = Some(write);
                self.stats.waits_for_space += 1;
            } else if stepped.is_ok() {
                node.durable.unfinished = None;
                node.promised.replaced(node.durable.kept_by(&write));
                node.durable.apply(write);
            } else {
                node.durable.unfinished = Some(write);
            }
        }
        if let Err(error) = &stepped {
            self.writes_no_more(n, error)?;
        }
        Ok(stepped)
    }

    /// After a write has failed, the next one must, too, though the disk is well again.
    fn writes_no_more(&mut self, n: usize, error: &NodeError) -> Result<(), Failure> {
        self.nodes[n].disk.heal();
        let again = self.running(n).log_writer.storage().write(&Write {
            id: 0,
            hard_state: None,
            entries: Vec::new(),
            restart: None,
        });
        if matches!(again, Err(StorageError::Stopped { .. })) {
            return Ok(());
        }
        let sentence = format!("node {} writes on after: {error}", n + 1);
        Err(Failure::new("a failed sync is the last", sentence))
    }

    /// A node has stopped because its disk failed.
    pub(crate) fn disk_failed(&mut self, n: usize, error: &StorageError) {
        trace!(self, "node {} stops: {error}", n + 1);
        self.stats.disk_failures += 1;
        self.go_down(n);
    }

    /// A node is told to stop: those who wait are told so.
    pub(crate) fn abandon(&mut self, n: usize) -> Result<(), Failure> {
        self.input(n, |shared, _| shared.stop(None))
    }

    /// The process of a node ends, in the middle of whatever it does; `power`: and what was not
    /// synced is lost, kept or torn.
    pub(crate) fn crash(&mut self, n: usize, power: bool) {
        // Where the moment is given, nothing more is done.
        let most = match self.count {
            Some(_) => 1,
            None => MAX_OPERATIONS,
        };
        let node = &mut self.nodes[n];
        let Some(running) = &mut node.running else {
            if power {
                node.lose_power();
            }
            if node.inquiry.take().is_some() {
                self.restart_later(n);
            }
            return;
        };
        let mut reached = || self.random.below(most);
        let disk = &node.disk;
        let mut stop = || disk.stop_at(disk.operations() + reached());
        // Each task that uses the disk gets to some operation of the step that it is in. Whether it
        // got to its end makes no difference: nobody hears of it.
        if let Some(write) = running.log_writer.under_way().cloned() {
            stop();
            let _ = running.log_writer.step(&running.shared);
            node.durable.unfinished = Some(write);
        }
        let (own, received) = (running.snapshotter.placing(), running.io_worker.placing());
        if running.snapshotter.is_busy() {
            stop();
            running.snapshotter.step(&running.shared);
        }
        // Two snapshots cannot be put in their places at once: the second waits for the first.
        let waits = own.is_some() && received.is_some();
        if running.io_worker.is_busy() && !waits {
            stop();
            let _ = running.io_worker.step(&running.shared);
        }
        let operation = self.random.below(most);
        self.interrupt_registry_writer(n, operation);
        let node = &mut self.nodes[n];
        let placed = own.or(received);
        if let Some(last) = placed {
            node.durable.perhaps(last);
        }
        // What cleans up after itself when it is dropped does not get to it.
        node.disk.stop_at(0);
        node.running = None;
        node.disk.heal();
        self.stats.crashes += 1;
        self.go_down(n);
        if power {
            self.nodes[n].lose_power();
        }
    }

    pub(crate) fn go_down(&mut self, n: usize) {
        self.nodes[n].running = None;
        self.nodes[n].life += 1;
        self.nodes[n].heard_until = self.nodes[n].heard_until.max(self.now);
        self.connections_lost(n);
        self.restart_later(n);
    }

    /// Starts a node that has ended. While faults go on, that takes a while. Afterwards it must
    /// not: the time in which the nodes have to converge would be over before.
    pub(crate) fn restart_later(&mut self, n: usize) {
        let outage = match self.faults_go_on {
            true => self.random.exponential(self.plan.mean_outage),
            false => 0,
        };
        self.queue.add(self.now + 1000 + outage, Event::Start(n));
    }
}
