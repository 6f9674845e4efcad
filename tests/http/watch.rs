//! Streams of changes.

use std::net::SocketAddr;

use raftkv::client::Clerk;
use raftkv::testkit::free_addresses;
use serde_json::{Value, json};

use crate::common;
use crate::common::Nodes;
use crate::common::http::{Client, ask, get, login};

/// Opens a stream. Returns it with the revision at which it starts.
fn watch(at: SocketAddr, path: &str, headers: &[&str]) -> (Client, u64) {
    let mut client = Client::connect(at);
    client.ask(at, &format!("GET {path}"), headers, "");
    let head = client.answer(false);
    assert_eq!((head.status, head.header("content-length")), (200, None));
    let for_proxies = ["x-accel-buffering", "content-encoding"].map(|name| head.header(name));
    assert_eq!(for_proxies, [Some("no"), Some("identity")]);
    let first = client.json()["next"].as_u64().unwrap();
    (client, first)
}

/// The next line that is not about progress.
fn event(client: &mut Client) -> Value {
    let mut lines = std::iter::repeat_with(|| client.json());
    lines.find(|line| line.get("next").is_none()).unwrap()
}

#[test]
fn a_watch_streams_changes_and_resumes_at_another_node() {
    let nodes = Nodes::start(3);
    let clerk = Clerk::connect([nodes.address(0).to_string()]).unwrap();
    clerk.put("a/before", "v").unwrap();
    let (mut all, from) = watch(nodes.address(1), "/watch?prefix=a/", &[]);
    let (mut one, _) = watch(nodes.address(2), "/watch/a%2F2", &[]);
    clerk.put("b", "v").unwrap();
    let both = clerk.txn().put("a/1", b"\xff").put("a/2", "v");
    let revision = both.commit().unwrap().revision;
    ask(nodes.address(0), "PUT /keys/a/3?ttl=50ms", &[], "v");
    let expected = json!({
        "revision": revision, "change": "put", "key": "a/1", "value": {"base64": "/w=="},
        "version": 1,
    });
    let seen = [(); 4].map(|()| event(&mut all));
    assert_eq!(seen[0], expected);
    assert_eq!(seen[1], event(&mut one));
    assert_eq!([&seen[3]["key"], &seen[3]["change"]], ["a/3", "expire"]);

    let path = format!("/watch?prefix=a/&from={from}");
    let (mut again, _) = watch(nodes.address(0), &path, &[]);
    assert_eq!([(); 4].map(|()| event(&mut again)), seen);
    for from in ["x", "99999"] {
        assert_eq!(get(nodes.address(0), &format!("/watch?from={from}")).status, 400);
    }
}

#[test]
fn watches_leave_room_for_probes_on_the_admin_port() {
    let admin = free_addresses(1).unwrap()[0];
    let _nodes = Nodes::start_with(1, |config| config.admin_listen = Some(admin.to_string()));
    let _streams = [(); 32].map(|()| watch(admin, "/watch", &[]));
    assert_eq!(get(admin, "/watch").status, 503);
    assert_eq!(get(admin, "/livez").status, 200);
}

#[test]
fn a_watch_ends_with_the_reason() {
    let mut nodes = Nodes::start(3);
    let at = nodes.address(0);
    let (mut stream, from) = watch(at, "/watch/quiet", &[]);
    let clerk = Clerk::connect([at.to_string()]).unwrap();
    clerk.set_history_size(Some(16 << 20)).unwrap();
    for round in 0..24 {
        clerk.put("large", vec![round; 1 << 20]).unwrap();
    }
    let (mut late, _) = watch(at, &format!("/watch?from={from}"), &[]);
    assert_eq!(event(&mut late)["error"], "compacted");
    assert!(late.has_ended());

    nodes.nodes.drain(1..).for_each(|node| node.shutdown());
    assert_eq!(event(&mut stream)["error"], "unavailable");
    assert!(stream.has_ended());
    assert_eq!(get(at, "/watch/quiet").status, 503, "a watch starts without a revision");
}

#[test]
fn a_watch_needs_the_right_to_read() {
    let nodes = Nodes::start(1);
    let at = nodes.address(0);
    let _admin = common::add_users(at);
    assert_eq!(get(at, "/watch").status, 401);
    assert_eq!(ask(at, "GET /watch", &[&login("ann")], "").status, 403);
    let (mut stream, _) = watch(at, "/watch?prefix=a/", &[&login("ann")]);
    ask(at, "PUT /keys/a/k", &[&login("ann")], "v");
    assert_eq!(event(&mut stream)["key"], "a/k");
}

#[test]
fn streams_from_different_revisions_share_a_poll_and_get_only_their_own_changes() {
    let nodes = Nodes::start(1);
    let (at, large) = (nodes.address(0), "x".repeat(100_000));
    let clerk = Clerk::connect([at.to_string()]).unwrap();
    let open = |_| {
        clerk.put("other", "v").unwrap();
        watch(at, "/watch/big", &[])
    };
    let mut streams: Vec<_> = (0..20).map(open).collect();
    let polls = nodes.nodes[0].status().gauges.into_iter();
    let polls = polls.filter_map(|(name, count)| (name == "watches").then_some(count));
    assert!(polls.sum::<u64>() < 10, "each stream has its own poll");
    clerk.put("big", large.clone()).unwrap();
    let (mut later, _) = watch(at, "/watch/big", &[]);
    streams.push(watch(at, &format!("/watch/big?from={}", streams[0].1), &[]));
    clerk.put("big", "small").unwrap();
    for (stream, _) in &mut streams {
        assert_eq!(event(stream)["value"], large);
        assert_eq!(event(stream)["value"], "small");
    }
    assert_eq!(event(&mut later)["value"], "small");
}
