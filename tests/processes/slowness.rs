//! What the log says when something takes long, and when the same is said again and again.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::thread;
use std::time::Duration;

use crossbeam::channel::bounded;
use raftkv::testkit::End;

use super::cluster::{Cluster, PATIENCE, text};

#[test]
#[ignore = "needs strace"]
fn a_slow_disk_and_the_requests_that_wait_for_it_are_named_with_their_times() {
    let cluster = Cluster::start_as(1, |cluster| {
        cluster.give(1, &["--slow-request", "10"]);
        let delay = "inject=fdatasync,fsync:delay_exit=20000";
        let calls = "trace=fdatasync,fsync";
        let strace = ["strace", "-D", "-f", "-qq", "-o", "/dev/null"];
        cluster.run_under(
            1,
            &[&strace[..], &["-e", calls, "-e", delay, "--"]].concat(),
        );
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
    let cluster = Cluster::start_as(2, |cluster| {
        for id in 1..=2 {
            cluster.give(id, &["--slow-request", "100", "--election-ms", "1000"]);
        }
    });
    cluster.settle();
    let leader = cluster.leader();
    let follower = cluster.node(3 - leader);
    follower.signal("STOP").unwrap();
    thread::scope(|scope| {
        let (ended, end) = bounded(1);
        // Only the leader is asked: the other one would answer nothing until it goes on.
        let mut get = cluster.cli_by(&[leader]);
        scope.spawn(move || ended.send(get.args(["get", "user:17"]).output().unwrap()));
        let early = end.recv_timeout(Duration::from_millis(200));
        assert!(early.is_err(), "{early:?}");
        follower.signal("CONT").unwrap();
        let get = end.recv_timeout(PATIENCE).unwrap();
        assert!(text(&get.stderr).contains("missing"), "{get:?}");
    });
    let line = cluster.node(leader).line("slow request: get \"user:17\"");
    assert!(line.contains("until a majority had confirmed it"), "{line}");
    assert!(!line.contains("this node's disk"), "{line}");
    follower.signal("STOP").unwrap();
    let mut late = cluster.cli_by(&[leader]);
    late.env("RAFTKV_TIMEOUT", "200ms").args(["get", "k"]);
    assert!(!late.output().unwrap().status.success());
    let line = cluster.node(leader).line("within its time");
    assert!(line.contains("no majority has confirmed a read"), "{line}");
    follower.signal("CONT").unwrap();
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
