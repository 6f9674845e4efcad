//! Commands that take long on the task that commits them: three nodes in virtual time.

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

use super::probe::Probe;

const NODES: usize = 3;
const TICK: Duration = Duration::from_millis(10);
const SECOND: Duration = Duration::from_secs(1);
const ELECTION_MS: u64 = 250;

thread_local! {
    static NOW: Cell<Instant> = Cell::new(Instant::now());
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

#[derive(Clone, Copy, PartialEq)]
enum Task {
    EventLoop,
    LogWriter,
}

/// A task takes no step while it is locked.
struct Node {
    shared: Arc<Shared<Probe<true>>>,
    ticker: Mutex<Ticker>,
    log_writer: Mutex<LogWriter>,
    intake: Mutex<Intake<Probe<true>>>,
    /// Which task must apply the next command, and until when.
    stall: Mutex<Option<(Task, Instant)>>,
}

struct Cluster {
    nodes: Vec<Node>,
    sockets: Arc<Sockets>,
    longest_silence_ms: AtomicU64,
}

impl Node {
    fn new(place: usize, seed: u64, sockets: Arc<Sockets>, cluster: Weak<Cluster>) -> Self {
        let id = place as u64 + 1;
        let members = (1..=NODES as u64).map(|id| (id, format!("node-{id}:1")));
        let config = Config::new(id, members, "in memory");
        let identity = Identity {
            cluster: config.cluster.clone(),
            node: id,
            machine: "probe".into(),
        };
        let opened = Storage::open(Arc::new(SimDisk::new(id)), &identity, Options::default());
        let env = Environment {
            transport: sockets,
            wake: Box::new(|_| {}),
            on_stop: Box::new(|| {}),
            clock: Clock {
                now: || NOW.get(),
                rest: |_| {},
            },
            shares: Default::default(),
        };
        let machine = Probe::quick(move |_| cluster.upgrade().unwrap().apply(place));
        let core = config.raft(seed * 10 + id).unwrap();
        let parts = assemble(config, core, machine, opened.unwrap(), env, NOW.get()).unwrap();
        Self {
            intake: Mutex::new(Intake::new(parts.hub.clone())),
            shared: parts.hub,
            ticker: Mutex::new(parts.ticker),
            log_writer: Mutex::new(parts.replicator),
            stall: Mutex::new(None),
        }
    }
}

impl Cluster {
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
                node.ticker.lock().step(&node.shared, NOW.get());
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

    fn submit(&self) {
        let mut intake = self.nodes[self.leader().0].intake.lock();
        intake.submit("command".into(), SECOND, Waiter::Local(Box::new(drop)));
        intake.flush();
    }

    /// Makes the submitted command take `time` at these nodes, and runs for two more seconds.
    fn stall(&self, task: Task, places: &[usize], time: Duration) {
        let end = NOW.get() + time;
        for place in places {
            *self.nodes[*place].stall.lock() = Some((task, end));
        }
        self.run_until(end + 2 * SECOND);
        assert!(self.nodes.iter().all(|node| node.stall.lock().is_none()));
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
        cluster.submit();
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
    let cluster = Cluster::start(0);
    let (leader, _) = cluster.leader();
    let time_ms = || cluster.nodes[leader].shared.with_raft(Raft::time_ms);
    let before = time_ms();
    cluster.submit();
    cluster.stall(Task::EventLoop, &[leader], 3 * SECOND);
    // It takes a few ticks to commit the command and to notice the stall.
    let (passed, least) = (time_ms() - before, 2000 + ELECTION_MS);
    assert!(
        (least..least + 60).contains(&passed),
        "leases have aged by {passed} ms"
    );
}

#[test]
fn a_command_that_stalls_the_log_writer_is_not_taken_for_a_hung_disk() {
    let cluster = Cluster::start(0);
    let (leader, term) = cluster.leader();
    // Only one follower writes, and before the leader, so the leader's write commits the entry.
    let _held = cluster.nodes[(leader + 1) % NODES].log_writer.lock();
    let node = &cluster.nodes[leader];
    let mut writer = node.log_writer.lock();
    cluster.submit();
    assert!(writer.step(&node.shared).unwrap());
    cluster.run_until(NOW.get() + 5 * TICK);
    drop(writer);
    cluster.stall(Task::LogWriter, &[leader], 3 * SECOND);
    assert_eq!(cluster.leader(), (leader, term));
}

#[test]
fn a_leader_whose_event_loop_hangs_is_replaced() {
    let cluster = Cluster::start(0);
    let (leader, _) = cluster.leader();
    cluster.submit();
    cluster.stall(Task::EventLoop, &[leader], 8 * SECOND);
    assert_ne!(cluster.leader().0, leader, "a hung node still leads");
}
