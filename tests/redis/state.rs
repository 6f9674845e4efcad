//! Collections and databases as part of the store: snapshots, digests, expiry, the quota, `WATCH`,
//! and what native clients see.

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisNode;

use super::node::Nodes;
use super::resp::{encoded, words};

/// Each type, as `{n}` elements.
const FILL: &[&str] = &[
    "RPUSH list {n}",
    "HSET hash {n} x",
    "SADD set {n}",
    "ZADD zset {n} {n}",
    "XADD stream {n}-1 f v",
];

struct Session(RedisNode);

impl Session {
    fn new() -> Self {
        let mut node = RedisNode::new(Limits::default()).unwrap();
        node.connect().unwrap();
        node.connect().unwrap();
        Self(node)
    }

    fn ask_as(&mut self, client: usize, line: &str) -> String {
        self.0.send(client, &encoded(&words(line)));
        self.0.run();
        String::from_utf8(self.0.receive(client).unwrap()).unwrap()
    }

    fn ask(&mut self, line: &str) -> String {
        self.ask_as(0, line)
    }

    fn fill(&mut self, elements: usize) {
        for (n, line) in (0..elements).flat_map(|n| FILL.iter().map(move |line| (n, line))) {
            assert!(
                !self
                    .ask(&line.replace("{n}", &n.to_string()))
                    .starts_with('-')
            );
        }
    }
}

fn snapshot(store: &Kv) -> Vec<u8> {
    let mut bytes = Vec::new();
    Kv::write_snapshot(&store.snapshot(), &mut bytes).unwrap();
    bytes
}

#[test]
fn a_replica_restored_at_any_point_ends_with_the_same_state() {
    let mut session = Session::new();
    session.fill(300);
    session.ask("SELECT 7");
    session.fill(3);
    let changes = [
        "XGROUP CREATE stream g 0",
        "XREADGROUP GROUP g c STREAMS stream >",
        "EXPIRE set 100",
        "SWAPDB 0 7",
        "SPOP set 200",
        "LTRIM list 10 200",
        "XTRIM stream MAXLEN ~ 150",
        "ZREMRANGEBYRANK zset 5 250",
        "SPOP set",
        "COPY hash copy DB 3",
        "SCRIPT LOAD return(1)",
    ];
    let mut saved = Vec::new();
    for line in changes {
        saved.push((session.0.log().len(), snapshot(session.0.store())));
        session.ask(line);
    }
    for (applied, bytes) in saved {
        let mut replica = session.0.store().restore(&mut &bytes[..]).unwrap();
        for (at, command) in &session.0.log()[applied..] {
            replica.apply(*at, command);
        }
        assert!(
            snapshot(&replica) == snapshot(session.0.store()),
            "restored at {applied}"
        );
        assert_eq!(replica.digest(), session.0.store().digest());
    }
}

#[test]
fn the_digest_covers_elements_in_every_database() {
    let digest = |database: u8, line: &str, element: &str| {
        let mut session = Session::new();
        session.ask(&format!("SELECT {database}"));
        session.ask(&line.replace("{n}", element));
        session.0.store().digest()
    };
    for line in FILL {
        assert_eq!(digest(1, line, "1"), digest(1, line, "1"), "{line}");
        assert_ne!(digest(0, line, "1"), digest(0, line, "2"), "{line}");
        assert_ne!(digest(1, line, "1"), digest(1, line, "2"), "{line}");
        assert_ne!(digest(1, line, "1"), digest(2, line, "1"), "{line}");
    }
}

#[test]
fn collections_expire_in_every_database() {
    let mut session = Session::new();
    for database in [0, 15] {
        session.ask(&format!("SELECT {database}"));
        session.fill(2);
        for key in ["list", "hash", "set", "zset", "stream"] {
            session.ask(&format!("PEXPIRE {key} 1000"));
        }
        session.ask("RPUSH list keeps-its-ttl");
        session.0.pass(999);
        assert_eq!(session.ask("DBSIZE"), ":5\r\n");
        session.0.pass(2);
        assert_eq!(session.ask("DBSIZE"), ":0\r\n");
    }
}

#[test]
fn watch_notices_every_change() {
    for changes in [
        &["EXPIRE list 50"][..],
        &["SET missing 1", "DEL missing"],
        &["LSET list 0 0"],
        &["SWAPDB 0 1"],
        &["FLUSHDB"],
    ] {
        let mut session = Session::new();
        session.fill(1);
        session.ask("EXPIRE list 100");
        session.ask("WATCH list missing");
        changes
            .iter()
            .for_each(|line| drop(session.ask_as(1, line)));
        session.ask("MULTI");
        session.ask("SET unguarded 1");
        assert_eq!(session.ask("EXEC"), "*-1\r\n", "{changes:?}");
    }
}

#[test]
fn the_quota_refuses_growth_of_every_type_but_not_pops() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("SELECT 3");
    client.ask(&format!("RPUSH list {} last", "x".repeat(3 << 20)));
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.set_quota(raftkv::kv::Quota::Bytes(2 << 20)).unwrap();
    for line in FILL {
        let answer = client.ask(&line.replace("{n}", "1"));
        assert!(answer.starts_with("-OOM"), "{line}: {answer}");
    }
    assert_eq!(client.ask("DBSIZE"), ":1\r\n");
    assert!(client.ask("LPOP list").len() > 3 << 20);
    assert_eq!(client.ask("RPUSH list x"), ":2\r\n");
}

#[test]
fn an_element_is_limited_like_a_value() {
    let limits = Limits {
        max_value_bytes: 1000,
        ..Limits::default()
    };
    let nodes = Nodes::with(1, raftkv::node::Timing::default(), || {
        Kv::new(limits.clone())
    });
    let (mut client, long) = (nodes.client(0), "x".repeat(1001));
    assert!(
        client
            .ask(&format!("RPUSH list {long}"))
            .starts_with("-ERR")
    );
    assert_eq!(client.ask(&format!("RPUSH {long} element")), ":1\r\n");
}

#[test]
fn a_native_client_gets_a_clear_error_for_a_collection() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("RPUSH list x");
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    for error in [
        clerk.get("list").unwrap_err(),
        clerk.append("list", "y").unwrap_err(),
    ] {
        assert!(error.to_string().contains("wrong type"), "{error}");
    }
    assert_eq!(client.ask("LLEN list"), ":1\r\n");
    clerk.put("list", "replaced").unwrap();
    assert_eq!(client.ask("TYPE list"), "+string\r\n");
}
