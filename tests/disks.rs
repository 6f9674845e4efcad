//! Disks that are full, hang or rot: what the clients of a cluster notice, and what an operator is
//! told. And clocks that jump: the time of day comes from the disk, and nothing depends on it.

use std::hash::{BuildHasher, RandomState};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use raftkv::client::{Clerk, Error, Options};
use raftkv::kv::Kv;
use raftkv::node::{Handle, Timing};
use raftkv::raft::NodeId;
use raftkv::storage::{Disk, SimDisk};
use raftkv::testkit::{Access, Cluster, HookedDisk};
use raftkv::wire::client::Ask;

use crate::common::subject::{Client, Subject, on_store_and_bank};
use crate::common::{PATIENCE, STEADY, hasten_first_election, steady, wait_until};

/// The value of a put: so large that some tens of them fill what a disk has left.
static VALUE: [u8; 100_000] = [b'v'; 100_000];
/// Puts that write more than the first megabytes of a segment, after which the log begins to make
/// the next one ready.
const FIRST: usize = 30;

/// What a disk holds whose segment is made longer to 4 MiB, while a third of the next segment's
/// first 3 MiB are ready: so it is full while the present segment has a megabyte left.
const CAPACITY: u64 = 5_300_000;

/// A client that gives up after a while.
fn clerk_for<S: Subject>(cluster: &Cluster<S>, deadline: Duration) -> Client {
    let options = Options { deadline, ..Options::default() };
    let servers = cluster.ids().map(raftkv::testkit::address);
    let clerk = Clerk::over(cluster.transport(), servers, options);
    Client::new(clerk.unwrap(), S::IS_BANK)
}

/// The disk has no more space than so many bytes.
fn leave(disk: &SimDisk, bytes: u64) {
    let names = disk.list().expect("a simulated directory can be listed");
    let files = names.iter().filter_map(|name| disk.contents(name));
    let used: u64 = files.map(|bytes| bytes.len() as u64).sum();
    disk.set_capacity(Some(used + bytes));
}

fn no_space<S: Subject>(node: &Handle<S>) -> Option<String> {
    node.status().disk.no_space
}

fn put_first(clerk: &Client) {
    for number in 0..FIRST {
        clerk.put(format!("first-{number}"), VALUE).expect("there is space");
    }
}

fn a_leader_with_a_full_disk_is_replaced_without_client_errors<S: Subject>() {
    let cluster = Cluster::start(3, S::empty);
    let clerk = clerk_for(&cluster, PATIENCE);
    put_first(&clerk);
    let full = cluster.wait_for_leader();
    leave(&cluster.disk(full), 100_000);
    let is_full = |cluster: &Cluster<S>| no_space(&cluster.node(full)).is_some();
    for number in 0..200 {
        clerk.put(format!("more-{number}"), VALUE).expect("another one has space");
        if is_full(&cluster) {
            break;
        }
    }
    assert!(is_full(&cluster), "it had space enough");
    let moved = cluster
        .wait_until(PATIENCE, |cluster| cluster.leader().is_some_and(|leader| leader != full));
    assert!(moved, "the leader has a full disk and leads on");
    clerk.put("at the next leader", "v").expect("it has space");

    // It is asked to lead, and does not.
    let leader = cluster.wait_for_leader();
    cluster.node(leader).ask(&Ask::Transfer(Some(full)), Duration::from_secs(1));
    clerk.put("after the order to campaign", "v").expect("it has space");
    assert_ne!(cluster.leader(), Some(full));

    cluster.disk(full).set_capacity(None);
    let is_over = |cluster: &Cluster<S>| !is_full(cluster);
    assert!(cluster.wait_until(PATIENCE, is_over), "{:?}", no_space(&cluster.node(full)));
    cluster.wait_for_agreement();
}
on_store_and_bank!(a_leader_with_a_full_disk_is_replaced_without_client_errors);

