//! Requests over TCP: one connection to each server, opened when it is first needed, and opened
//! again after an error.

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::net::TcpStream;
use std::sync::{Arc, Weak};
use std::thread;
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};

use super::connection::{Connection, SLICE};
use super::frames::{Frames, describe_error};
use super::{Answered, CallError, Deadline, Stop, Transport};
use crate::client::cause::{ConnectionFailure, HANDSHAKE_TIMED_OUT, INCOMPATIBLE};
use crate::client::retry::routes::MAX_SERVERS;
use crate::raft::Index;
use crate::tls::{Credentials, Stream};
use crate::util::dial;
use crate::util::latency::{LOGIN_TIME, MAX_ROUND_TRIP, RoundTrip};
use crate::wire::client::{Answer, Ask};
use crate::wire::handshake::{
    Caller, HandshakeError, Login, MAX_HELLO, RESERVED, Welcome, client_hello, tunnel_request,
};

/// The longest time to connect to one address. A cancelled call may go on for as long, because
/// connecting cannot be interrupted.
const CONNECT_TIMEOUT: Duration = MAX_ROUND_TRIP;

/// A connect with less time than this may fail for that reason alone, so the previous error is
/// reported instead.
const BRIEF: Duration = Duration::from_millis(100);

/// How many servers are remembered as gateways.
const MAX_GATEWAYS: usize = 3;

/// For how long a failed connect justifies a tunnel. A server that leads again after a reboot must
/// be dialled directly.
const UNREACHABLE_FOR: Duration = Duration::from_secs(5);

/// How often the direct route is checked while calls use a [temporary tunnel](Route::Relayed).
const DIRECT_CHECK: Duration = Duration::from_secs(2);

/// The [`Transport`] over TCP.
///
/// A member that was never reached directly is also tried through a server that was, which relays
/// the connection. So one mapped port or load balancer is enough. Any other member is relayed only
/// while it leads and cannot be dialled, because a tunnel takes two of the gateway's client slots.
///
/// A host name is looked up each time that a connection is opened. The operating system sets no
/// bound on how long a look-up takes, so name servers by IP address if deadlines matter.
pub struct Tcp {
    /// The required cluster name. If empty, the first handshake sets it.
    cluster: Mutex<String>,
    /// The TLS credentials; `None` for plaintext.
    tls: Option<Arc<Credentials>>,
    /// The identity sent in the handshake.
    caller: Caller,
    is_operator: bool,
    /// The connection to each server, by the server's address, host:port.
    links: Mutex<Links>,
    /// Servers that are reached directly. The one that was last dialled, or that last named an
    /// unreachable leader, comes first.
    gateways: Mutex<Vec<String>>,
}

#[derive(Default)]
struct Links {
    /// Each link, with the number of its last use. There are at most [`MAX_SERVERS`].
    all: BTreeMap<String, (u64, Arc<ServerLink>)>,
    /// How often links have been used.
    uses: u64,
}

/// The connection to one server, if there is one. Shared by all threads that send requests to that
/// server.
#[derive(Default)]
struct ServerLink {
    state: Mutex<ServerLinkState>,
    /// Notified when a thread has finished dialling, with success or without.
    dialled: Condvar,
    /// What the latest dial has measured so far.
    round_trip: Mutex<RoundTrip>,
}

/// One thread's wait for a connection, which it or another thread dials.
struct Wait<'a> {
    link: &'a ServerLink,
    deadline: Deadline,
    stop: &'a Stop,
}

impl Wait<'_> {
    /// Grows when the dial finds the server distant.
    fn left(&self) -> Duration {
        let allowance = self.link.round_trip.lock().allowance();
        self.deadline.extended(allowance).left()
    }

    fn is_over(&self) -> bool {
        self.left().is_zero() || self.stop.is_set()
    }

    /// How long to block before the next check.
    fn slice(&self) -> Duration {
        self.left().min(self.stop.interval())
    }
}

