//! Creating and canceling watches, permissions, and the leader.

use super::*;
use crate::users::{Change, Grant, Right};

fn with_id(watch_id: i64) -> pb::WatchCreateRequest {
    let mut request = key("k", 0);
    request.watch_id = watch_id;
    request
}

fn cancel(watch_id: i64) -> pb::WatchUnion {
    pb::WatchUnion::Cancel(pb::WatchCancelRequest { watch_id })
}

fn refusal(node: &mut Node, peer: &Peer, request: pb::WatchCreateRequest) -> String {
    node.create(peer, request);
    let response = peer.only();
    assert!(response.created && response.canceled && response.watch_id == -1);
    response.cancel_reason
}

#[test]
fn requests_are_answered_in_order_after_one_confirmation() {
    let mut node = Node::new();
    let peer = node.open();
    for id in [1, 0, 0, 1] {
        node.queue(&peer, pb::WatchUnion::Create(with_id(id)));
    }
    for id in [7, 1, 0] {
        node.queue(&peer, cancel(id));
    }
    node.settle();
    let responses = peer.read().into_iter();
    let answers = Vec::from_iter(responses.map(|it| (it.watch_id, it.created, it.canceled)));
    let created = [(1, true, false), (0, true, false), (2, true, false)];
    let ended = [(-1, true, true), (1, false, true), (0, false, true)];
    assert_eq!(answers, [created, ended].concat());
    assert_eq!(node.confirmations, 1);
    node.put("k", "v");
    node.settle();
    assert_eq!(peer.only().watch_id, 2);
}

#[test]
fn invalid_watches_are_refused_and_an_empty_key_is_the_lowest() {
    let mut node = Node::new();
    let peer = node.open();
    for end in ["a", "b"] {
        let reason = refusal(&mut node, &peer, range("b", end, 0));
        assert_eq!(reason, "mvcc: watcher range is empty");
    }
    assert!(refusal(&mut node, &peer, key("k", u64::MAX)).contains("compacted"));
    let all = node.watch(range("", "\0", 0));
    let written = node.put("k", "v");
    node.settle();
    assert_eq!(all.revisions(), [written]);
}

#[test]
fn a_watch_waits_until_a_new_cluster_has_raised_its_version() {
    let mut node = Node::with(1 << 20, 1);
    let peer = node.open();
    node.create(&peer, key("k", 0));
    assert!(peer.read().is_empty());

    node.apply(&Command::Raise { cluster_version: node.kv.newest_level() }.to_bytes());
    node.settle();
    let response = peer.only();
    assert!(response.created && !response.canceled, "{response:?}");
}

#[test]
fn the_keys_of_a_stream_are_bounded() {
    let mut node = Node::new();
    let (peer, large) = (node.open(), key(&"k".repeat(9 << 20), 0));
    node.create(&peer, large.clone());
    assert!(!peer.only().canceled);
    assert!(refusal(&mut node, &peer, large.clone()).contains("too many watches"));
    node.queue(&peer, cancel(0));
    node.create(&peer, large);
    assert!(!peer.read()[1].canceled);
}

#[test]
fn a_lagging_follower_starts_a_watch_after_what_was_acknowledged() {
    let mut node = Node::new();
    let _keeps_a_copy = node.watch(key("other", 0));
    let peer = node.open();
    node.is_lagging = true;
    node.create(&peer, key("k", 0));
    let acknowledged = node.put("k", "old");
    node.settle();
    assert_eq!(peer.read(), []);
    node.is_lagging = false;
    node.settle();
    assert_eq!(revision_of(&peer.only()), acknowledged);
    let written = node.put("k", "new");
    node.settle();
    assert_eq!(peer.revisions(), [written]);
}

