//! A response without events promises that everything up to its revision was delivered.

use super::*;

fn notified(mut request: pb::WatchCreateRequest) -> pb::WatchCreateRequest {
    request.progress_notify = true;
    request
}

/// The watch id and the revision of a progress response.
fn progress(response: &pb::WatchResponse) -> (i64, Revision) {
    assert!(response.events.is_empty() && !response.created && !response.canceled);
    (response.watch_id, revision_of(response))
}

#[test]
fn periodic_progress_goes_to_those_that_ask_and_have_started() {
    let mut node = Node::new();
    let asking = node.watch(notified(key("k", 0)));
    let (silent, future) = (node.watch(key("k", 0)), node.watch(notified(key("k", 99))));
    let last = node.put("other", "v");
    node.pass_seconds(4);
    assert_eq!(asking.read(), []);
    node.pass_seconds(1);
    assert_eq!(progress(&asking.only()), (0, last));
    assert!(silent.read().is_empty() && future.read().is_empty());
}

#[test]
fn requested_progress_covers_acknowledged_writes_and_is_never_zero() {
    let mut node = Node::new();
    let peer = node.open();
    node.ask_progress(&peer);
    assert_eq!(progress(&peer.only()), (-1, 2));
    let peer = node.watch(key("k", 0));
    let last = node.put("other", "v");
    node.ask_progress(&peer);
    assert_eq!(progress(&peer.only()), (-1, last));
}

#[test]
fn progress_does_not_overtake_events() {
    let mut node = Node::new();
    let written = [(); 12].map(|()| node.put("k", vec![0; 400_000]));
    let peer = node.open();
    peer.is_slow.store(true, Ordering::SeqCst);
    node.queue(&peer, pb::WatchUnion::Create(notified(key("k", written[0]))));
    node.ask_progress(&peer);
    let (mut events, mut requested) = (0, 0);
    for _ in 0..20 {
        for response in peer.read().into_iter().filter(|it| !it.created) {
            events += response.events.len();
            if response.events.is_empty() {
                assert_eq!((events, revision_of(&response)), (12, written[11]));
                requested += usize::from(response.watch_id == -1);
            }
        }
        node.pass_seconds(5);
    }
    assert_eq!((events, requested), (12, 1));
}

#[test]
fn requested_progress_waits_for_a_future_watch() {
    let mut node = Node::new();
    let peer = node.watch(key("k", node.revision() + 3));
    node.ask_progress(&peer);
    node.put("other", "v");
    node.settle();
    assert_eq!(peer.read(), []);
    let last = node.put("other", "v");
    node.settle();
    assert_eq!(progress(&peer.only()), (-1, last));
}
