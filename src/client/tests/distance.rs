//! Both transports against a distant server.

use std::net::TcpListener;
use std::time::Duration;

use crossbeam::channel::after;

use super::server::Server;
use super::with_enough_time;
use crate::client::{CallError, Multiplexer, Stop, Tcp, Transport};
use crate::testkit::{Cable, Proxy, Quality};
use crate::wire::client::{Answer, Ask, Request};

/// A server that uses all the time that a request gives it, as for a watch without changes.
fn distant_server(round_trip: Duration) -> Proxy {
    let server = Server::greeting(|_, mut peer| {
        while let Some(request) = peer.try_receive::<Request>() {
            let _ = after(Duration::from_millis(request.timeout_ms.into())).recv();
            peer.answer(request.id, Answer::Busy);
        }
    });
    let cable = Cable::default();
    cable.set(Quality::delayed(round_trip / 2, Duration::ZERO));
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    Proxy::start(listener, server.address.parse().unwrap(), &cable, 0).unwrap()
}

#[test]
fn a_blocking_call_waits_longer_for_a_distant_server_only_if_its_deadline_allows() {
    with_enough_time(200, |timeout| {
        let proxy = distant_server(timeout / 2);
        let address = proxy.address().to_string();
        let tcp = Tcp::new("");
        let call = |stop| tcp.call(&address, &Ask::Status, 0, timeout, &stop);
        call(Stop::never().with_slack(Duration::MAX)).ok()?;
        (call(Stop::never()) == Err(CallError::Lost("timed out".into()))).then_some(())
    });
}

#[test]
fn the_multiplexer_waits_longer_for_a_distant_server() {
    let proxy = distant_server(Duration::from_millis(300));
    let address = proxy.address().to_string();
    let mut multiplexer = Multiplexer::new(1, "").unwrap();
    multiplexer.ask(0, (0, &address), 1, (Ask::Status, 0), Duration::from_secs(1));
    let mut ended = Vec::new();
    while ended.is_empty() {
        multiplexer.wait(Duration::MAX, &mut ended).unwrap();
    }
    assert_eq!(ended[0].result, Ok(Answer::Busy.into()));
}
