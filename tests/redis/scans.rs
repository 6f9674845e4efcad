//! `SCAN` and `KEYS` under writes, and behind a load balancer, which gives each request to another
//! node.

use std::collections::BTreeSet;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

use raftkv::kv::{Kv, Limits};
use raftkv::testkit::budget::with_max_work;

use crate::common::Nodes;
use crate::common::resp::{Client, encoded, strings, words};

/// The next cursor, and the keys.
fn page(client: &mut Client, cursor: &str) -> (String, Vec<String>) {
    let answer = client.ask(&format!("SCAN {cursor} MATCH key-* COUNT 11"));
    let mut strings = strings(&answer);
    (strings.remove(0), strings)
}

fn fill(client: &mut Client) -> BTreeSet<String> {
    let keys: BTreeSet<String> = (0..100).map(|number| format!("key-{number}")).collect();
    for key in &keys {
        assert_eq!(client.ask(&format!("SET {key} x")), "+OK\r\n");
    }
    keys
}

#[test]
fn a_scan_continues_at_any_node() {
    let nodes = Nodes::start(3);
    let mut clients = [0, 1, 2].map(|place| nodes.client(place));
    let keys = fill(&mut clients[0]);
    let (mut cursor, mut found) = ("0".to_string(), Vec::new());
    for turn in 0.. {
        assert!(turn < 10, "the scan does not come to its end");
        let (next, mut keys) = page(&mut clients[turn % 3], &cursor);
        found.append(&mut keys);
        cursor = next;
        if cursor == "0" {
            break;
        }
    }
    assert_eq!(found.len(), keys.len(), "no key comes twice");
    assert_eq!(BTreeSet::from_iter(found), keys);
}

#[test]
fn a_scan_whose_cursor_key_is_deleted_restarts_at_another_node() {
    let nodes = Nodes::start(2);
    let mut clients = [0, 1].map(|place| nodes.client(place));
    let keys: Vec<String> = fill(&mut clients[0]).into_iter().collect();
    let (cursor, _) = page(&mut clients[0], "0");
    assert_eq!(clients[0].ask(&format!("DEL {}", keys[11])), ":1\r\n");
    assert_eq!(page(&mut clients[0], &cursor).1, keys[12..23]);
    assert_eq!(page(&mut clients[1], &cursor).1, keys[..11]);
}

#[test]
fn randomkey_can_return_any_key_at_every_node() {
    let nodes = Nodes::start(2);
    let mut clients = [0, 1].map(|place| nodes.client(place));
    assert_eq!(clients[0].ask("RANDOMKEY"), "$-1\r\n");
    clients[0].ask("MSET a 1 b 1 c 1");
    for client in &mut clients {
        let drawn: BTreeSet<String> = (0..100).map(|_| client.ask("RANDOMKEY")).collect();
        let all = ["a", "b", "c"].map(|key| format!("$1\r\n{key}\r\n"));
        assert_eq!(drawn, all.into());
    }
}

#[test]
fn a_scan_ends_although_new_keys_keep_arriving_behind_it() {
    let nodes = Nodes::start(1);
    let mut client = nodes.client(0);
    let name = |number: usize| format!("key-{number:06}");
    let mut cursor = "0".to_string();
    for turn in 0.. {
        assert!(turn < 30, "the scan does not come to its end");
        let pairs = (turn * 20..turn * 20 + 40).map(|it| name(it) + " x");
        client.ask(&format!("MSET {}", Vec::from_iter(pairs).join(" ")));
        cursor = page(&mut client, &cursor).0;
        if cursor == "0" {
            break;
        }
    }
}

#[test]
fn keys_sees_a_key_that_is_being_renamed_exactly_once() {
    let nodes = Nodes::start(1);
    let (mut reader, mut writer) = (nodes.client(0), nodes.client(0));
    for thousand in 0..30 {
        let pairs: String = (0..1000).map(|it| format!(" m{thousand}-{it} x")).collect();
        writer.ask(&format!("MSET{pairs}"));
    }
    writer.ask("SET a-moving x");

    let is_done = AtomicBool::new(false);
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                writer.ask("RENAME a-moving z-moving");
                writer.ask("RENAME z-moving a-moving");
            }
        });
        let counts = Vec::from_iter((0..10).map(|_| strings(&reader.ask("KEYS *moving")).len()));
        is_done.store(true, Ordering::Relaxed);
        assert_eq!(counts, [1; 10]);
    });
}

#[test]
fn keys_searches_more_names_than_the_budget_of_a_request_allows() {
    let nodes = Nodes::steady_of_store(3, || with_max_work(Kv::new(Limits::default()), 5_000_000));
    let mut client = nodes.client(nodes.leader());
    // The names also exceed the limit on a reply.
    for number in 0..300 {
        let name = format!("{number}{}", "x".repeat(60_000));
        assert_eq!(client.call(&["SET", &name, "v"]), "+OK\r\n");
    }

    for place in 0..3 {
        let mut client = nodes.client(place);
        let pipeline = ["SET a:session v", "KEYS *:session", "DEL a:session", "KEYS *:session"];
        client.write(&pipeline.map(|line| encoded(&words(line))).concat());
        let replies = pipeline.map(|_| client.answer());
        assert_eq!(replies, ["+OK\r\n", "*1\r\n$9\r\na:session\r\n", ":1\r\n", "*0\r\n"]);
    }
    assert_eq!(strings(&client.ask("KEYS *")).len(), 300);

    // A transaction could repeat the search a million times.
    for line in ["MULTI", "KEYS *:session", "KEYS *:session"] {
        client.ask(line);
    }
    assert!(client.ask("EXEC").contains("exceeds the budget"));
}
