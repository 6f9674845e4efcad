//! The TTLs of hash fields. The expected replies are those of Redis 7.4.

use raftkv::machine::StateMachine;

use super::alone::Alone;
use super::socketless::OldStore;
use crate::common::Nodes;

/// Adds `count` numbered fields to a hash, which expire after `ttl_ms`.
fn fill(node: &mut Alone, key: &str, count: usize, ttl_ms: u64) {
    let names: String = (0..count).map(|number| format!(" {number}")).collect();
    let pairs: String = (0..count).map(|number| format!(" {number} v")).collect();
    node.ask(&format!("HSET {key}{pairs}"));
    node.ask(&format!("HPEXPIRE {key} {ttl_ms} FIELDS {count}{names}"));
}

#[test]
fn field_ttls_are_set_read_and_removed() {
    let mut node = Alone::new();
    node.ask("HSET h a 1 b 2 c 3 d 4; SET string x");
    #[rustfmt::skip]
    let steps = [
        ("HEXPIRE h 100 FIELDS 2 a none", "1 -2"),
        ("HEXPIRE missing 100 FIELDS 1 a; HTTL missing FIELDS 1 a", "-2 -2"),
        ("HEXPIRE h 200 NX FIELDS 2 a b; HEXPIRE h 300 XX FIELDS 2 b c", "0 1 1 0"),
        ("HEXPIRE h 200 GT FIELDS 3 a b c; HPEXPIRE h 250001 LT FIELDS 3 a b c", "1 0 0 0 1 1"),
        ("HTTL h FIELDS 3 a b d; HPTTL h FIELDS 1 b", "200 251 -1 250001"),
        ("HINCRBY h a 1; HINCRBYFLOAT h a 1; HSETNX h a 9; HTTL h FIELDS 1 a", "2 3 0 200"),
        ("HSET h a 1; HTTL h FIELDS 1 a; OBJECT ENCODING h", "0 -1 listpackex"),
        ("HPERSIST h FIELDS 3 a b none; HDEL h c; HSET h c 3; HTTL h FIELDS 1 c", "-1 1 -2 1 1 -1"),
        ("HEXPIREAT h 9000000000 FIELDS 1 a; HEXPIRETIME h FIELDS 2 a b", "1 9000000000 -1"),
        ("HSCAN h 0 NOVALUES MATCH [ab]; HSCAN h 0 MATCH novalues", "0 a b 0"),
        ("HPEXPIREAT h 1 NX FIELDS 2 a b; HPEXPIRETIME h FIELDS 1 b", "0 2 -2"),
        ("HEXPIRE h 0 FIELDS 4 a a c d; EXISTS h", "2 -2 2 2 0"),
    ];
    for (commands, expected) in steps {
        assert_eq!(node.ask(commands), expected, "{commands}");
    }
    for (command, error) in [
        ("HEXPIRE string x FIELDS 1 a", "WRONGTYPE"),
        ("HEXPIRE h -1 FIELDS 1 a", "must be >= 0"),
        ("HPEXPIREAT h 70368744177664 FIELDS 1 a", "in 'hpexpireat'"),
        ("HEXPIRE h 1 NX XX FIELDS 1 a", "FIELDS is missing"),
        ("HEXPIRE h 1 FIELDS 0 a", "greater than 0"),
        ("HTTL h FIELDS x a", "positive integer"),
        ("HPERSIST h FIELDS 1 a b", "must match"),
        ("HPERSIST h FIELDS 1", "wrong number of arguments"),
    ] {
        let reply = node.ask(command);
        assert!(reply.contains(error), "{command}: {reply}");
    }
}

#[test]
fn hash_fields_expire_in_bounded_steps_after_their_hash_is_moved() {
    let mut node = Alone::new();
    fill(&mut node, "h", 3000, 100);
    node.ask("HSET h stays 1; HSET small f 1; HPEXPIRE small 100 FIELDS 1 f");
    node.ask("COPY h copy DB 3; RENAME h renamed; COPY small replaced; SET replaced x");
    node.ask("MOVE small 4; SWAPDB 4 5");
    let saved = node.save();
    let lengths = "HLEN renamed; SELECT 3; HLEN copy; SELECT 5; DBSIZE; SELECT 0";
    node.0.pass(100);
    assert_eq!(node.ask(lengths), "3001 OK 3001 OK 1 OK");
    node.0.pass(1);
    assert_eq!(node.0.log().len() - saved.0, 13, "512 fields a step in all");
    assert_eq!(node.ask(lengths), "1 OK 1 OK 0 OK");
    assert_eq!(node.ask("GET replaced"), "x");
    node.check_replica(&saved);
    node.ask("FLUSHALL");
    assert_eq!(node.gauge("used_bytes"), 0);
}

