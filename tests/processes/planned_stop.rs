//! A planned stop answers the requests that have arrived, and executes no others.

mod rolling;

use std::io::{Read, Write};
use std::net::{SocketAddr, TcpStream};
use std::thread;
use std::time::{Duration, Instant};

use raftkv::kv::Watch;
use raftkv::testkit::End;
use raftkv::wire::client::Ask;
use serde_json::json;

use crate::common::grpc::field;
use crate::common::native::Raw;
use crate::common::processes::Cluster;
use crate::common::resp::{encoded, strings, words};
use crate::common::{Nodes, PATIENCE, connect, gateway, grpc, http, resp, wait_until};

const TIME_AFTER_POP: Duration = Duration::from_millis(500);

fn put(key: &str) -> Vec<u8> {
    [field(1, key.as_bytes()), field(2, b"x")].concat()
}

fn keys(client: &mut resp::Client) -> Vec<String> {
    let mut keys = strings(&client.ask("KEYS *"));
    keys.sort();
    keys
}

fn await_closed_port(address: SocketAddr) {
    wait_until("the port stays open", || TcpStream::connect(address).is_err());
}

#[track_caller]
fn assert_clean(end: &End) {
    let has_timed_out = end.lines.iter().any(|line| line.contains("stopping anyway"));
    assert!(end.status.success() && !has_timed_out, "{:#?}", end.lines);
}

/// Two nodes, so that a frozen one keeps the requests of the other in flight.
fn start_pair() -> Cluster {
    Cluster::start_newest(2, &["--election-ms", "3000"])
}

#[test]
fn requests_in_flight_are_answered_and_later_ones_are_not_executed() {
    let mut cluster = start_pair();
    for stops_leader in [true, false] {
        let leader = cluster.leader();
        let id = if stops_leader { leader } else { 3 - leader };
        let node = cluster.address(id);
        let [mut writer, mut worker, mut idle] = [0; 3].map(|_| cluster.redis(id));
        let (mut web, mut etcd) = (http::Client::connect(node), grpc::Client::connect(node, ""));
        web.ask(node, "GET /keys/none", &[], "");
        assert_eq!(web.answer(true).status, 404);
        etcd.call("KV/Range", &field(1, b"none")).unwrap();
        writer.ask("FLUSHALL");
        writer.ask("RPUSH jobs job");

        cluster.freeze(3 - id);
        // `WATCH` ends a batch, so the last command starts during the stop.
        writer.write(b"SET redis x\r\nWATCH redis\r\nSET pipelined x\r\n");
        worker.send("BRPOP jobs 0");
        web.ask(node, "PUT /keys/http", &[], "x");
        etcd.send("KV/Put", &put("etcd"));
        // The node has read all of these once it has answered a later command.
        assert_eq!(idle.ask("PING"), "+PONG\r\n");
        cluster.node(id).signal("TERM").unwrap();
        await_closed_port(node);
        assert_eq!(idle.rest(), "");

        writer.send("SET late x");
        web.ask(node, "PUT /keys/late", &[], "x");
        etcd.send("KV/Put", &put("late"));
        assert!(etcd.receive().unwrap_err().contains("reset"));
        cluster.node(3 - id).signal("CONT").unwrap();

        let replies = writer.rest();
        assert_eq!(strings(&worker.rest()), ["jobs", "job"], "a request in flight lacks its reply");
        let answer = web.answer(true);
        assert!(answer.status < 300, "{}", answer.text());
        assert_eq!(answer.header("connection"), Some("close"));
        assert!(web.has_ended());
        etcd.receive().unwrap();
        assert_clean(&cluster.end(id).unwrap());

        cluster.restart([id]).unwrap();
        // A slow machine may be past the time in which a pipeline goes on.
        let mut expected = vec!["etcd", "http", "redis"];
        if replies == "+OK\r\n".repeat(3) {
            expected.insert(2, "pipelined");
        }
        assert!(replies.starts_with("+OK\r\n") && replies.len() <= 15, "{replies}");
        assert_eq!(keys(&mut cluster.redis(id)), expected);
    }
}

#[test]
fn a_worker_can_record_its_last_job_and_gets_no_further_one() {
    let nodes = Nodes::steady(3);
    let place = (nodes.leader() + 1) % 3;
    let mut worker = nodes.client(place);
    let mut observer = nodes.client(nodes.leader());
    observer.ask("RPUSH jobs last");
    assert_eq!(strings(&worker.ask("BRPOP jobs 0")), ["jobs", "last"]);

    let began = Instant::now();
    thread::scope(|scope| {
        let drained = scope.spawn(|| nodes.nodes[place].drain(PATIENCE));
        loop {
            assert_eq!(observer.ask("RPUSH jobs next"), ":1\r\n");
            let asked = Instant::now();
            worker.send("BRPOP jobs 0");
            let Ok(job) = worker.try_answer() else {
                assert_eq!(observer.ask("LLEN jobs"), ":1\r\n");
                assert!(began.elapsed() >= TIME_AFTER_POP, "no time to record a job");
                break;
            };
            assert_eq!(strings(&job), ["jobs", "next"]);
            worker.send("INCR recorded");
            if worker.try_answer().is_err() {
                // The node had not begun to stop when it popped, and has served this long since.
                assert!(asked.elapsed() >= TIME_AFTER_POP, "no time to record a job");
                break;
            }
        }
        assert!(drained.join().unwrap());
    });
}

