//! Hash fields at and just after their deadlines.

use super::client::*;
use crate::kv::Command;
use crate::machine::StateMachine;

/// The field `f` of the hashes `h` and `only` has the deadline 100 ms.
fn hashes() -> Client {
    let mut client = Client::new();
    client.redis("HSET h f 1 kept 1; HSET only f 1");
    let line = "HPEXPIRE h 100 FIELDS 1 f; HPEXPIRE only 100 FIELDS 1 f";
    assert_eq!(client.redis(line), "*1 :1 *1 :1");
    client
}

#[test]
fn a_field_lives_through_its_deadline_and_no_longer() {
    let mut client = hashes();
    // An expired field makes commands check the deadlines of the others.
    client.redis("HSET h early 1; HPEXPIRE h 50 FIELDS 1 early");
    client.restart();
    for (time_ms, queried, logged) in [(100, ":1", ":1"), (101, "overdue", ":0")] {
        client.replica.at.time_ms = time_ms;
        assert_eq!(client.query(job(0, "HEXISTS h kept")), ":1");
        for line in ["HEXISTS h f", "EXISTS only", "HLEN only"] {
            assert_eq!(client.query(job(0, line)), queried, "{line} at {time_ms} ms");
            assert_eq!(client.clone().redis(line), logged, "{line} at {time_ms} ms");
        }
    }
}

#[test]
fn the_leader_removes_expired_fields_and_frees_their_quota() {
    let (mut client, mut expected) = (hashes(), Client::new());
    client.restart();
    assert_eq!(client.replica.kv.due(), Some((101, Command::Expire.to_bytes())));
    client.replica.at.time_ms = 101;
    client.replica.apply(&Command::Expire);
    expected.redis("HSET h kept 1");
    assert_eq!(client.usage(), expected.usage());
}

#[test]
fn a_field_keeps_its_deadline_unless_it_is_replaced() {
    for (line, exists) in [
        ("HINCRBY h f 1", ":0"),
        ("HINCRBYFLOAT h f 1", ":0"),
        ("HSETNX h f 2", ":0"),
        ("PERSIST h", ":0"),
        ("COPY only h REPLACE", ":0"),
        ("RENAME only h", ":0"),
        ("HSET h f 1", ":1"),
        ("HMSET h f 2", ":1"),
        ("HDEL h f; HINCRBY h f 1", ":1"),
        ("DEL h; HSET h f 1", ":1"),
        ("HPERSIST h FIELDS 1 f", ":1"),
        ("HPEXPIRE h 101 FIELDS 1 f", ":1"),
    ] {
        let mut client = hashes();
        client.redis(line);
        client.replica.at.time_ms = 101;
        assert_eq!(client.redis("HEXISTS h f"), exists, "{line}");
    }
}

#[test]
fn conditions_on_a_deadline_are_strict_and_no_deadline_is_the_latest() {
    for (arguments, expected) in [
        ("100 GT", "*2 :0 :0"),
        ("101 GT", "*2 :1 :0"),
        ("100 LT", "*2 :0 :1"),
        ("99 LT", "*2 :1 :1"),
        ("1 NX", "*2 :0 :1"),
        ("1 XX", "*2 :1 :0"),
        ("0 XX", "*2 :2 :0"),
        ("70368744177663", "*2 :1 :1"),
        ("70368744177664", "-ERR invalid expire time"),
        ("-1", "-ERR invalid expire time"),
    ] {
        let reply = hashes().redis(&format!("HPEXPIRE h {arguments} FIELDS 2 f kept"));
        assert!(reply.starts_with(expected), "{arguments}: {reply}");
    }
}
