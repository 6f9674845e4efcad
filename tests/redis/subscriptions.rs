//! Clients that are told what happens to keys.

use std::io::ErrorKind;

use super::differences::comparable;
use super::oracle::Redis;
use crate::common::Nodes;
use crate::common::resp::{Client, encoded, words};

/// Commands that change keys, or do not. In Redis, too, each change here is one event.
const CHANGES: &[&str] = &[
    "SET a 1",
    "SET a 1 NX",
    "MSET a 2 b 2",
    "GETSET a 3",
    "SETNX c 1",
    "SETNX c 2",
    "DEL a missing",
    "UNLINK missing",
    "GETDEL b",
    "DEL c",
];

/// Subscribes to some channels, and returns what is told of the changes, byte for byte.
fn heard(listener: &mut Client, writer: &mut Client, version: u8) -> Vec<String> {
    listener.ask(&format!("HELLO {version}"));
    let all = "__key*__:*";
    for (command, answers) in [
        ("CONFIG SET notify-keyspace-events KEA".to_string(), 1),
        ("SUBSCRIBE __keyspace@0__:a __keyevent@0__:del".into(), 2),
        (format!("PSUBSCRIBE {all} no*"), 2),
    ] {
        listener.write(&encoded(&words(&command)));
        (0..answers).for_each(|_| drop(listener.answer()));
    }
    let mut heard = Vec::new();
    // Redis tells also that a key has got a time to live; here that is no change of the key.
    let mut until = |end: &str| {
        while !heard.last().is_some_and(|last: &String| last.ends_with(end)) {
            let message = listener.answer();
            if !message.contains("expire\r\n") {
                heard.push(message);
            }
        }
    };
    for change in CHANGES {
        writer.ask(change);
    }
    writer.ask("SET a 1 PX 1");
    until("__keyevent@0__:expired\r\n$1\r\na\r\n");
    writer.ask("SET end 1");
    until("__keyevent@0__:set\r\n$3\r\nend\r\n");
    heard
}

#[test]
#[ignore = "needs redis-server"]
fn every_node_sends_the_same_keyspace_notifications_as_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(3));
    for version in [2, 3] {
        let their = || Client::connect(redis.address);
        let expected = heard(&mut their(), &mut their(), version);
        assert!(expected.len() > 20, "{expected:?}");
        for place in 0..3 {
            let mut writer = nodes.client((place + 1) % 3);
            let found = heard(&mut nodes.client(place), &mut writer, version);
            assert_eq!(found, expected, "node {place}, RESP{version}");
        }
    }
}

#[test]
#[ignore = "needs redis-server"]
fn subscribed_clients_may_run_the_same_commands_as_in_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(1));
    let commands = [
        "UNSUBSCRIBE",
        "PUNSUBSCRIBE x",
        "SUBSCRIBE a",
        "SUBSCRIBE a",
        "GET x",
        "MULTI",
        "DISCARD",
        "NOSUCH",
        "GET",
        "PING",
        "PING hello",
        "PSUBSCRIBE b*",
        "SUBSCRIBE",
        "UNSUBSCRIBE other",
        "UNSUBSCRIBE",
        "SET x 1",
        "PUNSUBSCRIBE",
        "SET x 1",
        "SUBSCRIBE c",
        "RESET",
        "GET x",
        "PING",
        "CONFIG SET notify-keyspace-events Q",
        "CONFIG SET notify-keyspace-events Ex",
    ];
    for version in [2, 3] {
        let (mut theirs, mut ours) = (Client::connect(redis.address), nodes.client(0));
        for client in [&mut theirs, &mut ours] {
            client.ask(&format!("HELLO {version}"));
        }
        for command in commands {
            let expected = comparable(&theirs.ask(command));
            let found = comparable(&ours.ask(command));
            assert_eq!(found, expected, "{command} in RESP{version}");
        }
    }
}

#[test]
fn a_subscriber_is_notified_of_each_change_once_whichever_node_leads() {
    let nodes = Nodes::start(3);
    let leader = nodes.leader();
    let mut listener = nodes.client((leader + 1) % 3);
    let mut writer = nodes.client((leader + 2) % 3);
    listener.ask("SUBSCRIBE __keyevent@0__:set");
    for number in 0..200 {
        if number == 100 {
            nodes.nodes[leader].shutdown();
        }
        assert_eq!(writer.ask(&format!("SET {number} x")), "+OK\r\n");
    }
    for number in 0..200 {
        let message = listener.answer();
        let key = format!("\r\n{number}\r\n");
        assert!(message.ends_with(&key), "not {number}: {message}");
    }
}

#[test]
#[ignore = "needs redis-server"]
fn client_tracking_invalidations_match_redis() {
    let (redis, nodes) = (Redis::start(), Nodes::start(3));
    let commands = [
        ("CLIENT TRACKING ON", "GET a", "SET a 1"),
        ("CLIENT TRACKING OFF", "PING", "SET a 2"),
        ("CLIENT TRACKING ON BCAST PREFIX b PREFIX c", "PING", "SET b 3"),
        ("GET a", "GET b", "DEL b"),
    ];
    for place in 0..3 {
        let (mut theirs, mut ours) = (Client::connect(redis.address), nodes.client(place));
        let (mut their_writer, mut our_writer) =
            (Client::connect(redis.address), nodes.client((place + 1) % 3));
        for (client, writer) in [(&mut theirs, &mut their_writer), (&mut ours, &mut our_writer)] {
            client.ask("HELLO 3");
            writer.ask("FLUSHALL");
        }
        for (first, second, write) in commands {
            for command in [first, second] {
                assert_eq!(ours.ask(command), theirs.ask(command), "{command}");
            }
            assert_eq!(our_writer.ask(write), their_writer.ask(write));
            if write != "SET a 2" {
                assert_eq!(ours.answer(), theirs.answer(), "after {write}");
            }
        }
        assert_eq!(ours.ask("GET a"), theirs.ask("GET a"), "nothing else came");
    }
}

