//! The TCP transport.
//!
//! Raft messages use the event loop's connections. Probes and requests open a blocking connection
//! for one exchange, so they run on background threads. Only a [`Link`] stays open.

use std::collections::BTreeMap;
use std::io::{self, ErrorKind, Read};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use serde::de::DeserializeOwned;

use super::registry::PeerRegistry;
use crate::health::gauges;
use crate::net::{Advertised, Peers};
use crate::node::runtime::sync::{AtomicU64, thread};
use crate::node::{ProbeCallback, Transport};
use crate::raft::{Contact, Envelope, NodeId};
use crate::tls::{Credentials, Stream};
use crate::util::dial;
use crate::util::latency::{FIRST_BYTES, RoundTrip};
use crate::wire::client::{Answer, Ask, Request, Response};
use crate::wire::handshake::{
    Caller, HandshakeError, MAX_HELLO, PeerWelcome, Welcome, client_hello,
};
use crate::wire::members::{MemberList, NO_ANSWER};
use crate::wire::{codec, frame};

/// How long a probed address may take to answer.
const PROBE: Duration = Duration::from_secs(2);

/// No request made here has a larger answer.
const MAX_ANSWER: usize = 64 << 10;

pub(crate) struct Tcp {
    pub peers: Peers,
    pub announced: Arc<Advertised>,
    /// The number of membership updates so far.
    pub lists: AtomicU64,
    pub registry: Arc<PeerRegistry>,
    pub cluster: String,
    pub tls: Option<Arc<Credentials>>,
    /// The advertised address, which the node's certificate names.
    pub address: String,
    /// Overridden dial addresses.
    pub reach: BTreeMap<NodeId, String>,
    /// The value of [`gauges::PROCESS`].
    pub process: u64,
}

impl Transport for Tcp {
    fn send(&self, messages: Vec<Envelope>) {
        self.peers.send(&messages);
    }

    fn members(&self, contacts: Vec<Contact>, list: MemberList) {
        let number = self.lists.fetch_add(1, Ordering::SeqCst) + 1;
        let index = list.index;
        // The list is announced before the contacts are set, because the event loop compares the
        // contacts with what this node knows.
        self.announced.announce(list);
        self.peers.set(number, contacts);
        if index > 0 {
            self.registry.settled();
        }
    }

    fn reached_at(&self, address: &str) {
        // Peers refuse a node at an address that its certificate lacks.
        if self.tls.as_ref().is_none_or(|tls| tls.names(address)) {
            self.announced.reached_at(address);
        }
    }

    fn probe(&self, id: NodeId, address: &str, then: ProbeCallback) {
        let dialled = self.reach.get(&id).map_or(address, String::as_str);
        let note = if dialled == address { "" } else { ". The leader's --reach has that address" };
        let cluster = self.cluster.clone();
        let address = dialled.to_string();
        let tls = self.tls.clone();

        let thread = thread::Builder::new().name("probe".to_string());
        let started = thread.spawn(move || {
            let answer = probe(&cluster, tls.as_ref(), id, &address, PROBE);
            then(answer.map_err(|why| why + note));
        });
        if let Err(error) = started {
            // `then` is dropped, so the request ends with its connection.
            log::error!("cannot start a thread to probe an address: {error}");
        }
    }

    fn ask(&self, address: &str, ask: &Ask, timeout: Duration) -> Result<Answer, String> {
        let caller = Caller::Node { address: self.address.clone() };
        let tls = self.tls.as_ref();
        call(&self.cluster, tls, caller, address, ask, timeout)
    }
}

impl Tcp {
    /// The status gauges of this process, and of its missing connections to `peers`.
    pub fn gauges(&self, peers: &[NodeId]) -> Vec<(String, u64)> {
        let unconnected = peers.iter().filter(|id| !self.peers.is_connected(**id));
        let mut all = vec![(gauges::PROCESS.into(), self.process)];
        all.extend(unconnected.map(|id| (gauges::unconnected(*id), 1)));
        all
    }

    /// A link that is not connected yet.
    pub fn link(&self) -> Link {
        Link {
            cluster: self.cluster.clone(),
            tls: self.tls.clone(),
            caller: Caller::Node { address: self.address.clone() },
            conn: None,
        }
    }
}

/// Sends one request at a time as a node, and keeps the connection for the next one.
pub(crate) struct Link {
    cluster: String,
    tls: Option<Arc<Credentials>>,
    caller: Caller,
    conn: Option<Connection>,
}