#[test]
fn without_a_leader_only_streams_that_require_one_end() {
    let mut node = Node::new();
    let strict = node.open_as(Principal::Anonymous, true);
    node.create(&strict, key("k", 0));
    node.has_leader.store(false, Ordering::SeqCst);
    let (patient, new) = (node.open(), node.open_as(Principal::Anonymous, true));
    node.create(&patient, key("k", 0));
    node.pass_seconds(1);
    assert!(!strict.is_closed() && !new.is_closed());
    node.pass_seconds(3);
    assert_eq!(*new.status.lock(), Some(status::NO_LEADER));
    assert_eq!(*strict.status.lock(), Some(status::NO_LEADER));
    assert!(!patient.is_closed() && patient.read().is_empty());
    node.has_leader.store(true, Ordering::SeqCst);
    node.pass_seconds(1);
    assert!(patient.only().created);
}

#[test]
fn each_loss_of_the_leader_gives_old_and_new_streams_the_whole_time_for_an_election() {
    let mut node = Node::new();
    for elections in [0, 2, 0] {
        let mut streams = Vec::new();
        for is_elected in std::iter::repeat_n(true, elections).chain([false]) {
            node.has_leader.store(false, Ordering::SeqCst);
            streams.push(node.open_as(Principal::Anonymous, true));
            // The time counts from the sweep that notices the loss.
            node.pass(engine::SWEEP);
            node.pass(LEADERLESS - engine::SWEEP);
            assert!(streams.iter().all(|stream| !stream.is_closed()), "a stream has ended early");

            // A late stream does not extend the time.
            streams.push(node.open_as(Principal::Anonymous, true));
            node.has_leader.store(is_elected, Ordering::SeqCst);
            node.pass(engine::SWEEP);
            for stream in &streams {
                assert_eq!(*stream.status.lock(), (!is_elected).then_some(status::NO_LEADER));
            }
        }

        // The leader returns while no stream is open, so no sweep notices it.
        node.has_leader.store(true, Ordering::SeqCst);
        node.pass(LEADERLESS);
    }
}

#[test]
fn a_keep_alive_stream_outlasts_a_stall_and_an_election_but_no_lost_quorum() {
    let (mut node, peer) = (Node::new(), Arc::new(Peer::default()));
    let client = engine::Client::of_keep_alive(peer.clone());
    let id = next_id(&node.engine.last_id);
    node.engine.take(Input::Open(id, client), node.now);
    node.engine.give_up_on_node(&status::STALLED);
    node.pass_seconds(10);
    node.has_leader.store(false, Ordering::SeqCst);
    node.pass_seconds(1);
    assert!(!peer.is_closed() && peer.read().is_empty());
    node.pass_seconds(3);
    assert_eq!(*peer.status.lock(), Some(status::NO_LEADER));
}

#[test]
fn permissions_hold_at_creation_and_when_users_change() {
    const DENIED: &str = "rpc error: code = PermissionDenied desc = etcdserver: permission denied";
    let mut node = Node::new();
    let anonymous = node.watch(key("k", 0));
    let (name, password) = ("admin".into(), "hash".into());
    let reply = node.apply(&Command::Begin { name, password }.to_bytes());
    assert_eq!(reply, Reply::Done);
    let (right, prefix) = (Right::Read, bytes("a/"));
    let grant = Grant { right, prefix };
    let ann = node.native(Op::ChangeUsers(Change::Add {
        name: "ann".into(),
        password: String::new(),
        grants: vec![grant.clone()],
    }));
    node.settle();
    assert!(anonymous.only().cancel_reason.ends_with("user name is empty"));
    let unknown = node.open_as(Principal::User(ann + 100), false);
    assert!(refusal(&mut node, &unknown, key("a/1", 0)).ends_with("invalid auth token"));

    let peer = node.open_as(Principal::User(ann), false);
    assert_eq!(refusal(&mut node, &peer, range("a/", "b", 0)), DENIED);
    node.create(&peer, range("a/", "a0", 0));
    assert!(!peer.only().canceled);
    let name = "ann".into();
    node.native(Op::ChangeUsers(Change::Revoke { name, grant }));
    node.put("a/secret", "v");
    node.settle();
    let response = peer.only();
    assert!(response.canceled && response.events.is_empty());
    assert_eq!(response.cancel_reason, DENIED);
}
