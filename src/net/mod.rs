//! The node's sockets: one event loop on one port, for peers and clients alike.
//!
//! The event loop knows nothing of consensus. On its own thread it reads bytes, decodes messages
//! and passes them to a [`Service`]. Outgoing messages do not pass through the loop, because waking
//! a thread on another core costs more than a system call. Instead, the thread that has something
//! to send ([`ReplyTo`], [`Peers`]) locks the connection's outlet, encodes the message at the end
//! of the outlet's buffer, and writes to the non-blocking socket itself. Bytes that the kernel does
//! not take stay in the buffer, and the loop sends them when the kernel reports room.
//!
//! ```text
//!   accepted socket ─▶ Opening ─▶ ClientSide ─▶ Service::request ─▶ ReplyTo ─┐
//!                         │                                                  ▼
//!                         └─────▶ PeerSide ──▶ Service::peer              Outlet ─▶ socket
//!                                                                            ▲
//!   dialled socket ◀── Dialer: one per contact or stranger          Peers ───┘
//! ```
//!
//! - Between two nodes there are two connections, and each node sends on the one that it dialled.
//!   Whom it dials can change at any time (`event_loop/contacts.rs`): the contacts that the node
//!   sets, and strangers that call, so that they get answers. A
//!   message to a node that is not connected, or for which too many bytes wait, is dropped. That is
//!   safe, because consensus repeats what matters.
//! - Every socket is registered once, edge-triggered, for reading and writing. The kernel reports
//!   bytes only when they arrive, and the loop reads a limited number of them before it goes on to
//!   the next connection. So the loop keeps a list of the connections that may have more to read.
//! - A client at one of its bounds ([`Limits`]) is throttled: the loop reads nothing from it, so
//!   TCP blocks the client's sends. The thread whose answer brings the client well below its bounds
//!   wakes the loop.
//! - The loop sleeps without a timeout while there is no deadline. There are deadlines only while a
//!   connection is being opened, while a peer waits to be dialled, and after the operating system
//!   failed to accept a connection.
//! - A `Protocol` (`protocol.rs`) interprets the bytes of a connection. Clients whose first bytes
//!   are not the node's own magic speak another protocol: a [`Host`] receives them (`guest.rs`).
//! - Invalid bytes end the connection that they came on, with one line in the diagnostic log, and
//!   have no other effect.
//!
//! - With certificates the node speaks [TLS](crate::tls), on the same port. A connection that
//!   begins with a greeting in TLS gets a session in its outlet, and all protocols run inside. Who
//!   calls as a peer must show a certificate for the address that it gives (`opening.rs`).
//!
//! A second port may serve operators alone ([`Config::admin`]). It has places of its own, so that
//! a node can be watched whose clients have taken all of theirs.
//!
//! What is missing: a bound on the memory of all connections together, because each connection is
//! bounded separately.

mod client;
mod conn;
mod event_loop;
mod peer;
mod stats;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::raft::{Envelope, FolderId, NodeId};
use crate::tls::Credentials;
use crate::users::Who;
use crate::wire::client::Request;
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};

pub use client::handler::{Guest, Heard, Hold, Home, Host, Line, MakeHost};
pub use client::reply::{Asked, Kind, Replies, ReplyTo};
pub use client::test_connection::Visit;
pub use conn::read_buffer::Input;
use event_loop::EventLoop;
pub use event_loop::signals::Stopper;
pub use peer::advertised::Announced;
pub use peer::sender::Peers;
pub use stats::{Buckets, Look, Overview, Sizes, Spans, Times, Totals};

/// The functions that the event loop calls, always on its own thread. None of them may block,
/// because nothing is received meanwhile.
pub trait Service: Send {
    /// Decides whether whoever opens a connection is welcome: a client gets [`Welcome::Accepted`],
    /// a peer or a probe [`Welcome::Peer`]. Its protocol version is this node's, or the loop would
    /// have refused it. The service judges the cluster, the ids, the folders and the identity of
    /// the state machine. `None` means that the service cannot decide yet. The loop asks again each
    /// time the loop is [woken](Net::waker), until [`Limits::handshake`] has passed and the
    /// connection is closed.
    ///
    /// After the contacts have changed ([`Peers::set`]), the loop asks again about the peers that
    /// are connected. Those that have become strangers have to call anew.
    fn hello(&mut self, hello: &Hello, from: SocketAddr) -> Option<Welcome>;

    /// Finds out whether a client is the user that it says it is, and tells on any thread. A login
    /// without a password has shown a certificate for the user's name. By default there are no
    /// users. The result may be [provisional](Who::is_provisional).
    fn log_in(&mut self, login: Login, from: SocketAddr, tell: TellWho) {
        let _ = (login, from);
        tell(Err(Denial::Wrong("there are no users here".into())));
    }

