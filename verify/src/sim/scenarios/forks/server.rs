//! A machine and its node: starts the node, steps its tasks and delivers their output.

use std::sync::Arc;
use std::time::Duration;

use raftkv::client::CallError;
use raftkv::machine::StateMachine;
use raftkv::node::steps::{self, Intake, Parts, Shared, Task, Verifier, Written};
use raftkv::node::{ApplyBudgets, Config, NodeError, StartError};
use raftkv::raft::{Envelope, Message, NodeId};
use raftkv::storage::{self, Identity, QuarantineCause, SimDisk, Storage, StorageError};
use raftkv::testkit::HookedDisk;
use raftkv::users::Principal;
use raftkv::wire::client::Ask;

use super::ledger::{Cut, EQUAL_REPLICAS, Position};
use super::logins::Logins;
use super::machine::{Tracked, empty_store};
use super::{Event, MS, Site};
use crate::sim::Failure;
use crate::sim::network::handshake::{Handshakes, Stored};
use crate::sim::node::clock::{self, NodeClock};
use crate::sim::node::disk::CLUSTER;
use crate::sim::node::environment::Outbox;
use crate::sim::node::verifier::POLL;
use crate::sim::node::{Waiter, address};
use crate::sim::world::TICK;
use crate::sim::world::trace::trace;

/// How long a client waits for one answer.
pub(super) const ATTEMPT: Duration = Duration::from_millis(300);

pub(in crate::sim) const STORAGE: storage::Options = storage::Options {
    segment_bytes: 32 << 10,
    allocate_bytes: 4 << 10,
    snapshot_piece_bytes: 64 << 10,
    snapshot_sync_bytes: 512 << 10,
};

/// A thread of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Job {
    Task(Task),
    Register,
    Verify,
}

pub(super) struct Server {
    /// The disk that holds the data directory.
    pub disk: SimDisk,
    pub process: Option<Process>,
    /// The number of times that the node has started.
    pub incarnation: u64,
    /// What the operator knew when restoring or recovering its data directory; else the default.
    pub cut: Cut,
    /// Whether the node starts with `--join` instead of `--cluster`.
    pub joins: bool,
    /// Whether the operator keeps it down.
    pub is_disabled: bool,
    /// The injected defect, which the node must detect.
    pub defect: Option<QuarantineCause>,
    pub is_quarantined: bool,
}

pub(super) struct Process {
    pub parts: Parts<Tracked>,
    pub handshakes: Handshakes,
    pub outbox: Arc<Outbox>,
    pub verifier: Verifier,
    pub logins: Logins,
    /// Whether the apply thread has taken a batch that it will finish much later.
    pub runs_slow_command: bool,
    /// The jobs that have a step scheduled.
    awake: Vec<Job>,
}

impl Server {
    pub fn new(seed: u64) -> Self {
        Self {
            disk: SimDisk::new(seed),
            process: None,
            incarnation: 0,
            cut: Cut::default(),
            joins: false,
            is_disabled: false,
            defect: None,
            is_quarantined: false,
        }
    }

    pub fn is_current(&self, incarnation: u64) -> bool {
        self.process.is_some() && self.incarnation == incarnation
    }

    pub fn shared(&self) -> Option<Arc<Shared<Tracked>>> {
        Some(self.process.as_ref()?.parts.shared.clone())
    }
}

pub(super) fn identity(n: usize) -> Identity {
    Identity { cluster: CLUSTER.into(), node: n as NodeId + 1, machine: empty_store().identity() }
}

pub(super) fn position(shared: &Shared<Tracked>) -> Position {
    shared.with_machine(|machine| machine.hooks.position)
}

impl Site {
    pub(super) fn process(&mut self, n: usize) -> &mut Process {
        self.servers[n].process.as_mut().expect("the node runs")
    }

    pub(super) fn founders(&self) -> impl Iterator<Item = (NodeId, String)> + use<> {
        (0..self.servers.len()).map(|n| (n as NodeId + 1, address(n)))
    }

    pub(super) fn config(&self, n: usize) -> Config {
        let members = self.founders().filter(|_| !self.servers[n].joins);
        Config {
            cluster: CLUSTER.into(),
            snapshot_log_bytes: Some(30 << 10),
            scrub: None,
            ..Config::new(n as NodeId + 1, members, "simulated")
        }
    }