fn with_all_disks_full_reads_continue_and_writes_are_refused_with_the_reason<S: Subject>() {
    let cluster = Cluster::start(3, S::empty);
    let clerk = clerk_for(&cluster, PATIENCE);
    put_first(&clerk);
    for id in cluster.ids() {
        cluster.disk(id).set_capacity(Some(CAPACITY));
    }
    let hasty = clerk_for(&cluster, Duration::from_secs(4));
    let mut refused = None;
    for number in 0..200 {
        match hasty.put(format!("more-{number}"), VALUE) {
            Ok(()) => {}
            Err(error) => {
                refused = Some(error);
                break;
            }
        }
    }
    let refused = refused.expect("the disks are full");
    assert!(matches!(refused, Error::NoSpace { .. }), "{refused}");
    let said = refused.to_string();
    assert!(said.contains("no space for the log") && said.contains("log-0"), "{said}");
    assert!(said.contains("on node "), "it does not say where: {said}");
    // A second one fails as well, and no node has ended.
    let again = hasty.put("small", "v").expect_err("the disks are full");
    assert!(matches!(again, Error::NoSpace { .. }), "{again}");
    let got = clerk.get("first-0").expect("reads go on");
    assert_eq!(got.as_deref(), Some(&VALUE[..]));
    let full = |id: &NodeId| no_space(&cluster.node(*id)).is_some();
    assert!(cluster.ids().filter(full).count() > 0);

    // The leader goes down: another one is elected, and reads go on, for a vote takes no space.
    let leader = cluster.wait_for_leader();
    cluster.crash(leader);
    let got = clerk.get("first-1").expect("reads go on at the next leader");
    assert_eq!(got.as_deref(), Some(&VALUE[..]));
    cluster.restart(leader);

    for id in cluster.ids() {
        cluster.disk(id).set_capacity(None);
    }
    clerk.put("small", "v").expect("there is space, and nobody had to say so");
    cluster.wait_for_agreement();
}
on_store_and_bank!(with_all_disks_full_reads_continue_and_writes_are_refused_with_the_reason);

/// One node whose disk reports its free space, if it has a capacity.
fn with_reported_space<S: Subject>(capacity: Option<u64>) -> Cluster<S> {
    let cluster = Cluster::start(1, S::empty);
    cluster.wait_for_leader();
    cluster.crash(1);
    cluster.disk(1).set_capacity(capacity);
    cluster.disk(1).report_free_bytes();
    cluster.restart(1);
    cluster
}

fn a_node_that_restarts_on_a_full_disk_uses_the_rest_of_its_segment_and_serves_reads<S: Subject>() {
    let cluster = with_reported_space::<S>(None);
    let clerk = clerk_for(&cluster, PATIENCE);
    // More than the smallest segment holds, which is the size that the restart will choose.
    for number in 0..15 {
        clerk.put(format!("key-{number}"), VALUE).unwrap();
    }
    cluster.crash(1);
    leave(&cluster.disk(1), 0);
    cluster.restart(1);
    let got = clerk.get("key-0").expect("no reads on a full disk");
    assert_eq!(got.as_deref(), Some(&VALUE[..]));
}
on_store_and_bank!(
    a_node_that_restarts_on_a_full_disk_uses_the_rest_of_its_segment_and_serves_reads
);

#[test]
fn the_disk_reserve_leaves_room_for_snapshots_in_a_row() {
    let cluster = with_reported_space::<Kv>(Some(16 << 20));
    let clerk = clerk_for(&cluster, PATIENCE);
    // Values that do not compress.
    let hasher = RandomState::new();
    let noise = |number: u32| -> Vec<u8> {
        let word = |at: u32| hasher.hash_one((number, at)).to_le_bytes();
        (0..16 << 10).flat_map(word).collect()
    };
    let put = |number| clerk.put(format!("key-{number}"), noise(number));
    let refusal = (0..128).find_map(|number| put(number).err()).unwrap();
    assert!(refusal.is_store_full(), "the reserve is used: {refusal}");
    let node = cluster.node(1);
    for number in 0..3 {
        assert!(clerk.clerk().delete(format!("key-{number}")).unwrap());
        let applied = node.status().applied;
        let is_taken = cluster.wait_until(PATIENCE, |_| {
            let is_taken = node.status().snapshot_index >= applied;
            if !is_taken {
                node.take_snapshot();
            }
            is_taken
        });
        assert!(is_taken, "the reserve is used: no room for a snapshot");
    }
}

/// The nodes whose writes and syncs of the log hang.
#[derive(Default)]
struct Hanging {
    nodes: Mutex<Vec<NodeId>>,
    changed: Condvar,
}

impl Hanging {
    fn set(&self, nodes: &[NodeId]) {
        *self.nodes.lock() = nodes.to_vec();
        self.changed.notify_all();
    }

