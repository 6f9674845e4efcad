//! Clients that read slowly or not at all, and many watches.

use std::collections::BTreeMap;

use super::*;

#[test]
fn a_slow_client_has_little_queued_delays_nobody_and_misses_nothing() {
    let mut node = Node::new();
    let (slow, fast) = (node.watch(key("k", 0)), node.watch(key("k", 0)));
    slow.is_slow.store(true, Ordering::SeqCst);
    let mut written = Vec::new();
    for _ in 0..60 {
        written.push(node.put("k", vec![0; 100_000]));
        node.settle();
    }
    assert_eq!(fast.revisions(), written);
    let mut got = Vec::new();
    for _ in 0..20 {
        assert!(slow.queued_bytes() < 5 << 19);
        got.extend(slow.revisions());
        node.settle();
    }
    assert_eq!(got, written);
    assert!(node.engine.lagging.is_empty());
}

#[test]
fn a_watch_pauses_while_its_connection_is_full() {
    let mut node = Node::new();
    let peer = node.watch(key("k", 0));
    peer.elsewhere.store(1 << 30, Ordering::SeqCst);
    let written = node.put("k", "v");
    node.settle();
    assert_eq!(peer.read(), []);
    peer.elsewhere.store(0, Ordering::SeqCst);
    node.settle();
    assert_eq!(peer.revisions(), [written]);
}

#[test]
fn a_revision_that_is_too_large_for_a_watch_counts_as_compacted() {
    let mut node = Node::new();
    for number in 0..17 {
        node.etcd(&store::Request::Op(store::Op::Put(store::Put {
            key: bytes(&format!("k{number}")),
            value: Some(vec![0; 8_000_000].into()),
            lease: Some(0),
            with_previous: false,
        })));
    }
    let with_previous = |start| pb::WatchCreateRequest { prev_kv: true, ..range("k", "l", start) };
    // The watch that fails comes first, so the other one must be served after a failure.
    let (current, plain) = (node.watch(with_previous(0)), node.watch(range("k", "l", 0)));
    let deleted = node.etcd(&store::Request::Op(store::Op::Delete {
        keys: Keys::prefix("k"),
        with_previous: false,
    }));
    node.settle();
    assert_eq!(plain.revisions(), [deleted; 17]);
    for peer in [current, node.watch(with_previous(deleted))] {
        let response = peer.only();
        assert!(response.canceled && revision_of(&response) < deleted);
        assert_eq!(response.compact_revision as u64, deleted + 1);
    }
}

#[test]
fn a_busy_watch_does_not_starve_another_on_its_stream() {
    let mut node = Node::new();
    let start = node.put("quiet", "v");
    let peer = node.watch(key("busy", 0));
    peer.is_slow.store(true, Ordering::SeqCst);
    for _ in 0..10 {
        node.put("busy", vec![0; 600_000]);
    }
    node.create(&peer, key("quiet", start));
    let mut got = Vec::new();
    for _ in 0..4 {
        got.extend(peer.revisions());
        node.settle();
    }
    assert!(got.contains(&start), "{got:?}");
}

#[test]
fn watches_from_many_revisions_each_get_every_event_once_with_safe_headers() {
    let mut node = Node::new();
    let mut written = Vec::from_iter((0..40).map(|_| node.put("k", vec![0; 50_000])));
    let peer = node.open();
    peer.is_slow.store(true, Ordering::SeqCst);
    for start in written.clone().into_iter().rev().step_by(4) {
        let mut request = key("k", start);
        request.watch_id = start as i64;
        node.queue(&peer, pb::WatchUnion::Create(request));
    }
    let mut next = BTreeMap::new();
    for round in 0..100 {
        if round < 20 {
            written.push(node.put("k", vec![0; 50_000]));
        }
        node.settle();
        for response in peer.read() {
            let next = next.entry(response.watch_id).or_insert(response.watch_id);
            for event in &response.events {
                assert_eq!(event.kv.as_ref().unwrap().mod_revision, *next);
                *next += 1;
            }
            assert!(revision_of(&response) < *next as u64);
        }
    }
    let end = node.revision() as i64 + 1;
    assert_eq!(Vec::from_iter(next.into_values()), [end; 10]);
}

#[test]
fn watchers_of_the_same_events_share_their_encoding() {
    let mut node = Node::new();
    let peers = [(); 3].map(|()| node.watch(range("a", "b", 0)));
    node.put("a1", "v");
    node.settle();
    let [first, others @ ..] = peers.map(|peer| peer.tail.lock().clone());
    assert!(first.windows(2).any(|it| it == b"a1"));
    assert!(others.iter().all(|it| it.as_ptr() == first.as_ptr()));
}

#[test]
fn requests_wait_while_the_client_does_not_read() {
    let mut node = Node::new();
    let peer = node.open();
    peer.stall(true);
    node.create(&peer, key("k", 0));
    node.ask_progress(&peer);
    assert_eq!(peer.read(), []);
    peer.stall(false);
    node.settle();
    assert_eq!(peer.read().len(), 2);
}

#[test]
fn nothing_is_kept_or_followed_without_watches() {
    let mut node = Node::new();
    let (dropped, closed) = (node.watch(key("k", 0)), node.watch(range("a", "z", 0)));
    node.engine.take(Input::Close(dropped.id), node.now);
    closed.finish(Status::OK);
    node.pass_seconds(1);
    node.put("k", "v");
    node.settle();
    let engine = &mut node.engine;
    assert!(engine.events.is_none() && engine.current.is_empty() && node.asked.is_empty());
    assert_eq!((engine.key_bytes, engine.turn(node.now)), (0, None));
}
