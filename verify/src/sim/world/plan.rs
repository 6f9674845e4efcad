//! The plan of a run: every rate, size and kind of fault, drawn from the run's seed (swarm
//! testing).
//!
//! A run with every kind of fault rarely makes progress. Many runs that each enable a few kinds
//! reach deeper states.

use super::capacity::Capacity;
use super::random::Random;
use crate::sim::network::Quality;
use crate::sim::{Time, etcd};
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;

const MS: Time = 1000;
const SECOND: Time = 1000 * MS;
/// The minimum client deadline in runs with membership changes. A client tries servers outside its
/// newest member list only if time is left, so it needs time for more than one attempt.
const MIN_DEADLINE: Time = 4 * SECOND;
/// The maximum number of nodes in a run.
const MAX_NODES: u64 = 7;

/// The kinds of faults.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fault {
    /// One directed link drops every packet for a while.
    CutLink,
    /// The nodes are split into two groups, in one direction or in both.
    Partition,
    /// A link delays every packet for a while, then delivers them together.
    Clog,
    /// A node loses power, and with it unsynced data.
    PowerCut,
    /// A node's process is killed; unsynced data survives.
    Kill,
    /// The leader loses power.
    LeaderCrash,
    /// All nodes lose power.
    Blackout,
    /// A node's process is paused: no ticks, no input, no I/O completions.
    Pause,
    /// A node's fsyncs are slow for a while.
    SlowDisk,
    /// A node's next write fails at some operation.
    FailDisk,
    /// A node's disk is full for a while.
    FullDisk,
    /// Bits flip in the log of a node that is down; it must not start again.
    RotLog,
    /// Bits flip in both copies of the vote of a node that is down; it must not start again.
    RotVote,
    /// Bits flip in the file `identity` or `peers` of a node that is down; it must not start again.
    RotNames,
    /// Bits flip in one copy of the vote of a node that is down; it must still start.
    RotVoteCopy,
    /// A client crashes, and a new one replaces it.
    ClientDies,
    /// A client requests a leadership transfer.
    Transfer,
    /// A client requests a snapshot.
    WantSnapshot,
    /// Bits flip in a snapshot of a node that is down. It must start if its log continues another
    /// snapshot, and must refuse to start otherwise.
    RotSnapshot,
    /// A node loses its data directory, and restarts with an empty one under the same id.
    Wipe,
    /// Bits flip in the log of a running node. It must not start again, unless that part of the log
    /// is removed first.
    RotRunningLog,
    /// Bits flip in a snapshot of a running node, and in snapshots that are being received.
    RotRunningSnapshot,
    /// A node cannot read its disk, or a file, for a while, or one read fails.
    FailReads,
    /// A node's disk I/O blocks for a long time, or until the machine is restarted.
    HangDisk,
    /// The operator requests a membership change.
    Change,
    /// A client sets the memory quota, often below the current usage.
    SetQuota,
}

const FAULTS: [(Fault, Time); 24] = [
    (Fault::CutLink, 3 * SECOND),
    (Fault::Partition, 2 * SECOND),
    (Fault::Clog, 3 * SECOND),
    (Fault::PowerCut, 3 * SECOND),
    (Fault::Kill, 6 * SECOND),
    (Fault::LeaderCrash, 3 * SECOND),
    (Fault::Blackout, 20 * SECOND),
    (Fault::Pause, 4 * SECOND),
    (Fault::SlowDisk, 3 * SECOND),
    (Fault::FailDisk, 8 * SECOND),
    (Fault::FullDisk, 20 * SECOND),
    (Fault::RotLog, 20 * SECOND),
    (Fault::RotVote, 30 * SECOND),
    (Fault::RotNames, 30 * SECOND),
    (Fault::RotVoteCopy, 15 * SECOND),
    (Fault::ClientDies, 6 * SECOND),
    (Fault::Transfer, 6 * SECOND),
    (Fault::WantSnapshot, 400 * MS),
    (Fault::RotSnapshot, 6 * SECOND),
    (Fault::Wipe, 12 * SECOND),
    (Fault::RotRunningLog, 30 * SECOND),
    (Fault::RotRunningSnapshot, SECOND),
    (Fault::FailReads, 2 * SECOND),
    (Fault::HangDisk, 5 * SECOND),
];

