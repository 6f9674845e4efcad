//! The state and event loop of one run. The seed determines a `plan`, and `phases` takes events
//! from the `queue` until the run ends.

pub(crate) mod capacity;
pub(crate) mod phases;
pub(crate) mod plan;
pub(crate) mod queue;
pub(crate) mod random;
pub(crate) mod trace;

use std::collections::BTreeMap;

use super::check::Checks;
use super::check::durable::Durable;
use super::client::history::Record;
use super::client::watch::Watcher;
use super::client::{Client, Wake};
use super::etcd;
use super::faults::late_starter::LateStarter;
use super::membership::PendingProbe;
use super::network::Network;
use super::node::{Node, Packet, Step, Waiter};
use super::scenarios::lab::DirectRequests;
use super::scenarios::moments::CrashCounter;
use super::scenarios::overload::Copies;
use super::{Failure, Options, Scenario, Time};
use plan::{Fault, Plan};
use queue::Queue;
use raftkv::client::CallError;
use raftkv::kv::Kv;
use raftkv::raft::MemberId;
use raftkv::wire::client::Answer;
use random::Random;
use trace::Tracer;

/// XORed into the seed, to give the membership plan its own random stream.
const MEMBERS: u64 = 0x6d65_6d62_6572;
/// The same for transactions and watches.
const TRANSACTIONS: u64 = 0x7472_616e_7361;
/// The same for steady reads.
const READS: u64 = 0x7265_6164;
/// The nominal length of a tick.
pub(super) const TICK: Time = 10_000;

/// A scheduled event. One that names a node's or a client's incarnation (the `u64` after the index)
/// is dropped if that incarnation has ended.
pub(super) enum Event {
    /// A node's thread takes a step.
    Node(usize, u64, Step),
    /// A packet arrives at a node.
    Packet(usize, Packet),
    /// An answer arrives at a client.
    Answer(Waiter, Result<Answer, CallError>),
    /// A client's timer fires.
    Client(usize, u64, Wake),
    /// A watcher sends its next request, if it is still waiting for this attempt (or for none).
    Watcher(usize, Option<u64>),
    /// An etcd watcher takes a turn.
    EtcdWatcher(usize),
    /// A front end reads the change feed for its blocked Redis clients.
    Feed(usize, u64),
    /// Injects a fault, and schedules the next of its kind with this mean interval.
    Fault(Fault, Time),
    /// A new leader crashes or is partitioned.
    FailLeader(usize, u64),
    /// A node starts.
    Start(usize),
    /// The late starter starts for the first time.
    LateStarter,
    /// A node loses its data directory.
    Wipe(usize, u64),
    /// The operator gives a node an empty data directory.
    ReplaceDirectory(usize, u64),
    /// A node with a damaged directory ends this round of asking its peers whether it can rejoin.
    RejoinRoundEnds(usize, u64),
    /// A paused node resumes.
    Wake(usize, u64),
    /// A disk stops being hung, slow, full or unreadable.
    DiskRecovers(usize),
    /// A node's machine is power-cycled.
    PowerCycle(usize, u64),
}

