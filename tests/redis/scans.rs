//! `SCAN` behind a load balancer, which gives each request to another node.

use std::collections::BTreeSet;

use crate::common::Nodes;
use crate::common::resp::{Client, strings};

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
