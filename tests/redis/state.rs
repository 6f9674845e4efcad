//! Collections and databases as part of the store: snapshots, digests, expiry, the quota, `WATCH`,
//! and what native clients see.

use raftkv::client::Clerk;
use raftkv::kv::{Kv, Limits, Query, Quota, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::testkit::RedisNode;

use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};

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
            assert!(!self.ask(&line.replace("{n}", &n.to_string())).starts_with('-'));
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
        assert!(snapshot(&replica) == snapshot(session.0.store()), "restored at {applied}");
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

/// The counts are part of the response, which sessions keep and the digest covers.
#[test]
fn only_the_keys_that_a_command_names_count_as_hits_and_misses() {
    let mut session = Session::new();
    session.fill(30);
    session.ask("SORT_RO list BY weight:* GET hash*->field GET a-much-longer-name:*");
    session.ask("MGET list list missing");
    let stats = session.ask("INFO stats");
    assert!(stats.contains("keyspace_hits:3\r\nkeyspace_misses:1\r\n"), "{stats}");
}

#[test]
fn writes_see_no_expired_key_while_many_others_wait_for_their_removal() {
    let mut session = Session::new();
    for thousand in 0..20 {
        let lines = (0..1000).map(|number| format!("SET {thousand}:{number} v PX 100\r\n"));
        session.0.send(0, lines.collect::<String>().as_bytes());
        session.ask("PING");
    }
    assert_eq!(session.ask("DBSIZE"), ":20000\r\n");
    for key in ["lock", "counter", "source", "watched"] {
        session.ask(&format!("SET {key} 41 PX 120"));
    }
    session.ask_as(1, "WATCH watched");
    let earlier = session.0.log().len();
    for line in ["SET lock new NX", "INCR counter", "COPY source copy"] {
        session.ask(line);
    }
    for line in ["MULTI", "SET guarded 1", "EXEC"] {
        session.ask_as(1, line);
    }
    // The same log, with the last commands after all deadlines.
    let mut replica = Kv::new(Limits::default());
    for (place, (at, command)) in session.0.log().iter().enumerate() {
        let time_ms = if place < earlier { 0 } else { 200 };
        replica.apply(At { time_ms, ..*at }, command);
    }
    let get = |key: &'static str| replica.query(200, &Query::Get { key: key.into() }.to_bytes());
    assert_eq!(get("lock"), Reply::Value(Some("new".into())));
    assert_eq!(get("counter"), Reply::Value(Some("1".into())));
    assert_eq!(get("copy"), Reply::Value(None));
    assert_eq!(get("guarded"), Reply::Value(None));
}

#[test]
fn a_command_that_exceeds_a_limit_ends_its_log_entry() {
    let mut session = Session::new();
    for _ in 0..3 {
        session.ask(&format!("RPUSH list {}", "x".repeat(6 << 20)));
    }
    session.ask("SADD set member");

    // The second fails before it has done the work that would end the entry anyway.
    for lines in ["LPOP list 3\r\n", "INCR n\r\nSRANDMEMBER set -100000000\r\n"] {
        let before = session.0.log().len();
        session.0.send(0, lines.repeat(5).as_bytes());
        let replies = session.ask("LLEN list");
        assert_eq!(replies.matches("reply exceeds").count(), 5, "{replies}");
        assert!(session.0.log().len() >= before + 5, "{lines}");
    }
}

/// If the pattern were searched for each element, this would take hours.
#[test]
fn sort_reads_a_pattern_once() {
    let mut session = Session::new();
    session.ask(&format!("RPUSH list{}", " 1".repeat(90_000)));
    let line = format!("SORT list GET {} STORE sorted", "x".repeat(8 << 20));
    assert_eq!(session.ask(&line), ":90000\r\n");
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
        changes.iter().for_each(|line| drop(session.ask_as(1, line)));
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
    with_quota(&nodes, 2 << 20);
    for line in FILL {
        let answer = client.ask(&line.replace("{n}", "1"));
        assert!(answer.starts_with("-OOM"), "{line}: {answer}");
    }
    assert_eq!(client.ask("DBSIZE"), ":1\r\n");
    assert!(client.ask("LPOP list").len() > 3 << 20);
    assert_eq!(client.ask("RPUSH list x"), ":2\r\n");
}

fn with_quota(nodes: &Nodes, bytes: u64) -> Client {
    let client = nodes.client(0);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.set_quota(Quota::Bytes(bytes)).unwrap();
    client
}

