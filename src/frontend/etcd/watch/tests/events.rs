//! Which events a watch gets, and what they contain.

use super::*;
use crate::kv::Maintenance;

fn with_previous(mut request: pb::WatchCreateRequest) -> pb::WatchCreateRequest {
    request.prev_kv = true;
    request
}

#[test]
fn events_have_stamps_and_previous_values_and_a_deletion_only_its_key() {
    let mut node = Node::new();
    let (full, plain) = (node.watch(with_previous(key("k", 0))), node.watch(key("k", 0)));
    let (first, second) = (node.put("k", "1"), node.put("k", "2"));
    let third = node.transact(vec![delete("k")]);
    node.settle();
    let version = |value, version, modified: Revision| pb::KeyValue {
        key: bytes("k"),
        create_revision: first as i64,
        mod_revision: modified as i64,
        version,
        value: bytes(value),
        lease: 0,
    };
    let (one, two) = (version("1", 1, first), version("2", 2, second));
    let gone = pb::KeyValue { create_revision: 0, ..version("", 0, third) };
    let event = |kind: pb::EventType, now: &pb::KeyValue, prev_kv| pb::Event {
        r#type: kind as i32,
        kv: Some(now.clone()),
        prev_kv,
    };
    let mut expected = [
        event(pb::EventType::Put, &one, None),
        event(pb::EventType::Put, &two, Some(one.clone())),
        event(pb::EventType::Delete, &gone, Some(two.clone())),
    ];
    let response = full.only();
    assert_eq!(response.events, expected);
    assert_eq!(revision_of(&response), third);
    expected.iter_mut().for_each(|event| event.prev_kv = None);
    assert_eq!(plain.only().events, expected);
}

#[test]
fn changes_of_one_key_in_one_revision_are_one_event() {
    let mut node = Node::new();
    node.put("a", "old");
    let peer = node.watch(with_previous(range("a", "z", 0)));
    node.transact(vec![put("a", "1"), put("brief", "1"), put("a", "2"), delete("brief")]);
    node.settle();
    let events = peer.only().events;
    assert_eq!(events.len(), 1);
    assert_eq!(events[0].kv.as_ref().unwrap().value, "2");
    assert_eq!(events[0].prev_kv.as_ref().unwrap().value, "old");
}

#[test]
fn every_range_gets_exactly_its_keys_whether_it_is_current_or_behind() {
    let names = ["\0", "a", "a\0", "aa", "ab", "abc", "ac", "b", "ba"];
    let pairs = names.iter().flat_map(|key| {
        let ends = names.iter().filter(move |end| *end > key);
        ends.chain(&["", "\0"]).map(move |end| (*key, *end))
    });
    let pairs: Vec<_> = pairs.collect();
    let mut node = Node::new();
    let current = Vec::from_iter(pairs.iter().map(|it| node.watch(range(it.0, it.1, 0))));
    let revisions = names.map(|name| node.put(name, "v"));
    node.settle();
    for ((key, end), current) in pairs.into_iter().zip(current) {
        let keys = Keys { key: bytes(key), end: bytes(end) };
        let changes = names.iter().zip(revisions);
        let changes = changes.filter(|(name, _)| keys.contains(name.as_bytes()));
        let expected = Vec::from_iter(changes.map(|(_, revision)| revision));
        assert_eq!(current.revisions(), expected, "{keys:?}");
        let behind = node.watch(range(key, end, revisions[0]));
        assert_eq!(behind.revisions(), expected, "{keys:?}");
    }
}

#[test]
fn filters_drop_puts_or_deletions() {
    let mut node = Node::new();
    let [no_puts, no_deletes] = [pb::FilterType::NoPut, pb::FilterType::NoDelete].map(|filter| {
        let mut request = key("k", 0);
        request.filters.push(filter as i32);
        node.watch(request)
    });
    let written = node.put("k", "v");
    node.settle();
    assert_eq!(no_puts.read(), []);
    let deleted = node.transact(vec![delete("k")]);
    node.settle();
    assert_eq!(no_puts.revisions(), [deleted]);
    assert_eq!(no_deletes.revisions(), [written]);
}

#[test]
fn a_future_watch_gets_no_earlier_events() {
    let mut node = Node::new();
    let start = node.revision() + 3;
    let (all, future) = (node.watch(key("k", 0)), node.watch(key("k", start)));
    let revisions = [(); 4].map(|()| node.put("k", "v"));
    node.settle();
    assert_eq!(all.revisions(), revisions);
    assert_eq!(future.revisions(), [start, start + 1]);
}