/// The event counters of a run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stats {
    /// Elapsed virtual time.
    pub virtual_us: Time,
    /// Events processed.
    pub events: u64,
    /// Operations that clients began.
    pub operations: u64,
    /// Operations that had a reply.
    pub replies: u64,
    /// Requests that clients sent.
    pub attempts: u64,
    /// Replies to transactions, including read-only ones.
    pub transactions: u64,
    /// Replies to Redis commands.
    pub redis: u64,
    /// Replies to scripts, which also count as Redis commands.
    pub scripts: u64,
    /// The situations that scripts have met.
    pub script_coverage: super::ScriptCoverage,
    /// Elements that blocked Redis clients have received.
    pub woken: u64,
    /// Counts the lease renewals that a node answered before applying their entries. Tests require
    /// a minimum, or the check of early replies could pass without running.
    pub early_renewals: u64,
    /// Replies to watch requests.
    pub watched: u64,
    /// Duplicate requests that were injected.
    pub repeats: u64,
    /// Writes that were refused because of the memory quota or a full disk.
    pub store_full: u64,
    /// Terms that had a leader.
    pub elections: u64,
    /// Entries that were committed.
    pub committed: u64,
    /// Nodes that started.
    pub starts: u64,
    /// Nodes that crashed.
    pub crashes: u64,
    /// Nodes that stopped because their disk failed.
    pub disk_failures: u64,
    /// Disks that hung.
    pub hangs: u64,
    /// Attempts to write that had to wait, because the disk was full.
    pub waits_for_space: u64,
    /// Times that a node's scrubber found corruption.
    pub rot_found: u64,
    /// Times that a node repaired such corruption.
    pub rot_repaired: u64,
    /// Snapshots that nodes took of their own state.
    pub snapshots: u64,
    /// Snapshots that could not be taken.
    pub snapshots_failed: u64,
    /// Snapshot chunks that were sent.
    pub parts: u64,
    /// Snapshots that were received from a leader and installed.
    pub installs: u64,
    /// Log compactions that removed segments.
    pub cuts: u64,
    /// Starts from an older snapshot because the newest was corrupt.
    pub went_back: u64,
    /// Peer messages that were corrupted in transit.
    pub corrupted: u64,
    /// Data directories that were wiped.
    pub wiped: u64,
    /// Nodes that replaced their damaged data directory.
    pub self_repairs: u64,
    /// Directories that their witnesses have admitted.
    pub admitted: u64,
    /// Membership changes that the operator requested.
    pub change_requests: u64,
    /// Configuration entries that leaders appended.
    pub changes: u64,
    /// Handshakes that were refused.
    pub refused: u64,
    /// Bits that flipped on disks.
    pub rotted: u64,
    /// Files and directories with a failed read.
    pub failed_reads: u64,
    /// The time from the end of the fault phase until there was a leader.
    pub led_after_us: Time,
    /// State digests that a node fetched from another one and found equal to its own.
    pub verified: u64,
    /// Faults of all kinds.
    pub faults: u64,
}

/// The whole state of a simulation.
pub(super) struct World {
    pub now: Time,
    pub queue: Queue<Event>,
    pub random: Random,
    pub plan: Plan,
    pub nodes: Vec<Node>,
    pub clients: Vec<Client>,
    pub watchers: Vec<Watcher>,
    pub etcd: etcd::Clients,
    pub network: Network,
    pub checks: Checks,
    pub history: Vec<Record>,
    pub tracer: Tracer,
    pub stats: Stats,
    /// The last id given to an attempt, probe or round.
    pub last_id: u64,
    pub in_fault_phase: bool,
    /// Whether clients have stopped starting operations.
    pub closing: bool,
    /// When the fault phase ended; `Time::MAX` until then.
    pub healed_at: Time,
    /// The live nodes with intact data, which must make progress after the fault phase.
    pub must_progress: Vec<usize>,
    /// The nodes that are up and connected after the fault phase.
    pub live_nodes: Vec<usize>,
    /// The live node whose disk stays slow after the fault phase.
    pub slow_node: Option<usize>,
    /// An additional node whose disk hangs permanently after the fault phase.
    pub hanging: Option<usize>,
    /// The data directories that were lost, with their last contents.
    pub lost: Vec<(MemberId, Durable)>,
    /// How many data directories of founders were wiped or damaged.
    pub lost_directories: usize,
    /// When a data directory was last lost.
    pub lost_at: Time,
    /// The leader, and its incarnation, that was asked for the first membership change.
    pub first_change_leader: Option<(usize, u64)>,
    /// Set while only a few nodes have met the late starter's data directory.
    pub late_starter: Option<LateStarter>,
    /// The address probes that leaders are waiting for.
    pub pending_probes: BTreeMap<u64, PendingProbe>,
    /// Counts disk operations and messages, in runs with a scripted crash point.
    pub count: Option<CrashCounter>,
    /// The results of requests that a test submitted directly to a node.
    pub direct: DirectRequests,
    /// How often data was sent to each node, in runs that lose no messages.
    pub copies: Option<Copies>,
}

impl World {
    pub fn new(options: Options) -> Self {
        let mut random = Random::new(options.seed);
        let mut plan = Plan::draw(&mut random);
        // Separate random streams, so that these draws do not shift the others of a seed.
        let mut apart = Random::new(options.seed ^ MEMBERS);
        if options.scenario == Scenario::Members {
            plan.focus_on_membership(&mut apart);
        } else {
            plan.draw_members(&mut apart);
        }
        plan.draw_transactions(&mut Random::new(options.seed ^ TRANSACTIONS));
        plan.has_steady_reads = Random::new(options.seed ^ READS).chance(0.25);
        if options.scenario == Scenario::Etcd {
            plan.focus_on_etcd();
        }
        Self::of(options, plan, random)
    }

