//! The promises that hold on every protocol alike, over TLS. [`super::node_states`] has those of
//! nodes that start, leave or are cut off.

use std::sync::{Arc, mpsc};
use std::thread;
use std::time::Duration;

use base64::Engine;
use base64::prelude::BASE64_STANDARD;
use parking_lot::Mutex;
use raftkv::client::Clerk;
use raftkv::kv::{Command, Kv, Limits, Quota};
use raftkv::node::Config;
use raftkv::raft::Raft;
use raftkv::storage::SimDisk;
use raftkv::testkit::{Access, HookedDisk, server};
use raftkv::users::{Change, hash};
use raftkv::wire::members::ChangeRequest;
use serde_json::json;

use super::client::{Credential, Outcome, PROTOCOLS, Writer};
use super::manual::Manual;
use crate::common::native::clerk_at;
use crate::common::{Nodes, PATIENCE, add_users, gateway, http, steady, wait_for, wait_until};

const DONE: [Outcome; 5] = [const { Outcome::Done }; 5];
const DENIED: [Outcome; 5] = [const { Outcome::Denied }; 5];

/// A cluster, and for each node a lock that holds up the syncs of its disk.
fn with_disks(manual: &Manual, size: usize) -> (Nodes, Vec<Arc<Mutex<()>>>) {
    with_disks_and(manual, size, steady)
}

fn with_disks_and(
    manual: &Manual,
    size: usize,
    adjust: fn(&mut Config),
) -> (Nodes, Vec<Arc<Mutex<()>>>) {
    let syncs: Vec<Arc<Mutex<()>>> = (0..size).map(|_| Arc::default()).collect();
    let adjust = |config: &mut Config| {
        adjust(config);
        manual.secure(config);
    };
    let nodes = Nodes::start_as(size, adjust, |config: Config| {
        let syncs = syncs[config.id as usize - 1].clone();
        let disk = HookedDisk::new(SimDisk::new(config.id), move |_, access| {
            if access == Access::Sync {
                drop(syncs.lock());
            }
        });
        server::start_with(config, Kv::new(Limits::default()), |_| Ok(Arc::new(disk)))
    });
    (nodes, syncs)
}

fn as_ann(nodes: &Nodes, place: usize) -> Writer {
    let node = nodes.address(place);
    Writer::new(node, Credential::of("ann", node))
}

fn change_password_of_ann(admin: &Clerk) {
    let (name, password) = ("ann".into(), hash("new").unwrap());
    admin.change_user(Change::Password { name, password }).unwrap();
}

/// The protocols whose key with this prefix exists.
fn written(clerk: &Clerk, prefix: &str) -> Vec<String> {
    let keys = PROTOCOLS.map(|protocol| format!("{prefix}{protocol:?}"));
    let exists = |key: &String| clerk.get(key).unwrap().is_some();
    keys.into_iter().filter(exists).collect()
}

/// How many writes of each protocol have had this outcome at a node: native, Redis, HTTP and etcd.
fn counted(nodes: &Nodes, place: usize, outcome: &str) -> [u64; 4] {
    let login = http::login("admin");
    let page = http::ask(nodes.address(place), "GET /metrics", &[&login], "").text();
    ["native", "redis", "http", "etcd"].map(|protocol| {
        let labels = format!("kind=\"write\",outcome=\"{outcome}\",protocol=\"{protocol}\"");
        let name = format!("raftkv_requests_total{{{labels}}} ");
        let count = page.lines().find_map(|line| line.strip_prefix(&name));
        count.expect(&name).parse().unwrap()
    })
}

#[test]
fn a_denied_key_and_a_full_quota_refuse_every_protocol_and_are_counted() {
    let manual = Manual::new();
    let (nodes, _) = with_disks(&manual, 3);
    let leader = nodes.leader();
    let (admin, follower) = (add_users(nodes.address(leader)), (leader + 1) % 3);
    let writer = as_ann(&nodes, follower);
    assert_eq!(writer.put_all("a/", "v"), DONE);
    assert_eq!(writer.put_all("b/", "v"), DENIED);
    admin.put("filler", vec![0; 2 << 20]).unwrap();
    admin.set_quota(Quota::Bytes(1 << 20)).unwrap();
    assert_eq!(writer.put_all("a/more/", "v"), [const { Outcome::Full }; 5]);
    assert_eq!(written(&admin, "b/"), [""; 0]);
    assert_eq!(written(&admin, "a/more/"), [""; 0]);
    // A Clerk goes to the leader itself. gRPC and the gateway are both etcd.
    for outcome in ["denied", "refused"] {
        assert_eq!(counted(&nodes, follower, outcome), [0, 1, 1, 2], "{outcome}");
        assert_eq!(counted(&nodes, leader, outcome), [1, 0, 0, 0], "{outcome}");
    }
    assert_eq!(counted(&nodes, follower, "ok")[2..], [1, 2]);
}