#[derive(Default)]
struct ServerLinkState {
    connection: Option<Arc<Connection>>,
    /// Whether a thread is opening a connection. Other threads wait for that attempt, and fail if
    /// it fails: otherwise each of them would wait for a dead server, one after the other.
    dialling: bool,
    /// How many attempts to connect have failed. A thread that waits for another thread's attempt
    /// learns from a change of this number that the attempt has failed.
    failures: u64,
    last_failure: Failure,
    route: Route,
    /// Whether another server has named this one as the leader since it became unreachable.
    is_named_leader: bool,
    /// The last temporary tunnel, which stays open for the calls in flight.
    former_tunnel: Weak<Connection>,
}

type Dialled = Result<Connection, Failure>;

/// How the next connection to a server is opened.
#[derive(Clone, Copy, Default, PartialEq, Eq)]
enum Route {
    #[default]
    DirectFirst,
    /// The direct attempt has failed slowly, and may take all the time again.
    TunnelFirst,
    /// The server has been reached directly.
    Direct,
    /// As `Direct`, but a connect failed at this time. The server counts as down, unless another
    /// one names it as the leader.
    Unreachable(Instant),
    /// As `Direct`, but the open connection is a temporary tunnel.
    Relayed { check_direct_at: Instant },
}

/// Why there is no connection to a server.
#[derive(Clone, Debug, Default)]
struct Failure {
    why: String,
    /// Whether authentication failed.
    is_denied: bool,
    /// Whether no TCP connection was established. A tunnel does not help a frozen or busy server.
    is_unreachable: bool,
}

impl Failure {
    fn other(why: impl Into<String>) -> Self {
        Self { why: why.into(), ..Self::default() }
    }

    fn of_connect(error: &io::Error) -> Self {
        Self { is_unreachable: true, ..Self::other(describe_error(error)) }
    }
}

impl From<String> for Failure {
    fn from(why: String) -> Self {
        Self::other(why)
    }
}

impl Tcp {
    /// Creates a transport, which connects to a server when the first request to that server is
    /// sent. `cluster` is the name of the cluster that must answer. Empty means any cluster, but
    /// all servers must belong to the cluster of the first server that answers.
    pub fn new(cluster: impl Into<String>) -> Self {
        Tcp {
            cluster: Mutex::new(cluster.into()),
            tls: None,
            caller: Caller::Client,
            is_operator: false,
            links: Mutex::default(),
            gateways: Mutex::default(),
        }
    }

    /// Uses TLS if there are credentials.
    pub fn speaking(mut self, tls: Option<Arc<Credentials>>) -> Self {
        self.tls = tls;
        self
    }

    /// Logs in as this user, if any.
    pub fn as_user(mut self, login: Option<Login>) -> Self {
        self.caller = login.into();
        self
    }

    /// Makes the transport request a reserved connection, so that an operator can reach a server
    /// that is at its client limit. Applications should not use this: the server closes a reserved
    /// connection to make room for another operator.
    pub fn for_operator(mut self) -> Self {
        self.is_operator = true;
        self
    }

    /// Returns the link to a server, evicting the least recently used one if the table is full.
    /// Calls in flight on an evicted link keep it alive.
    fn link(&self, server: &str) -> Arc<ServerLink> {
        let links = &mut *self.links.lock();
        links.uses += 1;
        if !links.all.contains_key(server) && links.all.len() >= MAX_SERVERS {
            let oldest = links.all.iter().min_by_key(|(_, (used, _))| *used);
            let oldest = oldest.map(|(address, _)| address.clone());
            oldest.map(|address| links.all.remove(&address));
        }

        let (used, link) = links.all.entry(server.to_string()).or_default();
        *used = links.uses;
        Arc::clone(link)
    }