/// The settings of one run.
#[derive(Clone, Debug)]
pub(crate) struct Plan {
    /// The number of founders, which bootstrap the cluster.
    pub nodes: usize,
    /// The number of additional nodes, which are not members at first.
    pub spare: usize,
    /// Whether a node that has lost its data directory rejoins automatically.
    pub rejoins: bool,
    pub clients: usize,
    /// The maximum number of operations in flight per client.
    pub concurrency: usize,
    /// Whether the clocks of some nodes run fast and those of others slow.
    pub clocks_differ: bool,
    /// The numbers of append-only keys, and of keys for all operations.
    pub append_keys: u64,
    pub mixed_keys: u64,
    /// The highest cluster version that nodes support. From version 2 on clients send transactions,
    /// and from 5 on Redis commands.
    pub max_version: u32,
    /// Whether half of the clients forward as the front ends of a node do.
    pub has_front_ends: bool,
    /// Whether every node gets a read at each tick of the fault phase. The clients' own reads are
    /// too rare to overlap with a follower's resent request for a read index.
    pub has_steady_reads: bool,
    /// Whether some commands take long to apply while leases exist.
    pub has_slow_commands: bool,
    /// Whether clients send etcd requests in place of all others.
    pub is_etcd: bool,
    /// How many blocked Redis clients each client keeps at most.
    pub max_blocked: usize,
    /// How often replicas compare their state, from cluster version 3 on.
    pub verify_interval: Option<Time>,
    /// How many clients watch.
    pub watchers: usize,
    /// The maximum length of a value, excluding its unique part.
    pub value_bytes: u64,
    /// The length of the fault phase.
    pub fault_phase: Time,
    /// The maximum number of operations that clients begin in the fault phase.
    pub max_operations: u64,
    /// The mean pause between two operations of a client.
    pub think: Time,
    pub network: Quality,
    /// How long one write takes, on average.
    pub sync: Time,
    pub segment_bytes: u64,
    pub capacity: Capacity,
    /// The enabled faults, each with its mean interval.
    pub faults: Vec<(Fault, Time)>,
    pub mean_outage: Time,
    /// Whether a slow disk or a lossy link remains after the fault phase.
    pub has_lasting_faults: bool,
    /// The probability that a new leader soon loses power or is partitioned.
    pub fail_leader: f64,
    /// Whether leaders fail as in Figure 8 of the Raft paper.
    pub figure_eight: bool,
    /// Whether nodes need a handshake to exchange messages, and admission to count towards a
    /// quorum.
    pub has_handshakes: bool,
    /// The mean delay before a node's first start.
    pub starts: Time,
    /// Whether the last node starts late, and reaches only a few peers at first.
    pub late_starter: bool,
    /// States are compared at each index that is a multiple of this.
    pub compare_every: u64,
    /// The shortest election timeout, in milliseconds.
    pub election_ms: u64,
    pub snapshots: Snapshots,
    pub limits: Limits,
    pub max_append_bytes: usize,
    pub max_inflight_messages: usize,
    pub max_uncommitted_bytes: usize,
    /// How many requests may wait at a node.
    pub max_waiting: usize,
    pub attempt_timeout: Time,
    pub deadline: Time,
    /// The probability of duplicating a request that was answered or is in doubt.
    pub repeat: f64,
    /// The probability per tick that a node detects that a given peer is down.
    pub detects_down: f64,
    /// The probability per tick that it wrongly believes so of a running peer.
    pub false_alarms: f64,
}

/// When nodes take snapshots, and how they write and send them.
#[derive(Clone, Debug)]
pub(crate) struct Snapshots {
    /// See [`Replica::new`](raftkv::node::Replica::new).
    pub log_bytes: Option<u64>,
    pub trailing_bytes: usize,
    pub keeps_matched: bool,
    /// How much of a state is written at a time.
    pub piece_bytes: usize,
    /// How much of a file is written between two syncs.
    pub sync_bytes: u64,
    pub part_bytes: u64,
    pub window_bytes: u64,
}

impl Snapshots {
    const CALM: Self = Self {
        log_bytes: None,
        trailing_bytes: 0,
        keeps_matched: true,
        piece_bytes: 4 << 10,
        sync_bytes: 512 << 10,
        part_bytes: 4 << 10,
        window_bytes: 16 << 10,
    };
}