    fn wait(&self, node: NodeId) {
        let mut nodes = self.nodes.lock();
        while nodes.contains(&node) {
            self.changed.wait(&mut nodes);
        }
    }
}

/// Lets all disks go on when a test ends, however it does: else no node could be stopped.
struct Release(Arc<Hanging>);

impl Drop for Release {
    fn drop(&mut self) {
        self.0.set(&[]);
    }
}

/// A cluster of three whose disks a test can let hang.
fn with_hanging_disks<S: Subject>(election: Duration) -> (Cluster<S>, Release) {
    let hanging = Arc::<Hanging>::default();
    let release = Release(hanging.clone());
    let cluster = Cluster::start_on(
        3,
        S::empty,
        |config| config.timing.election = election,
        move |id, disk| {
            let hanging = hanging.clone();
            Arc::new(HookedDisk::new(disk, move |name, access| {
                if name.starts_with("log-") && matches!(access, Access::Write | Access::Sync) {
                    hanging.wait(id);
                }
            }))
        },
    );
    hasten_first_election(&cluster.node(1));
    (cluster, release)
}

fn a_leader_with_a_hung_disk_is_replaced_and_no_client_waits_for_it<S: Subject>() {
    let (cluster, release) = with_hanging_disks::<S>(Timing::default().election);
    let clerk = clerk_for(&cluster, PATIENCE);
    clerk.put("key", "before").expect("all is well");
    let hung = cluster.wait_for_leader();
    let began = Instant::now();
    release.0.set(&[hung]);
    let (mut longest, mut puts) = (Duration::ZERO, 0);
    let mut led_after = None;
    while led_after.is_none_or(|after| began.elapsed() < 2 * after) {
        let asked = Instant::now();
        clerk.put("key", format!("{puts}")).expect("the others have disks");
        longest = longest.max(asked.elapsed());
        puts += 1;
        let moved = cluster.leader().is_some_and(|leader| leader != hung);
        if moved && led_after.is_none() {
            led_after = Some(began.elapsed());
        }
        assert!(began.elapsed() < PATIENCE, "the leader has a disk that hangs, and leads on");
    }
    let led_after = led_after.expect("the loop has ended");
    println!(
        "another node led {led_after:?} after the disk began to hang; of {puts} puts the slowest \
         took {longest:?}"
    );
    let status = cluster.node(hung).status();
    assert!(status.disk.write_ms >= 1000, "{:?}", status.disk);
    let next = cluster.wait_for_leader();
    assert!(cluster.node(next).status().disk.write_ms < status.disk.write_ms);

    release.0.set(&[]);
    cluster.wait_for_agreement();
    let is_well = |cluster: &Cluster<S>| cluster.node(hung).status().disk.write_ms == 0;
    assert!(cluster.wait_until(PATIENCE, is_well));
}
on_store_and_bank!(a_leader_with_a_hung_disk_is_replaced_and_no_client_waits_for_it);

fn a_hung_follower_disk_slows_no_client_and_shows_in_the_status<S: Subject>() {
    let (cluster, release) = with_hanging_disks::<S>(STEADY);
    let clerk = clerk_for(&cluster, PATIENCE);
    clerk.put("key", "before").expect("all is well");
    let leader = cluster.wait_for_leader();
    let hung = leader % 3 + 1;
    release.0.set(&[hung]);
    let shows = |cluster: &Cluster<S>| cluster.node(hung).status().disk.write_ms > 500;
    // The disk never returns, so a put that waited for it would fail. The latency of each put is
    // checked in `verify/tests/virtual/availability.rs`.
    wait_until("the status does not show it", || {
        for _ in 0..20 {
            clerk.put("key", "meanwhile").expect("two disks are enough");
        }
        shows(&cluster)
    });
    assert_eq!(cluster.leader(), Some(leader));
}
on_store_and_bank!(a_hung_follower_disk_slows_no_client_and_shows_in_the_status);