#[test]
fn logged_commands_see_no_expired_field_while_many_others_wait_for_their_removal() {
    let commands = [
        "HGET # gone",
        "HMGET # gone a",
        "HEXISTS # gone; HSTRLEN # gone; HLEN #",
        "HGETALL #; HKEYS #; HVALS #",
        "HSCAN # 0 COUNT 999 MATCH [ag]*",
        "HRANDFIELD # 999",
        "HTTL # FIELDS 2 gone a",
        "HSET # gone 1; HTTL # FIELDS 1 gone",
        "HSETNX # gone 1",
        "HINCRBY # gone 1; HTTL # FIELDS 1 gone",
        "HINCRBYFLOAT # gone 1",
        "HDEL # gone a; EXISTS #; TYPE #; KEYS #",
        "EXPIRE # 100; HDEL # a; HSET # new 1; TTL #; HLEN #",
        "HEXPIRE # 100 FIELDS 1 gone",
        "HPERSIST # FIELDS 1 gone",
        "SORT list BY nosort GET #*->gone GET #*->a",
        "COPY # #copy; RENAME # #new; HLEN #copy; HLEN #new",
        "EVAL return\tredis.call('hgetall',KEYS[1]) 1 #",
    ];
    let replies = |has_backlog: bool| {
        let (mut node, mut transaction) = (Alone::new(), String::from("MULTI"));
        fill(&mut node, "backlog", 3000, 50);
        node.ask("HSET backlog stays 1; RPUSH list ''");
        for size in [2, 130] {
            for (number, line) in commands.iter().enumerate() {
                let key = format!("h{size}.{number}");
                node.ask(&format!("HSET {key} gone 41 a 7"));
                node.ask(&format!("HPEXPIRE {key} 100 FIELDS 1 gone"));
                fill(&mut node, &key, size, 100);
                transaction += &format!("; {}", line.replace('#', &key));
            }
        }
        if has_backlog {
            node.0.advance(200);
        } else {
            node.0.pass(200);
        }
        node.ask(&(transaction + "; EXEC"))
    };
    let expected = replies(false);
    assert!(!expected.contains("ERR") && !expected.contains("41"));
    assert_eq!(replies(true), expected);
}

#[test]
fn a_read_that_meets_an_expired_field_goes_through_the_log() {
    for (command, expected, entries) in [
        ("HGET h a", "7", 0),
        ("EXISTS h", "1", 0),
        ("HGET h gone", "nil", 1),
        ("HTTL h FIELDS 1 gone", "-2", 1),
        ("HLEN h", "1", 1),
        ("EXISTS all", "0", 1),
        ("SORT_RO list BY nosort GET *->gone", "nil", 1),
    ] {
        let mut node = Alone::new();
        node.ask("HSET h gone 1 a 7; HSET all gone 1; RPUSH list h");
        node.ask("HPEXPIRE h 100 FIELDS 1 gone; HPEXPIRE all 100 FIELDS 1 gone");
        node.0.advance(101);
        let before = node.0.log().len();
        assert_eq!(node.ask(command), expected, "{command}");
        assert_eq!(node.0.log().len() - before, entries, "{command}");
    }
}

#[test]
fn watch_notices_a_field_that_has_expired_but_is_not_removed() {
    let mut node = Alone::new();
    fill(&mut node, "backlog", 3000, 50);
    node.ask("HSET backlog stays 1; HSET h gone 1 a 7; HPEXPIRE h 100 FIELDS 1 gone");
    node.ask("WATCH h");
    node.0.advance(200);
    assert_eq!(node.ask("MULTI; SET guarded 1; EXEC"), "OK QUEUED nil");
}

#[test]
fn field_ttls_count_in_the_digest_and_the_quota() {
    let after = |commands: &str| {
        let mut node = Alone::new();
        node.ask(&format!("HSET h a 1 b 2; {commands}"));
        (node.0.store().digest(), node.gauge("used_bytes"))
    };
    let (digest, used) = after("HEXPIRE h 5 FIELDS 1 a");
    assert_eq!(after("HEXPIRE h 5 FIELDS 1 a").0, digest);
    assert_ne!(after("HEXPIRE h 6 FIELDS 1 a").0, digest);
    assert_ne!(after("HEXPIRE h 5 FIELDS 1 b").0, digest);
    let plain = after("PING").1;
    assert!(used > plain);
    let persisted = after("HEXPIRE h 5 FIELDS 1 a; HPERSIST h FIELDS 1 a");
    assert_eq!(persisted.1, plain);
}

#[test]
fn cluster_version_5_has_no_field_ttls() {
    let mut node = OldStore::at_cluster_version(5);
    node.run(&["HSET h a 1"]);
    assert!(node.ask("HEXPIRE h 5 FIELDS 1 a").starts_with("-ERR"));
    assert_eq!(node.ask("HSCAN h 0 NOVALUES"), "-ERR syntax error");
}

#[test]
fn subscribers_are_notified_of_field_ttls() {
    let nodes = Nodes::start(1);
    let (mut client, mut subscriber) = (nodes.client(0), nodes.client(0));
    subscriber.ask("SUBSCRIBE __keyspace@0__:h");
    for command in [
        "HSET h a 1 b 2",
        "HEXPIRE h 100 FIELDS 1 a",
        "HPERSIST h FIELDS 1 a",
        "HEXPIRE h 0 FIELDS 1 a",
        "HPEXPIRE h 1 FIELDS 1 b",
    ] {
        client.ask(command);
    }
    for event in "hset hexpire hpersist hdel hexpire hexpired del".split(' ') {
        let message = subscriber.answer();
        assert!(message.ends_with(&format!("\n{event}\r\n")), "{message}");
    }
}