impl Plan {
    pub fn draw(random: &mut Random) -> Self {
        let nodes = *random.pick(&[1, 2, 3, 3, 3, 4, 5, 5, 5, 7]);
        let clients = random.between(1, 6);
        let concurrency = random.between(1, 4);
        let fault_phase = random.between(5, 30) * SECOND;
        let max_operations = random.between(100, 1500);
        // Spread the operations over the whole fault phase. Some runs shorten this pause below.
        let think = fault_phase * clients * concurrency / max_operations;
        let mut plan = Self {
            nodes,
            spare: 0,
            rejoins: true,
            clients: clients as usize,
            concurrency: concurrency as usize,
            clocks_differ: random.chance(0.4),
            append_keys: random.between(1, 3),
            mixed_keys: random.between(1, 4),
            max_version: 1,
            has_front_ends: false,
            has_steady_reads: false,
            has_slow_commands: false,
            is_etcd: false,
            max_blocked: 0,
            verify_interval: None,
            watchers: 0,
            // With long values, the state outgrows the largest snapshot piece.
            value_bytes: *random.pick(&[20, 20, 20, 20, 20, 600]),
            fault_phase,
            max_operations,
            think: think / *random.pick(&[1, 4, 16]),
            network: network(random),
            sync: *random.pick(&[100, MS, 5 * MS, 20 * MS]),
            segment_bytes: *random.pick(&[5 << 10, 8 << 10, 32 << 10, 1 << 20]),
            capacity: Capacity::default(),
            snapshots: snapshots(random),
            faults: faults(random),
            has_lasting_faults: random.chance(0.6),
            fail_leader: *random.pick(&[0.0, 0.0, 0.3, 0.8]),
            figure_eight: false,
            has_handshakes: true,
            starts: *random.pick(&[0, 0, SECOND, 5 * SECOND]),
            late_starter: false,
            compare_every: *random.pick(&[1, 4, 4, 16]),
            election_ms: 250,
            mean_outage: *random.pick(&[300 * MS, SECOND, 3 * SECOND]),
            limits: limits(random),
            max_append_bytes: *random.pick(&[1, 200, 1 << 20]),
            max_inflight_messages: *random.pick(&[1, 4, 256]),
            max_uncommitted_bytes: *random.pick(&[300, 1 << 20, 64 << 20]),
            max_waiting: *random.pick(&[3, 65_536, 65_536]),
            attempt_timeout: *random.pick(&[50 * MS, 50 * MS, 300 * MS, SECOND]),
            deadline: *random.pick(&[SECOND, 4 * SECOND, 10 * SECOND]),
            repeat: *random.pick(&[0.0, 0.05, 0.3]),
            detects_down: *random.pick(&[0.0, 0.1, 1.0]),
            false_alarms: *random.pick(&[0.0, 0.0, 0.01]),
        };
        plan.draw_special_case(random);
        plan
    }

    fn draw_special_case(&mut self, random: &mut Random) {
        if random.chance(0.1) {
            self.focus_on_figure_eight();
        } else if random.chance(0.1) {
            self.focus_on_late_starter(random);
        }
        if self.has_lasting_faults {
            self.send_in_batches();
        }
    }

    /// A plan without faults or workload, and with the product's default limits.
    pub fn calm(nodes: usize, clients: usize) -> Self {
        Self {
            nodes,
            spare: 0,
            rejoins: true,
            clients,
            concurrency: 1,
            clocks_differ: false,
            append_keys: 1,
            mixed_keys: 1,
            // Raising the cluster version takes a log entry, which the course's limits do not allow
            // for.
            max_version: if clients > 0 { 5 } else { 1 },
            is_etcd: false,
            has_front_ends: false,
            has_steady_reads: false,
            has_slow_commands: false,
            max_blocked: 0,
            verify_interval: None,
            watchers: 0,
            value_bytes: 20,
            fault_phase: 0,
            max_operations: 0,
            think: 0,
            network: Quality { min_delay: 0, mean_delay: 0, ..Quality::good() },
            sync: 5 * MS,
            segment_bytes: 8 << 10,
            capacity: Capacity::default(),
            snapshots: Snapshots::CALM,
            faults: Vec::new(),
            mean_outage: 0,
            has_lasting_faults: false,
            fail_leader: 0.0,
            figure_eight: false,
            has_handshakes: false,
            starts: 0,
            late_starter: false,
            compare_every: 4,
            election_ms: 250,
            // The course limits the size of the state, and no client watches.
            limits: Limits { history_bytes: 1, ..Limits::default() },
            max_append_bytes: 1 << 20,
            max_inflight_messages: 256,
            max_uncommitted_bytes: 64 << 20,
            max_waiting: 65_536,
            attempt_timeout: SECOND,
            deadline: 60 * SECOND,
            repeat: 0.0,
            detects_down: 0.0,
            false_alarms: 0.0,
        }
    }