#[test]
fn a_revision_is_split_only_into_fragments() {
    let mut node = Node::new();
    let mut request = range("a", "z", 0);
    let whole = node.watch(request.clone());
    request.fragment = true;
    let pieces = node.watch(request);
    let small = node.put("a", "v");
    let large = node.transact(Vec::from(["b", "c", "d"].map(|it| put(it, vec![0; 600_000]))));
    node.settle();
    let shape = |peer: &Peer| {
        let shape = |it: &pb::WatchResponse| (it.events.len(), it.fragment, revision_of(it));
        Vec::from_iter(peer.read().iter().map(shape))
    };
    assert_eq!(shape(&whole), [(1, false, small), (3, false, large)]);
    let unfinished = (1, true, large - 1);
    let expected = [(1, false, small), unfinished, unfinished, (1, false, large)];
    assert_eq!(shape(&pieces), expected);
}

#[test]
fn a_watch_at_the_compaction_revision_gets_its_deletion_and_an_earlier_one_is_canceled() {
    let mut node = Node::new();
    let running = node.watch(key("k", 0));
    let written = node.put("k", "v");
    let deleted = node.transact(vec![delete("k")]);
    node.compact(deleted);
    assert_eq!(node.watch(key("k", deleted)).revisions(), [deleted]);
    let canceled = node.watch(key("k", written)).only();
    assert!(canceled.canceled && !canceled.created && canceled.events.is_empty());
    assert_eq!(canceled.compact_revision, deleted as i64);
    assert_eq!(running.revisions(), [written, deleted]);
}

#[test]
fn an_erasing_compaction_spares_only_the_watches_that_have_kept_up() {
    let newest =
        || Node::with(Limits::default().history_bytes, Kv::new(Limits::default()).newest_level());
    for writes in 1..=4 {
        for later_writes in 0..=2 {
            let mut node = newest();
            let (current, behind) = (node.watch(key("k", 0)), node.watch(key("k", 0)));
            behind.stall(true);
            let mut revisions = vec![node.put("k", "secret")];
            node.settle();

            // The node applies all of these before the watches get a turn.
            revisions.extend((0..writes).map(|_| node.put("k", "v")));
            node.compact(revisions[writes]);
            revisions.extend((0..later_writes).map(|_| node.put("k", "later")));
            let late = node.watch(key("k", revisions[0])).only();
            assert!(late.canceled && late.events.is_empty(), "a new watch reads erased values");
            assert_eq!(current.revisions(), revisions, "a watch that has kept up is ended");

            behind.stall(false);
            node.pass_seconds(1);
            assert!(behind.only().canceled, "a slow watch reads erased values");
        }
    }
}

#[test]
fn the_values_from_before_a_compaction_are_freed_after_a_second() {
    let mut node = Node::with(1 << 20, Kv::new(Limits::default()).newest_level());
    node.put("k", "secret");
    let revision = node.put("k", "v");
    node.compact(revision);
    let kept = Arc::downgrade(&node.kv.events().before_compaction.unwrap());

    let (due_ms, command) = node.kv.due().unwrap();
    assert_eq!(due_ms, 1000);
    node.kv.apply(At { index: node.index + 1, time_ms: due_ms - 1 }, &command);
    assert!(kept.upgrade().is_some());
    node.kv.apply(At { index: node.index + 2, time_ms: due_ms }, &command);
    assert!(kept.upgrade().is_none(), "erased values stay in memory");
}

#[test]
fn the_byte_limit_cancels_only_watches_that_lose_a_change() {
    let mut node = Node::with(1 << 20, 6);
    let [quiet, hit, stalled] = ["quiet", "k", "other"].map(|it| node.watch(key(it, 0)));
    stalled.stall(true);
    node.put("other", "v");
    node.settle();
    let lost = node.put("k", "v");
    for _ in 0..4 {
        node.put("large", vec![0; 400_000]);
    }
    node.settle();
    stalled.stall(false);
    let later = node.put("quiet", "v");
    node.settle();
    assert_eq!(quiet.revisions(), [later]);
    for canceled in [hit.only(), stalled.only()] {
        assert!(canceled.canceled && canceled.compact_revision > lost as i64);
        assert!(revision_of(&canceled) < lost);
    }
}

#[test]
fn a_restore_compacts_every_older_position() {
    let mut node = Node::new();
    let peer = node.watch(key("k", 0));
    let unix_ms = 1_800_000_000_000;
    let reply = node.apply(&Maintenance::Fork { unix_ms }.to_bytes());
    assert_eq!(reply, Reply::Done);
    let fork = node.revision();
    node.settle();
    assert_eq!(peer.only().compact_revision, fork as i64);
    node.open_session();
    let written = node.put("k", "v");
    assert_eq!(node.watch(key("k", fork)).revisions(), [written]);
}
