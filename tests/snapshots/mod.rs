//! Snapshots in whole clusters within this process: the log stays bounded, and a node that fell
//! behind it catches up.

mod races;

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use raftkv::client::{Clerk, Options};
use raftkv::kv::{Command, Kv, Limits, Op, Reply};
use raftkv::machine::StateMachine;
use raftkv::node::{Config, Handle, Node, Outcome, Transport};
use raftkv::raft::{Envelope, LoggedConfiguration, Message, NodeId, Raft, RoleName};
use raftkv::storage::{Disk, Identity, Options as StorageOptions, SimDisk, Storage};
use raftkv::testkit::{Cluster, Link};
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use crate::common::{PATIENCE, wait_until};

/// Small enough for a handful of writes to make a snapshot due.
const LOG_BYTES: u64 = 8 << 10;

const MS: Duration = Duration::from_millis(1);

/// A snapshot holds the latest changes, too, and the next one is due when the log has grown by as
/// much as the last one has: these tests want many small ones.
fn short_history() -> Limits {
    Limits { history_bytes: 1000, ..Limits::default() }
}

fn cluster(size: u64) -> Cluster {
    Cluster::start_with(
        size,
        || Kv::new(short_history()),
        |config| config.snapshot_log_bytes = Some(LOG_BYTES),
    )
}

/// Three nodes whose election timeout is too long for a busy machine to replace the leader, and
/// shorter than a slow transfer.
fn steady_cluster(limits: fn() -> Limits) -> Cluster {
    let machine = move || Kv::new(limits());
    Cluster::start_with(3, machine, |config| {
        config.snapshot_log_bytes = Some(LOG_BYTES);
        config.timing.election = MS * 1000;
    })
}

fn write(cluster: &Cluster, from: u32, to: u32) {
    let clerk = cluster.clerk();
    for n in from..to {
        clerk.put(format!("key-{}", n % 50), format!("{n:0100}")).unwrap();
    }
}

fn check(cluster: &Cluster, last: u32) {
    let clerk = cluster.clerk();
    for n in last - 50..last {
        let value = clerk.get(format!("key-{}", n % 50)).unwrap();
        assert_eq!(value, Some(format!("{n:0100}").into()));
    }
}

#[test]
fn every_node_takes_snapshots_and_its_log_stays_bounded() {
    let cluster = cluster(3);
    write(&cluster, 0, 1000);
    cluster.wait_for_agreement();
    for id in cluster.ids() {
        let status = cluster.node(id).status();
        assert!(status.snapshot_index > 0, "{status:?}");
        let held = status.last_index + 1 - status.first_index;
        assert!(held < 500, "{status:?}");
    }
    check(&cluster, 1000);
}

#[test]
fn a_node_behind_the_compacted_log_catches_up_by_snapshot() {
    let cluster = cluster(3);
    write(&cluster, 0, 10);
    let leader = cluster.wait_for_leader();
    let behind = cluster.ids().find(|id| *id != leader).unwrap();
    cluster.crash(behind);
    write(&cluster, 10, 1000);
    cluster.restart(behind);
    cluster.wait_for_agreement();
    assert!(cluster.node(behind).status().snapshot_index > 10);
    write(&cluster, 1000, 1100);
    cluster.wait_for_agreement();
    check(&cluster, 1100);
}

#[test]
fn a_cut_off_node_gets_a_snapshot_over_a_bad_network() {
    let cluster = cluster(3);
    let leader = cluster.wait_for_leader();
    let behind = cluster.ids().find(|id| *id != leader).unwrap();
    cluster.isolate(behind);
    write(&cluster, 0, 1000);
    cluster.set_all_links(Link {
        loss_permille: 100,
        twice_permille: 100,
        max_delay: MS * 5,
        ..Default::default()
    });
    cluster.wait_for_agreement();
    cluster.heal();
    check(&cluster, 1000);
}

