//! A node that gets its state from a snapshot equals one that has applied every entry. The nodes
//! run step by step in virtual time, so no later entry or heartbeat can hide what a snapshot lost.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::kv::{Command, Kv, Limits, Op, Reply};
use crate::machine::StateMachine;
use crate::node::outcome::channel;
use crate::node::startup::data_dir::open;
use crate::node::steps::{Clock, Environment, Parts, Shared, assemble};
use crate::node::{ApplyBudgets, Config, Outcome, Transport};
use crate::raft::{
    Change, Envelope, LoggedConfiguration, Member, MemberRole, Message, NodeId, Raft, RoleName,
    SnapshotMeta,
};
use crate::storage::{Disk, SimDisk};
use crate::testkit::address;

const FIRST_LEADER: NodeId = 1;
/// Applies every entry, and never restarts.
const REFERENCE: NodeId = 2;
const RESTORED: NodeId = 3;
const ALL: [NodeId; 3] = [FIRST_LEADER, REFERENCE, RESTORED];

/// More ticks than an election timeout, or than any step of the test needs.
const MANY_TICKS: u64 = 100;
/// Longer than a leader keeps entries for a silent follower.
const LONG_OUTAGE_TICKS: u64 = 1500;

thread_local! {
    static START: Instant = Instant::now();
    static ELAPSED: Cell<Duration> = const { Cell::new(Duration::ZERO) };
}

fn now() -> Instant {
    START.with(|start| *start + ELAPSED.get())
}

#[derive(Default)]
struct Outbox(Mutex<Vec<Envelope>>);

impl Transport for Outbox {
    fn send(&self, messages: Vec<Envelope>) {
        self.0.lock().extend(messages);
    }
}

/// What a node has derived from the entries that it has applied.
#[derive(Debug, PartialEq)]
struct Derived {
    /// What its next snapshot or backup would say: the last entry, its time and the members.
    meta: SnapshotMeta,
    members: LoggedConfiguration,
    cluster_version: u32,
    unix_offset_ms: Option<i64>,
    /// Covers the keys and the sessions.
    digest: u64,
}

struct Cluster {
    nodes: BTreeMap<NodeId, Parts<Kv>>,
    disks: BTreeMap<NodeId, SimDisk>,
    outbox: Arc<Outbox>,
    delivers: fn(&Envelope) -> bool,
}

impl Cluster {
    fn new() -> Self {
        let mut cluster = Self {
            nodes: BTreeMap::new(),
            disks: ALL.map(|id| (id, SimDisk::new(id))).into(),
            outbox: Arc::default(),
            delivers: |_| true,
        };
        for id in ALL {
            cluster.restart(id);
        }
        cluster
    }

    fn restart(&mut self, id: NodeId) {
        self.nodes.remove(&id);
        let disk = self.disks[&id].crash();
        self.disks.insert(id, disk.clone());
        let disk: Arc<dyn Disk> = Arc::new(disk);

        let config = Config::new(id, ALL.map(|id| (id, address(id))), "in memory");
        let store = Kv::new(Limits::default());
        let opened = open(&config, &disk, &store).unwrap();
        let mut core = config.raft(id).unwrap();
        core.admitted = opened.admitted;
        // Otherwise a snapshot would leave the whole of such a short log in place.
        core.trailing_bytes = 0;
        let env = Environment {
            transport: self.outbox.clone(),
            wake: Box::new(|_| {}),
            on_stop: Box::new(|| {}),
            clock: Clock { now: || ELAPSED.get(), rest: |_| {} },
            shares: ApplyBudgets::default(),
        };
        let stored = (opened.storage, opened.recovered);
        self.nodes.insert(id, assemble(config, core, store, stored, env, now()).unwrap());
    }

    fn node(&self, id: NodeId) -> &Shared<Kv> {
        &self.nodes[&id].shared
    }

    /// Runs all tasks and delivers all messages, while time stands still.
    fn settle(&mut self) {
        let mut is_busy = true;
        while std::mem::take(&mut is_busy) {
            for node in self.nodes.values_mut() {
                is_busy |= node.replicator.step(&node.shared).unwrap();
                is_busy |= node.io_worker.step(&node.shared).unwrap();
                is_busy |= node.snapshotter.step(&node.shared);
                is_busy |= node.shared.begin_apply();
                node.shared.finish_apply().unwrap();
                node.shared.update_and_send(|_| ());
            }

            let messages = std::mem::take(&mut *self.outbox.0.lock());
            for message in messages.into_iter().filter(self.delivers) {
                if let Some(node) = self.nodes.get(&message.to) {
                    node.shared.update_and_send(|replica| replica.step(message));
                    is_busy = true;
                }
            }
        }
    }

    /// Only the nodes that tick can time out.
    fn tick(&mut self, ticking: &[NodeId]) {
        ELAPSED.set(ELAPSED.get() + self.node(REFERENCE).config.timing.tick);
        let unix_ms = 1_700_000_000_000 + ELAPSED.get().as_millis() as u64;
        for id in ticking {
            self.node(*id).update_and_send(|replica| {
                replica.note_wall_clock(unix_ms, true);
                replica.tick();
            });
        }
        self.settle();
    }

    fn pass(&mut self, ticking: &[NodeId]) {
        (0..MANY_TICKS).for_each(|_| self.tick(ticking));
    }

    #[track_caller]
    fn tick_until(&mut self, ticking: &[NodeId], what: &str, holds: impl Fn(&Self) -> bool) {
        for _ in 0..10 * MANY_TICKS {
            if holds(self) {
                return;
            }
            self.tick(ticking);
        }
        panic!("waited in vain for {what}");
    }