#[test]
fn an_old_password_writes_nothing_through_a_removed_node() {
    let manual = Manual::new();
    let (nodes, _) = with_disks(&manual, 3);
    let leader = nodes.leader();
    let (admin, removed) = (add_users(nodes.address(leader)), (leader + 1) % 3);
    let (writer, at_leader) = (as_ann(&nodes, removed), as_ann(&nodes, leader));
    assert_eq!(writer.put_all("a/", "v"), DONE);
    wait_for(|| admin.change_members(ChangeRequest::Remove(removed as u64 + 1), false));
    // A removed member gets the log for a moment longer.
    wait_until("the removed node follows the log", || {
        !nodes.nodes[removed].with_raft(Raft::hears_leader)
    });
    change_password_of_ann(&admin);
    assert_eq!(at_leader.put_all("a/late/", "v"), DENIED);
    let deadline = Duration::from_secs(2);
    let outcomes = Writer { deadline, ..writer }.put_all("a/late/", "v");
    assert!(!outcomes.contains(&Outcome::Done), "an old credential works: {outcomes:?}");
    assert_eq!(written(&admin, "a/late/"), [""; 0]);
}

#[test]
fn an_old_password_writes_nothing_through_a_lagging_node() {
    let manual = Manual::new();
    let (nodes, syncs) = with_disks(&manual, 3);
    let leader = nodes.leader();
    let (admin, lagging) = (add_users(nodes.address(leader)), (leader + 1) % 3);
    let writer = as_ann(&nodes, lagging);
    assert_eq!(writer.put_all("a/", "v"), DONE);
    let _hung = syncs[lagging].lock();
    // The leader sends a limited number of appends that are not acknowledged.
    for _ in 0..400 {
        admin.put("k", "v").unwrap();
    }
    change_password_of_ann(&admin);
    let deadline = Duration::from_secs(2);
    let outcomes = Writer { deadline, ..writer }.put_all("a/late/", "v");
    assert!(!outcomes.contains(&Outcome::Done), "an old credential works: {outcomes:?}");
    // That error would end the watches of etcd's Go client.
    assert!(!format!("{outcomes:?}").contains("etcdserver: no leader"));
    assert_eq!(written(&admin, "a/late/"), [""; 0]);
}

#[test]
fn every_protocol_waits_for_a_slow_commit() {
    let manual = Manual::new();
    let (nodes, syncs) = with_disks(&manual, 1);
    let _admin = add_users(nodes.address(0));
    let writer = as_ann(&nodes, 0);
    // The timeouts adapt to the latency of these.
    assert_eq!(writer.put_all("a/", "v"), DONE);
    let (finished, outcomes) = mpsc::sync_channel(PROTOCOLS.len());
    thread::scope(|scope| {
        let _slow = syncs[0].lock();
        for protocol in PROTOCOLS {
            let (writer, finished) = (&writer, finished.clone());
            scope.spawn(move || finished.send(writer.begin(protocol, "a/", "w").finish()));
        }
        // Without a leader, a node gives up after four seconds.
        let early = outcomes.recv_timeout(Duration::from_secs(6));
        assert!(early.is_err(), "a write was given up: {early:?}");
    });
    assert_eq!(Vec::from_iter(outcomes.try_iter()), DONE);
}

#[test]
fn an_overloaded_leader_refuses_every_protocol_without_executing_anything() {
    let manual = Manual::new();
    let (nodes, syncs) = with_disks_and(&manual, 1, |config| config.max_waiting = 1);
    let (writer, node) = (Writer::new(nodes.address(0), Credential::default()), &nodes.nodes[0]);
    let clerk = clerk_at(vec![nodes.address(0).to_string()], PATIENCE);
    for protocol in PROTOCOLS {
        assert_eq!(writer.begin(protocol, "before/", "v").finish(), Outcome::Done);
    }
    let slow = syncs[0].lock();
    let last = node.with_raft(Raft::last);
    let _waiting = node.start(Command::OpenSession.to_bytes(), PATIENCE);
    assert_ne!(node.with_raft(Raft::last), last);
    let impatient = Writer { deadline: Duration::from_secs(1), ..writer };
    let outcomes = impatient.put_all("refused/", "v");
    assert_eq!(outcomes, [const { Outcome::Overloaded }; 5]);
    drop(slow);
    assert_eq!(written(&clerk, "refused/"), [""; 0]);
}