#[test]
fn a_pipeline_that_has_arrived_is_finished_although_its_replies_are_read_late() {
    let mut nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("SETRANGE large 999999 x");
    let commands = ["GET large", "WATCH large", "INCR count"].map(|line| encoded(&words(line)));
    client.write(&commands.concat().repeat(10));

    let (node, mut socket) = (&nodes.nodes[0], client.socket().try_clone().unwrap());
    let replies = thread::scope(|scope| {
        let drained = scope.spawn(|| node.drain(PATIENCE));
        await_closed_port(nodes.address(0));
        // Closing with this input unread would reset the connection.
        socket.write_all(&b"PING\r\n".repeat(100_000)).unwrap();
        let mut replies = Vec::new();
        socket.read_to_end(&mut replies).unwrap();
        assert!(drained.join().unwrap());
        node.shutdown();
        String::from_utf8(replies).unwrap()
    });

    nodes.restart(0);
    let mut client = nodes.client(0);
    client.wait_for("EXISTS large", ":1");
    assert_eq!(replies.matches("x\r\n+OK\r\n:").count(), 10);
    assert_eq!(client.ask("GET count"), "$2\r\n10\r\n");
}

#[test]
fn requests_that_could_wait_indefinitely_end_at_once_and_leave_nothing_behind() {
    let nodes = Nodes::steady(3);
    let (place, other) = (nodes.leader(), (nodes.leader() + 1) % 3);
    let node = nodes.address(place);
    let mut observer = nodes.client(other);
    let lock = |lease: u8| json!({"name": "bG9jaw==", "lease": lease});
    let mut holder = gateway::Client::connect(nodes.address(other), "");
    for lease in [1, 2] {
        holder.call("lease/grant", json!({"TTL": 600, "ID": lease}));
    }
    assert_eq!(holder.call("lock/lock", lock(1)).0, 200);

    let mut contender = http::Client::connect(node);
    contender.ask(node, "POST /v3/lock/lock", &[], &lock(2).to_string());
    observer.wait_for("EXISTS lock/2", ":1");
    let mut json_watch = gateway::Client::connect(node, "");
    json_watch.stream("watch", r#"{"create_request": {"key": "YQ=="}}"#);
    json_watch.chunk();
    let mut etcd_watch = grpc::Client::connect(node, "");
    etcd_watch.send("Watch/Watch", &field(1, &field(1, b"a")));
    etcd_watch.await_headers();
    let mut http_watch = http::Client::connect(node);
    http_watch.ask(node, "GET /watch/a", &[], "");
    http_watch.answer(false);
    let mut native_watch = Raw::open(node);
    native_watch.send_within(Ask::Watch(Watch::key("a", 1).to_bytes()), 600_000);
    let [mut subscriber, mut blocked, mut paused, mut admin] = [0; 4].map(|_| nodes.client(place));
    subscriber.ask("SUBSCRIBE news");
    blocked.write(b"BLPOP none 0\r\nSET behind x\r\n");
    admin.wait_for("INFO clients", "blocked_clients:1");
    admin.ask("CLIENT PAUSE 600000 WRITE");
    paused.send("SET paused x");
    admin.wait_for("INFO clients", "blocked_clients:2");
    let _silent = connect(node);

    assert!(nodes.nodes[place].drain(PATIENCE), "the stop waits for them");
    nodes.nodes[place].shutdown();

    assert_eq!(contender.answer(true).status, 503);
    assert_eq!(json_watch.chunk().unwrap()["error"]["message"], "etcdserver: server stopped");
    assert!(etcd_watch.receive().unwrap_err().contains("server stopped"));
    let mut lines = std::iter::repeat_with(|| http_watch.json());
    assert_eq!(lines.find(|line| line["next"].is_null()).unwrap()["error"], "unavailable");
    native_watch.rest();
    assert_eq!([subscriber, blocked, paused].map(resp::Client::rest), [""; 3]);
    assert_eq!(keys(&mut observer), ["lock/1"]);
}

#[test]
fn a_stop_gives_up_at_its_timeout_and_a_second_signal_ends_it_at_once() {
    let nodes = Nodes::steady(2);
    let mut client = nodes.client(0);
    nodes.nodes[1].shutdown();
    client.send("SET a 1");
    assert_eq!(nodes.client(0).ask("PING"), "+PONG\r\n");
    assert!(!nodes.nodes[0].drain(Duration::from_millis(50)));

    let mut cluster = start_pair();
    let mut client = cluster.redis(1);
    cluster.freeze(2);
    client.send("SET a 1");
    cluster.node(1).signal("TERM").unwrap();
    await_closed_port(cluster.address(1));
    cluster.node(1).signal("TERM").unwrap();
    assert_eq!(cluster.end(1).unwrap().status.code(), Some(1));
    assert_eq!(client.rest(), "");
}
