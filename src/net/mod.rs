//! Networking: one port for peers and clients alike, and one or more event loops behind it.
//!
//! A loop (`event_loop/`) reads from connections (`conn/`) of peers (`peer/`) and clients
//! (`client/`), and passes decoded messages to a [`Service`]. Most output bypasses the loops,
//! because waking a thread costs more than a system call: [`ReplyTo`] and [`Peers`] write directly
//! to the non-blocking socket. A loop writes its share of a batch of [`Replies`], and what is left
//! when a socket becomes writable.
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

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use mio::net::TcpListener;
use mio::{Poll, Waker};

use crate::raft::{Contact, NodeId};
use crate::util::dial;
use conn::protocol::{Local, Port};
use event_loop::listen::bind;
use event_loop::signals::{FIRST_LOOP, LoopSignals};
use event_loop::{EventLoop, SharedService, Slots, WAKER};

pub use client::handler::ServerFactory;
pub(crate) use client::handler::{
    ConnectionHandle, ConnectionHandler, DialAddress, NodeContext, ProtocolServer, ReadOutcome,
    ReadPause,
};
pub(crate) use client::local::LocalNode;
#[cfg(any(test, feature = "unstable"))]
pub(crate) use client::local::fake::FakeNodeApi;
pub(crate) use client::local::{Identity, NodeApi, OnConfirmed, OnEvents};
pub(crate) use client::login::LoginClient;
pub(crate) use client::reply::{Kind, Replies, ReplyTo, RequestInfo};
#[cfg(any(test, feature = "unstable"))]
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
pub(crate) use event_loop::signals::Stopper;
#[cfg(feature = "cli")]
pub(crate) use event_loop::user_slots::LongCall;
pub(crate) use event_loop::user_slots::{Sharing, UserRefusal, UserSlots};
pub use peer::advertised::Advertised;
#[cfg(any(test, feature = "unstable"))]
pub use peer::caller::CallerIs;
pub use peer::sender::Peers;
pub use service::ConfirmTimeout;
pub(crate) use service::{LoginCallback, LoginError, Service};
pub(crate) use stats::ClientCount;
pub(crate) use stats::{Buckets, Overview, Sizes, Spans, Times, Totals};

/// The bound ports of a node, before its [event loops](Net::into_loops) run.
pub(crate) struct Net {
    local: Local,
    /// One for each loop.
    polls: Vec<Poll>,
    listeners: Vec<(Port, TcpListener)>,
    address: SocketAddr,
    admin_address: Option<SocketAddr>,
    slots: [Slots; 3],
    contacts: Vec<Contact>,
}

/// An event loop that is ready to run.
pub(crate) struct Loop {
    event_loop: EventLoop,
    service: SharedService,
}

impl Net {
    /// Binds the ports. From now on connections queue up, but nothing is read or dialled before the
    /// first loop runs.
    ///
    /// # Errors
    /// [`NetError`] if the port is taken, or an address is invalid.
    pub fn bind(config: Config) -> Result<Self, NetError> {
        let main = bind(config.listen)?;
        let admin = config.admin.map(bind).transpose()?;
        let polls = (0..config.loops).map(|_| Poll::new()).collect::<io::Result<Vec<_>>>()?;
        let wakers = polls.iter().map(|poll| Waker::new(poll.registry(), WAKER));
        let signals = LoopSignals::new(wakers.collect::<io::Result<_>>()?);

        Ok(Self {
            address: main.local_addr()?,
            admin_address: admin.as_ref().map(TcpListener::local_addr).transpose()?,
            listeners: Port::ALL.into_iter().zip([main].into_iter().chain(admin)).collect(),
            polls,
            slots: Slots::of_ports(&config.limits),
            contacts: first_contacts(&config)?,
            local: Local::new(config, signals),
        })
    }

    /// The address at which this node accepts connections.
    pub fn local_addr(&self) -> SocketAddr {
        self.address
    }

    /// Opens a further port, which serves only probes and metrics.
    pub(crate) fn listen_for_metrics(&mut self, address: SocketAddr) -> Result<(), NetError> {
        self.listeners.push((Port::Metrics, bind(address)?));
        Ok(())
    }

    /// The admin listen address, if configured.
    pub fn admin_addr(&self) -> Option<SocketAddr> {
        self.admin_address
    }

    /// The handle through which any thread sends messages to the other nodes.
    pub fn peers(&self) -> Peers {
        Peers { directory: self.local.directory.clone(), signals: self.local.signals.clone() }
    }