#[test]
fn restarts_of_all_nodes_twice_in_a_row_begin_from_the_snapshot() {
    let cluster = cluster(3);
    write(&cluster, 0, 1000);
    for _ in 0..2 {
        cluster.ids().for_each(|id| cluster.crash(id));
        cluster.ids().for_each(|id| cluster.restart(id));
        cluster.wait_for_leader();
    }
    check(&cluster, 1000);
    write(&cluster, 1000, 1050);
    cluster.wait_for_agreement();
    check(&cluster, 1050);
}

#[test]
fn without_a_size_threshold_no_snapshot_is_taken_and_the_log_is_kept() {
    let cluster = Cluster::start_with(
        3,
        || Kv::new(Limits::default()),
        |config| config.snapshot_log_bytes = None,
    );
    write(&cluster, 0, 1000);
    cluster.wait_for_agreement();
    for id in cluster.ids() {
        let status = cluster.node(id).status();
        let snapshot = (status.snapshot_index, status.snapshot_pending);
        assert_eq!(snapshot, (0, false), "{status:?}");
        assert!(status.log_bytes > 1000 * 100, "{status:?}");
    }
}

/// The store behind a node that is alone, on a disk of its own.
fn alone(disk: &SimDisk) -> Handle<Kv> {
    let mut config = Config::new(1, [(1, "node-1:1".to_string())], "in memory");
    config.timing.heartbeat = MS * 10;
    config.timing.election = MS * 30;
    config.snapshot_log_bytes = None;
    let disk = Arc::new(disk.clone());
    let kv = Kv::new(Limits::default());
    let node = Node::start_on(config, kv, disk, Arc::new(Nowhere)).expect("the node starts");
    let leads = node.wait_until(PATIENCE, |raft| raft.role() == RoleName::Leader);
    assert!(leads, "alone it is elected");
    // Later nothing comes into the log but what the test writes.
    wait_until("the newest cluster version is not in force", || {
        node.status().cluster_version == node.status().max_version
    });
    node
}

struct Nowhere;

impl Transport for Nowhere {
    fn send(&self, _: Vec<Envelope>) {}
}

/// Appends to a few keys under one session, and has a snapshot taken. Returns the digest of the
/// state.
fn work(node: &Handle<Kv>, session: &mut u64, seqs: std::ops::Range<u64>) -> u64 {
    let run = |command: Command| {
        let pending = node.start(command.to_bytes(), PATIENCE).expect("it leads");
        pending.wait(PATIENCE)
    };
    if seqs.start == 1 {
        let Outcome::Reply(Reply::Opened(id)) = run(Command::OpenSession) else {
            panic!("no session");
        };
        *session = id;
    }
    for seq in seqs {
        let outcome = run(Command::Execute {
            session: *session,
            seq,
            lowest_unanswered: seq.saturating_sub(3).max(1),
            op: Op::Append {
                key: format!("key-{}", seq % 7).into(),
                value: format!("{seq},").into(),
            },
        });
        assert!(matches!(outcome, Outcome::Reply(Reply::Appended(_))), "{outcome:?}");
    }
    let digest = node.with_machine(Kv::digest);
    assert!(node.take_snapshot());
    wait_until("the snapshot lacks entries", || {
        let status = node.status();
        !status.snapshot_pending && status.snapshot_index == status.applied
    });
    digest
}

/// The configuration in the newest snapshot of a node that has ended, and how many entries follow.
fn newest(disk: &SimDisk) -> (LoggedConfiguration, usize) {
    let identity = Identity {
        cluster: Config::new(1, [(1, String::new())], "").cluster,
        node: 1,
        machine: Kv::new(Limits::default()).identity(),
    };
    let opened = Storage::open(Arc::new(disk.clone()), &identity, StorageOptions::default());
    let (_, recovered) = opened.expect("the directory is whole");
    let info = recovered.snapshot.expect("one was taken");
    (info.meta.configuration, recovered.entries.len())
}

