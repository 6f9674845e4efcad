//! The client must discard the unsent bytes of an abandoned write, or the kernel could deliver the
//! write after a partition heals. A server that never reads simulates the partition.

use std::thread;
use std::time::Duration;

use crossbeam::channel::{Receiver, bounded};

use super::rerouting::wait_for;
use super::server::{Peer, Server, dead_address};
use crate::client::{Clerk, Error, Kind, Multiplexer, Options, RequestKind, Routes};
use crate::frontend::forwarder::tests::without_timeouts;
use crate::frontend::forwarder::{Delay, Outgoing};
use crate::kv::Reply;
use crate::testkit::FakeNode;
use crate::users::Principal;
use crate::wire::client::{Answer, Ask, Request};
use crate::wire::codec;

/// A timeout that only a failing test reaches.
const LONG: Duration = Duration::from_secs(60);

/// More than a receive buffer takes, and less than a send buffer.
const WRITE_BYTES: usize = 300_000;

/// A server that opens a session if asked to, and hands over its connection at the next request.
fn server(opens_session: bool) -> (Server, Receiver<Peer>) {
    let (sender, peers) = bounded(1);
    let server = Server::greeting(move |_, mut peer| {
        if opens_session && let Some(request) = peer.try_receive::<Request>() {
            let reply = codec::to_bytes(&Reply::Opened(1));
            peer.answer(request.id, Answer::Reply(reply));
        }
        if peer.stream.peek(&mut [0]).is_ok() {
            let _ = sender.try_send(peer);
        }
    });
    (server, peers)
}

#[track_caller]
fn assert_discarded(mut peer: Peer) {
    let request = peer.try_receive::<Request>();
    assert!(request.is_none(), "a write arrives after it was given up");
}

#[test]
fn a_clerk_discards_a_write_that_it_gives_up() {
    let (server, peers) = server(true);
    let options = Options { deadline: LONG, attempt_timeout: LONG, ..Options::default() };
    let clerk = Clerk::with_options([server.address], options).unwrap();
    thread::scope(|scope| {
        let put = scope.spawn(|| clerk.put("k", vec![7; WRITE_BYTES]));
        let peer = peers.recv_timeout(LONG).unwrap();
        clerk.canceller().cancel();
        assert!(matches!(put.join().unwrap(), Err(Error::Cancelled { .. })));
        assert_discarded(peer);
    });
}

#[test]
fn a_multiplexer_discards_a_write_that_is_given_up_or_whose_process_ends() {
    for is_dropped in [false, true] {
        let (server, peers) = server(false);
        let mut multiplexer = Multiplexer::new(1, "").unwrap();
        let write = Ask::Submit(vec![7; WRITE_BYTES].into());
        multiplexer.ask(0, (0, &server.address), 0, (write, 0), LONG);
        while peers.is_empty() {
            assert!(multiplexer.now() < LONG, "the write is not sent");
            multiplexer.wait(LONG, &mut Vec::new()).unwrap();
        }
        if is_dropped {
            drop(multiplexer);
        } else {
            multiplexer.abandon(0, Duration::ZERO);
            multiplexer.discard_lost_writes();
        }
        assert_discarded(peers.recv().unwrap());
    }
}

/// A change of the leader ends the attempt, but leaves its connection open.
#[test]
fn a_forwarder_resets_its_connection_to_a_former_leader_when_it_gives_up_a_write() {
    let (server, peers) = server(false);
    let routes = Routes::new([&server.address], 1).unwrap();
    let leaders = [server.address, dead_address()];
    let stuck = peers.clone();
    let mut node = FakeNode::new();
    let context = node.context_with_leader(move || Some(leaders[stuck.len()].clone()));
    let frontend = without_timeouts(routes, context);
    scopeguard::defer!(frontend.stop());
    let (tell, told) = bounded(1);
    frontend.forwarder.request_for(
        Principal::Anonymous,
        Outgoing::Native(RequestKind::Submit(vec![7; WRITE_BYTES].into())),
        Some(Box::new(|delay: Delay| delay.is_in_doubt)),
        move |result, _| tell.send(result.map_err(|it| it.kind())).unwrap(),
    );
    frontend.flush(&mut node);
    assert_eq!(told.recv_timeout(LONG), Ok(Err(Kind::Unknown)));
    let peer = peers.recv().unwrap();
    wait_for("the reset", || peer.stream.take_error().unwrap());
    assert_discarded(peer);
}
