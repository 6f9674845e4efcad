//! A simulated node. It has the same components as a production node, and each step calls the same
//! function ([`raftkv::node::steps`]) as the corresponding thread. Between two steps, virtual time
//! passes and other events may occur.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod environment;
mod evaluator;
mod slow_commands;
pub(crate) mod snapshots;
pub(crate) mod verifier;

use std::sync::Arc;
use std::sync::atomic::AtomicI64;
use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::Kv;
use raftkv::node::steps::{
    Evaluated, Intake, IoWorker, LogWriter, Parts, Scrubber, Shared, Snapshotter, Task, Ticker,
    Verifier, Watcher,
};
use raftkv::node::{NodeError, Outcome, steps};
use raftkv::raft::{
    DirectoryId, Envelope, Index, LoggedConfiguration, MemberRole, NodeId, RoleName, Term,
};
use raftkv::storage::SimDisk;
use raftkv::wire::client::Ask;
use raftkv::wire::codec;

use super::check::durable::Durable;
use super::check::{PendingReads, Promises};
use super::faults::bit_rot::SentParts;
use super::faults::self_repair::SelfRepair;
use super::membership::{Joining, MembershipPacket};
use super::network::handshake::{Handshakes, HelloPacket, WelcomePacket};
use super::world::capacity::Pipe;
use super::world::trace::trace;
use super::world::{Event, TICK, World};
use super::{Failure, Time};
use clock::NodeClock;
use environment::{Outbox, Recorded, State};

/// The maximum number of packets buffered for a node that does not read them.
const MAX_INBOX: usize = 2000;

/// The client attempt that waits for a reply. Attempt 0 marks a request whose reply is ignored.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Waiter {
    pub client: usize,
    pub attempt: u64,
}

/// A packet that arrives at a node.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    Peer(Bytes),
    Hello(HelloPacket),
    Welcome(WelcomePacket),
    Members(MembershipPacket),
    Request {
        from: Waiter,
        timeout: Time,
        ask: Ask,
        /// The request's field of this name, which may let a follower answer.
        known: u64,
    },
}

/// One step of one of a node's threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The event loop processes the packets that have arrived.
    Rpc,
    /// A task takes a step.
    Run(Task),
    /// The peer registry is persisted.
    Register,
    /// An evaluation round of scripts ends.
    Evaluate,
}

/// A node, running or not.
pub(super) struct Node {
    /// Its data directory.
    pub disk: SimDisk,
    /// The id of its data directory; `None` until the directory is initialized.
    pub dir: Option<DirectoryId>,
    /// Increases at each start and stop. Steps of an earlier incarnation are dropped.
    pub incarnation: u64,
    pub running: Option<Running>,
    /// The later of its last stop and the last arrival of one of its messages. A delayed duplicate
    /// may arrive after its sender has stopped.
    pub heard_until: Time,
    /// Set while the node is down with a damaged directory and asks its peers whether it can
    /// rejoin.
    pub repair: Option<SelfRepair>,
    /// Whether its directory is damaged, so that it must refuse to start.
    pub damaged: bool,
    /// Bits have flipped since its last start, and the consequence is not yet known.
    pub at_risk: bool,
    /// Whether it is kept down although it is undamaged.
    pub retired: bool,
    /// Whether its witnesses have admitted its data directory.
    pub admitted: bool,
    /// Whether self-repair made its data directory, which is then never a witness.
    pub self_repaired: bool,
    /// Whether no directory of this node was ever lost.
    pub has_original_directory: bool,
    /// The length of one of its ticks, in virtual time.
    pub tick: Time,
    /// Whether it has ever started. Only then is its directory fully initialized.
    pub was_up: bool,
    /// Whether one of the two copies of its vote was corrupted since it last started.
    pub has_one_vote: bool,
    /// For a node that is not a founder: the role in which it asks to join, if it does.
    pub joins: Option<MemberRole>,
    /// When it was last elected.
    pub leads_since: Time,
    /// Whether its disk may currently be slow, full or hung.
    pub has_bad_disk: bool,
    /// The factor by which its disk is slower than usual.
    pub slowness: Time,
    /// The disk bandwidth used by its tasks other than the log writer.
    pub background: Pipe,
    /// The disk operation at which the next write fails, counted from the start of that write.
    pub fail_next: Option<u64>,
    /// How far its wall clock is ahead, in milliseconds; `None` if it has none.
    pub wall_clock_error_ms: Option<Arc<AtomicI64>>,
    pub durable: Durable,
    pub promises: Promises,
}