#[test]
fn only_the_subscriber_that_does_not_read_is_disconnected() {
    let nodes = Nodes::start(1);
    let (mut deaf, mut listener, mut writer) = (nodes.client(0), nodes.client(0), nodes.client(0));
    for stars in 1..20 {
        deaf.ask(&format!("PSUBSCRIBE __key{}", "*".repeat(stars)));
    }
    listener.ask("SUBSCRIBE __keyevent@0__:set");
    // The deaf one would get 2 MB for each of them.
    let key = "k".repeat(50_000);
    for _ in 0..40 {
        assert_eq!(writer.ask(&format!("SET {key} 1")), "+OK\r\n");
        assert!(listener.answer().contains(&key));
    }
    let end = loop {
        if let Err(error) = deaf.try_answer() {
            break error.kind();
        }
    };
    let is_cut = [ErrorKind::UnexpectedEof, ErrorKind::ConnectionReset].contains(&end);
    assert!(is_cut, "{end}");
    assert_eq!(writer.ask("PING"), "+PONG\r\n");
}

#[test]
fn a_second_tracking_on_keeps_what_was_tracked() {
    let nodes = Nodes::start(1);
    for (first, second, other_mode) in
        [("", "", " BCAST"), (" BCAST PREFIX a", " BCAST PREFIX b", "")]
    {
        let (mut cache, mut writer) = (nodes.client(0), nodes.client(0));
        cache.ask("HELLO 3");
        for (options, key) in [(first, "a"), (second, "b")] {
            assert_eq!(cache.ask(&format!("CLIENT TRACKING ON{options}")), "+OK\r\n");
            cache.ask(&format!("GET {key}"));
        }
        writer.ask("MSET a 1 b 1");
        for key in ["a", "b"] {
            let told = cache.answer();
            assert!(told.ends_with(&format!("\n{key}\r\n")), "missed invalidation of {key}");
        }
        let switched = cache.ask(&format!("CLIENT TRACKING ON{other_mode}"));
        assert!(switched.starts_with("-ERR You can't switch"), "{switched}");
    }
}

fn tracking_client(nodes: &Nodes) -> Client {
    let mut client = nodes.client(0);
    client.ask("HELLO 3");
    client.ask("CLIENT TRACKING ON");
    client
}

#[test]
#[cfg(feature = "lua")]
fn the_keys_of_a_script_are_tracked_and_a_blocked_client_gets_invalidations() {
    let nodes = Nodes::start(1);
    let (mut client, mut writer) = (tracking_client(&nodes), nodes.client(0));
    client.eval("return redis.call('GET', KEYS[1])", "1 cached");
    client.send("BLPOP queue 0");
    writer.wait_for("INFO clients", "blocked_clients:1\r");
    writer.ask("SET cached 1");
    let push = client.answer();
    assert!(push.contains("invalidate") && push.contains("cached"), "{push}");
}

#[test]
fn a_client_that_returns_to_resp2_gets_no_invalidation() {
    let nodes = Nodes::start(1);
    let (mut client, mut other) = (tracking_client(&nodes), tracking_client(&nodes));
    client.ask("GET key");
    other.ask("GET key");
    client.ask("HELLO 2");
    nodes.client(0).ask("SET key 1");
    // Clients are notified in the order of their ids.
    assert!(other.answer().contains("invalidate"));
    assert_eq!(client.ask("PING"), "+PONG\r\n");
}

#[test]
fn tracking_that_a_transaction_refuses_stays_off() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    for line in ["HELLO 3", "MULTI", "CLIENT TRACKING ON"] {
        client.ask(line);
    }
    assert!(client.ask("EXEC").contains("not allowed"));
    assert!(client.ask("CLIENT TRACKINGINFO").contains("off"));
}

#[test]
fn a_message_that_publish_has_counted_precedes_the_confirmation_of_unsubscribe() {
    let nodes = Nodes::steady(3);
    let leader = nodes.leader();
    let (mut publisher, mut listener) = (nodes.client(leader), nodes.client((leader + 1) % 3));
    for round in 0..30 {
        listener.ask("SUBSCRIBE news");
        publisher.write(&encoded(&words("PUBLISH news text")).repeat(5));
        if round % 2 == 0 {
            assert_eq!(publisher.answer(), ":1\r\n");
        }
        listener.send("UNSUBSCRIBE news");

        let rest = (usize::from(round % 2 == 0)..5).filter(|_| publisher.answer() == ":1\r\n");
        let counted = rest.count() + usize::from(round % 2 == 0);
        let messages = std::iter::repeat_with(|| listener.answer());
        let heard = messages.take_while(|it| !it.contains("unsubscribe")).count();
        assert!(heard >= counted, "{counted} messages were counted, and {heard} delivered");
        assert_eq!(listener.ask("PING"), "+PONG\r\n", "a message follows the confirmation");
    }
}

#[test]
fn the_limit_on_a_clients_channels_counts_the_bytes_of_their_names() {
    let nodes = Nodes::start(1);
    let mut listener = nodes.client(0);
    for thousand in 0..10 {
        let names: String = (0..1000).map(|it| format!(" room:{thousand}:{it}")).collect();
        listener.send(&format!("SUBSCRIBE{names}"));
        assert!((0..1000).all(|_| listener.answer().contains("subscribe\r")));
    }
    let long = Vec::from_iter((0..20).map(|it| it.to_string() + &"x".repeat(50_000)));
    assert!(listener.ask(&format!("SUBSCRIBE {}", long.join(" "))).starts_with('-'));
}