#[test]
fn every_protocol_outlasts_the_loss_of_the_leader() {
    let manual = Manual::new();
    let (nodes, _) = with_disks(&manual, 3);
    let leader = nodes.leader();
    let _admin = add_users(nodes.address(leader));
    let writer = as_ann(&nodes, (leader + 1) % 3);
    assert_eq!(writer.put_all("a/", "v"), DONE);
    nodes.nodes[leader].shutdown();
    assert_eq!(writer.put_all("a/", "w"), DONE);
}

#[test]
fn a_write_whose_client_left_during_an_outage_is_not_executed_afterwards() {
    let manual = Manual::new();
    let mut nodes = Nodes::start_with(2, |config| manual.secure(config));
    let writer = Writer::new(nodes.address(0), Credential::default());
    assert_eq!(writer.put_all("before/", "v"), DONE);
    nodes.nodes[1].shutdown();
    wait_until("the node has a leader", || !nodes.nodes[0].with_raft(Raft::hears_leader));
    let impatient = Writer { deadline: Duration::from_millis(100), ..writer.clone() };
    // This transaction is logged in parts.
    let mut uploader = nodes.client(0);
    uploader.write(&[b"MULTI\r\n", &b"INCR large\r\n".repeat(50_001)[..]].concat());
    (0..=50_001).for_each(|_| drop(uploader.answer()));
    uploader.send("EXEC");
    let abandoned = PROTOCOLS.map(|protocol| impatient.begin(protocol, "abandoned/", "v"));
    let (finished, outcomes) = mpsc::sync_channel(1);
    thread::scope(|scope| {
        let writer = &writer;
        scope.spawn(move || finished.send(writer.put_all("awaited/", "v")));
        // The node reads the requests, and then has the time to notice that their clients left.
        assert!(outcomes.recv_timeout(Duration::from_millis(200)).is_err());
        drop((abandoned, uploader));
        assert!(outcomes.recv_timeout(Duration::from_secs(1)).is_err());
        nodes.restart(1);
    });
    // The forwarder resends waiting writes as soon as it knows a leader. Once later writes have
    // succeeded, an abandoned write that the forwarder had kept would have been sent too.
    wait_for(|| (writer.put_all("after/", "v") == DONE).then_some(()).ok_or("no leader"));
    let clerk = clerk_at(vec![nodes.address(0).to_string()], PATIENCE);
    assert_eq!(written(&clerk, "abandoned/"), [""; 0], "an abandoned write was executed");
    assert_eq!(clerk.get("large"), Ok(None), "an upload was executed");
}

#[test]
fn a_follower_with_a_hung_disk_ends_the_calls_that_wait_for_its_log() {
    let manual = Manual::new();
    let (nodes, syncs) = with_disks(&manual, 3);
    let leader = nodes.leader();
    let (follower, base64) = ((leader + 1) % 3, |text| BASE64_STANDARD.encode(text));
    let (at, clerk) = (nodes.address(follower), nodes.address(leader).to_string());
    let clerk = clerk_at(vec![clerk], PATIENCE);
    clerk.put("large", vec![0; 400_000]).unwrap();

    let mut etcd_watch = gateway::Client::connect(at, "");
    let request = json!({"create_request": {"key": base64("news")}});
    assert_eq!(etcd_watch.stream("watch", &request.to_string()), 200);
    assert_eq!(etcd_watch.chunk().unwrap()["result"]["created"], true);
    let mut http_watch = http::Client::connect(at);
    http_watch.ask(at, "GET /watch/news", &[], "");
    assert_eq!(http_watch.answer(false).status, 200);
    let mut subscriber = nodes.client(follower);
    subscriber.ask("SUBSCRIBE news");

    let _hung = syncs[follower].lock();
    // The leader sends a limited number of appends that are not acknowledged.
    for _ in 0..400 {
        clerk.put("k", "v").unwrap();
    }
    let range =
        |key| gateway::Client::connect(at, "").call("kv/range", json!({"key": base64(key)}));
    assert_eq!(range("k").0, 200);
    let (_, list) = range("large");
    assert!(list.to_string().contains("lags behind the leader"), "{list}");
    let end = etcd_watch.chunk().unwrap();
    assert!(end.to_string().contains("lags behind the leader"), "{end}");
    let mut lines = std::iter::repeat_with(|| http_watch.json());
    let end = lines.find(|line| line.get("next").is_none()).unwrap();
    assert_eq!(end["error"], "unavailable");
    // A watch that ends after a long silence gets another message.
    assert!(end.to_string().contains("lags behind the leader"), "{end}");
    assert_eq!(subscriber.rest(), "");
}