    fn elect(&mut self, id: NodeId) {
        let leads = |cluster: &Self| cluster.node(id).with_raft(Raft::role) == RoleName::Leader;
        self.tick_until(&[id], "an election", leads);
    }

    fn execute(&mut self, leader: NodeId, command: &Command) -> Reply {
        let (waiter, outcome) = channel();
        self.node(leader).update(|replica| replica.submit(command.to_bytes(), MANY_TICKS, waiter));
        self.tick(&ALL);
        match outcome.try_recv() {
            Ok(Outcome::Reply(reply)) => reply,
            other => panic!("node {leader} does not execute {command:?}: {other:?}"),
        }
    }

    fn take_snapshot(&mut self, id: NodeId) {
        assert!(self.node(id).update(|replica| replica.want_snapshot()));
        self.settle();
    }

    fn derived(&self, id: NodeId) -> Derived {
        let node = self.node(id);
        let members_at = |index| node.with_raft(|raft| raft.configuration_at(index).cloned());
        let meta = node.execution.copy(members_at).expect("it knows its members").meta;
        let cluster_version = node.replica().cluster_version();
        Derived {
            meta,
            members: node.with_raft(|raft| raft.configuration().clone()),
            cluster_version,
            unix_offset_ms: node.with_machine(Kv::resources).unwrap().unix_offset_ms,
            digest: node.with_machine(Kv::digest),
        }
    }

    /// Moves every part of [`Derived`] off its initial value. Returns the last write and its reply.
    fn make_history(&mut self, is_lagging: bool) -> (Command, Reply) {
        self.elect(FIRST_LEADER);
        self.tick_until(&ALL, "the newest cluster version and a Unix clock", |cluster| {
            let derived = cluster.derived(REFERENCE);
            let newest = cluster.node(REFERENCE).with_machine(Kv::newest_level);
            derived.cluster_version == newest && derived.unix_offset_ms.is_some()
        });
        if is_lagging {
            self.delivers = |message| message.to != RESTORED;
        }

        let learner =
            Member { id: 4, dir: Some(4), address: address(4), role: MemberRole::Learner };
        let change = Change::Add(learner);
        self.node(FIRST_LEADER).update(|replica| replica.change(&change, true)).unwrap();
        self.pass(&ALL);

        let Reply::Opened(session) = self.execute(FIRST_LEADER, &Command::OpenSession) else {
            panic!("no session");
        };
        let op = Op::Append { key: "key".into(), value: "once".into() };
        let write = Command::Execute { session, seq: 1, lowest_unanswered: 1, op };
        let reply = self.execute(FIRST_LEADER, &write);
        // The followers learn of the commit.
        self.pass(&ALL);
        (write, reply)
    }

    #[track_caller]
    fn assert_restored(&self) {
        let expected = self.derived(REFERENCE);
        assert_eq!(self.derived(RESTORED), expected, "the restored node differs");

        let node = self.node(RESTORED);
        let snapshot = node.with_raft(|raft| raft.newest_snapshot().cloned());
        let meta = snapshot.expect("it has got entries instead of a snapshot").meta;
        assert_eq!(meta, expected.meta);
        assert!(node.with_raft(Raft::time_ms) >= expected.meta.time_ms, "cluster time goes back");
    }

    /// The leader fails at once, and the restored node succeeds it.
    fn assert_leads_next(&mut self, (write, reply): (Command, Reply)) {
        let before = self.derived(REFERENCE);
        self.delivers = |_| false;
        self.pass(&[REFERENCE]);
        self.delivers = |message| message.from != FIRST_LEADER && message.to != FIRST_LEADER;
        self.elect(RESTORED);
        self.pass(&ALL);

        assert_eq!(self.execute(RESTORED, &write), reply, "a retry is executed again");
        self.pass(&ALL);
        let after = self.derived(RESTORED);
        assert_eq!(after, self.derived(REFERENCE));
        assert!(after.meta.time_ms > before.meta.time_ms, "cluster time goes back");
        assert!(after.unix_offset_ms > before.unix_offset_ms, "the outage is not in Unix time");
        assert_eq!(after.members, before.members);
    }
}

#[test]
fn a_node_restarted_from_its_snapshot_equals_one_that_applied_the_log_and_can_lead() {
    let mut cluster = Cluster::new();
    let last_write = cluster.make_history(false);

    cluster.take_snapshot(RESTORED);
    cluster.restart(RESTORED);

    cluster.assert_restored();
    cluster.assert_leads_next(last_write);
}

#[test]
fn a_follower_that_installed_a_snapshot_equals_one_that_applied_the_log_and_can_lead() {
    for restarts in [false, true] {
        let mut cluster = Cluster::new();
        // The follower gets no entry, but reports its version, so that the cluster's can rise.
        cluster.delivers = |message| {
            message.to != RESTORED || matches!(message.message, Message::Heartbeat { .. })
        };
        let last_write = cluster.make_history(true);

        (0..LONG_OUTAGE_TICKS).for_each(|_| cluster.tick(&ALL));
        cluster.take_snapshot(FIRST_LEADER);
        // The heartbeat that follows the transfer is lost. It would bring the leader's time.
        cluster.delivers = |message| {
            message.to != RESTORED
                || !matches!(message.message, Message::Heartbeat { commit: 1.., .. })
        };
        let is_installed = |cluster: &Cluster| cluster.node(RESTORED).executed().index > 0;
        cluster.tick_until(&ALL, "the snapshot", is_installed);
        if restarts {
            cluster.restart(RESTORED);
        }

        cluster.assert_restored();
        cluster.assert_leads_next(last_write);
    }
}
