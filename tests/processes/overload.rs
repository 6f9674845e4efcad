//! Too much data, large values, slow links and slow readers: nodes refuse or slow down, and stay.

use std::io::{self, BufRead, BufReader, ErrorKind, Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use raftkv::client::Clerk;
use raftkv::kv::{Life, Query, Step, Transaction};
use raftkv::raft::{NodeId, RoleName};
use raftkv::testkit::Quality;
use raftkv::wire::client::{Answer, Ask, Request, Response};

use crate::common::native::{Raw, frame_of, request};
use crate::common::processes::{Cluster, text};
use crate::common::{connect, wait_for};

const MIB: usize = 1 << 20;

fn gauge(cluster: &Cluster, id: NodeId, name: &str) -> u64 {
    cluster.status(id).gauge(name).unwrap()
}

fn send(cluster: &Cluster, id: NodeId, bytes: &[u8]) -> BufReader<TcpStream> {
    let mut socket = connect(cluster.address(id));
    socket.write_all(bytes).unwrap();
    BufReader::new(socket)
}

fn line(mut socket: BufReader<TcpStream>) -> String {
    let mut line = String::new();
    socket.read_line(&mut line).unwrap();
    line
}

/// Whether the node has answered rather than closed the connection. A timeout fails the test at
/// once, which would otherwise wait as long again for each of its other clients.
fn is_answered<T>(result: io::Result<T>) -> bool {
    let kind = result.err().map(|error| error.kind());
    assert_ne!(kind, Some(ErrorKind::WouldBlock), "the node neither answers nor closes");
    kind.is_none()
}

#[test]
fn short_commands_that_make_large_values_meet_the_quota_of_the_smallest_node() {
    let mut cluster = Cluster::start_as(3, |cluster| {
        let limited = "ulimit -d 524288; exec \"$0\" \"$@\"";
        cluster.run_under(3, &["bash", "-c", limited]);
        (1..=3).for_each(|id| cluster.give(id, &["--election-ms", "1000"]));
    });
    cluster.await_that("the quota", || gauge(&cluster, 1, "quota_bytes") == 112_742_891);
    let grow = |key| format!("SETRANGE k{key} 8388607 x\r\n");
    let sent: Vec<_> = (0..60).map(|key| send(&cluster, 1, grow(key).as_bytes())).collect();
    let answers: Vec<_> = sent.into_iter().map(line).collect();
    let clerk = cluster.clerk();
    let stored = || {
        clerk.get("k").unwrap();
        gauge(&cluster, cluster.leader(), "keys")
    };
    assert!(stored() <= 13, "{answers:?}");
    // On a busy machine, some of those commands may have timed out.
    for key in 60.. {
        let answer = line(send(&cluster, 1, grow(key).as_bytes()));
        assert!(key < 100, "{answer}");
        if answer.starts_with("-OOM memory quota") {
            break;
        }
    }
    assert_eq!(stored(), 13);

    assert!(clerk.put("more", vec![0; 8 * MIB]).unwrap_err().is_store_full());
    assert!(cluster.doctor().contains("of its memory quota of 107.5 MiB"));

    cluster.kill(1..=3).unwrap();
    cluster.restart(1..=3).unwrap();
    let lowered = cluster.run(&["quota", "1MiB"]);
    assert!(text(&lowered.stdout).contains("quota=1048576 automatic=112742891"), "{lowered:?}");
    assert!(clerk.put("small", "1").unwrap_err().is_store_full());
    let put = b"PUT /keys/small HTTP/1.1\r\nhost: localhost\r\ncontent-length: 1\r\n\r\n1";
    let answer = line(send(&cluster, 2, put));
    assert!(answer.starts_with("HTTP/1.1 507 "), "{answer}");
    assert!(cluster.run(&["delete", "--prefix", "k"]).status.success());
    clerk.put("small", "1").unwrap();
    assert_eq!(cluster.run(&["quota", "64"]).status.code(), Some(2));
    let applied = cluster.status(cluster.leader()).applied;
    cluster.await_that("the small node", || cluster.status(3).applied >= applied);
}

fn encoded(words: &[&[u8]]) -> Vec<u8> {
    let mut bytes = format!("*{}\r\n", words.len()).into_bytes();
    for word in words {
        bytes.extend([format!("${}\r\n", word.len()).as_bytes(), word, b"\r\n"].concat());
    }
    bytes
}

/// A node whose clients' buffers may take 64 MiB together.
fn small_node() -> Cluster {
    let cluster = Cluster::start_with(1, &["--memory-limit", "256MiB"]);
    cluster
        .await_that("collections", || line(send(&cluster, 1, b"LPUSHX ready x\r\n")) == ":0\r\n");
    cluster
}

#[test]
fn a_client_that_blocks_after_a_large_command_does_not_hold_up_large_requests() {
    let cluster = small_node();
    let large = encoded(&[b"NOSUCH", &vec![b'x'; 16 * MIB]]);
    let mut blocked = send(&cluster, 1, &[&large[..], b"BLPOP jobs 0\r\n"].concat());
    blocked.read_line(&mut String::new()).unwrap();
    let mut writer = send(&cluster, 1, b"");
    let socket = writer.get_mut();
    let written = socket.write_all(&encoded(&[b"SET", b"k", &vec![b'y'; 2 * MIB]]));
    written.expect("a large request is held up");
    assert_eq!(line(writer), "+OK\r\n");
}

#[test]
fn reads_that_wait_for_a_quorum_take_bounded_memory() {
    // Once node 1 leads, it outlasts its quorum by a minute.
    let cluster = Cluster::start_as(3, |cluster| cluster.give(1, &["--election-ms", "60s"]));
    // Running followers can depose node 1, which would then redirect the reads instead of queueing
    // them. So the test freezes the followers first, and starts over unless node 1 still leads.
    cluster.await_that("node 1 leads frozen followers", || {
        (2..=3).for_each(|id| cluster.node(id).signal("CONT").unwrap());
        cluster.run(&["transfer", "1"]);
        cluster.clerk().put("k", "v").unwrap();
        (2..=3).for_each(|id| cluster.freeze(id));
        cluster.status(1).role == RoleName::Leader
    });
    let mut client = Raw::open(cluster.address(1));
    let key = vec![b'k'; 60_000].into();
    let frame = frame_of(&Request {
        timeout_ms: 30_000,
        ..request(Ask::Query(Query::Get { key }.to_bytes()))
    });
    (0..1200).for_each(|_| client.write(&frame));
    let response: Response = client.receive();
    assert_eq!(response.answer, Answer::Busy, "72 MB of reads are waiting");
}

#[test]
fn watched_keys_count_as_client_buffers() {
    let cluster = small_node();
    let keys: Vec<_> = (0..135).map(|key| format!("{key:060000}")).collect();
    let words = Vec::from_iter(["WATCH"].into_iter().chain(keys.iter().map(|it| &it[..])));
    let watch = encoded(&Vec::from_iter(words.iter().map(|it| it.as_bytes())));
    let answers = |client: &mut BufReader<TcpStream>, request: &[u8]| {
        let mut reply = String::new();
        is_answered(client.get_mut().write_all(request))
            && is_answered(client.read_line(&mut reply))
            && !reply.is_empty()
    };
    let mut clients: Vec<_> = (0..12).map(|_| send(&cluster, 1, b"")).collect();
    clients.retain_mut(|client| answers(client, &watch));
    clients.retain_mut(|client| answers(client, b"PING\r\n"));
    let left = clients.len();
    assert!((4..=9).contains(&left), "{left} clients keep 8 MB each");
}

/// On one connection, heartbeats would wait for twice the longest election timeout.
#[test]
fn a_large_value_crosses_a_slow_link_once_and_without_an_election() {
    let mut cables = Default::default();
    let cluster = Cluster::start_as(3, |cluster| {
        (1..=3).for_each(|id| cluster.give(id, &["--election-ms", "1000"]));
        cables = cluster.link_all().unwrap();
    });
    cluster.settle();
    let (clerk, leader) = (cluster.clerk(), cluster.leader());
    let from_leader = || cables.iter().filter(|((from, _), _)| *from == leader);
    cluster.await_that("the second connections", || {
        clerk.put("small", "1").unwrap();
        from_leader().all(|(_, cable)| cable.counts().connections >= 2)
    });
    let slow = Quality { bytes_per_second: MIB as u64 / 2, ..Quality::default() };
    from_leader().for_each(|(_, cable)| cable.set(slow));
    clerk.put("small", "2").unwrap();
    let before = cluster.status(leader);
    // Its attempts time out while the entry is still on its way.
    clerk.put("large", vec![7; 2 * MIB]).unwrap();
    let after = cluster.status(leader);
    assert_eq!((after.term, after.last_index), (before.term, before.last_index + 1));
}

#[test]
fn many_clients_with_large_values_all_succeed_within_a_small_memory() {
    let cluster = Cluster::start_as(3, |cluster| {
        let limited = "ulimit -d 409600; exec \"$0\" \"$@\"";
        for id in 1..=3 {
            cluster.run_under(id, &["bash", "-c", limited]);
            cluster.give(id, &["--election-ms", "2000"]);
        }
    });
    cluster.settle();
    cluster.clerk().put("k", "").unwrap();
    let term = cluster.status(cluster.leader()).term;
    let head = format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n${}\r\n", 4 * MIB);
    let set = [head.as_bytes(), &vec![7; 4 * MIB], b"\r\n"].concat();
    thread::scope(|scope| {
        for client in 0..48 {
            let (cluster, set) = (&cluster, &set);
            scope.spawn(move || assert_eq!(line(send(cluster, client % 3 + 1, set)), "+OK\r\n"));
        }
    });
    let logs = [1, 2, 3].map(|id| std::fs::read_to_string(cluster.log(id)).unwrap());
    let terms = [1, 2, 3].map(|id| cluster.status(id).term);
    assert_eq!(terms, [term; 3], "{}", logs.join("\n"));
}

#[test]
fn clients_that_do_not_read_are_disconnected_before_the_memory_is_full() {
    let cluster = Cluster::start_with(1, &["--memory-limit", "400MiB"]);
    let clerk = cluster.clerk();
    clerk.put("k", vec![7; 8 * MIB]).unwrap();
    let mut readers: Vec<_> = (0..30).map(|_| send(&cluster, 1, b"GET k\r\n")).collect();
    // Each has been answered or disconnected before any is read from.
    readers.retain(|reader| is_answered(reader.get_ref().peek(&mut [0])));
    let mut reply = vec![0; 8 * MIB];
    readers.retain_mut(|reader| is_answered(reader.read_exact(&mut reply)));
    assert!((1..=8).contains(&readers.len()), "{}", readers.len());
    assert_eq!(clerk.get("k").unwrap().unwrap().len(), 8 * MIB);
}

fn left_ms(clerk: &Clerk) -> u64 {
    let found = clerk.get_versioned("k").unwrap();
    found.unwrap().expiry.left_ms()
}

#[test]
fn a_restart_of_a_quiet_cluster_does_not_rewind_ttls() {
    const TTL_MS: u64 = 600_000;
    let mut cluster = Cluster::start(1);
    let clerk = cluster.clerk();
    let (key, value, life) = ("k".into(), "v".into(), Life::For(TTL_MS));
    let then = vec![Step::Put { key, value, life }];
    clerk.transact(Transaction { then, ..Transaction::default() }).unwrap();
    let written = cluster.status(1).commit;
    cluster.await_that("three seconds", || cluster.status(1).commit >= written + 3);
    cluster.kill([1]).unwrap();
    cluster.restart([1]).unwrap();
    assert!(left_ms(&clerk) <= TTL_MS - 3000);
}

#[test]
fn a_node_whose_stderr_is_not_read_still_serves_and_stops() {
    let mut cluster = Cluster::not_started(1);
    let (_unread, mut pipe) = std::io::pipe().unwrap();
    let stderr = pipe.try_clone().unwrap();
    // Blocks once the pipe is full, until `_unread` is dropped.
    thread::spawn(move || pipe.write_all(&vec![b'\n'; 4 * MIB]));
    let mut command = cluster.command(1);
    let node = command.env("RUST_LOG", "debug").stderr(stderr).spawn();
    let mut node = scopeguard::guard(node.unwrap(), |mut node| drop(node.kill()));
    cluster.clerk().put("k", "v").unwrap();
    raftkv::testkit::signal(node.id(), "TERM").unwrap();
    assert!(wait_for(|| node.try_wait().unwrap().ok_or("the node does not stop")).success());
    cluster.restart([1]).unwrap();
    assert_eq!(cluster.clerk().get("k").unwrap().unwrap(), "v");
}

#[test]
fn hundreds_of_clients_connect_while_the_node_is_paused() {
    let cluster = Cluster::start(1);
    let allowed = std::fs::read_to_string("/proc/sys/net/core/somaxconn").unwrap();
    let count = allowed.trim().parse::<usize>().unwrap().min(400);
    cluster.node(1).signal("STOP").unwrap();
    let connect = |_| TcpStream::connect_timeout(&cluster.address(1), Duration::from_secs(5));
    let connected: Result<Vec<_>, _> = (0..count).map(connect).collect();
    cluster.node(1).signal("CONT").unwrap();
    assert_eq!(connected.unwrap().len(), count);
}

#[test]
fn with_an_eviction_policy_a_full_store_takes_writes_and_warns_of_nothing() {
    let cluster = Cluster::start(1);
    let set = || cluster.run(&["quota", "64KiB", "--policy", "allkeys-random"]);
    assert!(set().status.success());
    let (clerk, value) = (cluster.clerk(), "x".repeat(10_000));
    for number in 0..10 {
        clerk.put(format!("k{number}"), value.clone()).unwrap();
    }
    let put =
        format!("PUT /keys/k HTTP/1.1\r\nhost: localhost\r\ncontent-length: 10000\r\n\r\n{value}");
    let answer = line(send(&cluster, 1, put.as_bytes()));
    assert!(answer.starts_with("HTTP/1.1 20"), "{answer}");
    let shown = cluster.run(&["quota"]);
    assert!(text(&shown.stdout).contains("policy=allkeys-random evicted=5"), "{shown:?}");
    assert!(!cluster.doctor().contains("memory quota"));
    assert_eq!(cluster.run(&["quota", "--policy", "lru"]).status.code(), Some(2));
}

#[test]
fn the_history_is_resized_while_the_cluster_runs_and_keeps_its_size_over_a_restart() {
    let mut cluster = Cluster::start(1);
    assert!(cluster.run(&["history", "4MiB"]).status.success());
    let (clerk, value) = (cluster.clerk(), "x".repeat(100_000));
    for _ in 0..20 {
        clerk.put("k", value.clone()).unwrap();
    }
    let history = |cluster: &Cluster, size: &[&str]| {
        let output = cluster.run(&[&["history", "-o", "json"][..], size].concat());
        assert!(output.status.success(), "{output:?}");
        let fields: serde_json::Value = serde_json::from_slice(&output.stdout).unwrap();
        ["size", "used", "changes"].map(|name| fields[name].as_u64().unwrap())
    };
    let [size, used, changes] = history(&cluster, &[]);
    assert_eq!((size, changes), (4 << 20, 20));
    assert!(used >= 1_900_000, "{used}");

    let [size, used, changes] = history(&cluster, &["1MiB"]);
    assert_eq!(size, 1 << 20);
    assert!(used <= size && changes < 20, "{used} {changes}");
    for (word, code) in [("64", 1), ("5GiB", 1), ("large", 2)] {
        let refused = cluster.run(&["history", word]);
        assert_eq!(refused.status.code(), Some(code), "{refused:?}");
    }

    cluster.kill(1..=1).unwrap();
    cluster.restart(1..=1).unwrap();
    assert_eq!(history(&cluster, &[])[0], 1 << 20);
    assert!(history(&cluster, &["default"])[0] >= 16 << 20);
}
