//! A simulated node's disk I/O: startup, log writes, and crashes during a write.
//!
//! A write takes virtual time, and is performed as a whole when that time is over. If the node
//! crashes earlier, only a random prefix of its disk operations is performed. On a power failure,
//! [`SimDisk::crash`] also draws which unsynced data is kept, lost or torn.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::clock::{self, NodeClock};
use super::environment::{Outbox, Recorded};
use super::{Node, Running};
use crate::sim::check::durable::{Damage, Durable};
use crate::sim::check::{Promises, member};
use crate::sim::faults::snapshot_of;
use crate::sim::network::handshake::{Handshakes, Stored};
use crate::sim::world::capacity::Pipe;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, TICK, World};
use crate::sim::{Failure, Time};
use raftkv::kv::Kv;
use raftkv::machine::StateMachine;
use raftkv::node::steps::{self, Task};
use raftkv::node::{self, ApplyBudget, ApplyBudgets, ApplyScope, NodeError, Timing};
use raftkv::raft::{self, EntryId, NodeId, Write};
use raftkv::storage::{self, Identity, Recovered, SimDisk, Storage, StorageError, Unreadable};
use raftkv::testkit::HookedDisk;

/// An upper bound on the disk operations of one write.
const MAX_OPERATIONS: u64 = 14;
/// Smaller apply budgets than in production, so that batches are split and replies count as large.
const APPLY_BUDGETS: ApplyBudgets = ApplyBudgets {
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
        Self {
            disk: SimDisk::new(seed),
            dir: None,
            incarnation: 0,
            running: None,
            heard_until: 0,
            repair: None,
            damaged: false,
            at_risk: false,
            retired: false,
            admitted: false,
            self_repaired: false,
            has_original_directory: true,
            tick: TICK,
            was_up: false,
            has_one_vote: false,
            joins: None,
            leads_since: 0,
            has_bad_disk: false,
            slowness: 1,
            background: Pipe::default(),
            fail_next: None,
            wall_clock_error_ms: None,
            durable: Durable::new(),
            promises: Promises::default(),
        }
    }

    /// Simulates a power failure: unsynced data is kept, lost or torn.
    pub fn lose_power(&mut self) {
        self.disk = self.disk.crash();
        self.finish_replacement();
    }

    /// Completes an interrupted replacement of the files, as opening a real directory does.
    pub fn finish_replacement(&self) {
        let unreadable = self.disk.fail_reads(Unreadable::Nothing);
        let finished = storage::finish_replacement(Arc::new(self.disk.clone()));
        finished.expect("a restarted disk has no faults");
        self.disk.fail_reads(unreadable);
    }
}

impl World {
    /// Starts a node from its disk. In the fault phase it may crash during startup.
    pub(crate) fn start(&mut self, n: usize) -> Result<(), Failure> {
        let node = &self.nodes[n];
        if node.running.is_some() || node.retired || node.repair.is_some() {
            return Ok(());
        }
        if self.predict_start(n) == Damage::Unclear {
            // The node was wiped, and starts later.
            return Ok(());
        }
        let machine = self.empty_machine(n);
        let identity = self.identity(n);
        let disk = self.nodes[n].disk.clone();
        self.failed_reads(n);
        let interrupted = self.in_fault_phase && self.random.chance(0.1);
        if interrupted {
            let operations = self.random.below(MAX_OPERATIONS);
            disk.stop_at(disk.operations() + operations);
        }
        self.arm_crash_point(n);
        let options = self.storage_options();
        let opened = match self.nodes[n].wall_clock_error_ms.clone() {
            None => Storage::open(Arc::new(disk.clone()), &identity, options),
            Some(error_ms) => {
                let clock = move || {
                    clock::unix_ms().saturating_add_signed(error_ms.load(Ordering::Relaxed))
                };
                Storage::open(
                    Arc::new(HookedDisk::with_clock(disk.clone(), clock)),
                    &identity,
                    options,
                )
            }
        };
        disk.heal();
        let interrupted = interrupted || self.reached_crash_point(n);
        let unread = self.failed_reads(n);
        match opened {
            Ok(opened) if !interrupted => self.started(n, opened, machine, &unread),
            Err(error @ StorageError::Damaged { .. }) if self.nodes[n].damaged => {
                self.found_damaged(n, &error)
            }
            Ok(_) | Err(StorageError::Io { .. }) => {
                trace!(self, "node {} crashes during startup", n + 1);
                if self.random.chance(0.5) {
                    self.nodes[n].lose_power();
                }
                self.restart_later(n);
                Ok(())
            }
            Err(error) => Err(Failure::new("a node starts", format!("node {}: {error}", n + 1))),
        }
    }

    fn empty_machine(&self, n: usize) -> Recorded {
        let plan = &self.plan;
        let interval = plan.verify_interval.map(Duration::from_micros);
        let machine = Kv::new(plan.limits.clone()).with_verify_interval(interval);
        let machine = machine.with_memory_limit(plan.capacity.memory_of(n));
        Recorded::new(machine, plan.compare_every, plan.max_version)
    }