    /// Returns the connection to a server. If there is none, this thread opens one, or waits for
    /// the thread that is opening one.
    fn connection(&self, server: &str, wait: &Wait) -> Result<Arc<Connection>, Failure> {
        let link = wait.link;
        let mut state = link.state.lock();
        let failures = state.failures;
        loop {
            if let Some(connection) = state.usable() {
                return Ok(connection);
            }
            if !state.dialling {
                break;
            }
            if wait.is_over() {
                return Err(Failure::other("still connecting"));
            }
            link.dialled.wait_for(&mut state, wait.slice());
            if state.failures != failures {
                return Err(state.last_failure.clone());
            }
        }

        state.dialling = true;
        state.connection = None;
        *link.round_trip.lock() = RoundTrip::default();
        let mut route = state.route;
        let leads = std::mem::take(&mut state.is_named_leader);
        drop(state);

        let is_brief = wait.left() < BRIEF;
        let dialled = match route {
            Route::Unreachable(at) if leads && at.elapsed() < UNREACHABLE_FOR => {
                self.dial_unreachable_leader(server, &mut route, wait)
            }
            _ => self.dial(server, &mut route, wait),
        };

        state = link.state.lock();
        state.route = route;
        state.dialling = false;
        link.dialled.notify_all();
        match dialled {
            Ok(connection) => {
                let connection = Arc::new(connection);
                state.connection = Some(Arc::clone(&connection));
                state.last_failure = Failure::default();
                Ok(connection)
            }
            Err(why) => {
                state.failures += 1;
                if !is_brief || state.last_failure.why.is_empty() {
                    state.last_failure = why;
                }
                Err(state.last_failure.clone())
            }
        }
    }

    /// Connects directly or through a gateway, and updates `route`. On error, no request was sent.
    fn dial(&self, server: &str, route: &mut Route, wait: &Wait) -> Result<Connection, Failure> {
        let first = *route;
        let is_reached = |dialled: &Dialled| dialled.as_ref().err().is_none_or(|why| why.is_denied);

        let mut tunnel = None;
        if first == Route::TunnelFirst {
            tunnel = self.dial_tunnel(server, wait);
        }
        if let Some(result) = tunnel.take_if(|dialled| is_reached(dialled)) {
            return result;
        }

        let began = Instant::now();
        let mut direct = self.dial_via(server, None, wait);
        if is_reached(&direct) {
            *route = Route::Direct;
            self.prefer_gateway(server);
            return direct;
        }

        if first == Route::DirectFirst {
            if began.elapsed() >= BRIEF {
                *route = Route::TunnelFirst;
            }
            tunnel = self.dial_tunnel(server, wait);
        } else if first != Route::TunnelFirst {
            *route = match &direct {
                Err(failure) if failure.is_unreachable => Route::Unreachable(Instant::now()),
                _ => Route::Direct,
            };
        }

        match (tunnel, &mut direct) {
            (Some(result), _) if is_reached(&result) => return result,
            (Some(Err(relayed)), Err(failure)) => failure.why += &relayed.why,
            _ => {}
        }
        direct
    }

    /// As [`dial`](Self::dial), but begins with a temporary tunnel.
    fn dial_unreachable_leader(&self, server: &str, route: &mut Route, wait: &Wait) -> Dialled {
        if let Some(Ok(tunnel)) = self.dial_tunnel(server, wait) {
            *route = Route::Relayed { check_direct_at: Instant::now() };
            return Ok(tunnel);
        }
        // A connect cannot be interrupted, and would delay the call's turn to a new leader.
        if wait.is_over() {
            *route = Route::Direct;
            return Err(wait.link.state.lock().last_failure.clone());
        }
        self.dial(server, route, wait)
    }