fn with_a_majority_of_disks_hung_the_leader_stays_and_answers_reads<S: Subject>() {
    let (cluster, release) = with_hanging_disks::<S>(STEADY);
    let clerk = clerk_for(&cluster, PATIENCE);
    clerk.put("key", "before").expect("all is well");
    let leader = cluster.wait_for_leader();
    // Wait until the leader has synced its whole log. If the leader's disk hung on an entry that
    // both followers had synced, both followers' disks would look healthy, and the leader would
    // transfer leadership. This test needs the leader to stay.
    wait_until("the leader's disk is behind", || {
        let node = cluster.node(leader);
        node.with_machine(|it| it.level() == it.newest_level())
            && node.with_raft(|raft| raft.durable_index() == raft.last().index)
    });
    let term = cluster.node(leader).status().term;
    release.0.set(&[leader, leader % 3 + 1]);
    let hasty = clerk_for(&cluster, Duration::from_secs(1));
    hasty.put("key", "in doubt").expect_err("one disk is no majority");
    // A write counts as stalled after four election timeouts.
    let long_ms = 5 * STEADY.as_millis() as u64;
    let hangs = |cluster: &Cluster<S>| cluster.node(leader).status().disk.write_ms > long_ms;
    assert!(cluster.wait_until(PATIENCE, hangs));
    let status = cluster.node(leader).status();
    assert_eq!((cluster.leader(), status.term), (Some(leader), term));
    let got = clerk.get("key").expect("reads need no disk");
    assert_eq!(got.as_deref(), Some(&b"before"[..]));
}
on_store_and_bank!(with_a_majority_of_disks_hung_the_leader_stays_and_answers_reads);

/// A cluster whose nodes read all of their files within two seconds.
fn verified_often<S: Subject>(size: u64) -> Cluster<S> {
    Cluster::start_with(size, S::empty, |config| config.scrub = Some(Duration::from_secs(2)))
}

/// The only segment of the log, as no test here writes so much that there are more.
const SEGMENT: &str = "log-00000000000000000001";
/// A byte of its first record.
const IN_A_RECORD: usize = 4096 + 40;

fn damage<S: Subject>(cluster: &Cluster<S>, id: NodeId) -> Option<String> {
    cluster.node(id).status().disk.damage
}

fn a_flipped_bit_in_the_leaders_log_is_repaired_while_another_node_leads<S: Subject>() {
    let cluster = verified_often::<S>(3);
    let clerk = clerk_for(&cluster, PATIENCE);
    for number in 0..20 {
        clerk.put(format!("before-{number}"), "v").expect("all is well");
    }
    let rotten = cluster.wait_for_leader();
    let passes = |cluster: &Cluster<S>| cluster.node(rotten).status().disk.verified_times;
    assert!(cluster.wait_until(PATIENCE, |cluster| passes(cluster) > 0));
    assert_eq!(damage(&cluster, rotten), None);
    cluster.disk(rotten).flip_bit(SEGMENT, IN_A_RECORD, 3);
    let (began, before) = (Instant::now(), passes(&cluster));
    let found = cluster.wait_for("the damage", |cluster| damage(cluster, rotten));
    println!("found after {:?}", began.elapsed());
    assert!(passes(&cluster) <= before + 1, "it was passed over");
    assert!(found.contains(SEGMENT) && found.contains("at offset 4096"), "{found}");
    let moved = cluster
        .wait_until(PATIENCE, |cluster| cluster.leader().is_some_and(|leader| leader != rotten));
    assert!(moved, "the leader has a damaged log and leads on");
    // Two snapshots have to cover what is damaged, and they are of different entries.
    let repaired = cluster.wait_until(PATIENCE, |cluster| {
        clerk.put("meanwhile", "v").expect("the cluster goes on");
        damage(cluster, rotten).is_none()
    });
    assert!(repaired, "{:?}", damage(&cluster, rotten));
    println!("repaired after {:?}", began.elapsed());
    let names = cluster.disk(rotten).list().expect("a simulated directory can be listed");
    assert!(!names.iter().any(|name| name == SEGMENT), "{names:?}");

    cluster.wait_for_agreement();
    cluster.crash(rotten);
    cluster.restart(rotten);
    cluster.wait_for_agreement();
    for number in 0..20 {
        let got = clerk.get(format!("before-{number}")).expect("all is well");
        assert_eq!(got.as_deref(), Some(&b"v"[..]), "{number}");
    }
}
on_store_and_bank!(a_flipped_bit_in_the_leaders_log_is_repaired_while_another_node_leads);

