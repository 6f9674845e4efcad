//! When a client uses a tunnel, and through which gateway.

use std::io::{ErrorKind, Read};
use std::net::TcpListener;
use std::sync::atomic::{AtomicU64, Ordering};

use socket2::SockRef;

use super::*;
use crate::client::tests::server::{Server, dead_address};
use crate::raft::RoleName;
use crate::wire::client::{NotLeader, Request};
use crate::wire::handshake::TUNNEL;

/// A timeout that only a failing test reaches.
const LONG: Duration = Duration::from_secs(20);

/// How a call has reached its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Reached {
    Directly,
    ByTunnel,
    NotAtAll,
}

/// A server that also plays the other end of a tunnel to `relays_to`, and refuses other tunnels.
///
/// It answers [`Ask::Members`] with the first bytes of the connection, and a query with a redirect
/// to the address in that query. It never answers a write.
fn server(relays_to: Option<&str>) -> Server {
    let accepted = relays_to.map(tunnel_request);
    Server::raw(move |_, mut peer| {
        let mut magic = [0; TUNNEL.len()];
        // A check of the direct route sends nothing.
        if peer.stream.peek(&mut magic).unwrap_or(0) == 0 {
            return;
        }
        if magic == TUNNEL {
            let Some(accepted) = &accepted else { return };
            let mut request = vec![0; accepted.len()];
            peer.stream.read_exact(&mut request).unwrap();
            assert_eq!(request, *accepted);
        }

        peer.handshake("test");
        while let Some(Request { id, ask, .. }) = peer.try_receive() {
            match ask {
                Ask::Members => peer.answer(id, Answer::Reply(magic.to_vec().into())),
                Ask::Query(leader) => peer.answer(id, redirect(str::from_utf8(&leader).unwrap())),
                _ => {}
            }
        }
    })
}

/// The answer of a server that names this leader, or none if the address is empty.
fn redirect(leader: &str) -> Answer {
    let leader = (!leader.is_empty()).then(|| (1, leader.to_string()));
    Answer::NotLeader(NotLeader { id: 2, role: RoleName::Follower, term: 1, leader })
}

/// An address that drops connects, as a firewall does, because its accept queue is full. It stays
/// bound until the process ends.
fn silent_address() -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    SockRef::from(&listener).listen(1).unwrap();
    let address = listener.local_addr().unwrap();
    // Kernels differ in how many connections such a queue takes.
    let connect = || TcpStream::connect_timeout(&address, CONNECT_TIMEOUT).ok();
    let queued = Vec::from_iter(std::iter::from_fn(connect).take(16));
    std::mem::forget((listener, queued));
    address.to_string()
}

/// The route after a failed connect. Its time lies ahead, so that no pause of the test expires it.
fn just_unreachable() -> Route {
    Route::Unreachable(Instant::now() + LONG)
}

/// A client that is connected to a follower, and has once reached the leader directly.
struct Client {
    tcp: Tcp,
    leader: String,
    follower: Server,
}

impl Client {
    fn new(leader: &str) -> Self {
        Self::with_follower(leader, server(Some(leader)))
    }

    fn with_follower(leader: &str, follower: Server) -> Self {
        let client = Self { tcp: Tcp::new(""), leader: leader.to_string(), follower };
        assert_eq!(client.call(&client.follower.address, LONG), Reached::Directly);
        client.set_route(Route::Direct);
        client
    }

    /// Drops the connection to the leader, and sets how the next one is opened.
    fn set_route(&self, route: Route) {
        let link = self.tcp.link(&self.leader);
        let mut state = link.state.lock();
        state.connection = None;
        state.route = route;
    }

    fn call(&self, server: &str, timeout: Duration) -> Reached {
        let answered = self.tcp.call(server, &Ask::Members, 0, timeout, &Stop::never());
        match answered.map(|answered| answered.answer) {
            Ok(Answer::Reply(magic)) if magic == TUNNEL[..] => Reached::ByTunnel,
            Ok(Answer::Reply(_)) => Reached::Directly,
            Err(CallError::NotSent(_)) => Reached::NotAtAll,
            other => panic!("{other:?}"),
        }
    }

    fn call_leader(&self) -> Reached {
        self.call(&self.leader, LONG)
    }

    /// Makes `server` name `leader` in an answer.
    fn hear(&self, server: &str, leader: &str) {
        let ask = Ask::Query(leader.to_string().into());
        let answered = self.tcp.call(server, &ask, 0, LONG, &Stop::never());
        assert_eq!(answered.unwrap().answer, redirect(leader));
    }

    fn hear_of_leader(&self) {
        self.hear(&self.follower.address, &self.leader);
    }

    fn open_temporary_tunnel(&self) {
        self.set_route(just_unreachable());
        self.hear_of_leader();
        assert_eq!(self.call_leader(), Reached::ByTunnel);
    }

