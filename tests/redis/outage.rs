//! What clients see while there is no quorum, with both kinds of outage errors.

use std::io::ErrorKind;
use std::thread;

use raftkv::node::Config;
use raftkv::node::ServerFactory;
use raftkv::redis::{Options, OutageErrors, host, host_with};

use crate::common::resp::Client;
use crate::common::{Nodes, PATIENCE, add_users, steady};

const STANDALONE: ServerFactory = |node| {
    let mut options = Options::default().with_outage_errors(OutageErrors::Standalone);
    options.has_actual_role = true;
    host_with(node, options)
};

/// Two nodes, so that there is no quorum without either.
fn start(host: ServerFactory) -> Nodes {
    start_with(host, |_| {})
}

fn start_with(host: ServerFactory, adjust: fn(&mut Config)) -> Nodes {
    let cluster = Nodes::start_with(2, |config| {
        config.hosts = vec![host];
        adjust(config);
    });
    for place in 0..2 {
        cluster.client(place).wait_for("LPUSHX ready x", ":0");
    }
    cluster
}

/// Stops the second node, and waits until the first has noticed.
fn lose_quorum(cluster: &Nodes) {
    cluster.nodes[1].shutdown();
    cluster.nodes[1].wait().unwrap();
    assert!(cluster.nodes[0].wait_until(PATIENCE, |raft| raft.leader().is_none()));
}

/// A client of the first node that has sent these commands.
fn send(cluster: &Nodes, lines: &[&str]) -> Client {
    let mut client = cluster.client(0);
    client.write(format!("{}\r\n", lines.join("\r\n")).as_bytes());
    client
}

/// The first words of the next replies.
fn codes(client: &mut Client, count: usize) -> Vec<String> {
    let code = |answer: String| answer.split([' ', '\r']).next().unwrap().to_string();
    (0..count).map(|_| code(client.answer())).collect()
}

fn is_closed(client: &mut Client) -> bool {
    let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
    client.try_answer().is_err_and(|error| closed.contains(&error.kind()))
}

#[test]
fn blocked_clients_wait_through_an_outage_and_hear_of_no_empty_key() {
    let mut cluster = start(host);
    let mut other = send(&cluster, &["XGROUP CREATE stream group $ MKSTREAM"]);
    other.answer();
    let mut first = send(&cluster, &["BLPOP jobs 0"]);
    other.wait_for("INFO clients", "blocked_clients:1\r");
    let mut subscriber = send(&cluster, &["SUBSCRIBE news"]);
    subscriber.answer();
    lose_quorum(&cluster);

    let mut second = send(&cluster, &["BLMOVE jobs taken LEFT LEFT 0"]);
    let mut consumer = send(&cluster, &["XREADGROUP GROUP group c BLOCK 0 STREAMS stream >"]);
    let mut plain = send(&cluster, &["GET a"]);
    let brief = ["BZPOPMIN set 0.05", "XREAD BLOCK 50 STREAMS stream 0"];
    for mut client in brief.map(|line| send(&cluster, &[line])) {
        assert!(is_closed(&mut client), "a key that nobody has read is called empty");
    }
    assert_eq!(codes(&mut plain, 1), ["-CLUSTERDOWN"]);
    // The node has given up on its subscribers by now.
    assert!(is_closed(&mut subscriber));
    other.wait_for("INFO clients", "blocked_clients:3\r");

    cluster.restart(1);
    other.wait_for("DBSIZE", ":");
    other.ask("RPUSH jobs one two");
    other.ask("XADD stream * field three");
    assert!(first.answer().contains("one"));
    assert!(second.answer().contains("two"));
    assert!(consumer.answer().contains("three"));
}

#[test]
fn standalone_errors_are_loading_except_in_cluster_mode_and_for_once() {
    let cluster = start(STANDALONE);
    let session = send(&cluster, &["ONCE OPEN"]).answer();
    let once = format!("ONCE {} 1 INCR a", session[1..].trim_end());
    let mut cluster_aware = send(&cluster, &["CLUSTER SLOTS"]);
    cluster_aware.answer();
    let script = "EVAL \"return redis.error_reply('UNKNOWN job')\" 0";
    assert_eq!(send(&cluster, &[script]).answer(), "-UNKNOWN job\r\n");
    lose_quorum(&cluster);

    cluster_aware.send("GET a");
    let cases: [(&[&str], &[&str]); 11] = [
        (&["SET a 1"], &["-LOADING"]),
        (&["MULTI", "INCR a", "EXEC"], &["+OK", "+QUEUED", "-LOADING"]),
        (&["GET a", "INCR a"], &["-LOADING", "-LOADING"]),
        (&["WATCH a"], &["-LOADING"]),
        (&["SCAN 0"], &["-LOADING"]),
        (&["EVAL return 0"], &["-LOADING"]),
        (&["XREAD STREAMS s 0"], &["-LOADING"]),
        (&["PUBLISH news text"], &["-LOADING"]),
        (&["SLOWLOG LEN"], &["-LOADING"]),
        (&["ONCE OPEN"], &["-CLUSTERDOWN"]),
        (&[&once], &["-CLUSTERDOWN"]),
    ];
    let clients = cases.map(|(lines, _)| send(&cluster, lines));
    for (mut client, (lines, expected)) in clients.into_iter().zip(cases) {
        assert_eq!(codes(&mut client, expected.len()), expected, "{lines:?}");
    }
    assert_eq!(codes(&mut cluster_aware, 1), ["-CLUSTERDOWN"]);
}