    /// Confirms that the node's users are current, and tells on any thread who the client is by
    /// them. A provisional login becomes its user, or [`Denial::Wrong`] if its credential was
    /// replaced; any other `who` stays as it is. A stale node tells [`Denial::NotNow`].
    fn confirm(&mut self, who: Who, patience: Patience, tell: TellWho) {
        let _ = patience;
        tell(Ok(who));
    }

    /// Whether clients that have not logged in are refused.
    fn turns_strangers_away(&self) -> bool {
        false
    }

    /// Reports that a peer has welcomed this node, on the connection that this node dialled, and
    /// what the peer said of itself and of this node. `address` is where it was dialled.
    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str);

    /// Reports that no process listens at a peer's address, as the peer's operating system says.
    /// Most likely the peer's process has ended.
    fn absent(&mut self, peer: NodeId);

    /// Delivers a message from a peer. The loop has checked that the message comes from the node
    /// that opened the connection, and is addressed to this node.
    fn peer(&mut self, envelope: Envelope);

    /// Delivers a request of a client; its answer goes to `reply`.
    fn request(&mut self, request: Request, reply: ReplyTo);

    /// Called when all messages of one wake-up of the event loop have been delivered. Here the
    /// service can do work that is cheaper for many messages at once, such as sending gathered
    /// [`Replies`].
    fn flush(&mut self);
}

/// How long a node tries to [confirm](Service::confirm) that its state is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Patience {
    /// Less than a second, and only while it hears a leader.
    Brief,
    /// This long, but only while it hears a leader.
    WhileLed(Duration),
    /// This long, with or without a leader.
    AcrossElections(Duration),
}

/// Takes the result of a login.
pub type TellWho = Box<dyn FnOnce(Result<Who, Denial>) + Send>;

/// Why a login has failed, in a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// There is no such user, or the proof is wrong.
    Wrong(String),
    /// This node cannot tell at present. Another one may.
    NotNow(String),
}

/// The settings of an event loop: who its node is, whom it dials, and its limits.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where to listen. With port 0 the operating system chooses the port: see [`Net::local_addr`].
    pub listen: SocketAddr,
    /// Where to listen for operators. With it, hosts that are
    /// [for operators](Host::is_for_operators) serve here and nowhere else, and nobody else is
    /// served here. Without it, all are served at `listen`.
    pub admin: Option<SocketAddr>,
    /// The id of this node in its cluster.
    pub id: NodeId,
    /// The name of this node's cluster.
    pub cluster: String,
    /// The identity of this node's state machine, which its peers must share.
    pub machine: String,
    /// The random number of this node's data folder, by which peers recognise the folder.
    pub folder: FolderId,
    /// Where other nodes reach this one, as `host:port`: it tells them when it dials them.
    pub address: String,
    /// The digest of the ids with which the node founds its cluster; 0 if it founds none.
    pub founding: u64,
    /// Whether the node may have peers of version 0.1.0, for as long as it founds its cluster: its
    /// folder is one that this version can open.
    pub has_older_peers: bool,
    /// The ids of the other nodes and their addresses, as `host:port`. This node itself may be
    /// among them and is left out. Host names are looked up on a separate thread when the node is
    /// dialled, and again after failures. These are the contacts until others are
    /// [set](Peers::set).
    pub peers: Vec<(NodeId, String)>,
    /// Where this node dials nodes that it reaches at other addresses than those that they give.
    /// What is in `peers`, or is [set](Peers::set), has these addresses already.
    pub reach: BTreeMap<NodeId, String>,
    /// What the node shows of itself, and whom it believes, if it speaks TLS.
    pub tls: Option<Arc<Credentials>>,
    /// Bounds on the connections, the memory and the time that clients and peers can take from this
    /// node.
    pub limits: Limits,
}

/// Bounds on connections, memory and time, so that clients and peers cannot use up a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many clients may be connected at a time. A further client is refused with a reason.
    pub max_clients: usize,
    /// How many connections are accepted beyond that: those of peers, and those on which the other
    /// side has not said yet whether it is a client or a peer. So clients cannot keep peers out.
    /// Beyond both numbers the oldest one of those that have not said it makes way.
    pub beside_clients: usize,
    /// How many requests of one client may be without an answer. At that number the client is
    /// throttled: nothing more is read from it.
    pub max_in_flight: usize,
    /// How many bytes may wait to be sent to one client. At that number the client is throttled:
    /// nothing more is read from it. Answers to earlier requests may still exceed the number; at
    /// eight times as many bytes the connection is closed.
    pub client_queue_bytes: usize,
    /// How many bytes may wait to be sent to one peer. Further messages to the peer are dropped.
    pub peer_queue_bytes: usize,
    /// If bytes wait for a peer, and the peer takes none of them for this long, the connection to
    /// the peer is closed.
    pub peer_stall: Duration,
    /// How long a caller may take, from the first byte on, until its hello has been accepted or
    /// refused. A caller that says nothing stays until others need its place: some clients connect
    /// long before they have something to say.
    pub handshake: Duration,
    /// How long a connection to a peer may take to be established.
    pub connect: Duration,
    /// How long waiting bytes are still sent after the loop is stopped.
    pub linger: Duration,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_clients: 4096,
            beside_clients: 64,
            max_in_flight: 4096,
            client_queue_bytes: 32 << 20,
            peer_queue_bytes: 64 << 20,
            peer_stall: Duration::from_secs(5),
            handshake: Duration::from_secs(5),
            connect: Duration::from_secs(2),
            linger: Duration::from_millis(200),
        }
    }
}