    /// Each leader replicates an entry to at most two followers before the next is elected (Figure
    /// 8 of the Raft paper). Independent random faults rarely produce this.
    fn focus_on_figure_eight(&mut self) {
        self.figure_eight = true;
        self.has_handshakes = false;
        self.starts = 0;
        self.has_lasting_faults = false;
        self.nodes = 5;
        self.fail_leader = 1.0;
        self.mean_outage = 200 * MS;
        self.max_append_bytes = 1;
        self.max_inflight_messages = 1;
        self.sync = 200;
        self.clocks_differ = false;
        self.fault_phase = 25 * SECOND;
        self.network = Quality::good();
        self.faults.clear();
    }

    /// A cluster of five or seven with one late starter; see `faults/late_starter.rs`.
    fn focus_on_late_starter(&mut self, random: &mut Random) {
        self.late_starter = true;
        self.has_lasting_faults = false;
        self.nodes = *random.pick(&[5, 5, 7]);
        self.starts = 0;
        self.fail_leader = 0.0;
        self.mean_outage = 200 * MS;
        self.sync = 200;
        self.clocks_differ = false;
        self.fault_phase = 12 * SECOND;
        self.network = Quality::good();
        self.faults = vec![(Fault::Wipe, 10 * SECOND)];
    }

    /// In most runs, enables a higher cluster version, usually the newest, and its workloads.
    pub fn draw_transactions(&mut self, random: &mut Random) {
        if random.chance(0.9) {
            self.watchers = random.below(4) as usize;
            let all = Limits::default().history_bytes;
            self.limits.history_bytes = *random.pick(&[all, all, all, 4000]);
            self.max_version = max_version();
            if random.chance(0.25) {
                self.max_version = random.between(2, u64::from(max_version()) - 1) as u32;
            }
            self.has_slow_commands = random.chance(0.6);
            self.has_front_ends = self.max_version >= 7;
            self.max_blocked = 4;
            self.verify_interval = *random.pick(&[None, Some(SECOND), Some(3 * SECOND)]);
        }
        if self.max_version >= 4 && random.chance(0.5) {
            let limits = [None, Some(1 << 20), Some(2 << 20), Some(4 << 30)];
            self.capacity.memory = (0..MAX_NODES).map(|_| *random.pick(&limits)).collect();
            self.faults.push((Fault::SetQuota, 2 * SECOND));
        }
    }

    /// Replaces the workload by etcd's, and keeps the faults.
    pub fn focus_on_etcd(&mut self) {
        self.is_etcd = true;
        if self.max_version < etcd::CLUSTER_VERSION {
            self.max_version = max_version();
        }
        self.watchers = 0;
    }

    /// The maximum speed of a node's clock, in tenths of the speed of virtual time.
    pub fn fastest_clock(&self) -> i64 {
        if self.clocks_differ { 15 } else { 10 }
    }

    /// Enables membership changes in some runs, with up to seven nodes.
    pub fn draw_members(&mut self, random: &mut Random) {
        if self.figure_eight || self.late_starter || !random.chance(0.4) {
            return;
        }
        self.spare = random.below(MAX_NODES - self.nodes as u64 + 1) as usize;
        self.rejoins = random.chance(0.8);
        self.deadline = self.deadline.max(MIN_DEADLINE);
        let mean = *random.pick(&[300 * MS, SECOND, 4 * SECOND]);
        self.faults.push((Fault::Change, mean));
    }

