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
mod config;
mod conn;
mod error;
mod event_loop;
mod peer;
mod service;
mod stats;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::Ordering;

pub use client::handler::{Guest, Heard, Hold, Home, Host, Line, MakeHost};
pub use client::reply::{Asked, Kind, Replies, ReplyTo};
pub use client::test_connection::Visit;
pub use config::{Config, Limits};
pub use conn::read_buffer::Input;
pub use error::NetError;
use event_loop::EventLoop;
pub use event_loop::signals::Stopper;
pub use peer::advertised::Announced;
pub use peer::sender::Peers;
pub use service::{Denial, Patience, Service, TellWho};
pub use stats::{Buckets, Look, Overview, Sizes, Spans, Times, Totals};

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
