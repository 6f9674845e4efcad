//! A node that is restarted, removed, partitioned or left over from before a restore grants nothing
//! but diagnostics, on any protocol.

pub(super) use crate::common::{http, resp};

use std::io::ErrorKind;
use std::net::TcpStream;
use std::path::Path;

use raftkv::client::{Clerk, Login, Options};
use raftkv::kv::Watch;
use raftkv::raft::NodeId;
use raftkv::testkit::Process;
use raftkv::wire::client::{Answer, Ask, Response};
use raftkv::wire::handshake::{Caller, Welcome};

use super::{add, as_user, assert_done, run, start};
use crate::common::PATIENCE;
use crate::common::native::{Raw, hello, opening};
use crate::common::processes::{Cluster, kvnode, text};

fn login(user: &str) -> Login {
    Login { user: user.into(), password: format!("{user}'s") }
}

fn native(cluster: &Cluster, id: NodeId, user: &str) -> Raw {
    let mut raw = Raw::connect(cluster.address(id));
    raw.write(&opening(&hello("", Caller::User(login(user)))));
    let welcome = raw.receive();
    assert!(matches!(welcome, Welcome::Accepted { .. }), "no diagnostics: {welcome:?}");
    raw
}

fn ask(raw: &mut Raw, ask: Ask) -> Answer {
    raw.send(ask);
    raw.receive::<Response>().answer
}

fn redis(cluster: &Cluster, id: NodeId, user: &str) -> resp::Client {
    let mut client = resp::Client::connect(cluster.address(id));
    assert_eq!(client.ask(&format!("AUTH {user} {user}'s")), "+OK\r\n");
    client
}

fn web(cluster: &Cluster, id: NodeId, user: &str, what: &str) -> u16 {
    http::ask(cluster.address(id), what, &[&http::login(user)], "").status
}

fn await_ready(cluster: &Cluster, id: NodeId, status: u16) {
    let has_it = || http::get(cluster.address(id), "/readyz").status == status;
    cluster.await_that(&format!("/readyz is {status}"), has_it);
}

fn replace_password(cluster: &Cluster, user: &str) {
    let mut command = as_user(cluster.cli(), "root");
    command.env("RAFTKV_NEW_PASSWORD", "replaced");
    assert_done(&command.args(["user", "passwd", user]).output().unwrap());
}

/// Has a node take a snapshot, and returns its index.
fn snapshot(cluster: &Cluster, raw: &mut Raw) -> u64 {
    let mut index = 0;
    cluster.await_that("a snapshot", || {
        ask(raw, Ask::Snapshot);
        if let Answer::Status(status) = ask(raw, Ask::Status) {
            index = status.snapshot_index;
        }
        index > 0
    });
    index
}

#[track_caller]
fn assert_grants_nothing(raw: &mut Raw, snapshot: u64) {
    let watch = Ask::Watch(Watch::prefix("", 1).to_bytes());
    for request in [Ask::Fetch { snapshot, offset: 0 }, watch] {
        let answer = ask(raw, request);
        assert!(
            matches!(answer, Answer::Invalid(_) | Answer::NotLeader(_)),
            "a stale node grants: {answer:?}"
        );
    }
    assert!(matches!(ask(raw, Ask::Status), Answer::Status(_)));
}

#[track_caller]
fn assert_error(answer: &str, kind: &str) {
    assert!(answer.starts_with(kind), "a stale node grants: {answer}");
}

#[track_caller]
fn assert_closed(mut client: resp::Client) {
    let kind = client.try_answer().unwrap_err().kind();
    assert!(
        !matches!(kind, ErrorKind::WouldBlock | ErrorKind::TimedOut),
        "it stays open and silent"
    );
}