/// The state that is lost when the process ends.
pub(super) struct Running {
    pub shared: Arc<Shared<Recorded>>,
    intake: Intake<Recorded>,
    pub log_writer: LogWriter,
    pub io_worker: IoWorker,
    pub snapshotter: Snapshotter<Recorded>,
    watcher: Watcher<Recorded>,
    ticker: Ticker,
    pub scrubber: Scrubber,
    pub verifier: Verifier,
    /// When the verifier takes its next step.
    pub verifies_at: Time,
    /// The snapshot transfers that it has begun.
    pub sent: SentParts,
    /// Whether it asks to join the cluster.
    pub joining: Joining,
    /// `None` in runs without handshakes, where all nodes know each other from the start.
    pub handshakes: Option<Handshakes>,
    pub outbox: Arc<Outbox>,
    node_clock: NodeClock,
    inbox: Vec<Packet>,
    reads: PendingReads,
    /// Whether the event loop has been woken up.
    rpc_woken: bool,
    /// The tasks that have a step scheduled.
    awake: Vec<Task>,
    /// Whether the apply thread has taken work and not executed it yet.
    pub applying: bool,
    /// Whether that work begins with a slow command.
    runs_slow_command: bool,
    /// The evaluation round in progress.
    evaluated: Option<Evaluated>,
    /// While the process is paused: the steps that are deferred.
    pub paused: Option<Vec<Step>>,
    /// While its disk hangs: the steps that are blocked.
    pub held_by_disk: Option<Vec<Step>>,
    /// Whether its disk was slow, full or hanging at some tick.
    pub had_bad_disk: bool,
    /// Its committed entries have been checked up to and including this index.
    pub checked: Index,
    /// Its active configuration at the last check.
    pub configuration: LoggedConfiguration,
    /// Its role, term and leader at the last check.
    pub seen: (RoleName, Term, Option<NodeId>),
}

impl Running {
    pub fn new(
        parts: Parts<Recorded>,
        handshakes: Option<Handshakes>,
        outbox: Arc<Outbox>,
        node_clock: NodeClock,
    ) -> Self {
        let Parts {
            shared,
            replicator: log_writer,
            io_worker,
            snapshotter,
            watcher,
            ticker,
            scrubber,
        } = parts;
        Self {
            checked: shared.executed().index,
            configuration: shared.with_raft(|raft| raft.configuration().clone()),
            seen: (RoleName::Follower, 0, None),
            intake: Intake::new(shared.clone()),
            shared,
            log_writer,
            io_worker,
            snapshotter,
            watcher,
            ticker,
            scrubber,
            verifier: Verifier::default(),
            verifies_at: 0,
            sent: SentParts::default(),
            joining: Joining::Not,
            handshakes,
            outbox,
            node_clock,
            inbox: Vec::new(),
            reads: PendingReads::default(),
            rpc_woken: false,
            awake: Vec::new(),
            applying: false,
            runs_slow_command: false,
            evaluated: None,
            paused: None,
            held_by_disk: None,
            had_bad_disk: false,
        }
    }

    /// Whether a task is using the disk.
    pub fn is_writing(&self) -> bool {
        let on_disk = [Task::Io, Task::TakeSnapshot];
        self.log_writer.under_way().is_some()
            || on_disk.iter().any(|task| self.awake.contains(task))
    }

    /// Changes the speed of the node's clock.
    pub fn set_tick(&mut self, now: Time, tick: Time) {
        self.node_clock.set_tick(now, tick);
    }

    /// A copy of its store.
    pub fn state(&self) -> Kv {
        self.shared.with_machine(|machine| machine.kv.clone())
    }
}

impl World {
    pub(super) fn running(&mut self, n: usize) -> &mut Running {
        let running = self.nodes[n].running.as_mut();
        running.expect("the node is running")
    }

    pub(super) fn later(&mut self, n: usize, delay: Time, step: Step) {
        let incarnation = self.nodes[n].incarnation;
        let event = Event::Node(n, incarnation, step);
        self.queue.add(self.now + delay, event);
    }

    /// Schedules a step after a thread's short wake-up delay.
    pub(super) fn soon(&mut self, n: usize, step: Step) {
        let delay = 5 + self.random.below(100);
        self.later(n, delay, step);
    }

    /// Draws the duration of a step's disk I/O.
    pub(super) fn disk_time(&mut self, n: usize) -> Time {
        let mean = self.plan.sync * self.nodes[n].slowness;
        20 + self.random.exponential(mean)
    }