    /// Allows and ends temporary tunnels, according to a server's answer.
    fn update_routes(&self, server: &str, link: &Arc<ServerLink>, answer: &Answer) {
        let Answer::NotLeader(refusal) = answer else {
            return link.check_direct_route(server);
        };
        let leader = refusal.leader.as_ref().map(|(_, address)| address.as_str());
        let is_direct = link.state.lock().route == Route::Direct;
        // A leader names itself to a leader probe.
        if leader != Some(server) {
            link.state.lock().end_temporary_tunnel();
        }

        let Some((_, leader)) = leader.and_then(|at| self.links.lock().all.get(at).cloned()) else {
            return;
        };
        let mut state = leader.state.lock();
        state.is_named_leader = matches!(state.route, Route::Unreachable(_));
        // This server is alive and hears the leader. Another gateway may be the frozen old leader.
        if state.is_named_leader && is_direct {
            self.prefer_gateway(server);
        }
    }

    /// Makes a server the first to be asked for a tunnel. It must be reachable directly.
    fn prefer_gateway(&self, server: &str) {
        let mut gateways = self.gateways.lock();
        gateways.retain(|gateway| gateway != server);
        gateways.insert(0, server.to_string());
        gateways.truncate(MAX_GATEWAYS);
    }

    /// Tries the gateways in turn. `None` if none has a connection to the server either. An error
    /// other than a denial is a clause to add to the direct attempt's error.
    fn dial_tunnel(&self, server: &str, wait: &Wait) -> Option<Dialled> {
        let gateways = self.gateways.lock().clone();
        let others = gateways.iter().filter(|gateway| *gateway != server);
        for gateway in others.take_while(|_| !wait.is_over()) {
            let why = match self.dial_via(server, Some(gateway), wait) {
                Err(failure) if !failure.is_denied => failure.why,
                result => return Some(result),
            };

            // A silent gateway takes all the time, so the next attempt starts with another.
            self.gateways.lock().sort_by_key(|other| other == gateway);
            if wait.left().is_zero() {
                return Some(Err(format!("; through {gateway}: {why}").into()));
            }
        }
        None
    }

    /// Connects. At the client limit, an operator asks for a reserved connection.
    fn dial_via(
        &self,
        server: &str,
        gateway: Option<&str>,
        wait: &Wait,
    ) -> Result<Connection, Failure> {
        let handshake = |is_reserved| {
            let began = Instant::now();
            let until = began + wait.left();
            let socket =
                open(server, gateway, until).map_err(|error| Failure::of_connect(&error))?;
            *wait.link.round_trip.lock() = RoundTrip::connected_in(began.elapsed());
            self.handshake(socket, server, is_reserved, wait)
        };

        let mut result = handshake(false)?;
        if self.is_operator
            && let Err(HandshakeError::Refused(why)) = &result
            && ConnectionFailure::of(why) == Some(ConnectionFailure::TooManyClients)
        {
            result = handshake(true).unwrap_or(result);
        }

        result.map_err(|error| Failure {
            why: error.to_string(),
            is_denied: matches!(error, HandshakeError::Denied(_)),
            is_unreachable: false,
        })
    }

    /// Shakes hands. The inner error comes from the server's welcome.
    fn handshake(
        &self,
        socket: TcpStream,
        server: &str,
        is_reserved: bool,
        wait: &Wait,
    ) -> Result<Result<Connection, HandshakeError>, Failure> {
        let session = self.tls.as_ref().map(|tls| tls.call(server));
        let stream = Stream::new(socket, session.transpose()?.flatten());

        let mut hello = client_hello(&self.cluster.lock(), &self.caller);
        if is_reserved {
            hello[..RESERVED.len()].copy_from_slice(&RESERVED);
        }
        stream.say(&hello).map_err(|error| describe_error(&error))?;

        let sent = Instant::now();
        let mut frames = Frames::new();
        let welcome: Welcome = loop {
            let no_server = |why| format!("{INCOMPATIBLE}: {why}");
            if let Some(welcome) = frames.next(MAX_HELLO).map_err(no_server)? {
                break welcome;
            }
            if wait.is_over() {
                return Err(Failure::other(HANDSHAKE_TIMED_OUT));
            }
            if frames.read(&stream, wait.slice())? > 0 || stream.is_secured() {
                wait.link.round_trip.lock().record(sent.elapsed());
            }
        };

        let accepted = welcome.validate(&mut self.cluster.lock());
        let round_trip = *wait.link.round_trip.lock();
        Ok(accepted.map(|()| Connection::new(stream, frames).with_round_trip(round_trip)))
    }
}