/// Libraries send these commands once for each connection, and do not repeat them after an error.
const LISTENING: [&str; 5] = [
    "SUBSCRIBE news",
    "PSUBSCRIBE n*",
    "ssubscribe news",
    "CLIENT TRACKING ON",
    "client tracking on bcast",
];

fn assert_outage_closes_only_new_listeners(host: ServerFactory, error: &str) {
    let cluster = start(host);
    lose_quorum(&cluster);

    // Each pipeline, its replies, and whether the connection is closed after them.
    let mut cases: Vec<(Vec<&str>, Vec<&str>, bool)> = vec![
        (vec!["MONITOR"], vec![error], false),
        (vec!["CONFIG SET maxmemory 0"], vec![error], false),
        (vec!["CLIENT LIST"], vec![error], false),
        (vec!["CLIENT TRACKING OFF"], vec!["+OK"], false),
        (vec!["MULTI", "CLIENT TRACKING ON", "EXEC"], vec!["+OK", "+QUEUED", error], false),
    ];
    for line in LISTENING {
        cases.push((vec![line], vec![], true));
        cases.push((vec!["PING", line, "PING"], vec!["+PONG"], true));
        cases.push((vec!["SLOWLOG LEN", line], vec![error], true));
    }

    let clients = Vec::from_iter(cases.iter().map(|(lines, ..)| send(&cluster, lines)));
    for (mut client, (lines, replies, closes)) in clients.into_iter().zip(cases) {
        assert_eq!(codes(&mut client, replies.len()), replies, "{lines:?}");
        if closes {
            assert!(is_closed(&mut client), "a listener got a reply in an outage: {lines:?}");
        } else {
            assert_eq!(client.ask("PING"), "+PONG\r\n", "{lines:?}");
        }
    }
}

#[test]
fn a_client_that_starts_to_listen_in_an_outage_is_closed_instead_of_getting_an_error() {
    thread::scope(|scope| {
        scope.spawn(|| assert_outage_closes_only_new_listeners(STANDALONE, "-LOADING"));
        assert_outage_closes_only_new_listeners(host, "-CLUSTERDOWN");
    });
}

#[test]
fn a_listener_without_a_login_gets_noauth_in_an_outage_too() {
    let cluster = start(host);
    drop(add_users(cluster.address(0)));
    lose_quorum(&cluster);
    for line in LISTENING {
        assert_eq!(codes(&mut send(&cluster, &[line]), 1), ["-NOAUTH"], "{line}");
    }
}

#[test]
fn a_login_that_a_node_without_a_leader_cannot_verify_gets_loading() {
    let cluster = start(STANDALONE);
    drop(add_users(cluster.address(0)));
    lose_quorum(&cluster);
    let logins = ["AUTH new password", "HELLO 3 AUTH new password"];
    for mut client in logins.map(|line| send(&cluster, &[line])) {
        assert_eq!(codes(&mut client, 1), ["-LOADING"]);
    }
}

/// Sends a write and two pops to a leader whose follower is frozen, so that they are logged but not
/// committed. Returns the write's reply, unless its connection is closed.
fn reply_in_doubt(host: ServerFactory) -> Option<String> {
    // The leader must not step down before it has read the commands.
    let cluster = start_with(host, steady);
    cluster.make_leader(0);
    // This opens the node's session. Without one, no command is sent, and none is in doubt.
    cluster.client(0).wait_for("RPUSH jobs one two", ":2\r\n");
    let [mut writer, mut blocking, mut polling] = [(); 3].map(|()| {
        let mut client = send(&cluster, &["PING"]);
        client.answer();
        client
    });

    let reply = cluster.nodes[1].with_raft(|_| {
        blocking.send("BLPOP jobs 1");
        polling.send("LPOP jobs");
        // The pops are older, so they have passed their 4 seconds when this write has.
        cluster.client(0).wait_for("INFO clients", "blocked_clients:");
        writer.send("INCR a");
        match writer.try_answer() {
            Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no reply"),
            reply => reply.ok(),
        }
    });

    let heard = [&mut blocking, &mut polling].map(|it| it.try_answer().expect("a pop is closed"));
    let all = heard.concat() + &cluster.client(0).ask("LRANGE jobs 0 -1");
    for job in ["one", "two"] {
        assert_eq!(all.matches(&format!("\n{job}\r")).count(), 1, "a job is lost: {all}");
    }
    reply
}

#[test]
fn an_unknown_outcome_closes_a_standalone_client_but_a_pop_waits_for_its_element() {
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(reply_in_doubt(STANDALONE), None));
        let write = reply_in_doubt(host);
        assert!(write.as_ref().is_some_and(|it| it.starts_with("-UNKNOWN")), "{write:?}");
    });
}

/// The write whose outcome is unknown only prepares the transaction.
#[test]
fn a_long_transaction_that_loses_its_quorum_gets_loading() {
    let cluster = start(STANDALONE);
    cluster.make_leader(0);
    let lines = [vec!["MULTI"], vec!["GET a"; 10_001]].concat();
    let mut client = send(&cluster, &lines);
    assert_eq!(codes(&mut client, lines.len()).last().unwrap(), "+QUEUED");
    let reply = cluster.nodes[1].with_raft(|_| client.ask("EXEC"));
    assert!(reply.starts_with("-LOADING"), "{reply}");
}
