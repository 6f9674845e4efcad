//! Commands that take long to apply: three nodes in virtual time.

use std::cell::Cell;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Weak};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftkv::node::steps::{
    Clock, Environment, Intake, LogWriter, Shared, Ticker, Waiter, assemble,
};
use raftkv::node::{Config, Transport};
use raftkv::raft::{Envelope, Raft, RoleName, Term};
use raftkv::storage::{Identity, Options, SimDisk, Storage};

use super::probe::{Probe, SLOW};

const NODES: usize = 3;
const TICK: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
const ELECTION_MS: u64 = 250;
const SHORT: &[u8] = b"command";

thread_local! {
    static START: Instant = Instant::now();
    static NOW: Cell<Instant> = Cell::new(START.with(|start| *start));
}

/// The messages that each node has yet to read.
#[derive(Default)]
struct Sockets(Mutex<[Vec<Envelope>; NODES]>);

impl Transport for Sockets {
    fn send(&self, messages: Vec<Envelope>) {
        for envelope in messages {
            self.0.lock()[envelope.to as usize - 1].push(envelope);
        }
    }
}

#[derive(Clone, Copy, Debug, PartialEq)]
enum Task {
    EventLoop,
    LogWriter,
    Apply,
}

/// A task takes no step while it is locked.
struct Node<const QUICK: bool> {
    shared: Arc<Shared<Probe<QUICK>>>,
    ticker: Mutex<Ticker>,
    log_writer: Mutex<LogWriter>,
    intake: Mutex<Intake<Probe<QUICK>>>,
    /// Which task must apply the next command, and until when.
    stall: Mutex<Option<(Task, Instant)>>,
}

type Cluster = ClusterOf<true>;

struct ClusterOf<const QUICK: bool> {
    nodes: Vec<Node<QUICK>>,
    sockets: Arc<Sockets>,
    longest_silence_ms: AtomicU64,
}

impl<const QUICK: bool> Node<QUICK> {
    fn new(
        place: usize,
        seed: u64,
        sockets: Arc<Sockets>,
        cluster: Weak<ClusterOf<QUICK>>,
    ) -> Self {
        let id = place as u64 + 1;
        let members = (1..=NODES as u64).map(|id| (id, format!("node-{id}:1")));
        let config = Config::new(id, members, "in memory");
        let identity =
            Identity { cluster: config.cluster.clone(), node: id, machine: "probe".into() };
        let opened = Storage::open(Arc::new(SimDisk::new(id)), &identity, Options::default());
        let env = Environment {
            transport: sockets,
            wake: Box::new(|_| {}),
            on_stop: Box::new(|| {}),
            clock: Clock { now: || NOW.get() - START.with(|start| *start), rest: |_| {} },
            shares: Default::default(),
        };
        let machine = Probe::with_step(move |_| cluster.upgrade().unwrap().apply(place));
        let core = config.raft(seed * 10 + id).unwrap();
        let parts = assemble(config, core, machine, opened.unwrap(), env, NOW.get()).unwrap();
        Self {
            intake: Mutex::new(Intake::new(parts.shared.clone())),
            shared: parts.shared,
            ticker: Mutex::new(parts.ticker),
            log_writer: Mutex::new(parts.replicator),
            stall: Mutex::new(None),
        }
    }
}

impl<const QUICK: bool> ClusterOf<QUICK> {
    fn start(seed: u64) -> Arc<Self> {
        let sockets = Arc::new(Sockets::default());
        let cluster = Arc::new_cyclic(|cluster| Self {
            nodes: (0..NODES)
                .map(|place| Node::new(place, seed, sockets.clone(), cluster.clone()))
                .collect(),
            sockets,
            longest_silence_ms: AtomicU64::new(0),
        });
        // Each seed waits a different number of ticks. With a fixed delay, a short stall could
        // always fall between two quorum checks, and hide a leader that steps down.
        cluster.run_until(NOW.get() + 2 * SECOND + TICK * seed as u32);
        cluster
    }