#[test]
fn log_replay_and_every_snapshot_generation_give_the_same_state_and_members() {
    let disk = SimDisk::new(1);
    let (mut applied, mut session) = (0, 0);
    let mut members = None;
    for generation in 0..3 {
        let node = alone(&disk);
        if generation > 0 {
            assert_eq!(node.with_machine(Kv::digest), applied, "from the snapshot");
        }
        let first = 1 + 20 * generation;
        applied = work(&node, &mut session, first..first + 20);
        node.shutdown();
        drop(node);
        let (logged, behind) = newest(&disk);
        assert_eq!((logged.configuration.voters().count(), behind), (1, 0));
        assert_eq!(*members.get_or_insert(logged.clone()), logged);
    }
    for name in disk.list().unwrap() {
        if name.starts_with("snapshot-") {
            disk.take_away(&name);
        }
    }
    let node = alone(&disk);
    let has_all = |raft: &Raft| raft.applied_index() == raft.last().index;
    assert!(node.wait_until(PATIENCE, has_all));
    assert_eq!(node.with_machine(Kv::digest), applied, "from the log alone");
}

#[test]
fn a_write_repeated_after_a_restart_from_a_snapshot_takes_effect_once() {
    let cluster = cluster(1);
    let clerk = cluster.clerk();
    clerk.append("log", "once").unwrap();
    // The session and its replies come back with the snapshot.
    write(&cluster, 0, 500);
    cluster.crash(1);
    cluster.restart(1);
    cluster.wait_for_leader();
    clerk.append("log", ", twice").unwrap();
    assert_eq!(clerk.get("log").unwrap().as_deref(), Some(&b"once, twice"[..]));
    assert_eq!(clerk.stats().sessions, 1);
}

/// How large the state is that takes long to send: eight windows of parts, four parts each.
const LARGE: usize = 8 << 20;

/// Gives the cluster a large state that one node, which is returned, has nothing of and cannot get
/// as a log any more. It is cut off.
fn fall_behind_a_large_state(cluster: &Cluster) -> NodeId {
    let leader = cluster.wait_for_leader();
    let behind = cluster.ids().find(|id| *id != leader).unwrap();
    cluster.wait_for_agreement();
    cluster.isolate(behind);
    // Write only after the leader has marked the isolated node inactive. Otherwise the leader would
    // start sending that node an early, small snapshot instead of the large snapshot under test.
    cluster.wait_for("the leader to count it as inactive", |cluster| {
        let active = cluster.node(cluster.leader()?).status().active;
        (!active.is_empty() && !active.contains(&behind)).then_some(())
    });
    let clerk = cluster.clerk();
    // The sender must not be able to compress them away.
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for n in 0..LARGE >> 18 {
        let mut value = vec![0; 1 << 18];
        random.fill_bytes(&mut value);
        clerk.put(format!("large-{n}"), value).unwrap();
    }
    // Dropping the clerk logs the end of its session, so drop the clerk before the snapshot. A
    // later entry could trigger a second snapshot and replace the file that the test examines.
    drop(clerk);
    let leader = cluster.wait_for_leader();
    let node = cluster.node(leader);
    let reach = node.status().last_index;
    cluster.wait_for("a snapshot of it all", |_| {
        let status = node.status();
        if status.snapshot_index < reach {
            node.take_snapshot();
        }
        let is_taken = status.snapshot_index >= reach && !status.snapshot_pending;
        (is_taken && status.first_index > reach - 4).then_some(())
    });
    behind
}

/// It was intact when it was written. The damage goes unnoticed until the snapshot is needed, and
/// then it must not be refused again and again.
#[test]
fn a_damaged_leader_snapshot_is_set_aside_and_another_one_sent() {
    let cluster = steady_cluster(short_history);
    let behind = fall_behind_a_large_state(&cluster);
    let leader = cluster.wait_for_leader();
    let disk = cluster.disk(leader);
    let named = |end: &str| {
        let mut names = disk.list().unwrap();
        names.retain(|name| name.starts_with("snapshot-") && name.ends_with(end));
        names.sort();
        names
    };
    let newest = named("").pop().expect("one was taken");
    disk.flip_bit(&newest, LARGE / 2, 3);
    cluster.heal();
    cluster.wait_for_agreement();
    assert!(cluster.node(behind).status().snapshot_index > 0);
    assert_eq!(named(".damaged"), [format!("{newest}.damaged")]);
}