#[test]
fn a_replaced_password_gets_no_data_at_a_restarted_node() {
    let mut cluster = start(3);
    await_ready(&cluster, 3, 200);
    snapshot(&cluster, &mut native(&cluster, 3, "root"));
    cluster.kill([3]).unwrap();
    replace_password(&cluster, "ann");
    cluster.kill([1, 2]).unwrap();
    cluster.restart([3]).unwrap();
    let (mut old, mut valid) = (redis(&cluster, 3, "ann"), redis(&cluster, 3, "root"));
    let (mut watcher, mut operator) = (native(&cluster, 3, "ann"), native(&cluster, 3, "ann"));
    cluster.restart([1, 2]).unwrap();
    await_ready(&cluster, 3, 200);
    assert_error(&old.ask("SET a/1 x"), "-NOAUTH");
    assert_closed(old);
    let answer = ask(&mut watcher, Ask::Watch(Watch::prefix("a/", 1).to_bytes()));
    assert!(matches!(answer, Answer::NotLeader(_)), "{answer:?}");
    assert!(matches!(ask(&mut operator, Ask::Status), Answer::Denied(_)));
    assert_eq!(valid.ask("SETNX a/1 y"), ":1\r\n");
}

#[test]
fn without_a_quorum_or_a_snapshot_users_get_diagnostics_and_recover_later() {
    let mut cluster = start(3);
    // A node applies entries before they are on its own disk. With two nodes, both must have them.
    cluster.kill([1]).unwrap();
    assert_done(&run(&cluster, "ann", "put a/1 x"));
    cluster.kill([2, 3]).unwrap();
    cluster.restart([3]).unwrap();
    assert_eq!(http::get(cluster.address(3), "/metrics").status, 401, "logged users are ignored");
    assert_eq!(web(&cluster, 3, "ann", "GET /metrics"), 200);
    assert_eq!(web(&cluster, 3, "eve", "GET /metrics"), 503);
    assert_eq!(web(&cluster, 3, "ann", "GET /keys/a/1"), 503);
    let doctor = run(&cluster, "root", "--timeout 3s doctor");
    assert!(text(&doctor.stdout).contains("1 of 3"), "{doctor:?}");
    let mut client = redis(&cluster, 3, "ann");
    assert!(client.ask("INFO").contains("raft_leader:none"));
    client.ask("MULTI");
    client.ask("DEL a/1");
    assert_error(&client.ask("EXEC"), "-CLUSTERDOWN");
    let options = Options { login: Some(login("ann")), deadline: PATIENCE, ..Options::default() };
    let clerk = Clerk::with_options(cluster.addresses(), options).unwrap();
    cluster.await_that("a status", || clerk.status_of(&cluster.address(3).to_string()).is_ok());
    // Node 1 lacks the write, so node 3 leads and serves the provisional connections itself.
    cluster.restart([1]).unwrap();
    assert_eq!(clerk.get("a/1").unwrap().unwrap(), "x");
    assert_eq!(client.ask("GET a/1"), "$1\r\nx\r\n");
}

#[test]
fn a_removed_node_is_not_ready_grants_nothing_and_closes_subscriptions() {
    let cluster = start(3);
    assert_done(&add(&cluster, "bob", &["--admin"]));
    await_ready(&cluster, 3, 200);
    let mut raw = native(&cluster, 3, "bob");
    let index = snapshot(&cluster, &mut raw);
    let [mut admin, mut subscriber, mut cache] = [(); 3].map(|()| redis(&cluster, 3, "bob"));
    assert!(admin.ask("SLOWLOG GET").starts_with('*'));
    assert!(subscriber.ask("PSUBSCRIBE *").starts_with('*'));
    cache.ask("HELLO 3");
    assert_eq!(cache.ask("CLIENT TRACKING ON"), "+OK\r\n");
    let mut monitor = redis(&cluster, 3, "bob");
    assert_eq!(monitor.ask("MONITOR"), "+OK\r\n");
    assert_done(&run(&cluster, "root", "member remove 3"));
    assert_closed(monitor);
    assert_closed(subscriber);
    assert_closed(cache);
    assert_done(&run(&cluster, "root", "user remove bob"));
    replace_password(&cluster, "ann");
    assert_eq!(http::get(cluster.address(3), "/readyz").status, 503, "a removed node is ready");
    assert_grants_nothing(&mut raw, index);
    for command in ["SLOWLOG GET", "ACL LIST", "CLIENT LIST", "SUBSCRIBE a"] {
        assert_error(&admin.ask(command), "-CLUSTERDOWN");
    }
    // The leader answers this one.
    assert_error(&admin.ask("PUBSUB CHANNELS"), "-NOPERM");
    admin.ask("MULTI");
    admin.ask("SLOWLOG GET");
    assert_error(&admin.ask("EXEC"), "-CLUSTERDOWN");
    assert_error(&redis(&cluster, 3, "ann").ask("SET a/1 x"), "-CLUSTERDOWN");
    assert_eq!(web(&cluster, 3, "ann", "PUT /keys/a/1"), 503);
}