    pub(super) fn step(&mut self, n: usize, incarnation: u64, step: Step) -> Result<(), Failure> {
        if self.nodes[n].incarnation != incarnation || self.nodes[n].running.is_none() {
            return Ok(());
        }
        if let Some(held) = &mut self.running(n).paused {
            held.push(step);
            return Ok(());
        }
        if self.waits_for_disk(n, step) {
            return Ok(());
        }
        clock::begin_step(self.now, self.random.number());
        self.failed_reads(n);
        let result = match step {
            Step::Rpc => {
                self.rpc(n);
                self.begin_evaluation(n);
                Ok(())
            }
            Step::Evaluate => {
                self.finish_evaluation(n);
                Ok(())
            }
            Step::Run(Task::Tick) => {
                self.tick(n);
                self.check_early_replies(n)?;
                self.compare_replicas(n)?;
                Ok(())
            }
            Step::Run(Task::Scrub) => self.scrub(n),
            Step::Run(Task::Apply) => self.apply(n)?,
            Step::Run(Task::Watch) => {
                let running = self.running(n);
                running.watcher.step(&running.shared);
                self.mark_idle(n, Task::Watch);
                Ok(())
            }
            Step::Register => self.write_registry(n),
            Step::Run(task) => self.use_disk(n, task)?,
        };
        if self.reached_crash_point(n) {
            self.crash(n, true);
            return Ok(());
        }
        if let Err(error) = result {
            // In production, the task's thread stops the node.
            self.running(n).shared.stop(Some(error));
        }
        self.process_output(n)
    }

    /// Schedules the periodic tasks of a node that has just started.
    pub(super) fn start_tasks(&mut self, n: usize) -> Result<(), Failure> {
        if self.plan.clocks_differ && self.in_fault_phase {
            let now = self.now;
            let tick = self.random.between(TICK * 7 / 10, TICK * 14 / 10);
            self.nodes[n].tick = tick;
            self.running(n).set_tick(now, tick);
        }
        let first = self.random.below(TICK);
        self.later(n, first, Step::Run(Task::Tick));
        self.later(n, first, Step::Run(Task::Scrub));
        self.process_output(n)
    }

    pub(super) fn wake(&mut self, n: usize) {
        if let Some(held) = self.running(n).paused.take() {
            trace!(self, "node {} resumes", n + 1);
            for step in held {
                self.soon(n, step);
            }
        }
    }

    fn tick(&mut self, n: usize) {
        let now = self.now;
        let unreachable = self.seems_unreachable(n);
        let has_bad_disk = self.nodes[n].has_bad_disk;
        let running = self.running(n);
        running.had_bad_disk |= has_bad_disk;
        let next = running.ticker.step(&running.shared, running.node_clock.at(now));
        let wait = running.node_clock.until(now, next);
        if let Some(peer) = unreachable {
            running.intake.report_unreachable(peer);
            running.intake.flush();
        }
        self.dial(n);
        self.ask_to_join(n);
        if self.plan.has_steady_reads && self.in_fault_phase {
            self.read_at(n);
        }
        self.later(n, wait, Step::Run(Task::Tick));
    }

    /// Delivers a packet to a node.
    pub(super) fn arrive(&mut self, n: usize, packet: Packet) {
        if self.nodes[n].running.is_none() {
            self.refuse_connection(n, packet);
            return;
        }
        let running = self.running(n);
        if running.inbox.len() >= MAX_INBOX {
            return;
        }
        running.inbox.push(packet);
        self.wake_rpc(n);
    }

    /// Schedules a step of the event loop, unless one is pending.
    pub(super) fn wake_rpc(&mut self, n: usize) {
        let running = self.running(n);
        if !std::mem::replace(&mut running.rpc_woken, true) {
            self.soon(n, Step::Rpc);
        }
    }

    /// One step of the event loop: processes every packet that has arrived.
    fn rpc(&mut self, n: usize) {
        let is_machine_locked = self.has_slow_commands() && self.random.chance(0.2);
        let committed = self.checks.last().index;
        let running = self.running(n);
        running.rpc_woken = false;
        let mut transfers = Vec::new();
        let mut membership_packets = Vec::new();
        let mut welcomes = Vec::new();
        for packet in std::mem::take(&mut running.inbox) {
            match packet {
                Packet::Peer(bytes) => {
                    // Only a corrupted message fails to decode; see `after_transit`.
                    if let Ok(envelope) = codec::decode::<Envelope>(&bytes) {
                        running.intake.message(envelope);
                    }
                }
                Packet::Hello(hello) => {
                    if let Some(handshakes) = &mut running.handshakes {
                        handshakes.receive_hello(hello);
                    }
                }
                Packet::Welcome(welcome) => welcomes.push(welcome),
                Packet::Members(packet) => membership_packets.push(packet),
                Packet::Request { from, timeout, ask, known } => {
                    let timeout = Duration::from_micros(timeout);
                    let waiter = running.outbox.reply_handle(from);
                    match ask {
                        Ask::Submit(command) => running.intake.submit(command, timeout, waiter),
                        Ask::Query(query) => {
                            running.reads.add(from, committed);
                            running.intake.route(known, query, timeout, waiter);
                        }
                        Ask::Watch(question) => running.shared.watch(question, timeout, waiter),
                        Ask::Transfer(to) => transfers.push(to),
                        Ask::Snapshot => drop(steps::snapshot(&running.shared)),
                        // No simulated client sends other requests.
                        _ => {}
                    }
                }
            }
        }
        if is_machine_locked {
            // This leaves the committed entries to the apply thread, where they may be slow.
            running.shared.with_machine(|_| running.intake.flush());
        } else {
            running.intake.flush();
        }
        for to in transfers {
            steps::transfer(&running.shared, to);
        }
        for welcome in &welcomes {
            self.welcomed(n, welcome);
        }
        for packet in membership_packets {
            self.handle_membership_packet(n, packet);
        }
        self.answer_hellos(n);
    }

