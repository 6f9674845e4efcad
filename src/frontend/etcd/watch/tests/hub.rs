//! The hub with its thread.

use std::sync::mpsc;

use super::*;
use crate::frontend::grpc::Code;
use crate::net::FakeNodeApi;

fn start() -> Arc<Hub> {
    Hub::start(Arc::new(|| true), Arc::new(header)).unwrap()
}

#[test]
fn the_thread_serves_from_its_node_and_ends_streams_when_it_stops() {
    let mut node = Node::new();
    let written = node.put("k", "v");
    let (applied, events) = (node.index, node.kv.events());
    let (hub, peer) = (start(), Arc::new(Peer::default()));
    let stream = hub.open(Principal::Anonymous, false, peer.clone());
    stream.request(wrapped(pb::WatchUnion::Create(key("k", written))));
    let (fire, fired) = mpsc::sync_channel(1);
    let then = Box::new(move || fire.send(()).unwrap());
    let _waiting = hub.on_change(Keys::one("k"), written - 1, then);
    hub.attach(&LocalNode::from(FakeNodeApi {
        events: Box::new(move |index, then| {
            if index <= applied {
                then(applied, Box::new(events.clone()));
            }
        }),
        confirmation: Some(true),
        ..FakeNodeApi::default()
    }));
    let patience = Duration::from_secs(30);
    fired.recv_timeout(patience).unwrap();
    let began = Instant::now();
    while peer.unread.lock().len() < 2 {
        assert!(began.elapsed() < patience, "the event does not arrive");
        std::thread::yield_now();
    }
    assert_eq!(peer.revisions(), [written]);
    hub.stop();
    assert_eq!(*peer.status.lock(), Some(status::STOPPED));
    let late = Arc::new(Peer::default());
    drop(hub.open(Principal::Anonymous, false, late.clone()));
    assert!(late.is_closed());
}

#[test]
fn a_client_that_asks_without_reading_is_ended() {
    let (hub, peer) = (start(), Arc::new(Peer::default()));
    peer.stall(true);
    let stream = hub.open(Principal::Anonymous, false, peer.clone());
    for _ in 0..110_000 {
        let progress = pb::WatchUnion::Progress(pb::WatchProgressRequest {});
        stream.request(wrapped(progress));
    }
    hub.stop();
    let status = peer.status.lock().clone().unwrap();
    assert_eq!(status.code, Code::ResourceExhausted);
    assert_eq!(hub.shared.queued.used(), 0);
}