    /// Builds the initial state for a plan.
    pub fn of(options: Options, plan: Plan, mut random: Random) -> Self {
        let all = plan.nodes + plan.spare;
        let places = all + plan.clients;
        let network = Network::new(places, &plan.network, &mut random);
        let nodes = (0..all).map(|_| Node::new(random.number()));
        let nodes = nodes.collect();
        let clients = (0..plan.clients).map(|_| Client::drawn(&plan, &mut random));
        let clients = clients.collect();
        let watchers = Self::draw_watchers(&plan, &mut random);
        let checks = Checks::new(Kv::new(plan.limits.clone()), plan.compare_every);
        Self {
            now: 0,
            queue: Queue::new(),
            plan,
            nodes,
            clients,
            watchers,
            etcd: etcd::Clients::default(),
            network,
            random,
            checks,
            history: Vec::new(),
            tracer: Tracer::new(options.trace),
            stats: Stats::default(),
            last_id: 0,
            in_fault_phase: true,
            closing: false,
            healed_at: Time::MAX,
            must_progress: Vec::new(),
            live_nodes: Vec::new(),
            slow_node: None,
            hanging: None,
            lost: Vec::new(),
            lost_directories: 0,
            lost_at: 0,
            first_change_leader: None,
            late_starter: None,
            pending_probes: BTreeMap::new(),
            count: None,
            direct: DirectRequests::default(),
            copies: None,
        }
    }

    /// Processes the next event.
    pub fn next(&mut self) -> Result<(), Failure> {
        let next = self.queue.next();
        let (at, event) = next.expect("clocks never stop ticking");
        debug_assert!(at >= self.now, "virtual time is monotonic");
        self.now = at;
        self.stats.events += 1;
        match event {
            Event::Node(n, incarnation, step) => self.step(n, incarnation, step)?,
            Event::Packet(n, packet) => self.arrive(n, packet),
            Event::Answer(to, result) => match self.watcher_of(to.attempt) {
                Some(w) => self.handle_watch_answer(w, result)?,
                None => self.handle_answer(to.client, to.attempt, result),
            },
            Event::Watcher(w, asked) => self.watch(w, asked),
            Event::EtcdWatcher(w) => self.watch_etcd(w)?,
            Event::Client(c, incarnation, wake) => self.wake_client(c, incarnation, wake),
            Event::Feed(c, incarnation) => self.read_feed(c, incarnation)?,
            Event::Fault(fault, mean) => self.inject_fault(fault, mean),
            Event::FailLeader(n, incarnation) => {
                if self.in_fault_phase && self.nodes[n].incarnation == incarnation {
                    self.fail_leader(n);
                }
            }
            Event::Start(n) => self.start(n)?,
            Event::LateStarter => self.start_late_starter()?,
            Event::Wipe(n, incarnation) => {
                if self.in_fault_phase && self.nodes[n].incarnation == incarnation {
                    self.wipe(n);
                }
            }
            Event::ReplaceDirectory(n, incarnation) => {
                if self.nodes[n].incarnation == incarnation {
                    self.wipe(n);
                }
            }
            Event::RejoinRoundEnds(n, round) => self.end_rejoin_round(n, round)?,
            Event::Wake(n, incarnation) => {
                if self.nodes[n].incarnation == incarnation && self.nodes[n].running.is_some() {
                    self.wake(n);
                }
            }
            Event::DiskRecovers(n) => self.disk_recovers(n),
            Event::PowerCycle(n, incarnation) => {
                if self.in_fault_phase && self.nodes[n].incarnation == incarnation {
                    self.crash(n, true);
                }
            }
        }
        Ok(())
    }

    pub fn stats(&self) -> Stats {
        Stats {
            virtual_us: self.now,
            elections: self.checks.elections(),
            committed: self.checks.last().index,
            changes: self.checks.members.changes,
            script_coverage: self.script_coverage(),
            ..self.stats
        }
    }
}