fn a_snapshot_with_a_flipped_bit_is_set_aside_and_replaced_without_writes<S: Subject>() {
    let cluster = verified_often::<S>(1);
    let clerk = clerk_for(&cluster, PATIENCE);
    clerk.put("key", VALUE).expect("all is well");
    let node = cluster.node(1);
    // The leader raises the cluster version at a tick, which may come after the put.
    cluster.wait_for("the newest cluster version", |_| {
        node.with_machine(|kv| kv.level() == kv.newest_level()).then_some(())
    });
    assert!(node.take_snapshot());
    let taken = |cluster: &Cluster<S>| cluster.node(1).status().snapshot_index > 0;
    assert!(cluster.wait_until(PATIENCE, taken));
    let index = node.status().snapshot_index;
    let disk = cluster.disk(1);
    let named = |ending: &str| {
        let names = disk.list().expect("a simulated directory can be listed");
        let is_named = |name: &String| name.starts_with("snapshot-") && name.ends_with(ending);
        names.into_iter().find(is_named)
    };
    let name = named("").expect("it was taken");
    disk.flip_bit(&name, 5000, 1);
    let aside = cluster.wait_for("the damage", |_| named(".damaged"));
    assert_eq!(aside, format!("{name}.damaged"));
    let is_repaired = |cluster: &Cluster<S>| damage(cluster, 1).is_none();
    assert!(cluster.wait_until(PATIENCE, is_repaired), "{:?}", damage(&cluster, 1));
    assert_eq!(node.status().snapshot_index, index, "there is one of the same entry again");
    drop(node);
    cluster.crash(1);
    cluster.restart(1);
    assert_eq!(cluster.node(1).status().snapshot_index, index);
    let got = clerk.get("key").expect("all is well");
    assert_eq!(got.as_deref(), Some(&VALUE[..]));
}
on_store_and_bank!(a_snapshot_with_a_flipped_bit_is_set_aside_and_replaced_without_writes);

const HOUR_MS: u64 = 3_600_000;

fn clocks_that_jump_by_hours_at_any_of_the_nodes_change_nothing<S: Subject>() {
    let noon = 500_000 * HOUR_MS;
    let clocks: Vec<Arc<AtomicU64>> = (0..3).map(|_| Arc::new(noon.into())).collect();
    let hands = clocks.clone();
    let cluster = Cluster::start_on(3, S::empty, steady, move |id, disk| {
        let clock = clocks[id as usize - 1].clone();
        Arc::new(HookedDisk::with_clock(disk, move || clock.load(Ordering::SeqCst)))
    });
    let clerk = clerk_for(&cluster, PATIENCE);
    clerk.put("key", "0").expect("all is well");
    let leader = cluster.wait_for_leader();
    let term = cluster.node(leader).status().term;
    // Each of the three clocks stays, jumps forward, or jumps back.
    let jumps = [noon, noon + 30 * HOUR_MS, noon - 30 * HOUR_MS];
    for combination in 0..27 {
        let mut rest = combination;
        for hand in &hands {
            hand.store(jumps[rest % 3], Ordering::SeqCst);
            rest /= 3;
        }
        let value = combination.to_string();
        clerk.put("key", &value).expect("nothing has happened");
        let got = clerk.get("key").expect("nothing has happened");
        assert_eq!(got.as_deref(), Some(value.as_bytes()));
        // One session, or a new one would be refused what the old one has in doubt.
        assert_eq!(clerk.clerk().stats().sessions, 1, "the session has expired");
        for id in cluster.ids() {
            let status = cluster.node(id).status();
            assert_eq!((status.term, status.leader), (term, Some(leader)));
            let most = if status.snapshot_index == 0 { 0 } else { 60 * HOUR_MS };
            assert!(status.snapshot_age_ms <= most, "{}", status.snapshot_age_ms);
            assert!(status.uptime_ms < HOUR_MS, "{}", status.uptime_ms);
            cluster.node(id).take_snapshot();
        }
    }
    let snapshots = |cluster: &Cluster<S>| {
        let mut statuses = cluster.ids().map(|id| cluster.node(id).status());
        statuses.all(|status| status.snapshot_index > 0)
    };
    assert!(cluster.wait_until(PATIENCE, snapshots));
    // Who starts with another time of day than it stopped with finds all that it had.
    let restarted = leader % 3 + 1;
    cluster.crash(restarted);
    hands[restarted as usize - 1].store(0, Ordering::SeqCst);
    cluster.restart(restarted);
    cluster.wait_for_agreement();
    assert_eq!(cluster.node(restarted).status().snapshot_age_ms, 0);
    assert_eq!(cluster.node(leader).status().term, term);
}
on_store_and_bank!(clocks_that_jump_by_hours_at_any_of_the_nodes_change_nothing);
