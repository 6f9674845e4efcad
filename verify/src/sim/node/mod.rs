//! A simulated node. It is made of the same parts as a node in production, and each of its steps
//! calls the same function ([`raftkv::node::steps`]) as the thread of that name. Between two steps
//! virtual time passes, and other events may happen.

pub(crate) mod clock;
pub(crate) mod disk;
pub(crate) mod environment;
mod evaluator;
pub(crate) mod snapshots;
pub(crate) mod verifier;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use raftkv::kv::Kv;
use raftkv::node::steps::{
    Evaluated, Intake, IoWorker, LogWriter, Parts, Scrubber, Shared, Snapshotter, Task, Ticker,
    Verifier, Watcher,
};
use raftkv::node::{NodeError, steps};
use raftkv::raft::{
    Envelope, FolderId, Index, LoggedConfiguration, MemberRole, NodeId, RoleName, Term,
};
use raftkv::storage::SimDisk;
use raftkv::wire::client::Ask;
use raftkv::wire::codec;

use super::check::Promised;
use super::check::durable::Durable;
use super::faults::bit_rot::SentParts;
use super::faults::self_repair::Inquiry;
use super::membership::{Joining, Talk};
use super::network::handshake::{Called, Handshakes, Welcomed};
use super::world::capacity::Pipe;
use super::world::trace::trace;
use super::world::{Event, TICK, World};
use super::{Failure, Time};
use clock::Board;
use environment::{Outside, State, Watched};

/// How many packets wait for a node that does not read them.
const MAX_INBOX: usize = 2000;

/// Who waits for a request's end. Copies that the network made have the attempt zero.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Waiter {
    pub client: usize,
    pub attempt: u64,
}

/// What arrives at a node.
#[derive(Clone, Debug)]
pub(super) enum Packet {
    Peer(Bytes),
    Hello(Called),
    Welcome(Welcomed),
    Members(Talk),
    Request {
        from: Waiter,
        timeout: Time,
        ask: Ask,
    },
}

/// What a node does next, each as one of its threads.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Step {
    /// The event loop puts in what has arrived.
    Rpc,
    /// A task goes on.
    Run(Task),
    /// What is known of other nodes is persisted.
    Register,
    /// A round of scripts ends.
    Evaluate,
}

/// A node, running or not.
pub(super) struct Node {
    /// The disk of its machine, on which its directory is.
    pub machine: SimDisk,
    /// Its data directory.
    pub disk: SimDisk,
    /// The number of its directory; none before the directory was complete.
    pub folder: Option<FolderId>,
    /// Counts the starts; steps of an earlier life are dropped.
    pub life: u64,
    pub running: Option<Running>,
    /// When it went down last, or when the last of its messages arrives at another node: a copy of
    /// a message may be so late that its sender is down by then.
    pub heard_until: Time,
    /// What it has heard, if it does not run and asks whether it can rejoin.
    pub inquiry: Option<Inquiry>,
    /// Its directory is damaged, so it must refuse to start with it.
    pub damaged: bool,
    /// Bits have flipped since its last start, and what comes of that is not known yet.
    pub at_risk: bool,
    /// It is down permanently, though nothing is wrong with it.
    pub retired: bool,
    /// Whether its directory is admitted, as far as is known here.
    pub admitted: bool,
    /// Whether no directory of this node was ever lost.
    pub has_first_folder: bool,
    /// How long it takes a tick to be.
    pub tick: Time,
    /// Whether it has ever been up: only then its directory is complete.
    pub was_up: bool,
    /// Whether a copy of its vote has been damaged since it was last up.
    pub has_one_vote: bool,
    /// As what a node that is no founder asks for a place from the beginning, if it does.
    pub joins: Option<MemberRole>,
    /// Since when it leads, if it does.
    pub leads_since: Time,
    /// Whether its disk is slow, full or hangs, if it is not known to be in order.
    pub has_bad_disk: bool,
    /// How many times longer than usual its disk takes.
    pub slowness: Time,
    /// What its tasks other than the log writer are writing.
    pub background: Pipe,
    /// The next write is to fail at this operation, counted from its start.
    pub fail_next: Option<u64>,
    pub durable: Durable,
    pub promised: Promised,
}