    pub(super) fn start(&mut self, n: usize) -> Result<(), Failure> {
        if self.servers[n].process.is_some() || self.servers[n].is_disabled {
            return Ok(());
        }
        let process = match (self.assemble(n), self.servers[n].is_quarantined) {
            (Ok(process), false) => process,
            (Err(StartError::Storage(StorageError::Damaged { .. })), true) => {
                return self.rebuild(n);
            }
            (Ok(_), true) => {
                let detail = format!("node {} starts again", n + 1);
                return Err(Failure::new("a quarantine survives a restart", detail));
            }
            (Err(error), _) => {
                return Err(Failure::new("a node starts", format!("node {}: {error}", n + 1)));
            }
        };
        trace!(self, "node {} starts at {:?}", n + 1, position(&process.parts.shared));
        self.stats.starts += 1;
        self.servers[n].process = Some(process);
        self.servers[n].incarnation += 1;
        self.wake(n, Job::Task(Task::Tick));
        self.wake(n, Job::Verify);
        self.process_output(n)
    }

    fn assemble(&mut self, n: usize) -> Result<Process, StartError> {
        let (config, identity) = (self.config(n), identity(n));
        let disk = self.servers[n].disk.clone();
        // Forks take their revisions from the time of day, so it follows virtual time.
        let disk = Arc::new(HookedDisk::with_clock(disk, clock::unix_ms));
        let (storage, recovered) = Storage::open(disk, &identity, STORAGE)?;
        let outbox = Arc::new(Outbox::default());
        let founders: Vec<NodeId> = config.members.keys().copied().collect();
        let stored = Stored {
            peers: storage.peers()?,
            book: storage.address_book()?,
            origin: storage.origin(),
        };
        let handshakes = Handshakes::new(n, stored, &founders, &identity.machine, &outbox);
        let mut core = config.raft(self.random.number())?;
        core.admitted = handshakes.is_admitted();
        let machine = Tracked::new(&self.ledger, self.servers[n].cut);
        let environment = outbox.environment(ApplyBudgets::default());
        let now = NodeClock::new(0, TICK).at(self.now);
        let parts = steps::assemble(config, core, machine, (storage, recovered), environment, now)?;
        parts.shared.with_raft(|raft| handshakes.judge.notice(raft));
        Ok(Process {
            parts,
            handshakes,
            outbox,
            verifier: Verifier::default(),
            logins: Logins::default(),
            runs_slow_command: false,
            awake: Vec::new(),
        })
    }

    /// Cuts a node's power. Unsynced data is kept, lost or torn.
    pub(super) fn power_off(&mut self, n: usize) {
        trace!(self, "node {} loses power", n + 1);
        let server = &mut self.servers[n];
        server.disk = server.disk.crash();
        server.process = None;
    }

    fn wake(&mut self, n: usize, job: Job) {
        if self.process(n).awake.contains(&job) {
            return;
        }
        self.process(n).awake.push(job);
        let delay = match job {
            Job::Task(Task::Tick) => TICK,
            Job::Verify => POLL,
            _ => self.random.exponential(MS),
        };
        self.after(delay, Event::Job(n, self.servers[n].incarnation, job));
    }

    /// Sometimes takes a batch and delays it, during which logins are confirmed from the log.
    fn begins_slow_command(&mut self, n: usize) -> bool {
        let is_drawn = self.random.chance(0.02);
        let process = self.process(n);
        process.runs_slow_command =
            is_drawn && !process.runs_slow_command && process.parts.shared.begin_apply();
        process.runs_slow_command
    }

    pub(super) fn work(&mut self, n: usize, job: Job) -> Result<(), Failure> {
        if job == Job::Task(Task::Apply) && self.begins_slow_command(n) {
            let took = self.random.below(400 * MS);
            self.after(took, Event::Job(n, self.servers[n].incarnation, job));
            return self.process_output(n);
        }
        self.process(n).awake.retain(|awake| *awake != job);
        match self.step(n, job) {
            Ok(true) => self.wake(n, job),
            Ok(false) => {}
            Err(error) => self.process(n).parts.shared.stop(Some(error)),
        }
        if job == Job::Task(Task::Tick) {
            self.ask_leader(n);
            self.dial(n)?;
            self.ask_to_join(n)?;
        }
        self.process_output(n)
    }