#[test]
fn consumers_can_drain_a_full_store_but_not_grow_it_without_bound() {
    let nodes = Nodes::start(1);
    let (mut client, name) = (with_quota(&nodes, 2 << 20), "c".repeat(1000));
    for _ in 0..10 {
        client.eval("for i = 1, 200 do redis.call('XADD', 's', '*', 'f', 'v') end", "0");
    }
    client.ask("XGROUP CREATE s g 0");
    let padding = format!("APPEND padding {}", "x".repeat(20_000));
    assert!((0..200).any(|_| client.ask(&padding).starts_with("-OOM")));
    let all = client.ask("XREADGROUP GROUP g c STREAMS s >");
    assert_eq!(all.matches("\nv\r").count(), 2000);
    let claim = client.ask(&format!("XAUTOCLAIM s g {name} 0 0 COUNT 2000"));
    assert!(claim.starts_with("-OOM"), "{}", &claim[..20]);
    client.ask("DEL padding");
    client.ask("XGROUP CREATE s h 0");
    let read = format!("XREADGROUP GROUP h {name} STREAMS s >");
    let replies: Vec<String> = (0..50).map(|_| client.ask(&read)).collect();
    assert!(replies[0].starts_with("*1\r\n"), "what fits is delivered");
    assert!(replies[49].starts_with("-OOM"), "{}", replies[49]);
}

#[test]
fn small_commands_cannot_grow_the_store_far_beyond_the_quota() {
    let nodes = Nodes::start(1);
    let (mut client, long) = (with_quota(&nodes, 2 << 20), "x".repeat(13_000));
    for number in 0..128 {
        client.ask(&format!("SET {number} v"));
    }
    for number in 0..128 {
        client.ask(&format!("ZADD set 1 {number}{long}"));
    }
    client.ask("ZADD set 1 small");
    for number in 0..128 {
        client.ask(&format!("RENAME {number} {number}{long}"));
    }
    let memory = client.ask("INFO memory");
    let used = memory.lines().find_map(|line| line.strip_prefix("used_memory:"));
    assert!(used.unwrap().parse::<u64>().unwrap() <= 2 << 20, "{memory}");
}

#[test]
fn the_delivery_count_of_a_pending_entry_does_not_overflow() {
    let mut session = Session::new();
    session.ask("XADD s 1-0 f v");
    session.ask("XGROUP CREATE s g 0");
    session.ask(&format!("XCLAIM s g c 0 1-0 FORCE RETRYCOUNT {}", i64::MAX));
    session.ask("XCLAIM s g c 0 1-0");
    session.ask("XREADGROUP GROUP g c STREAMS s 0");
    let pending = session.ask("XPENDING s g - + 1");
    assert!(pending.ends_with(&format!(":{}\r\n", i64::MAX)), "{pending}");
}

#[test]
fn a_transaction_or_script_is_stopped_before_it_allocates_many_times_the_quota() {
    let nodes = Nodes::start(1);
    let mut client = with_quota(&nodes, 2 << 20);
    for line in ["MULTI", "SETBIT a 40000000 1", "DEL a"] {
        client.ask(line);
    }
    let replies = [
        client.ask("EXEC"),
        client.eval("redis.call('SETBIT', 'a', 40000000, 1) redis.call('DEL', 'a')", "0"),
    ];
    assert!(replies.iter().all(|it| it.starts_with("-OOM")), "{replies:?}");
}

#[test]
fn an_element_is_limited_like_a_value() {
    let limits = Limits { max_value_bytes: 1000, ..Limits::default() };
    let nodes = Nodes::of_store(|| Kv::new(limits.clone()));
    let (mut client, long) = (nodes.client(0), "x".repeat(1001));
    assert!(client.ask(&format!("RPUSH list {long}")).starts_with("-ERR"));
    assert_eq!(client.ask(&format!("RPUSH {long} element")), ":1\r\n");
}

#[test]
fn a_native_client_gets_a_clear_error_for_a_collection() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    client.ask("RPUSH list x");
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    for error in [clerk.get("list").unwrap_err(), clerk.append("list", "y").unwrap_err()] {
        assert!(error.to_string().contains("wrong type"), "{error}");
    }
    assert_eq!(client.ask("LLEN list"), ":1\r\n");
    clerk.put("list", "replaced").unwrap();
    assert_eq!(client.ask("TYPE list"), "+string\r\n");
}