impl Transport for Tcp {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        let began = Instant::now();
        let deadline = Deadline::after(timeout, stop);
        // No later attempt gives these requests more time for the login.
        let login_time = match (&self.caller, ask) {
            (Caller::User(_), Ask::Status | Ask::Members) => LOGIN_TIME,
            _ => Duration::ZERO,
        };

        let link = self.link(server);
        let wait = Wait { link: &link, deadline: deadline.extended(login_time), stop };
        match self.connection(server, &wait) {
            Ok(connection) => {
                // The server gets its full time, however long the handshake took.
                let answered =
                    connection.call(ask, known, deadline.extended(began.elapsed()), stop)?;
                self.update_routes(server, &link, &answered.answer);
                Ok(answered)
            }
            Err(failure) if failure.is_denied => Ok(Answer::Denied(failure.why).into()),
            Err(failure) => Err(CallError::NotSent(failure.why)),
        }
    }

    fn is_connected(&self, server: &str) -> bool {
        let link = self.links.lock().all.get(server).cloned();
        link.is_some_and(|(_, link)| link.state.lock().usable().is_some())
    }

    fn allows_leader_probe(&self) -> bool {
        true
    }

    fn discard_lost_writes(&self) {
        let links = Vec::from_iter(self.links.lock().all.values().cloned());
        for (_, link) in links {
            // Only dropping the socket resets it. The calls that share it end at once.
            let mut state = link.state.lock();
            state.connection.take_if(|connection| connection.close_if_write_is_lost());
            if let Some(tunnel) = state.former_tunnel.upgrade() {
                tunnel.close_if_write_is_lost();
            }
        }
    }
}

impl ServerLink {
    /// Ends a temporary tunnel if the server accepts a connection again. A thread finds that out,
    /// because a call would wait for the connect's timeout.
    fn check_direct_route(self: &Arc<Self>, server: &str) {
        match &mut self.state.lock().route {
            Route::Relayed { check_direct_at } if *check_direct_at <= Instant::now() => {
                *check_direct_at = Instant::now() + DIRECT_CHECK;
            }
            _ => return,
        }

        let link = Arc::downgrade(self);
        let server = server.to_string();
        let check = move || {
            if dial::connect(&server, Instant::now() + DIRECT_CHECK, CONNECT_TIMEOUT).is_ok()
                && let Some(link) = link.upgrade()
            {
                link.state.lock().end_temporary_tunnel();
            }
        };
        // Without a thread, the tunnel stays until the next check.
        let _ = thread::Builder::new().name("route-check".into()).spawn(check);
    }
}

impl ServerLinkState {
    /// Makes the next call dial directly.
    fn end_temporary_tunnel(&mut self) {
        if matches!(self.route, Route::Relayed { .. })
            && let Some(tunnel) = self.connection.take()
        {
            self.former_tunnel = Arc::downgrade(&tunnel);
            self.route = Route::Direct;
        }
    }

    /// Returns the connection, if there is one and it is not known to be dead.
    fn usable(&self) -> Option<Arc<Connection>> {
        let connection = self.connection.as_ref()?;
        connection.is_usable().then(|| Arc::clone(connection))
    }
}

/// Connects to the server, or asks a gateway for a tunnel to it.
fn open(server: &str, gateway: Option<&str>, until: Instant) -> io::Result<TcpStream> {
    let mut socket = dial::connect(gateway.unwrap_or(server), until, CONNECT_TIMEOUT)?;
    socket.set_nodelay(true)?;
    dial::reset_on_close(&socket)?;
    socket.set_write_timeout(Some(SLICE))?;
    if gateway.is_some() {
        socket.write_all(&tunnel_request(server))?;
    }
    Ok(socket)
}

#[cfg(test)]
mod tests;