/// What is lost when the process ends.
pub(super) struct Running {
    pub shared: Arc<Shared<Watched>>,
    intake: Intake<Watched>,
    pub log_writer: LogWriter,
    pub io_worker: IoWorker,
    pub snapshotter: Snapshotter<Watched>,
    watcher: Watcher<Watched>,
    ticker: Ticker,
    pub scrubber: Scrubber,
    pub verifier: Verifier,
    /// When the verifier takes its next step.
    pub verifies_at: Time,
    /// What it has sent of its snapshots.
    pub sent: SentParts,
    /// Whether it asks for a place.
    pub joining: Joining,
    /// None where all know each other from the start.
    pub handshakes: Option<Handshakes>,
    pub outside: Arc<Outside>,
    board: Board,
    inbox: Vec<Packet>,
    /// Whether the event loop has been woken up.
    rpc_woken: bool,
    /// The tasks that have a step ahead of them.
    awake: Vec<Task>,
    /// Whether the apply thread has taken work and not executed it yet.
    pub applying: bool,
    /// The round of scripts that is under way.
    evaluated: Option<Evaluated>,
    /// What would have happened during a pause.
    pub paused: Option<Vec<Step>>,
    /// What has to wait since its disk hangs.
    pub held_by_disk: Option<Vec<Step>>,
    /// Whether its disk was slow, full or hanging at some tick.
    pub had_bad_disk: bool,
    /// The canonical log has been compared up to here.
    pub checked: Index,
    /// The configuration in force when it was last looked at.
    pub configuration: LoggedConfiguration,
    /// What it was when it was last looked at.
    pub seen: (RoleName, Term, Option<NodeId>),
}

impl Running {
    pub fn new(
        parts: Parts<Watched>,
        handshakes: Option<Handshakes>,
        outside: Arc<Outside>,
        board: Board,
    ) -> Self {
        let Parts {
            hub: shared,
            replicator: log_writer,
            courier: io_worker,
            taker: snapshotter,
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
            outside,
            board,
            inbox: Vec::new(),
            rpc_woken: false,
            awake: Vec::new(),
            applying: false,
            evaluated: None,
            paused: None,
            held_by_disk: None,
            had_bad_disk: false,
        }
    }

    /// Whether something is being done to the disk.
    pub fn is_writing(&self) -> bool {
        let on_disk = [Task::Carry, Task::TakeSnapshot];
        self.log_writer.under_way().is_some()
            || on_disk.iter().any(|task| self.awake.contains(task))
    }

    /// From now on a tick takes so much virtual time.
    pub fn set_tick(&mut self, now: Time, tick: Time) {
        self.board.set_tick(now, tick);
    }

    /// The state of its machine.
    pub fn state(&self) -> Kv {
        self.shared.with_machine(|machine| machine.kv.clone())
    }
}

impl World {
    pub(super) fn running(&mut self, n: usize) -> &mut Running {
        let running = self.nodes[n].running.as_mut();
        running.expect("only a node that runs is asked to do something")
    }

    pub(super) fn later(&mut self, n: usize, delay: Time, step: Step) {
        let life = self.nodes[n].life;
        let event = Event::Node(n, life, step);
        self.queue.add(self.now + delay, event);
    }

    /// A moment that a thread takes to get going.
    pub(super) fn soon(&mut self, n: usize, step: Step) {
        let delay = 5 + self.random.below(100);
        self.later(n, delay, step);
    }

    /// Time that a step takes on the disk.
    pub(super) fn disk_time(&mut self, n: usize) -> Time {
        let mean = self.plan.sync * self.nodes[n].slowness;
        20 + self.random.exponential(mean)
    }