/// How many files and sockets a node may need at a time besides the connections that it accepts:
/// the log, snapshots that are written, sent and received, calls to other nodes, operators.
const FILES_OF_ITS_OWN: usize = 256;

impl Limits {
    /// The limits for a process that may have so many files open. Connections must not take all of
    /// them: a node that cannot open the next file of its log has to stop.
    pub fn within(open_files: usize) -> Self {
        let limits = Self::default();
        let accepted = open_files - FILES_OF_ITS_OWN.min(open_files / 2);
        let beside_clients = limits.beside_clients.min(accepted / 2);
        Self {
            max_clients: limits.max_clients.min(accepted - beside_clients),
            beside_clients,
            ..limits
        }
    }
}

/// Why the event loop cannot start or go on.
#[derive(Debug, thiserror::Error)]
pub enum NetError {
    /// Another program uses the port.
    #[error(
        "cannot listen on {address}: another program uses this port. Is this node running already? \
         Stop that program or choose another port"
    )]
    AddressInUse {
        /// The address on which the node was to listen.
        address: SocketAddr,
    },
    /// The operating system does not let the node listen on the address, although the port is not
    /// taken.
    #[error("cannot listen on {address}: {source}. The address must be one of this machine's own")]
    Bind {
        /// The address on which the node was to listen.
        address: SocketAddr,
        /// The error of the operating system.
        source: io::Error,
    },
    /// The address of a peer is not of the form `HOST:PORT`.
    #[error("the address of node {id}, \"{address}\", is not of the form HOST:PORT")]
    PeerAddress {
        /// The id of the peer whose address is wrong.
        id: NodeId,
        /// The wrong address, as the operator gave it.
        address: String,
    },
    /// Two peers have the same id.
    #[error("node {id} is named twice among the peers")]
    PeerTwice {
        /// The id that two peers have.
        id: NodeId,
    },
    /// The operating system's event queue failed.
    #[error(
        "cannot wait for events on sockets: {0}. Is the limit on open files (ulimit -n) too low?"
    )]
    Events(#[from] io::Error),
}

/// An event loop whose port is bound, ready to [`run`](Net::run).
pub struct Net {
    event_loop: EventLoop,
}

impl Net {
    /// Binds the port. From now on connections queue up, but nothing is read or dialled before
    /// [`run`](Self::run).
    ///
    /// # Errors
    /// [`NetError`] if the port is taken, or an address is invalid.
    pub fn bind(config: Config) -> Result<Self, NetError> {
        Ok(Self {
            event_loop: EventLoop::bind(config)?,
        })
    }

    /// The address at which this node accepts connections.
    pub fn local_addr(&self) -> SocketAddr {
        self.event_loop.local_addr()
    }

    /// The address at which this node accepts operators, if that is one of its own.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.event_loop.admin_addr()
    }

    /// The handle through which any thread sends messages to the other nodes.
    pub fn peers(&self) -> Peers {
        self.event_loop.peers()
    }

    /// What this node says of itself and of its cluster, for any thread to change.
    pub fn announced(&self) -> Arc<Announced> {
        self.event_loop.announced()
    }

    /// The handle through which any thread stops the event loop.
    pub fn stopper(&self) -> Stopper {
        self.event_loop.stopper()
    }

    /// Has clients that speak another protocol received by this host, if no earlier one knows it.
    /// Without one that does, their connections are closed.
    pub fn receive_guests(&mut self, host: Box<dyn Host>) {
        self.event_loop.add_host(host);
    }

    /// A function that tells, from any thread, how many clients are connected.
    pub fn clients(&self) -> impl Fn() -> usize + Send + Sync + 'static {
        let signals = self.event_loop.stopper().signals;
        move || signals.clients.load(Ordering::Relaxed)
    }

    /// A function that wakes the event loop, from any thread. The loop then asks the service again
    /// about connections on which the service could not decide.
    pub fn waker(&self) -> impl Fn() + Send + Sync + 'static {
        let signals = self.event_loop.stopper().signals;
        move || signals.wake()
    }

    /// Runs the event loop until it is stopped. Then sends waiting bytes, for at most
    /// [`Limits::linger`], and closes all connections.
    ///
    /// # Errors
    /// [`NetError::Events`] if the operating system's event queue fails.
    pub fn run(self, mut service: impl Service) -> Result<(), NetError> {
        self.event_loop.run(&mut service)
    }
}