    /// The identity that a node's data directory must have.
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
            // With small allocations, a disk of limited bandwidth would never have a segment ready.
            allocate_bytes: self.plan.capacity.disk_rate.map_or(4 << 10, |_| 64 << 10),
            snapshot_piece_bytes: self.plan.snapshots.piece_bytes,
            snapshot_sync_bytes: self.plan.snapshots.sync_bytes,
        }
    }

    fn started(
        &mut self,
        n: usize,
        (storage, recovered): (Storage, Recovered),
        machine: Recorded,
        unread: &BTreeSet<String>,
    ) -> Result<(), Failure> {
        let unread: Vec<EntryId> = unread.iter().filter_map(|name| snapshot_of(name)).collect();
        let has_another = self.nodes[n].dir.is_some_and(|it| it != storage.own_dir());
        if has_another {
            self.check_self_repair(n, &storage, &recovered, &unread)?;
        }
        let node = &mut self.nodes[n];
        if node.damaged {
            let detail = format!(
                "node {} started from a corrupt disk, at snapshot {} with {} entries; {}",
                n + 1,
                recovered.base,
                recovered.entries.len(),
                recovered.notes.join("; ")
            );
            return Err(Failure::new("corruption is detected", detail));
        }
        let (durable, promises) = (&mut node.durable, &mut node.promises);
        durable.recovered(&recovered, promises, &unread)?;
        node.promises.check(n, &recovered)?;
        node.incarnation += 1;
        node.was_up = true;
        node.has_one_vote = false;
        node.at_risk = false;
        node.dir = Some(storage.own_dir());
        if let Some(snapshot) = &recovered.snapshot {
            let meta = &snapshot.meta;
            let members = &self.checks.members;
            members.snapshot(n, meta.last, &meta.configuration)?;
        }
        trace!(
            self,
            "node {} starts in term {} at snapshot {} with {} entries; {}",
            n + 1,
            recovered.hard_state.term,
            recovered.base,
            recovered.entries.len(),
            recovered.notes.join("; ")
        );
        self.stats.went_back += u64::from(self.nodes[n].durable.went_back());
        self.assemble_node(n, storage, recovered, machine)
    }

    /// Assembles a node from what was recovered from its disk.
    fn assemble_node(
        &mut self,
        n: usize,
        storage: Storage,
        mut recovered: Recovered,
        machine: Recorded,
    ) -> Result<(), Failure> {
        // Startup reads the clock outside of any task's step.
        clock::begin_step(self.now, self.nodes[n].incarnation);
        let snapshot = recovered.snapshot.as_ref().map(|info| info.meta.last);
        let outbox = Arc::new(Outbox::default());
        let environment = outbox.environment(APPLY_BUDGETS);
        let node_clock = NodeClock::new(self.now, TICK);
        let config = self.node_config(n);
        let mut core = self.raft_config(&config);
        let mut handshakes = None;
        if self.plan.has_handshakes {
            let (peers, book) = match (storage.peers(), storage.address_book()) {
                (Ok(peers), Ok(book)) => (peers, book),
                (Err(error), _) | (_, Err(error)) => return self.start_failed(n, &error),
            };
            let founders: Vec<NodeId> = config.members.keys().copied().collect();
            let stored = Stored { peers, book, origin: storage.origin() };
            let loaded = Handshakes::new(n, stored, &founders, &machine.identity(), &outbox);
            core.admitted = loaded.is_admitted();
            handshakes = Some(loaded);
        }
        self.nodes[n].admitted = core.admitted;
        if core.admitted
            && let Some(who) = member(n, &self.nodes[n])
        {
            self.checks.members.admitted(who);
        }
        let now = node_clock.at(self.now);
        if !self.plan.snapshots.keeps_matched {
            // Most starts replay their log from disk, as if it were too long for the memory.
            let bytes = [usize::MAX, 0, 2 << 10][self.stats.starts as usize % 3];
            steps::abridge(&machine, &mut recovered.entries, bytes);
        }
        assert!(steps::treats_as_store(&machine), "the simulator runs other branches than kvnode");
        let opened = (storage, recovered);
        let parts = steps::assemble(config, core, machine, opened, environment, now);
        let parts = match parts {
            Ok(parts) => parts,
            Err(error) => return self.start_failed(n, &error),
        };
        if let Some(last) = snapshot {
            let machine = parts.shared.with_machine(|machine| machine.kv.clone());
            self.checks.snapshot(n, last, &machine)?;
            parts.shared.with_machine(Recorded::take_states);
        }
        self.nodes[n].running = Some(Running::new(parts, handshakes, outbox, node_clock));
        self.begin_to_join(n);
        self.stats.starts += 1;
        self.start_tasks(n)
    }

    /// Handles a failed start from an intact data directory. Only a read error justifies that.
    fn start_failed(&mut self, n: usize, error: &dyn std::error::Error) -> Result<(), Failure> {
        if self.failed_reads(n).is_empty() {
            let detail = format!("node {}: {error}", n + 1);
            return Err(Failure::new("a node starts", detail));
        }
        trace!(self, "node {} fails to start: {error}", n + 1);
        self.restart_later(n);
        Ok(())
    }

    /// A node's configuration, as a user of the library would build it.
    pub(crate) fn node_config(&self, n: usize) -> node::Config {
        // Only founders are configured with the initial members.
        let members = self.founders().filter(|_| n < self.plan.nodes);
        node::Config {
            cluster: CLUSTER.into(),
            snapshot_log_bytes: self.plan.snapshots.log_bytes,
            max_waiting: self.plan.max_waiting,
            // One scrub step every 20 ms at most, so a directory is read within a second or two.
            scrub: Some(Duration::from_secs(20)),
            timing: Timing {
                election: Duration::from_millis(self.plan.election_ms),
                ..Timing::default()
            },
            ..node::Config::new(n as NodeId + 1, members, "simulated")
        }
    }

    /// The Raft configuration: derived from the node's, with the plan's random limits.
    fn raft_config(&mut self, config: &node::Config) -> raft::Config {
        let config = config.raft(self.random.number());
        let mut config = config.expect("the configuration is valid");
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

    /// Arms the disk error or crash point, if any, that is planned for the node's next write.
    pub(crate) fn arm_disk_failure(&mut self, n: usize) {
        let node = &mut self.nodes[n];
        if let Some(operation) = node.fail_next.take() {
            node.disk.fail_at(node.disk.operations() + operation);
        }
        self.arm_crash_point(n);
    }

    /// Steps the log writer: it completes one write and takes the next. Returns whether there is
    /// one.
    pub(crate) fn step_log_writer(&mut self, n: usize) -> Result<Result<bool, NodeError>, Failure> {
        let node = &mut self.nodes[n];
        let running = node.running.as_mut().expect("the node is running");
        let write = running.log_writer.under_way().cloned();
        node.durable.cut = node.durable.cut.max(running.shared.cut_to());
        let stepped = running.log_writer.step(&running.shared);
        if let Some(write) = write {
            if running.log_writer.waits_for_space() {
                // Its term and vote are on disk, but none of its entries.
                node.durable.unfinished = Some(write);
                self.stats.waits_for_space += 1;
            } else if stepped.is_ok() {
                node.durable.unfinished = None;
                node.promises.replaced(node.durable.kept_by(&write));
                node.durable.apply(write);
            } else {
                node.durable.unfinished = Some(write);
            }
        }
        if let Err(error) = &stepped {
            self.check_writes_stopped(n, error)?;
        }
        Ok(stepped)
    }

    /// After a failed write, the next one must fail too, even though the disk works again.
    fn check_writes_stopped(&mut self, n: usize, error: &NodeError) -> Result<(), Failure> {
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
        let detail = format!("node {} accepted another write after: {error}", n + 1);
        Err(Failure::new("nothing is written after a failed fsync", detail))
    }

    /// Handles a node that stopped on a disk error.
    pub(crate) fn disk_failed(&mut self, n: usize, error: &StorageError) {
        trace!(self, "node {} stops: {error}", n + 1);
        self.stats.disk_failures += 1;
        self.go_down(n);
    }

    /// Shuts a node down cleanly, which answers its pending requests.
    pub(crate) fn shut_down(&mut self, n: usize) -> Result<(), Failure> {
        self.input(n, |shared, _| shared.stop(None))?;
        // A real `apply` thread finishes its batch, which holds the waiters of its entries.
        if self.running(n).applying {
            self.apply(n)?.expect("the batch is applied");
        }
        self.input(n, |_, _| ())
    }

    /// Kills a node's process in the middle of its work. With `power`, the machine also loses
    /// power, so unsynced data is kept, lost or torn.
    pub(crate) fn crash(&mut self, n: usize, power: bool) {
        // At a scripted crash point, no further disk operation is performed.
        let most = match self.count {
            Some(_) => 1,
            None => MAX_OPERATIONS,
        };
        let node = &mut self.nodes[n];
        let Some(running) = &mut node.running else {
            if power {
                node.lose_power();
            }
            if node.repair.take().is_some() {
                self.restart_later(n);
            }
            return;
        };
        let mut reached = || self.random.below(most);
        let disk = &node.disk;
        let mut stop = || disk.stop_at(disk.operations() + reached());
        // Each task that uses the disk performs a random prefix of its current step. Even if the
        // step completes, its result is never reported.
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
        // Two snapshots cannot be renamed into place at once: the second waits for the first.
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
            node.durable.begin_placing(last);
        }
        // A killed process runs no destructors, so their cleanup must not reach the disk.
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
        self.nodes[n].incarnation += 1;
        self.nodes[n].heard_until = self.nodes[n].heard_until.max(self.now);
        self.connections_lost(n);
        self.restart_later(n);
    }

    /// Schedules a restart: after a random outage in the fault phase, and at once afterwards, so
    /// that the outage does not use up the time allowed for convergence.
    pub(crate) fn restart_later(&mut self, n: usize) {
        let outage =
            if self.in_fault_phase { self.random.exponential(self.plan.mean_outage) } else { 0 };
        self.queue.add(self.now + 1000 + outage, Event::Start(n));
    }
}
