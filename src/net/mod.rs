//! Networking: one event loop on one port, for peers and clients alike.
//!
//! The loop (`event_loop/`) reads from connections (`conn/`) of peers (`peer/`) and clients
//! (`client/`), and passes decoded messages to a [`Service`]. Output bypasses the loop, because
//! waking a thread costs more than a system call: [`ReplyTo`] and [`Peers`] write directly to the
//! non-blocking socket. The loop flushes what is left when the socket becomes writable.
//!
//! ```text
//!   accepted ─▶ Handshake ─▶ ClientProtocol ─▶ Service::request ─▶ ReplyTo ─┐
//!                   │                                                       ▼
//!                   └──────▶ InboundPeer ────▶ Service::peer              Writer ─▶ socket
//!                                                                           ▲
//!   dialled ◀── Dialer, one per peer                               Peers ───┘
//! ```
//!
//! - Two nodes share two connections, and each sends on the one that it dialled. Messages to a
//!   disconnected or backlogged peer are dropped; Raft retransmits.
//! - Sockets are edge-triggered and reads per turn are bounded, so the loop keeps a list of
//!   runnable connections.
//! - A client at one of its [`Limits`] is not read from, so TCP applies backpressure.
//! - An idle loop never wakes. Only handshakes, reconnects and accept failures set timers.
//! - A connection that does not start with the native magic goes to a [`ProtocolServer`].
//! - Invalid input closes its connection, logs one line and has no other effect.
//! - [TLS](crate::tls) is detected on the same port and carries any protocol. A peer must present a
//!   certificate for the address that it advertises.
//! - Members and operators have connection slots that clients cannot take (`event_loop/slots`).
//! - The optional [admin port](Config::admin) has its own connection limit, so that a saturated
//!   node can still be monitored.
//!
//! Memory is bounded per connection, but not across all connections.

mod client;
mod config;
mod conn;
mod error;
mod event_loop;
mod peer;
pub(crate) mod requests;
mod service;
mod stats;
#[cfg(test)]
mod tests;

use std::net::SocketAddr;
use std::sync::Arc;

pub use client::handler::ServerFactory;
pub(crate) use client::handler::{
    ConnectionHandle, ConnectionHandler, DialAddress, NodeContext, ProtocolServer, ReadOutcome,
    ReadPause,
};
pub(crate) use client::local::LocalNode;
#[cfg(feature = "unstable")]
pub(crate) use client::local::fake::FakeNodeApi;
pub(crate) use client::local::{Identity, NodeApi, OnConfirmed, OnEvents};
pub(crate) use client::login::LoginClient;
pub(crate) use client::reply::{Kind, Replies, ReplyTo, RequestInfo};
#[cfg(feature = "unstable")]
pub(crate) use client::test_connection::TestConnection;
pub use config::{Config, Limits};
pub(crate) use conn::admission::LARGE as LARGE_REQUEST;
#[cfg(feature = "cli")]
pub(crate) use conn::handshake::NO_OPERATORS;
pub(crate) use conn::protocol::Draining;
pub(crate) use conn::read_buffer::ReadBuffer;
pub(crate) use conn::shared_output::{Deduplicator, SharedBytes};
pub(crate) use error::LEFT;
pub use error::NetError;
use event_loop::EventLoop;
pub(crate) use event_loop::signals::Stopper;
#[cfg(feature = "cli")]
pub(crate) use event_loop::user_slots::LongCall;
pub(crate) use event_loop::user_slots::{Sharing, UserRefusal, UserSlots};
pub use peer::advertised::Advertised;
#[cfg(feature = "unstable")]
pub use peer::caller::CallerIs;
pub use peer::sender::Peers;
pub use service::ConfirmTimeout;
pub(crate) use service::{LoginCallback, LoginError, Service};
pub(crate) use stats::ClientCount;
pub(crate) use stats::{Buckets, Overview, Sizes, Spans, Times, Totals};

/// An event loop whose port is bound, ready to [`run`](Net::run).
pub(crate) struct Net {
    event_loop: EventLoop,
}

impl Net {
    /// Binds the port. From now on connections queue up, but nothing is read or dialled before
    /// [`run`](Self::run).
    ///
    /// # Errors
    /// [`NetError`] if the port is taken, or an address is invalid.
    pub fn bind(config: Config) -> Result<Self, NetError> {
        Ok(Self { event_loop: EventLoop::bind(config)? })
    }

    /// The address at which this node accepts connections.
    pub fn local_addr(&self) -> SocketAddr {
        self.event_loop.local_addr()
    }

    /// Opens a further port, which serves only probes and metrics.
    pub(crate) fn listen_for_metrics(&mut self, address: SocketAddr) -> Result<(), NetError> {
        self.event_loop.listen_for_metrics(address)
    }

    /// The admin listen address, if configured.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.event_loop.admin_addr()
    }

    /// The handle through which any thread sends messages to the other nodes.
    pub fn peers(&self) -> Peers {
        self.event_loop.peers()
    }

    /// The advertised state, which any thread may update.
    pub fn announced(&self) -> Arc<Advertised> {
        self.event_loop.announced()
    }

    /// The handle through which any thread stops the event loop.
    pub fn stopper(&self) -> Stopper {
        self.event_loop.stopper()
    }

    /// Registers a plug-in protocol. Servers are tried in registration order.
    pub fn receive_guests(&mut self, server: Box<dyn ProtocolServer>) {
        self.event_loop.add_server(server);
    }

    /// Limits the memory of all clients' buffers together. Above it, clients are disconnected.
    #[cfg(test)]
    pub fn limit_client_buffers(&mut self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.event_loop.buffers.pool.set_maximum(bytes);
    }

    /// Counts the clients' buffers in a node's memory plan, which then limits them.
    pub(crate) fn join(&self, memory: &Arc<crate::memory::Memory>) {
        memory.adopt(&self.event_loop.buffers.pool);
    }

    /// Counts the connections of users in this table.
    pub(crate) fn count_users_in(&self, slots: &Arc<UserSlots>) {
        self.event_loop.stopper().signals.user_slots.get_or_init(|| slots.clone());
    }

    pub(crate) fn client_count(&self) -> ClientCount {
        ClientCount {
            signals: self.event_loop.stopper().signals,
            max: self.event_loop.max_clients(),
        }
    }

    /// A function that wakes the loop from any thread, so that it retries undecided handshakes.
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