    /// The advertised state, which any thread may update.
    pub fn announced(&self) -> Arc<Advertised> {
        self.local.announced.clone()
    }

    /// The handle through which any thread stops the event loops.
    pub fn stopper(&self) -> Stopper {
        Stopper { signals: self.local.signals.clone() }
    }

    /// Registers a plug-in protocol. Servers are tried in registration order.
    pub fn receive_guests(&mut self, server: Box<dyn ProtocolServer>) {
        self.local.servers.push(server);
    }

    /// Limits the memory of all clients' buffers together. Above it, clients are disconnected.
    #[cfg(test)]
    pub fn limit_client_buffers(&mut self, bytes: u64) {
        let bytes = usize::try_from(bytes).unwrap_or(usize::MAX);
        self.local.usage.pool.set_maximum(bytes);
    }

    /// Counts the clients' buffers in a node's memory plan, which then limits them.
    pub(crate) fn join(&self, memory: &Arc<crate::memory::Memory>) {
        memory.adopt(&self.local.usage.pool);
    }

    /// Counts the connections of users in this table.
    pub(crate) fn count_users_in(&self, slots: &Arc<UserSlots>) {
        self.local.signals.user_slots.get_or_init(|| slots.clone());
    }

    pub(crate) fn client_count(&self) -> ClientCount {
        let Slots { clients, max_clients, .. } = &self.slots[Port::Main as usize];
        let signals = self.local.signals.clone();
        ClientCount { signals, clients: clients.clone(), max: *max_clients }
    }

    /// A function that wakes the first loop from any thread, so that it retries undecided
    /// handshakes and flushes the front ends.
    pub fn waker(&self) -> impl Fn() + Send + Sync + 'static {
        let signals = self.local.signals.clone();
        move || signals.wake()
    }

    /// Returns the loops, each of which needs a thread. The first one has the ports and the peers.
    ///
    /// # Errors
    /// [`NetError::Events`] if the operating system's event queue fails.
    pub fn into_loops(self, service: impl Service + 'static) -> Result<Vec<Loop>, NetError> {
        let local = Arc::new(self.local);
        let service = SharedService::new(Box::new(service));
        let mut loops = Vec::from_iter(self.polls.into_iter().enumerate().map(|(number, poll)| {
            let event_loop = EventLoop::new(number, poll, local.clone(), self.slots.clone());
            Loop { event_loop, service: service.for_other_loop() }
        }));

        let first = &mut loops[FIRST_LOOP].event_loop;
        for (port, listener) in self.listeners {
            first.listen(port, listener)?;
        }
        first.set_contacts(self.contacts);
        Ok(loops)
    }
}

#[cfg(test)]
impl Net {
    /// Gives each event loop a thread, as a node does, so that tests need no node. The caller's
    /// thread runs the first loop, and returns once a [`Stopper`] has ended all loops.
    pub fn run(self, service: impl Service + 'static) -> Result<(), NetError> {
        let mut loops = self.into_loops(service)?;
        std::thread::scope(|scope| {
            for other in loops.split_off(FIRST_LOOP + 1) {
                scope.spawn(|| other.run(|| {}).expect("the loop ends well"));
            }
            loops.remove(FIRST_LOOP).run(|| {})
        })
    }
}

impl Loop {
    /// Runs until the loops are stopped. Then sends waiting bytes, for at most [`Limits::linger`],
    /// and closes its connections.
    ///
    /// # Errors
    /// [`NetError::Events`] if the operating system's event queue fails.
    pub fn run(mut self, mut before_round: impl FnMut()) -> Result<(), NetError> {
        self.event_loop.run(&mut self.service, &mut before_round)
    }
}

/// The contacts with which the loop begins.
fn first_contacts(config: &Config) -> Result<Vec<Contact>, NetError> {
    let mut contacts: BTreeMap<NodeId, Contact> = BTreeMap::new();
    for (id, address) in config.peers.iter().filter(|(id, _)| *id != config.id) {
        if !dial::is_valid(address) {
            return Err(NetError::PeerAddress { id: *id, address: address.clone() });
        }
        let contact = Contact { id: *id, dir: None, address: address.clone() };
        if contacts.insert(*id, contact).is_some() {
            return Err(NetError::PeerTwice { id: *id });
        }
    }
    Ok(contacts.into_values().collect())
}