    pub(super) fn step(&mut self, n: usize, life: u64, step: Step) -> Result<(), Failure> {
        if self.nodes[n].life != life || self.nodes[n].running.is_none() {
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
                self.compare_replicas(n)?;
                Ok(())
            }
            Step::Run(Task::Scrub) => self.scrub(n),
            Step::Run(Task::Apply) => self.apply(n)?,
            Step::Run(Task::Watch) => {
                let running = self.running(n);
                running.watcher.step(&running.shared);
                self.fall_asleep(n, Task::Watch);
                Ok(())
            }
            Step::Register => self.write_registry(n),
            Step::Run(task) => self.use_disk(n, task)?,
        };
        if self.has_stopped(n) {
            self.crash(n, true);
            return Ok(());
        }
        if let Err(error) = result {
            // As the thread does that carries out the task.
            self.running(n).shared.stop(Some(error));
        }
        self.settle(n)
    }

    /// Sets off the threads of a node that has just started.
    pub(super) fn set_off(&mut self, n: usize) -> Result<(), Failure> {
        if self.plan.clocks_differ && self.faults_go_on {
            let (now, tick) = (self.now, self.random.between(TICK * 7 / 10, TICK * 14 / 10));
            self.nodes[n].tick = tick;
            self.running(n).set_tick(now, tick);
        }
        let first = self.random.below(TICK);
        self.later(n, first, Step::Run(Task::Tick));
        self.later(n, first, Step::Run(Task::Scrub));
        self.settle(n)
    }

    pub(super) fn wake(&mut self, n: usize) {
        if let Some(held) = self.running(n).paused.take() {
            trace!(self, "node {} wakes up", n + 1);
            held.into_iter().for_each(|step| self.soon(n, step));
        }
    }

    fn tick(&mut self, n: usize) {
        let now = self.now;
        let absent = self.seems_absent(n);
        let has_bad_disk = self.nodes[n].has_bad_disk;
        let running = self.running(n);
        running.had_bad_disk |= has_bad_disk;
        let next = running.ticker.step(&running.shared, running.board.at(now));
        let wait = running.board.until(now, next);
        if let Some(peer) = absent {
            running.intake.absent(peer);
            running.intake.flush();
        }
        self.dial(n);
        self.ask_for_a_place(n);
        self.later(n, wait, Step::Run(Task::Tick));
    }

    /// Something has arrived for a node.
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

    /// The event loop looks at what has arrived, and at what it has left undone.
    pub(super) fn wake_rpc(&mut self, n: usize) {
        let running = self.running(n);
        if !std::mem::replace(&mut running.rpc_woken, true) {
            self.soon(n, Step::Rpc);
        }
    }

    /// The event loop puts in all that has arrived.
    fn rpc(&mut self, n: usize) {
        let running = self.running(n);
        running.rpc_woken = false;
        let (mut transfers, mut talks, mut welcomes) = (Vec::new(), Vec::new(), Vec::new());
        for packet in std::mem::take(&mut running.inbox) {
            match packet {
                Packet::Peer(bytes) => {
                    // Only what changed on the way does not decode; see `after_transit`.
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
                Packet::Members(talk) => talks.push(talk),
                Packet::Request { from, timeout, ask } => {
                    let timeout = Duration::from_micros(timeout);
                    let waiter = running.outside.to_answer(from);
                    match ask {
                        Ask::Submit(command) => running.intake.submit(command, timeout, waiter),
                        Ask::Query(query) => running.intake.query(query, timeout, waiter),
                        Ask::Watch(question) => running.shared.watch(question, timeout, waiter),
                        Ask::Transfer(to) => transfers.push(to),
                        Ask::Snapshot => drop(steps::snapshot(&running.shared)),
                        // What no simulated client asks for.
                        _ => {}
                    }
                }
            }
        }
        running.intake.flush();
        for to in transfers {
            steps::transfer(&running.shared, to);
        }
        welcomes.iter().for_each(|it| self.welcomed(n, it));
        for talk in talks {
            self.hear_of_members(n, talk);
        }
        self.answer_hellos(n);
    }

    /// A task goes on that works on the disk, which may fail.
    fn use_disk(&mut self, n: usize, task: Task) -> Result<Result<(), NodeError>, Failure> {
        let running = self.running(n);
        let is_busy = match task {
            Task::Replicate => running.log_writer.under_way().is_some(),
            Task::Carry => running.io_worker.is_busy(),
            _ => running.snapshotter.is_busy(),
        };
        if is_busy {
            self.let_disk_fail(n);
        }
        let written = self.nodes[n].disk.written_bytes();
        let stepped = match task {
            Task::Replicate => self.replicate(n)?,
            Task::Carry => self.carry(n)?,
            _ => Ok(self.take_snapshot(n)?),
        };
        self.nodes[n].disk.heal();
        let writing = self.writing_time(n, task, written);
        Ok(stepped.map(|goes_on| {
            if goes_on {
                let took = self.disk_time(n) + writing;
                self.later(n, took, Step::Run(task));
            } else {
                self.fall_asleep(n, task);
            }
        }))
    }

    pub(super) fn fall_asleep(&mut self, n: usize, task: Task) {
        self.running(n).awake.retain(|awake| *awake != task);
    }

    /// Puts something into the replica of a node, as a caller of the library does.
    pub(super) fn input<T>(
        &mut self,
        n: usize,
        put: impl FnOnce(&Shared<Watched>, &Arc<Outside>) -> T,
    ) -> Result<T, Failure> {
        let running = self.running(n);
        let result = put(&running.shared, &running.outside);
        self.settle(n)?;
        Ok(result)
    }

    /// Carries on what has come out of a node, and compares what it says with what the others said.
    pub(super) fn settle(&mut self, n: usize) -> Result<(), Failure> {
        // First, so that what it says next can be compared with what is known to be committed.
        self.look(n)?;
        let outside = self.running(n).outside.clone();
        for envelope in outside.take_messages() {
            if self.stops_before_message(n) {
                self.crash(n, true);
                return Ok(());
            }
            let node = &mut self.nodes[n];
            let running = node.running.as_ref().expect("it runs");
            let (promised, checks) = (&mut node.promised, &mut self.checks);
            running
                .shared
                .with_raft(|raft| promised.note(&envelope, raft, checks));
            checks.members.leaves(&envelope);
            self.check_part(n, &envelope)?;
            self.carry_message(n, envelope);
        }
        for state in self.running(n).shared.with_machine(Watched::take_states) {
            if let State::After(index, kv) = state {
                self.checks.state(n, index, &kv)?;
            }
        }
        for (waiter, outcome) in outside.take_answers() {
            let answer = self.running(n).shared.answer(outcome);
            self.carry_answer(n, waiter, Ok(answer));
        }
        for answer in outside.take_told() {
            trace!(self, "node {} on a change of members: {answer:?}", n + 1);
        }
        for task in outside.take_woken() {
            let running = self.running(n);
            if !matches!(task, Task::Tick | Task::Scrub) && !running.awake.contains(&task) {
                running.awake.push(task);
                self.soon(n, Step::Run(task));
            }
        }
        if outside.take_registry_writer_woken()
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