impl Link {
    /// Any error closes the connection, so a late answer is never taken for the next one.
    pub fn ask(&mut self, address: &str, ask: &Ask, timeout: Duration) -> Result<Answer, String> {
        let mut conn = match self.conn.take().filter(|conn| conn.address == address) {
            Some(conn) => conn,
            None => self.connect(address, timeout.max(FIRST_BYTES))?,
        };

        conn.began = Instant::now();
        conn.timeout = timeout;
        let mut bytes = Vec::new();
        frame::put(&request(ask, timeout), &mut bytes);
        conn.write(&bytes)?;
        let response: Response = conn.receive(MAX_ANSWER)?;

        self.conn = Some(conn);
        Ok(response.answer)
    }

    fn connect(&self, address: &str, timeout: Duration) -> Result<Connection, String> {
        let mut conn = Connection::open(address, self.tls.as_ref(), timeout)?;
        conn.stream.socket().set_nodelay(true).map_err(|error| conn.io_error(&error))?;
        conn.send_hello(&self.cluster, self.caller.clone(), None)?;
        accepted(conn.receive(MAX_HELLO)?, &self.cluster)?;
        Ok(conn)
    }
}

/// Validates a welcome. A refusal keeps the server's exact text, which callers match on.
fn accepted(welcome: Welcome, cluster: &str) -> Result<(), String> {
    let validated = welcome.validate(&mut cluster.to_string());
    validated.map_err(|error| match error {
        HandshakeError::Refused(why) => why,
        other => other.to_string(),
    })
}

fn request(ask: &Ask, timeout: Duration) -> Request {
    Request {
        id: 1,
        timeout_ms: u32::try_from(timeout.as_millis()).unwrap_or(u32::MAX),
        known: 0,
        ask: ask.clone(),
    }
}

/// Sends one request on a new connection.
pub(crate) fn call(
    cluster: &str,
    tls: Option<&Arc<Credentials>>,
    caller: Caller,
    address: &str,
    ask: &Ask,
    timeout: Duration,
) -> Result<Answer, String> {
    let mut conn = Connection::open(address, tls, timeout)?;
    conn.send_hello(cluster, caller, Some(&request(ask, timeout)))?;
    accepted(conn.receive(MAX_HELLO)?, cluster).map_err(|why| format!("at {address}: {why}"))?;
    conn.receive::<Response>(MAX_ANSWER).map(|response| response.answer)
}

/// Whether a node of any cluster runs at the address. It answers a hello even to refuse it.
pub(crate) fn is_node(cluster: &str, address: &str, timeout: Duration) -> bool {
    let greeted = Connection::open(address, None, timeout).and_then(|mut conn| {
        conn.send_hello(cluster, Caller::Client, None)?;
        conn.receive::<Welcome>(MAX_HELLO)
    });
    greeted.is_ok()
}

fn probe(
    cluster: &str,
    tls: Option<&Arc<Credentials>>,
    id: NodeId,
    address: &str,
    timeout: Duration,
) -> Result<PeerWelcome, String> {
    let mut conn = Connection::open(address, tls, timeout)?;
    conn.send_hello(cluster, Caller::Probe { to: id }, None)?;
    match conn.receive::<Welcome>(MAX_HELLO)? {
        Welcome::Peer(welcome) => Ok(welcome),
        Welcome::Refused(why) | Welcome::Denied(why) => Err(format!("at {address}: {why}")),
        Welcome::Accepted { cluster, id } => Err(format!(
            "node {id} of cluster \"{cluster}\" at {address} does not report its data directory"
        )),
    }
}

/// A blocking connection with a deadline.
struct Connection {
    stream: Stream,
    address: String,
    timeout: Duration,
    /// When the current exchange began.
    began: Instant,
    round_trip: RoundTrip,
    /// Bytes read and not decoded yet.
    read: Vec<u8>,
}

impl Connection {
    /// Connects to the first resolved address that accepts.
    fn open(
        address: &str,
        tls: Option<&Arc<Credentials>>,
        timeout: Duration,
    ) -> Result<Self, String> {
        let session = tls.map(|tls| tls.call(address)).transpose()?.flatten();
        let began = Instant::now();
        let socket = dial::connect(address, began + timeout, timeout);
        let socket = socket.map_err(|error| format!("{NO_ANSWER}{address}: {error}"))?;
        Ok(Self {
            stream: Stream::new(socket, session),
            address: address.to_string(),
            timeout,
            began,
            round_trip: RoundTrip::connected_in(began.elapsed()),
            read: Vec::new(),
        })
    }

    /// Sends a hello, and pipelines the request if there is one.
    fn send_hello(
        &mut self,
        cluster: &str,
        caller: Caller,
        request: Option<&Request>,
    ) -> Result<(), String> {
        let mut bytes = client_hello(cluster, &caller);
        if let Some(request) = request {
            frame::put(request, &mut bytes);
        }
        self.write(&bytes)
    }