    /// Frequent membership changes, with the faults that stress them most: leader failures, lost
    /// data directories and partitions. Independent random faults rarely produce this.
    pub fn focus_on_membership(&mut self, random: &mut Random) {
        self.figure_eight = false;
        self.late_starter = false;
        self.nodes = *random.pick(&[1, 2, 3, 3, 3, 4, 5]);
        self.spare = random.between(1, MAX_NODES - self.nodes as u64) as usize;
        self.rejoins = random.chance(0.8);
        self.deadline = self.deadline.max(MIN_DEADLINE);
        self.has_handshakes = true;
        self.starts = 0;
        self.has_lasting_faults = false;
        self.fail_leader = *random.pick(&[0.0, 0.3, 0.8]);
        self.mean_outage = 300 * MS;
        self.sync = *random.pick(&[200, MS, 5 * MS]);
        self.fault_phase = 15 * SECOND;
        self.network = Quality::good();
        self.network.loss = *random.pick(&[0.0, 0.0, 0.1]);
        self.snapshots.log_bytes = *random.pick(&[None, Some(0), Some(30 << 10)]);
        self.max_inflight_messages = self.max_inflight_messages.max(4);
        self.faults = vec![(Fault::Change, *random.pick(&[60 * MS, 200 * MS]))];
        let others = [
            (Fault::Wipe, 2 * SECOND),
            (Fault::LeaderCrash, SECOND),
            (Fault::PowerCut, SECOND),
            (Fault::Partition, SECOND),
            (Fault::CutLink, 500 * MS),
            (Fault::Transfer, SECOND),
            (Fault::WantSnapshot, 300 * MS),
            (Fault::Blackout, 5 * SECOND),
            (Fault::HangDisk, 3 * SECOND),
            (Fault::RotLog, 4 * SECOND),
            (Fault::RotNames, 8 * SECOND),
            (Fault::RotRunningLog, 4 * SECOND),
        ];
        let drawn = others.into_iter().filter(|_| random.chance(0.6));
        self.faults.extend(drawn);
    }

    /// Raises tiny batch sizes. Over a slow disk or a lossy link, catching up entry by entry, or
    /// with tiny snapshot chunks, takes minutes. The liveness checks would then measure that
    /// instead of recovery.
    fn send_in_batches(&mut self) {
        self.max_append_bytes = 1 << 20;
        self.max_inflight_messages = self.max_inflight_messages.max(4);
        self.snapshots.part_bytes = 256 << 10;
        self.snapshots.window_bytes = 1 << 20;
    }

    /// Whether the run has membership changes.
    pub fn members_change(&self) -> bool {
        self.faults.iter().any(|(fault, _)| *fault == Fault::Change)
    }

    pub fn quorum(&self) -> usize {
        self.nodes / 2 + 1
    }
}

/// The highest cluster version that the store supports.
pub(crate) fn max_version() -> u32 {
    Kv::new(Limits::default()).newest_level()
}

fn network(random: &mut Random) -> Quality {
    Quality {
        loss: *random.pick(&[0.0, 0.01, 0.1, 0.25]),
        corruption: *random.pick(&[0.0, 0.0, 0.001, 0.02]),
        duplicate: *random.pick(&[0.0, 0.02, 0.2]),
        min_delay: *random.pick(&[50, 500, 5 * MS]),
        mean_delay: *random.pick(&[100, MS, 10 * MS, 50 * MS]),
        reorder: random.chance(0.5),
    }
}

fn snapshots(random: &mut Random) -> Snapshots {
    let part_bytes = *random.pick(&[1000, 4 << 10, 256 << 10]);
    Snapshots {
        log_bytes: *random.pick(&[None, Some(0), Some(0), Some(30 << 10)]),
        trailing_bytes: *random.pick(&[0, 0, 500, 8 << 20]),
        keeps_matched: random.chance(0.3),
        piece_bytes: *random.pick(&[300, 4 << 10, 64 << 10]),
        sync_bytes: *random.pick(&[1, 5 << 10, 512 << 10]),
        part_bytes,
        window_bytes: part_bytes * *random.pick(&[1, 2, 16]),
    }
}

/// Enables about half of the fault kinds, each at a random rate; in some runs, none.
fn faults(random: &mut Random) -> Vec<(Fault, Time)> {
    if random.chance(0.05) {
        return Vec::new();
    }
    let mut faults = Vec::new();
    for (fault, mean) in FAULTS {
        let mean = *random.pick(&[mean / 4, mean, mean * 2]);
        if random.chance(0.5) {
            faults.push((fault, mean));
        }
    }
    faults
}

/// Small limits in some runs, so that sessions expire, are evicted and fill up.
fn limits(random: &mut Random) -> Limits {
    let mut limits = Limits::default();
    if random.chance(0.3) {
        limits.session_ttl_ms = random.between(300, 5000);
    }
    if random.chance(0.3) {
        limits.max_sessions = random.between(2, 8) as usize;
    }
    if random.chance(0.2) {
        limits.max_in_flight = random.between(1, 6);
    }
    if random.chance(0.2) {
        limits.max_session_reply_bytes = random.between(64, 1000);
    }
    if random.chance(0.2) {
        limits.max_value_bytes = random.between(20, 200) as usize;
    }
    if random.chance(0.2) {
        limits.max_scan_items = random.between(1, 4) as usize;
    }
    limits
}