    /// Returns whether the job has another step to take.
    fn step(&mut self, n: usize, job: Job) -> Result<bool, NodeError> {
        let now = NodeClock::new(0, TICK).at(self.now);
        let Process { parts, handshakes, .. } = self.process(n);
        let shared = &parts.shared;
        match job {
            Job::Task(Task::Tick) => {
                parts.ticker.step(shared, now);
                Ok(true)
            }
            Job::Task(Task::Replicate) => parts.replicator.step(shared),
            Job::Task(Task::Io) => parts.io_worker.step(shared),
            Job::Task(Task::TakeSnapshot) => Ok(parts.snapshotter.step(shared)),
            Job::Task(Task::Apply) if shared.begin_apply() => shared.finish_apply().map(|()| true),
            Job::Task(Task::Apply | Task::Watch | Task::Scrub) => Ok(false),
            Job::Register => Ok(handshakes.registry_writer.step(shared)? != Written::Nothing),
            Job::Verify => self.verify(n).map(|()| true),
        }
    }

    /// Delivers a message. A node that follows its sender must have the same history.
    pub(super) fn receive(
        &mut self,
        n: usize,
        envelope: Envelope,
        sender: Position,
    ) -> Result<(), Failure> {
        let shared = self.process(n).parts.shared.clone();
        let (from, term) = (envelope.from, envelope.term);
        let is_heartbeat = matches!(envelope.message, Message::Heartbeat { .. });
        let is_for_us =
            envelope.to_dir.is_none_or(|it| it == shared.with_raft(|raft| raft.member().dir));
        let mut intake = Intake::new(shared.clone());
        intake.message(envelope);
        intake.flush();
        let follows = shared.with_raft(|raft| raft.leader() == Some(from) && raft.term() == term);
        let own = position(&shared);
        if is_heartbeat && is_for_us && follows && !self.ledger.lock().are_compatible(own, sender) {
            let detail = format!("node {} at {own:?} follows node {from} at {sender:?}", n + 1);
            return Err(Failure::new(EQUAL_REPLICAS, detail));
        }
        self.process_output(n)
    }

    pub(super) fn serve(&mut self, n: usize, from: Waiter, ask: Ask) -> Result<(), Failure> {
        let Some(process) = &self.servers[n].process else {
            let refused = CallError::NotSent("connection refused".into());
            self.after(MS, Event::Answer(from, Err(refused)));
            return Ok(());
        };
        let mut intake = Intake::new(process.parts.shared.clone());
        let waiter = process.outbox.reply_handle(from);
        let client = self.client_of(from);
        let by = client.map_or(Principal::Anonymous, |c| self.clients[c].by);
        match ask {
            Ask::Submit(command) => intake.submit(by.with_header(&command), ATTEMPT, waiter),
            Ask::Query(query) => intake.query(by.with_header(&query), ATTEMPT, waiter),
            other => unreachable!("no simulated client sends {other:?}"),
        }
        intake.flush();
        self.process_output(n)
    }

    /// Delivers a node's messages, replies and wake-ups, and checks its logins.
    pub(super) fn process_output(&mut self, n: usize) -> Result<(), Failure> {
        let process = self.process(n);
        let (shared, outbox) = (process.parts.shared.clone(), process.outbox.clone());
        let position = position(&shared);
        for envelope in outbox.take_messages() {
            let Envelope { from, to, term, .. } = envelope;
            let other = to as usize - 1;
            if self.is_connected(n, other) {
                trace!(self, "{from} -> {to} in term {term}: {:?}", envelope.message);
                let incarnation = self.servers[other].incarnation;
                self.send(n, other, &Event::Message(other, incarnation, envelope, position));
            }
        }
        for (waiter, outcome) in outbox.take_answers() {
            let answer = Event::Answer(waiter, Ok((shared.answer(outcome), position)));
            self.send(n, waiter.client, &answer);
        }
        for task in outbox.take_woken() {
            self.wake(n, Job::Task(task));
        }
        if outbox.take_registry_writer_woken() {
            self.wake(n, Job::Register);
        }
        self.check_logins(n)?;
        match shared.failure() {
            Some(error) => self.stopped(n, &error, shared.quarantined()),
            None => Ok(()),
        }
    }

    fn stopped(
        &mut self,
        n: usize,
        error: &NodeError,
        cause: Option<QuarantineCause>,
    ) -> Result<(), Failure> {
        trace!(self, "node {} stops: {error}", n + 1);
        if cause.is_none() || cause != self.servers[n].defect {
            return Err(Failure::new(
                "a healthy node keeps running",
                format!("node {}: {error}", n + 1),
            ));
        }
        self.count("quarantine");
        self.servers[n].is_quarantined = true;
        self.power_off(n);
        self.after(100 * MS, Event::Start(n));
        Ok(())
    }
}