    /// Lets the other tasks run inside the command.
    fn apply(&self, place: usize) {
        let node = &self.nodes[place];
        let stall = node.stall.lock().take();
        if let Some((task, end)) = stall {
            assert_eq!(node.intake.is_locked(), task == Task::EventLoop);
            self.run_until(end);
        }
    }

    fn run_until(&self, end: Instant) {
        while NOW.get() < end {
            NOW.set(NOW.get() + TICK);
            for node in &self.nodes {
                if let Some(mut ticker) = node.ticker.try_lock() {
                    ticker.step(&node.shared, NOW.get());
                }
                for member in node.shared.with_raft(Raft::member_progress) {
                    self.longest_silence_ms.fetch_max(member.silent_ms, Relaxed);
                }
                if let Some(mut writer) = node.log_writer.try_lock() {
                    while writer.step(&node.shared).unwrap() {}
                }
            }
            for (place, node) in self.nodes.iter().enumerate() {
                if let Some(mut intake) = node.intake.try_lock() {
                    let messages = std::mem::take(&mut self.sockets.0.lock()[place]);
                    messages.into_iter().for_each(|it| intake.message(it));
                    intake.flush();
                }
            }
        }
    }

    fn leader(&self) -> (usize, Term) {
        let leaders = self.nodes.iter().enumerate().filter_map(|(place, node)| {
            let (role, term) = node.shared.with_raft(|raft| (raft.role(), raft.term()));
            (role == RoleName::Leader).then_some((place, term))
        });
        leaders.max_by_key(|(_, term)| *term).expect("no leader")
    }

    fn submit(&self, command: &'static [u8]) {
        let mut intake = self.nodes[self.leader().0].intake.lock();
        intake.submit(command.into(), SECOND, Waiter::Local(Box::new(drop)));
        intake.flush();
    }

    /// Makes the submitted command take `time` at these nodes, and runs for two more seconds.
    fn stall(&self, task: Task, places: &[usize], time: Duration) {
        let end = NOW.get() + time;
        for place in places {
            *self.nodes[*place].stall.lock() = Some((task, end));
            if task == Task::Apply {
                assert!(self.nodes[*place].shared.begin_apply());
                self.nodes[*place].shared.finish_apply().unwrap();
            }
        }
        self.run_until(end + 2 * SECOND);
        assert!(self.nodes.iter().all(|node| node.stall.lock().is_none()));
    }

    /// Makes a command take `time` on this task of the leader. Returns how many milliseconds of
    /// cluster time pass during the command.
    fn stall_leader(&self, task: Task, command: &'static [u8], time: Duration) -> u64 {
        let (leader, _) = self.leader();
        let node = &self.nodes[leader];
        let mut _held = None;
        match task {
            Task::EventLoop => self.submit(command),
            Task::LogWriter => {
                // Only one follower writes, and before the leader, so the leader's write commits.
                _held = Some(self.nodes[(leader + 1) % NODES].log_writer.lock());
                let mut writer = node.log_writer.lock();
                self.submit(command);
                assert!(writer.step(&node.shared).unwrap());
                self.run_until(NOW.get() + 5 * TICK);
            }
            Task::Apply => {
                // The batch after a slow one goes to the apply thread.
                if QUICK {
                    self.stall_leader(Task::EventLoop, SHORT, 10 * TICK);
                }
                self.submit(command);
                self.run_until(NOW.get() + 10 * TICK);
            }
        }
        let before = node.shared.with_raft(Raft::time_ms);
        self.stall(task, &[leader], time);
        node.shared.with_raft(Raft::time_ms) - before - 2000
    }
}

#[test]
fn a_command_that_stalls_any_event_loops_causes_no_election() {
    for seed in 0..28 {
        let subset = seed % 7 + 1;
        let time = Duration::from_millis([300, 600, 1500, 4500][seed as usize % 4]);
        let cluster = Cluster::start(seed);
        let (leader, term) = cluster.leader();
        let offsets = (0..NODES).filter(|offset| subset & (1 << offset) != 0);
        let places = Vec::from_iter(offsets.map(|offset| (leader + offset) % NODES));
        cluster.submit(SHORT);
        cluster.stall(Task::EventLoop, &places, time);
        assert_eq!(
            cluster.leader(),
            (leader, term),
            "a stall has caused an election: {time:?} at {places:?}, seed {seed}"
        );
        let silence_ms = cluster.longest_silence_ms.load(Relaxed);
        assert!(silence_ms < ELECTION_MS, "a member looks dead: seed {seed}");
    }
}