    /// Steps a task that uses the disk. The inner error is the node's; the outer one is a failed
    /// check.
    fn use_disk(&mut self, n: usize, task: Task) -> Result<Result<(), NodeError>, Failure> {
        let running = self.running(n);
        let is_busy = match task {
            Task::Replicate => running.log_writer.under_way().is_some(),
            Task::Io => running.io_worker.is_busy(),
            _ => running.snapshotter.is_busy(),
        };
        if is_busy {
            self.arm_disk_failure(n);
        }
        let written = self.nodes[n].disk.written_bytes();
        let stepped = match task {
            Task::Replicate => self.step_log_writer(n)?,
            Task::Io => self.step_io_worker(n)?,
            _ => Ok(self.take_snapshot(n)?),
        };
        self.nodes[n].disk.heal();
        let writing = self.writing_time(n, task, written);
        Ok(stepped.map(|has_more| {
            if has_more {
                let took = self.disk_time(n) + writing;
                self.later(n, took, Step::Run(task));
            } else {
                self.mark_idle(n, task);
            }
        }))
    }

    pub(super) fn mark_idle(&mut self, n: usize, task: Task) {
        self.running(n).awake.retain(|awake| *awake != task);
    }

    /// Calls into a node as a user of the library would, then processes its output.
    pub(super) fn input<T>(
        &mut self,
        n: usize,
        put: impl FnOnce(&Shared<Recorded>, &Arc<Outbox>) -> T,
    ) -> Result<T, Failure> {
        let running = self.running(n);
        let result = put(&running.shared, &running.outbox);
        self.process_output(n)?;
        Ok(result)
    }

    /// Checks a node after a step, and delivers its messages, replies and wake-ups.
    pub(super) fn process_output(&mut self, n: usize) -> Result<(), Failure> {
        // Check the node first, so that its messages are compared with the latest committed log.
        self.check_node(n)?;
        let outbox = self.running(n).outbox.clone();
        for envelope in outbox.take_messages() {
            if self.crashes_before_message(n) {
                self.crash(n, true);
                return Ok(());
            }
            let node = &mut self.nodes[n];
            let running = node.running.as_ref().expect("the node is running");
            let (promises, checks) = (&mut node.promises, &mut self.checks);
            running.shared.with_raft(|raft| {
                promises.note(&envelope, raft, checks);
                node.durable.check_acknowledgement(&envelope, raft)
            })?;
            checks.members.record_message(&envelope);
            self.check_part(n, &envelope)?;
            self.send_message(n, envelope);
        }
        for state in self.running(n).shared.with_machine(Recorded::take_states) {
            if let State::After(index, kv) = state {
                self.checks.state(n, index, &kv)?;
            }
        }
        for (waiter, outcome) in outbox.take_answers() {
            let running = self.running(n);
            let is_reply = matches!(outcome, Outcome::Reply(_));
            running.reads.check(waiter, is_reply.then(|| running.shared.executed().index))?;
            let answer = running.shared.answer(outcome);
            self.send_answer(n, waiter, Ok(answer));
        }
        for answer in outbox.take_admin_answers() {
            trace!(self, "node {} answers a membership request: {answer:?}", n + 1);
        }
        for task in outbox.take_woken() {
            let running = self.running(n);
            if !matches!(task, Task::Tick | Task::Scrub) && !running.awake.contains(&task) {
                running.awake.push(task);
                self.soon(n, Step::Run(task));
            }
        }
        if outbox.take_registry_writer_woken()
            && let Some(handshakes) = &mut self.running(n).handshakes
            && !std::mem::replace(&mut handshakes.writes, true)
        {
            let took = self.disk_time(n);
            self.later(n, took, Step::Register);
        }
        self.stopped(n)
    }
}

/// The address of a node, as clients know it.
pub(super) fn address(n: usize) -> String {
    format!("node{}:7000", n + 1)
}