#[test]
fn a_node_that_missed_the_first_user_gives_anonymous_clients_no_data() {
    let mut cluster = Cluster::start_settled(3);
    cluster.clerk().put("secret", "x").unwrap();
    let index = snapshot(&cluster, &mut Raw::open(cluster.address(3)));
    cluster.kill([3]).unwrap();
    assert_done(&add(&cluster, "root", &["--admin"]));
    cluster.kill([1, 2]).unwrap();
    cluster.restart([3]).unwrap();
    assert_grants_nothing(&mut Raw::open(cluster.address(3)), index);
    assert_grants_nothing(&mut native(&cluster, 3, "root"), index);
}

/// Starts a cluster of one from a backup, at the address of a stopped node.
fn restore_alone(cluster: &Cluster, id: NodeId, backup: &Path) -> Process {
    let (address, data) = (cluster.address(id), cluster.dir().join("restored"));
    let options = [
        format!("--id={id}"),
        format!("--cluster={id}={address}"),
        format!("--data={}", data.display()),
    ];
    assert_done(&kvnode().arg("restore").arg(backup).args(&options).output().unwrap());
    let process = Process::spawn(kvnode().args(&options)).unwrap();
    cluster.await_that("it listens", || TcpStream::connect(address).is_ok());
    process
}

#[test]
fn redis_and_http_clients_notice_a_restore() {
    let mut cluster = Cluster::start_settled(3);
    cluster.clerk().put("a", "backed up").unwrap();
    let file = cluster.back_up("backup");
    let new = cluster.leader();
    let old = new % 3 + 1;
    let [mut client, mut subscriber] =
        [(); 2].map(|()| resp::Client::connect(cluster.address(old)));
    let once = client.ask("ONCE OPEN")[1..].trim().to_string();
    client.ask("SET a lost");
    client.ask("WATCH a");
    subscriber.ask("PSUBSCRIBE *");
    let read = http::get(cluster.address(old), "/keys/a");
    let condition = format!("if-match: {}", read.header("etag").unwrap());
    cluster.kill([new, old % 3 + 1]).unwrap();
    let _restored = restore_alone(&cluster, new, &file);
    await_ready(&cluster, new, 200);

    await_ready(&cluster, old, 503);
    for _ in 0..2 {
        let answer = client.ask("GET a");
        assert!(answer.starts_with('-'), "forwarded across a restore: {answer}");
    }
    client.ask("MULTI");
    client.ask("SET a forwarded");
    assert_error(&client.ask("EXEC"), "-");
    assert!(http::ask(cluster.address(old), "PUT /keys/a", &[], "x").status >= 500);
    assert_closed(subscriber);

    let at = cluster.address(new);
    assert_eq!(http::ask(at, "PUT /keys/a", &[&condition], "x").status, 412);
    let mut client = resp::Client::connect(at);
    assert_error(&client.ask(&format!("ONCE {once} 1 SET a x")), "-ERR there is no such session");
    assert_eq!(client.ask("GET a"), "$9\r\nbacked up\r\n");
    let opened = client.ask("ONCE OPEN");
    let once = opened.lines().nth(1).expect("a string, which no client rounds");
    assert_eq!(client.ask(&format!("ONCE {once} 1 SET a x")), "+OK\r\n");
}