    fn write(&mut self, bytes: &[u8]) -> Result<(), String> {
        let left = self.time_left()?;
        let sent = self.stream.socket().set_write_timeout(Some(left));
        let sent = sent.and_then(|()| self.stream.say(bytes));
        sent.map_err(|error| self.io_error(&error))
    }

    /// Waits for the next frame.
    fn receive<T: DeserializeOwned>(&mut self, limit: usize) -> Result<T, String> {
        loop {
            let split = frame::split(&self.read, limit);
            let split = split.map_err(|error| self.protocol_error(&error))?;
            if let Some((payload, len)) = split {
                let value = codec::decode(payload).map_err(|error| self.protocol_error(&error))?;
                self.read.drain(..len);
                return Ok(value);
            }

            let left = self.time_left()?;
            let mut bytes = [0; 4096];
            let read = self.stream.socket().set_read_timeout(Some(left));
            let read = read.and_then(|()| (&self.stream).read(&mut bytes));
            match read {
                Ok(0) => return Err(self.io_error(&ErrorKind::UnexpectedEof.into())),
                Ok(count) => self.read.extend_from_slice(&bytes[..count]),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(self.io_error(&error)),
            }
            self.round_trip.record(self.began.elapsed());
        }
    }

    /// The time that is left; an error if it is up.
    fn time_left(&self) -> Result<Duration, String> {
        let timeout = self.timeout + self.round_trip.allowance();
        let left = timeout.saturating_sub(self.began.elapsed());
        if left.is_zero() { Err(self.timeout_error()) } else { Ok(left) }
    }

    fn timeout_error(&self) -> String {
        format!("no answer from {} within {:?}", self.address, self.timeout)
    }

    fn io_error(&self, error: &io::Error) -> String {
        match error.kind() {
            ErrorKind::WouldBlock | ErrorKind::TimedOut => self.timeout_error(),
            ErrorKind::UnexpectedEof => {
                format!("the server at {} closed the connection", self.address)
            }
            _ => format!("no answer from {}: {error}", self.address),
        }
    }

    fn protocol_error(&self, error: &dyn std::fmt::Display) -> String {
        format!("the server at {} is not a node of this version: {error}", self.address)
    }
}

#[cfg(test)]
mod tests {
    use std::io::Write;
    use std::net::TcpListener;

    use super::*;
    use crate::wire::handshake::Standing;

    const SHORT: Duration = Duration::from_millis(200);
    const LONG: Duration = Duration::from_secs(30);

    /// Probes a listener that sends `answer` to any caller, and then waits for the caller to hang
    /// up.
    fn probe_one_that_sends(answer: Vec<u8>, timeout: Duration) -> Result<PeerWelcome, String> {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        std::thread::scope(|scope| {
            scope.spawn(move || {
                let (mut socket, _) = listener.accept().unwrap();
                socket.write_all(&answer).unwrap();
                let _ = socket.read_to_end(&mut Vec::new());
            });
            probe("blue", None, 4, &address, timeout)
        })
    }

    fn framed(welcome: &Welcome) -> Vec<u8> {
        let mut bytes = Vec::new();
        frame::put(welcome, &mut bytes);
        bytes
    }

    #[test]
    fn a_probe_returns_the_identity_of_the_node() {
        let welcome = PeerWelcome {
            cluster: "blue".into(),
            id: 4,
            machine: "a machine".into(),
            max_version: 1,
            dir: u128::MAX,
            lineage: 7,
            is_blank: true,
            standing: Standing::Member,
        };
        let sent = framed(&Welcome::Peer(welcome.clone()));
        assert_eq!(probe_one_that_sends(sent, LONG), Ok(welcome));
    }

    #[test]
    fn a_failed_probe_reports_the_reason() {
        let refusal = framed(&Welcome::Refused("not here".into()));
        let cases = [
            (refusal, LONG, ": not here"),
            (Vec::new(), SHORT, "within 200ms"),
            (b"HTTP/1.1 400 Bad Request\r\n".to_vec(), LONG, "not a node"),
        ];
        for (sent, timeout, says) in cases {
            let why = probe_one_that_sends(sent, timeout).expect_err(says);
            assert!(why.contains(says) && why.contains("127.0.0.1:"), "{why}");
        }
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let why = probe("blue", None, 4, &address, LONG).expect_err("nobody listens");
        assert!(why.starts_with("no answer from 127.0.0.1:"), "{why}");
    }
}