    /// Waits until no check of the direct route runs. Only its thread has a weak reference.
    fn await_route_check(&self) {
        let link = self.tcp.link(&self.leader);
        let deadline = Instant::now() + LONG;
        while Arc::weak_count(&link) > 0 {
            assert!(Instant::now() < deadline, "the check does not end");
            thread::yield_now();
        }
    }
}

#[test]
fn every_failed_connect_makes_a_server_unreachable() {
    for kind in [
        ErrorKind::ConnectionRefused,
        ErrorKind::TimedOut,
        ErrorKind::HostUnreachable,
        ErrorKind::NetworkUnreachable,
        ErrorKind::PermissionDenied,
        ErrorKind::Other,
    ] {
        let failure = Failure::of_connect(&kind.into());
        assert!(failure.is_unreachable, "a leader would get no tunnel after {kind:?}");
        assert!(!failure.is_denied);
    }
}

#[test]
fn a_leader_that_refuses_or_ignores_connects_gets_a_tunnel_each_time_that_it_leads() {
    for leader in [dead_address(), silent_address()] {
        let client = Client::new(&leader);
        for _ in 0..2 {
            assert_eq!(client.call(&leader, BRIEF), Reached::NotAtAll);
            client.hear_of_leader();
            assert_eq!(client.call_leader(), Reached::ByTunnel);

            client.hear(&leader, &client.follower.address);
        }
    }
}

#[test]
fn a_leader_that_accepts_the_connect_and_fails_the_handshake_gets_no_tunnel() {
    for refusal in [None, Some(Welcome::Refused("busy".into()))] {
        let leader = Server::raw(move |_, mut peer| {
            peer.hear_hello();
            refusal.iter().for_each(|refusal| peer.send(refusal));
        });
        let client = Client::new(&leader.address);

        for route in [Route::Direct, just_unreachable()] {
            client.set_route(route);
            assert_eq!(client.call_leader(), Reached::NotAtAll);
            client.hear_of_leader();
            assert_eq!(client.call_leader(), Reached::NotAtAll);
        }
    }
}

#[test]
fn a_tunnel_needs_a_recent_failed_connect_and_then_a_redirect() {
    let leader = server(None);
    let client = Client::new(&leader.address);

    client.set_route(just_unreachable());
    assert_eq!(client.call_leader(), Reached::Directly, "no server has named it");

    client.set_route(Route::Direct);
    client.hear_of_leader();
    client.set_route(just_unreachable());
    assert_eq!(client.call_leader(), Reached::Directly, "it was named before it failed");

    client.set_route(Route::Unreachable(Instant::now() - UNREACHABLE_FOR));
    client.hear_of_leader();
    assert_eq!(client.call_leader(), Reached::Directly, "it may have rebooted");

    client.open_temporary_tunnel();
}

#[test]
fn another_failed_connect_renews_an_expired_one() {
    let client = Client::new(&dead_address());
    client.set_route(Route::Unreachable(Instant::now() - UNREACHABLE_FOR));

    for expected in [Reached::NotAtAll, Reached::ByTunnel] {
        client.hear_of_leader();
        assert_eq!(client.call_leader(), expected);
    }
}

#[test]
fn a_redirect_allows_one_attempt_at_a_tunnel() {
    let client = Client::with_follower(&dead_address(), server(None));
    client.set_route(just_unreachable());

    for redirects in 1..=2 {
        client.hear_of_leader();
        for _ in 0..2 {
            assert_eq!(client.call_leader(), Reached::NotAtAll);
            assert_eq!(client.follower.connections(), 1 + redirects);
        }
    }
}

#[test]
fn a_leader_is_dialled_directly_if_no_gateway_relays() {
    let leader = server(None);
    let client = Client::with_follower(&leader.address, server(None));
    client.set_route(just_unreachable());

    client.hear_of_leader();
    assert_eq!(client.call_leader(), Reached::Directly);
}

#[test]
fn a_server_that_was_never_reached_directly_is_tried_through_a_gateway_after_each_failure() {
    for route in [Route::DirectFirst, Route::TunnelFirst] {
        let client = Client::with_follower(&dead_address(), server(None));
        client.set_route(route);

        for calls in 1..=3 {
            assert_eq!(client.call_leader(), Reached::NotAtAll);
            assert_eq!(client.follower.connections(), 1 + calls);
        }
    }
}

#[test]
fn a_cancelled_call_dials_neither_a_gateway_nor_the_unreachable_leader() {
    let leader = server(None);
    let client = Client::new(&leader.address);
    client.set_route(just_unreachable());
    client.hear_of_leader();

    let epoch = Arc::new(AtomicU64::new(0));
    let stop = Stop::after(&epoch);
    epoch.fetch_add(1, Ordering::SeqCst);
    let result = client.tcp.call(&leader.address, &Ask::Members, 0, LONG, &stop);
    assert!(matches!(result, Err(CallError::NotSent(_))), "{result:?}");

    // A silent gateway may have taken all the time, so the direct route has the next turn.
    client.hear_of_leader();
    assert_eq!(client.call_leader(), Reached::Directly);
    assert_eq!(leader.connections(), 1);

    // Connections are accepted in order, so a new one shows that all earlier ones are counted.
    let other = Client::with_follower(&leader.address, client.follower);
    assert_eq!(other.follower.connections(), 2);
}

