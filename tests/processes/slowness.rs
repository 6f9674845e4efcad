//! What the log says when something takes long, and when the same is said again and again.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

use crossbeam::channel::after;
use raftkv::kv::{Command, Op, Query};
use raftkv::testkit::End;
use raftkv::wire::client::{Answer, Ask, Response, UnknownCause};

use crate::common::native::Raw;
use crate::common::processes::{Cluster, text};

#[test]
#[ignore = "needs strace"]
fn a_slow_disk_and_the_requests_that_wait_for_it_are_named_with_their_times() {
    let cluster = Cluster::start_as(1, |cluster| {
        cluster.give(1, &["--slow-request", "10"]);
        let delay = "inject=fdatasync,fsync:delay_exit=20000";
        let calls = "trace=fdatasync,fsync";
        let strace = ["strace", "-D", "-f", "-qq", "-o", "/dev/null"];
        cluster.run_under(1, &[&strace[..], &["-e", calls, "-e", delay, "--"]].concat());
    });
    let put = cluster.run(&["put", "user:17", "secret"]);
    assert_eq!(text(&put.stdout), "ok\n", "{put:?}");
    let disk = cluster.node(1).line("the disk is slow: ");
    assert!(disk.contains(" to sync"), "{disk}");
    let request = cluster.node(1).line("slow request: put \"user:17\" took ");
    for says in ["until a majority had written it", "this node's disk took"] {
        assert!(request.contains(says), "{request}");
    }
    assert!(!request.contains("secret"), "{request}");
}

/// The follower stands still for a moment, and then for longer than a client waits.
#[test]
fn a_request_that_waits_for_other_nodes_is_named() {
    let cluster = Cluster::steady(2, &["--slow-request", "100"]);
    cluster.settle();
    let leader = cluster.leader();
    let follower = cluster.node(3 - leader);
    let get = |key: &'static str| Ask::Query(Query::Get { key: key.into() }.to_bytes());
    let mut client = Raw::open(cluster.address(leader));
    cluster.freeze(3 - leader);
    client.send_within(get("user:17"), 30_000);
    // The status overtakes the read, and shows that the leader has received it.
    client.send(Ask::Status);
    let first = client.receive::<Response>().answer;
    assert!(matches!(first, Answer::Status(_)), "{first:?}");
    let _ = after(Duration::from_millis(300)).recv();
    follower.signal("CONT").unwrap();
    let second = client.receive::<Response>().answer;
    assert!(matches!(second, Answer::Reply(_)), "{second:?}");
    let line = cluster.node(leader).line("slow request: get \"user:17\"");
    assert!(line.contains("until a majority had confirmed it"), "{line}");
    assert!(!line.contains("this node's disk"), "{line}");
    cluster.freeze(3 - leader);
    client.send_within(get("k"), 200);
    let late = client.receive::<Response>().answer;
    assert_eq!(late, Answer::Unknown(UnknownCause::Timeout));
    let line = cluster.node(leader).line("within its time");
    assert!(line.contains("no majority has confirmed a read"), "{line}");
    follower.signal("CONT").unwrap();
}

#[test]
fn a_write_that_is_refused_after_waiting_for_a_script_is_logged() {
    let cluster = Cluster::steady(1, &[]);
    cluster.await_newest_version();
    let (mut redis, mut client) = (cluster.redis(1), Raw::open(cluster.address(1)));
    let op = Op::Put { key: "k".into(), value: "v".into() };
    let put = Command::Execute { session: 1, seq: 1, lowest_unanswered: 1, op };
    // The write may overtake the script, or come too late for it.
    cluster.await_that("no write has waited for a script", || {
        redis.send("EVAL local\tt=os.clock()while(os.clock()-t<0.8)do\tend 0");
        let _ = after(Duration::from_millis(50)).recv();
        client.send_within(Ask::Submit(put.to_bytes()), 200);
        let is_refused = client.receive::<Response>().answer == Answer::Busy;
        assert_eq!(redis.answer(), "$-1\r\n");
        is_refused
    });
    cluster.node(1).line("for a running script");
}

#[test]
fn repeated_log_lines_are_counted_and_suppressed() {
    const CALLERS: usize = 100;
    let mut cluster = Cluster::start(1);
    let address = cluster.address(1);
    for _ in 0..CALLERS {
        let mut socket = TcpStream::connect(address).unwrap();
        socket.write_all(&[0; 40]).unwrap();
        let _ = socket.read(&mut [0]);
    }
    let End { lines, .. } = cluster.stop(1).unwrap();
    let alike = lines.iter().filter(|line| line.contains("does not speak"));
    assert_eq!(alike.count(), 21, "{lines:#?}");
    let more = format!("(and {} more like this within 10s)", CALLERS - 21);
    assert!(lines.iter().any(|line| line.ends_with(&more)), "{lines:#?}");
}
