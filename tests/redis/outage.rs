//! What clients see while there is no quorum, with both kinds of outage errors.

use std::io::ErrorKind;
use std::net::SocketAddr;
use std::thread;

use raftkv::kv::{Kv, Limits};
use raftkv::net::ServerFactory;
use raftkv::node::{Config, Handle, Node};
use raftkv::redis::{Options, OutageErrors, host, host_with};
use raftkv::testkit::free_addresses;
use tempfile::TempDir;

use crate::common::add_users;
use crate::common::resp::{Client, PATIENCE};

const STANDALONE: ServerFactory = |node| {
    let options = Options::default().with_outage_errors(OutageErrors::Standalone);
    host_with(node, options)
};

/// Two nodes, so that there is no quorum without either.
struct Cluster {
    nodes: Vec<Handle<Kv>>,
    addresses: Vec<SocketAddr>,
    host: ServerFactory,
    directory: TempDir,
}

impl Cluster {
    fn start(host: ServerFactory) -> Self {
        let mut cluster = Self {
            nodes: Vec::new(),
            addresses: free_addresses(2).unwrap(),
            host,
            directory: tempfile::tempdir().unwrap(),
        };
        cluster.start_next();
        cluster.start_next();
        for address in &cluster.addresses {
            Client::connect(*address).wait_for("LPUSHX ready x", ":0");
        }
        cluster
    }

    fn start_next(&mut self) {
        let id = self.nodes.len() as u64 + 1;
        let members = (1..).zip(self.addresses.iter().map(SocketAddr::to_string));
        let mut config = Config::new(id, members, self.directory.path().join(id.to_string()));
        config.hosts = vec![self.host];
        let node = Node::start(config, Kv::new(Limits::default()));
        self.nodes.push(node.unwrap());
    }

    /// Stops the second node, and waits until the first has noticed.
    fn lose_quorum(&mut self) {
        let second = self.nodes.pop().unwrap();
        second.shutdown();
        second.wait().unwrap();
        let has_noticed = self.nodes[0].wait_until(PATIENCE, |raft| raft.leader().is_none());
        assert!(has_noticed);
    }

    /// A client of the first node that has sent these commands.
    fn send(&self, lines: &[&str]) -> Client {
        let mut client = Client::connect(self.addresses[0]);
        client.write(format!("{}\r\n", lines.join("\r\n")).as_bytes());
        client
    }
}

/// The first words of the next replies.
fn codes(client: &mut Client, count: usize) -> Vec<String> {
    let code = |answer: String| answer.split([' ', '\r']).next().unwrap().to_string();
    (0..count).map(|_| code(client.answer())).collect()
}

fn is_closed(client: &mut Client) -> bool {
    let closed = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset];
    (client.try_answer()).is_err_and(|error| closed.contains(&error.kind()))
}

#[test]
fn blocked_clients_wait_through_an_outage_and_keep_their_timeouts() {
    let mut cluster = Cluster::start(host);
    let mut other = cluster.send(&["XGROUP CREATE stream group $ MKSTREAM"]);
    other.answer();
    let mut first = cluster.send(&["BLPOP jobs 0"]);
    other.wait_for("INFO clients", "blocked_clients:1\r");
    let mut subscriber = cluster.send(&["SUBSCRIBE news"]);
    subscriber.answer();
    cluster.lose_quorum();

    let mut second = cluster.send(&["BLMOVE jobs taken LEFT LEFT 0"]);
    let mut consumer = cluster.send(&["XREADGROUP GROUP group c BLOCK 0 STREAMS stream >"]);
    let mut plain = cluster.send(&["GET a"]);
    for line in ["BZPOPMIN set 0.05", "XREAD BLOCK 50 STREAMS stream $"] {
        assert_eq!(other.ask(line), "*-1\r\n", "{line}");
    }
    assert_eq!(codes(&mut plain, 1), ["-CLUSTERDOWN"]);
    // The node has given up on its subscribers by now.
    assert!(is_closed(&mut subscriber));
    other.wait_for("INFO clients", "blocked_clients:3\r");

    cluster.start_next();
    other.wait_for("DBSIZE", ":");
    other.ask("RPUSH jobs one two");
    other.ask("XADD stream * field three");
    assert!(first.answer().contains("one"));
    assert!(second.answer().contains("two"));
    assert!(consumer.answer().contains("three"));
}