#[test]
fn a_temporary_tunnel_ends_only_when_its_server_does_not_name_itself_as_the_leader() {
    let leader = dead_address();
    let client = Client::new(&leader);
    let follower = client.follower.address.as_str();

    for (server, named, stays) in [
        (leader.as_str(), leader.as_str(), true),
        (leader.as_str(), follower, false),
        (leader.as_str(), "", false),
        (follower, leader.as_str(), true),
        (follower, "", true),
    ] {
        client.open_temporary_tunnel();
        client.hear(server, named);

        assert_eq!(client.tcp.is_connected(&leader), stays, "{server} names {named:?}");
        assert!(client.tcp.is_connected(follower));
        assert_eq!(*client.tcp.gateways.lock(), [follower]);
    }
}

#[test]
fn a_redirect_does_not_end_the_tunnel_to_a_server_that_was_never_reached_directly() {
    let client = Client::new(&dead_address());
    for route in [Route::DirectFirst, Route::TunnelFirst] {
        client.set_route(route);
        assert_eq!(client.call_leader(), Reached::ByTunnel);

        client.hear(&client.leader, &client.follower.address);
        assert!(client.tcp.is_connected(&client.leader));
    }
}

#[test]
fn each_temporary_tunnel_ends_once_the_leader_accepts_connections() {
    let leader = server(None);
    let client = Client::new(&leader.address);

    for _ in 0..2 {
        client.open_temporary_tunnel();
        client.await_route_check();
        assert_eq!(client.call_leader(), Reached::Directly);
    }
}

#[test]
fn the_direct_route_is_checked_whenever_that_is_due_and_a_failed_check_keeps_the_tunnel() {
    let client = Client::new(&dead_address());
    client.open_temporary_tunnel();
    let link = client.tcp.link(&client.leader);
    let next_check_after_call = |check_direct_at| {
        link.state.lock().route = Route::Relayed { check_direct_at };
        assert_eq!(client.call_leader(), Reached::ByTunnel);
        client.await_route_check();
        match link.state.lock().route {
            Route::Relayed { check_direct_at } => check_direct_at,
            _ => panic!("the tunnel has ended"),
        }
    };

    for _ in 0..2 {
        let now = Instant::now();
        assert_eq!(next_check_after_call(now + LONG), now + LONG, "the check was not due");
        // After an idle time, the interval counts from the check.
        assert!(next_check_after_call(now - DIRECT_CHECK) >= now + DIRECT_CHECK);
    }
}

#[test]
fn an_ended_tunnel_serves_its_calls_in_flight_unless_it_holds_a_lost_write() {
    for has_lost_write in [false, true] {
        let client = Client::new(&dead_address());
        client.open_temporary_tunnel();
        // As a call in flight holds it.
        let tunnel = client.tcp.link(&client.leader).state.lock().usable().unwrap();
        if has_lost_write {
            let write = Ask::Submit("write".into());
            let result = client.tcp.call(&client.leader, &write, 0, Duration::ZERO, &Stop::never());
            assert!(matches!(result, Err(CallError::Lost(_))), "{result:?}");
        }

        client.hear(&client.leader, "");
        assert!(tunnel.is_usable());

        client.tcp.discard_lost_writes();
        assert_eq!(tunnel.is_usable(), !has_lost_write);
    }
}

/// The gateways after the server "follower" has named "leader", given the routes to both.
fn gateways_after_redirect(before: &[&str], follower: Route, leader: Route) -> Vec<String> {
    let tcp = Tcp::new("");
    before.iter().rev().for_each(|gateway| tcp.prefer_gateway(gateway));
    tcp.link("follower").state.lock().route = follower;
    tcp.link("leader").state.lock().route = leader;

    tcp.update_routes("follower", &tcp.link("follower"), &redirect("leader"));
    tcp.gateways.into_inner()
}

#[test]
fn the_server_that_names_an_unreachable_leader_is_asked_first_for_a_tunnel() {
    let unreachable = just_unreachable();
    for (before, after) in [
        (["frozen", "follower", "leader"], ["follower", "frozen", "leader"]),
        (["frozen", "other", "leader"], ["follower", "frozen", "other"]),
    ] {
        assert_eq!(gateways_after_redirect(&before, Route::Direct, unreachable), after);
        assert_eq!(gateways_after_redirect(&before, Route::Direct, Route::Direct), before);
    }
}

#[test]
fn a_server_that_answers_through_a_tunnel_does_not_become_a_gateway() {
    let now = Instant::now();
    let relayed = Route::Relayed { check_direct_at: now };
    for route in [Route::DirectFirst, Route::TunnelFirst, relayed] {
        let after = gateways_after_redirect(&["mapped"], route, Route::Unreachable(now));
        assert_eq!(after, ["mapped"]);
    }
}