/// Mends the network. From now on messages to this node take this long.
fn slow_down(cluster: &Cluster, node: NodeId, delay: Duration) {
    cluster.heal();
    let slow = Link { min_delay: delay, max_delay: delay, ..Link::default() };
    for from in cluster.ids().filter(|id| *id != node) {
        cluster.network().set_link(from, node, slow);
    }
}

/// Whether the leader is sending a snapshot to this node, of which it has a part and not all.
fn is_midway(cluster: &Cluster, node: NodeId) -> bool {
    let leader = cluster.leader().map(|leader| cluster.node(leader).status());
    let sending = leader.into_iter().flat_map(|status| status.sending);
    let mut to_node = sending.filter(|(to, ..)| *to == node);
    to_node.any(|(_, received, bytes)| 0 < received && received < bytes)
}

#[test]
fn sending_a_large_snapshot_neither_causes_an_election_nor_stops_writes() {
    let cluster = steady_cluster(Limits::default);
    let behind = fall_behind_a_large_state(&cluster);
    let term = cluster.node(behind).status().term;
    let leader = cluster.wait_for_leader();
    assert_eq!(cluster.node(leader).status().term, term);
    slow_down(&cluster, behind, MS * 300);
    cluster.wait_for("the transfer", |cluster| is_midway(cluster, behind).then_some(()));
    let clerk = cluster.clerk();
    let mut meanwhile = 0;
    while is_midway(&cluster, behind) {
        clerk.append("log", format!("{meanwhile} ")).unwrap();
        meanwhile += 1;
    }
    assert!(meanwhile >= 10, "{meanwhile} writes during the transfer");
    cluster.wait_for_agreement();
    assert!(cluster.node(behind).status().snapshot_index > 0);
    for id in cluster.ids() {
        assert_eq!(cluster.node(id).status().term, term, "node {id}");
    }
    let expected: String = (0..meanwhile).map(|n| format!("{n} ")).collect();
    assert_eq!(clerk.get("log").unwrap(), Some(expected.into()));
}

#[test]
fn a_node_that_crashes_during_a_transfer_gets_the_snapshot_from_the_start() {
    let cluster = cluster(3);
    let behind = fall_behind_a_large_state(&cluster);
    let beginnings = Arc::new(AtomicU64::new(0));
    let seen = beginnings.clone();
    cluster.network().set_filter(move |envelope| {
        if let Message::Snapshot { offset: 0, .. } = envelope.message {
            seen.fetch_add(1, Ordering::Relaxed);
        }
        true
    });
    slow_down(&cluster, behind, MS * 50);
    for _ in 0..2 {
        cluster.wait_for("the transfer", |cluster| is_midway(cluster, behind).then_some(()));
        // Before the crash: a disk that fails makes the node say that it has nothing left.
        let before = beginnings.load(Ordering::Relaxed);
        cluster.crash(behind);
        cluster.restart(behind);
        assert_eq!(cluster.node(behind).status().snapshot_index, 0);
        cluster.wait_for("a new beginning", |_| {
            (beginnings.load(Ordering::Relaxed) > before).then_some(())
        });
    }
    cluster.heal();
    cluster.wait_for_agreement();
    assert!(cluster.node(behind).status().snapshot_index > 0);
}