#[test]
fn standalone_errors_are_loading_except_in_cluster_mode_and_for_once() {
    let mut cluster = Cluster::start(STANDALONE);
    let session = cluster.send(&["ONCE OPEN"]).answer();
    let once = format!("ONCE {} 1 INCR a", session[1..].trim_end());
    let mut cluster_aware = cluster.send(&["CLUSTER SLOTS"]);
    cluster_aware.answer();
    let script = "EVAL \"return redis.error_reply('UNKNOWN job')\" 0";
    assert_eq!(cluster.send(&[script]).answer(), "-UNKNOWN job\r\n");
    cluster.lose_quorum();

    cluster_aware.send("GET a");
    let cases: [(&[&str], &[&str]); 11] = [
        (&["SET a 1"], &["-LOADING"]),
        (
            &["MULTI", "INCR a", "EXEC"],
            &["+OK", "+QUEUED", "-LOADING"],
        ),
        (&["GET a", "INCR a"], &["-LOADING", "-LOADING"]),
        (&["WATCH a"], &["-LOADING"]),
        (&["SCAN 0"], &["-LOADING"]),
        (&["EVAL return 0"], &["-LOADING"]),
        (&["XREAD STREAMS s 0"], &["-LOADING"]),
        (&["SUBSCRIBE news"], &["-LOADING"]),
        (&["SLOWLOG LEN"], &["-LOADING"]),
        (&["ONCE OPEN"], &["-CLUSTERDOWN"]),
        (&[&once], &["-CLUSTERDOWN"]),
    ];
    let clients = cases.map(|(lines, _)| cluster.send(lines));
    for (mut client, (lines, expected)) in clients.into_iter().zip(cases) {
        assert_eq!(codes(&mut client, expected.len()), expected, "{lines:?}");
    }
    assert_eq!(codes(&mut cluster_aware, 1), ["-CLUSTERDOWN"]);
}

#[test]
fn a_login_that_a_node_without_a_leader_cannot_verify_gets_loading() {
    let mut cluster = Cluster::start(STANDALONE);
    drop(add_users(cluster.addresses[0]));
    cluster.lose_quorum();
    let logins = ["AUTH new password", "HELLO 3 AUTH new password"];
    for mut client in logins.map(|line| cluster.send(&[line])) {
        assert_eq!(codes(&mut client, 1), ["-LOADING"]);
    }
}

/// Sends each command to a leader whose follower is frozen, so that the command is logged but not
/// committed. `None` stands for a closed connection.
fn replies_in_doubt(host: ServerFactory, lines: [&str; 2]) -> [Option<String>; 2] {
    for _ in 0..5 {
        let mut cluster = Cluster::start(host);
        if cluster.nodes[0].status().leader == Some(2) {
            cluster.nodes.reverse();
            cluster.addresses.reverse();
        }
        // This opens the node's session. Without one, no command is sent, and none is in doubt.
        Client::connect(cluster.addresses[0]).wait_for("RPUSH warm x", ":1\r\n");
        let mut clients = lines.map(|_| cluster.send(&["PING"]));
        for client in &mut clients {
            client.answer();
        }
        let replies = cluster.nodes[1].with_raft(|_| {
            for (client, line) in clients.iter_mut().zip(lines) {
                client.send(line);
            }
            clients.map(|mut client| match client.try_answer() {
                Err(error) if error.kind() == ErrorKind::WouldBlock => panic!("no reply"),
                reply => reply.ok(),
            })
        });
        // On a busy machine, the leader may step down before it has read the commands.
        let is_too_late = |reply: &String| reply.contains("not executed") || reply == "*-1\r\n";
        if !replies.iter().flatten().any(is_too_late) {
            return replies;
        }
    }
    panic!("the commands never reached a leader");
}

#[test]
fn an_unknown_outcome_closes_a_standalone_client_and_every_blocking_one() {
    let lines = ["INCR a", "BLPOP jobs 1"];
    thread::scope(|scope| {
        scope.spawn(|| assert_eq!(replies_in_doubt(STANDALONE, lines), [None, None]));
        let [write, pop] = replies_in_doubt(host, lines);
        assert!(
            write.as_ref().is_some_and(|it| it.starts_with("-UNKNOWN")),
            "{write:?}"
        );
        assert_eq!(pop, None);
    });
}

/// The write whose outcome is unknown only prepares the transaction.
#[test]
fn a_long_transaction_that_loses_its_quorum_gets_loading() {
    let mut cluster = Cluster::start(STANDALONE);
    if cluster.nodes[0].status().leader == Some(2) {
        cluster.nodes.reverse();
        cluster.addresses.reverse();
    }
    let lines = [vec!["MULTI"], vec!["GET a"; 10_001]].concat();
    let mut client = cluster.send(&lines);
    assert_eq!(codes(&mut client, lines.len()).last().unwrap(), "+QUEUED");
    let reply = cluster.nodes[1].with_raft(|_| client.ask("EXEC"));
    assert!(reply.starts_with("-LOADING"), "{reply}");
}