#[test]
fn a_leaders_stall_ages_leases_by_one_election_timeout() {
    for task in [Task::EventLoop, Task::LogWriter, Task::Apply] {
        for (seed, ms) in (0..).zip([600, 1500, 3000, 4500]) {
            let passed = Cluster::start(seed).stall_leader(task, SHORT, Duration::from_millis(ms));
            // It takes a few ticks to commit the command and to notice the stall.
            assert!(
                (ELECTION_MS..ELECTION_MS + 60).contains(&passed),
                "leases have aged by {passed} ms during {ms} ms on {task:?}"
            );
        }
    }
}

#[test]
fn a_command_that_is_declared_slow_postpones_no_expiry() {
    let passed = Cluster::start(0).stall_leader(Task::Apply, SLOW, 3 * SECOND);
    assert_eq!(passed, 3000);
    let passed = ClusterOf::<false>::start(0).stall_leader(Task::Apply, SHORT, 3 * SECOND);
    assert_eq!(passed, 3000);
}

#[test]
fn cluster_time_resumes_after_five_seconds_of_a_stall() {
    let passed = Cluster::start(0).stall_leader(Task::Apply, SHORT, 8 * SECOND);
    assert!(passed.abs_diff(3000 + ELECTION_MS) < 60, "{passed} ms");
}

#[test]
fn an_event_loop_that_stalls_outside_a_command_limits_cluster_time_too() {
    let cluster = Cluster::start(0);
    let node = &cluster.nodes[cluster.leader().0];
    let (before, end) = (node.shared.with_raft(Raft::time_ms), NOW.get() + 3 * SECOND);
    let others = cluster.clone();
    let slow_reply = Waiter::Local(Box::new(move |_| others.run_until(end)));
    node.intake.lock().submit(SHORT.into(), SECOND, slow_reply);
    cluster.run_until(end);
    let passed = node.shared.with_raft(Raft::time_ms) - before;
    assert!(passed < 2 * ELECTION_MS, "leases have aged by {passed} ms");
}

#[test]
fn a_stalled_apply_thread_delays_no_failover() {
    let cluster = Cluster::start(0);
    let (leader, _) = cluster.leader();
    let follower = (leader + 1) % NODES;
    // The batch after a slow one goes to the apply thread.
    cluster.submit(SHORT);
    cluster.stall(Task::EventLoop, &[follower], SECOND);
    cluster.submit(SHORT);
    cluster.run_until(NOW.get() + SECOND);
    let (dead, stalled) = (&cluster.nodes[leader], &cluster.nodes[follower]);
    let _held = (dead.ticker.lock(), dead.intake.lock());
    *stalled.stall.lock() = Some((Task::Apply, NOW.get() + 3 * SECOND));
    assert!(stalled.shared.begin_apply());
    stalled.shared.finish_apply().unwrap();
    assert_ne!(cluster.leader().0, leader, "the failover has waited");
}

#[test]
fn a_command_that_stalls_the_log_writer_is_not_taken_for_a_hung_disk() {
    let cluster = Cluster::start(0);
    let (leader, term) = cluster.leader();
    cluster.stall_leader(Task::LogWriter, SHORT, 3 * SECOND);
    assert_eq!(cluster.leader(), (leader, term));
}

#[test]
fn a_leader_whose_event_loop_hangs_is_replaced() {
    let cluster = Cluster::start(0);
    let (leader, _) = cluster.leader();
    cluster.submit(SHORT);
    cluster.stall(Task::EventLoop, &[leader], 8 * SECOND);
    assert_ne!(cluster.leader().0, leader, "a hung node still leads");
}