#[test]
fn the_leader_keeps_the_file_that_it_is_sending_until_the_transfer_ends() {
    let cluster = steady_cluster(Limits::default);
    let behind = fall_behind_a_large_state(&cluster);
    let leader = cluster.wait_for_leader();
    let node = cluster.node(leader);
    let files = || {
        let names = cluster.disk(leader).list().unwrap().into_iter();
        let snapshots = names.filter(|name| name.starts_with("snapshot-"));
        snapshots.filter(|name| !name.ends_with(".new")).count()
    };
    let take_snapshot = || {
        cluster.clerk().put("key", "value").unwrap();
        let index = node.status().commit;
        assert!(node.take_snapshot());
        cluster.wait_for("a snapshot", |_| {
            (node.status().snapshot_index >= index && !node.status().snapshot_pending).then_some(())
        });
    };
    let passes =
        |envelope: &Envelope| !matches!(envelope.message, Message::Snapshot { offset: 1.., .. });
    cluster.network().set_filter(passes);
    cluster.heal();
    cluster.wait_for("the transfer", |it| is_midway(it, behind).then_some(()));
    let sent = node.with_raft(Raft::snapshots_sending)[0].2.meta.last.index;
    (0..2).for_each(|_| take_snapshot());
    assert_eq!(files(), 3, "the file that is being sent was removed");
    let other = Arc::new(AtomicU64::new(0));
    let seen = other.clone();
    cluster.network().set_filter(move |envelope| {
        if let Message::Snapshot { meta, .. } = &envelope.message
            && meta.last.index != sent
        {
            seen.store(meta.last.index, Ordering::Relaxed);
        }
        true
    });
    cluster.wait_for_agreement();
    assert_eq!(other.load(Ordering::Relaxed), 0, "another file was sent");
    // The follower may have taken a snapshot of its own since, of the entries after the file.
    assert!(cluster.node(behind).status().snapshot_index >= sent);
    take_snapshot();
    assert_eq!(files(), 2);
}

#[test]
fn a_leader_that_crashes_in_the_middle_of_a_transfer_is_replaced_as_the_sender() {
    let cluster = cluster(3);
    let behind = fall_behind_a_large_state(&cluster);
    slow_down(&cluster, behind, MS * 50);
    cluster.wait_for("the transfer", |cluster| is_midway(cluster, behind).then_some(()));
    let leader = cluster.wait_for_leader();
    cluster.crash(leader);
    // The node that is behind cannot be elected, but its vote is needed.
    cluster.clerk().put("after", "the crash").unwrap();
    cluster.heal();
    cluster.wait_for_agreement();
    assert!(cluster.node(behind).status().snapshot_index > 0);
    cluster.restart(leader);
    cluster.wait_for_agreement();
}

/// Appends to a key of its own until it is told to stop. Returns how often.
fn append(clerk: &Clerk, key: &str, stop: &AtomicBool) -> u64 {
    let mut appended = 0;
    while !stop.load(Ordering::Relaxed) {
        clerk.append(key, format!("{appended} ")).unwrap();
        appended += 1;
    }
    appended
}

/// Runs `disturb` while clients append and snapshots are taken at every opportunity; then nothing
/// may be lost or doubled, and all nodes must be equal.
fn under_load(cluster: &Cluster, disturb: impl FnOnce(&mut ChaCha8Rng)) {
    let stop = AtomicBool::new(false);
    let options = || Options { deadline: Duration::from_secs(30), ..Options::default() };
    let clerks: Vec<Clerk> = (0..3).map(|_| cluster.clerk_with(options())).collect();
    let keys = ["a", "b", "c"];
    cluster.while_taking_snapshots(1, || {
        let appended: Vec<u64> = thread::scope(|scope| {
            let work = |(clerk, key)| {
                let stop = &stop;
                scope.spawn(move || append(clerk, key, stop))
            };
            let clients: Vec<_> = clerks.iter().zip(keys).map(work).collect();
            scopeguard::defer!(stop.store(true, Ordering::Relaxed));
            disturb(&mut ChaCha8Rng::seed_from_u64(3));
            stop.store(true, Ordering::Relaxed);
            let joined = clients.into_iter().map(|client| client.join().unwrap());
            joined.collect()
        });
        cluster.wait_for_agreement();
        for ((clerk, key), appended) in clerks.iter().zip(keys).zip(appended) {
            assert!(appended > 0);
            let expected: String = (0..appended).map(|n| format!("{n} ")).collect();
            assert_eq!(clerk.get(key).unwrap(), Some(expected.into()));
        }
    });
}
