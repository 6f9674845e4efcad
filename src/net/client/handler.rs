//! The interface for plug-in protocols, such as Redis and HTTP, that share the node's port.
//!
//! If a connection does not start with the native magic, a [`ProtocolServer`] creates a
//! [`ConnectionHandler`] for it. The handler decodes requests and submits them to the [`Service`].
//!
//! Such protocols match responses to requests by order. So a handler keeps one request in flight,
//! and holds a [`ReadPause`] until it completes. A multiplexed protocol never pauses, and defines
//! [`ConnectionHandler::has_started_batch`].

use std::io;
use std::net::SocketAddr;
use std::os::fd::{AsRawFd, RawFd};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use mio::net::TcpStream;
use rustix::event::{PollFd, PollFlags, Timespec, poll};

use super::local::NodeApi;
use super::login::LoginClient;
use super::reply::{Client, Replies, ReplyTo, Waiting};
use crate::net::conn::protocol::{Draining, Port};
use crate::net::conn::read_buffer::ReadBuffer;
use crate::net::conn::shared_output::SharedBytes;
use crate::net::event_loop::listen::unmapped;
use crate::net::event_loop::user_slots::{Sharing, UserRefusal};
use crate::net::service::{LoginCallback, Service};
use crate::tls::Credentials;
#[cfg(feature = "cli")]
use crate::users::Users;
use crate::users::{ConnectionIdentity, Principal};
use crate::wire::handshake::Login;

/// Serves one plug-in protocol, on all event loops of a node.
pub trait ProtocolServer: Send + Sync {
    /// The protocol's name in the audit log and the metrics.
    fn name(&self) -> &'static str {
        "other"
    }

    /// Whether these first bytes belong to the protocol; `None` if more are needed. A connection
    /// that no server recognizes is closed.
    fn knows(&self, first: &[u8]) -> Option<bool>;

    /// Creates the handler for a new connection.
    fn receive(&self, line: ConnectionHandle) -> Box<dyn ConnectionHandler>;

    /// Whether the protocol belongs on the admin port, if one is configured.
    fn is_for_operators(&self) -> bool {
        false
    }

    /// Whether these first bytes begin a health probe, which is also served at the client limit.
    /// The handler must then close a [probe's connection](ConnectionHandle::is_probe) after it.
    fn is_probe(&self, first: &[u8]) -> bool {
        let _ = first;
        false
    }

    /// Called after each round of any event loop, to batch requests across clients. Returns whether
    /// any were submitted. Calls do not overlap, but other loops run their handlers meanwhile.
    fn flush(&self, node: &mut dyn Service) -> bool {
        let _ = node;
        false
    }

    /// Returns whether a planned stop that has `lasted` so long may close the connections. The
    /// event loop asks repeatedly, and keeps serving clients until every server agrees.
    fn prepare_drain(&self, lasted: Duration) -> bool {
        let _ = lasted;
        true
    }

    /// Ends the requests that could wait indefinitely, and so would hold up a planned stop. The
    /// event loop calls this repeatedly. Returns false while the server has unfinished cleanup.
    fn drain(&self) -> bool {
        true
    }

    /// Whether a query from another node is meant for this server, not for the state machine.
    fn knows_node_request(&self, request: &[u8]) -> bool {
        let _ = request;
        false
    }

    /// Serves a request that [`knows_node_request`](Self::knows_node_request) has accepted.
    fn answer_node(&self, request: Bytes, reply: ReplyTo) {
        let _ = (request, reply);
    }

    /// Called once, before the first connection. Requests to other nodes must use this.
    fn set_dial_address(&self, dial_address: DialAddress) {
        let _ = dial_address;
    }

    /// The error to send when the client limit is reached.
    fn turn_away(&self) -> Vec<u8>;

    /// Encodes the reason for refusing a connection.
    fn refuse(&self, why: &str) -> Vec<u8> {
        format!("{why}\r\n").into()
    }
}

/// Maps a member's advertised address to the one that this node dials, if that differs.
pub type DialAddress = Arc<dyn Fn(&str) -> Option<String> + Send + Sync>;

/// Creates a node's server for another protocol, as [`redis::host`](crate::redis::host) does.
pub type ServerFactory = fn(NodeContext) -> io::Result<Box<dyn ProtocolServer>>;

/// What a [`ProtocolServer`] knows about its node.
#[derive(Clone)]
pub struct NodeContext {
    /// The name of its cluster.
    pub cluster: String,
    /// Where clients and other nodes reach it, `host:port`.
    pub address: String,
    /// Where it listens.
    pub listens: SocketAddr,
    /// The admin listen address, if configured.
    pub admin: Option<SocketAddr>,
    /// Host names that it has besides those in the members' addresses.
    pub names: Vec<String>,
    /// The credentials for connecting to other nodes, if TLS is enabled.
    pub tls: Option<Arc<Credentials>>,
    /// Whether clients must authenticate even while no users exist.
    pub requires_login: bool,
    pub(crate) api: Arc<dyn NodeApi>,
}

impl NodeContext {
    /// Whether clients that have not logged in are refused.
    pub fn refuses_anonymous(&self) -> bool {
        self.requires_login || self.api.has_users()
    }

    /// The principal of the node's own requests. Without users, they need no header.
    pub(crate) fn own_principal(&self) -> Principal {
        if self.api.has_users() { Principal::Node } else { Principal::Anonymous }
    }

    /// Whether the node itself is at this address.
    pub fn is_at(&self, address: &str) -> bool {
        self.address == address || address.parse() == Ok(self.listens)
    }
}

/// Handles one connection of a plug-in protocol. Runs on the event loop and must not block.
pub trait ConnectionHandler: Send {
    /// Consumes as many complete requests as may be in flight, and submits them to `node`.
    fn hear(&mut self, input: &mut ReadBuffer, node: &mut dyn Service) -> ReadOutcome;

    /// After [`ReadOutcome::Incomplete`]: whether that call has started requests nevertheless.
    fn has_started_batch(&self) -> bool {
        false
    }

    /// Whether the handler has decoded requests that it has not started.
    fn is_behind(&self) -> bool;

    /// Whether to keep reading while a request is in flight, with this many bytes buffered. A
    /// client's hang-up is noticed only after all of its input.
    fn reads_ahead(&self, buffered: usize) -> bool {
        let _ = buffered;
        false
    }

    /// The bytes of consumed input that the handler keeps, such as a transaction's commands. They
    /// count towards the node's limit on client buffers.
    fn held_bytes(&self) -> usize {
        0
    }

    /// Whether the last request has been started, so that the connection only has to close.
    fn is_closing(&self) -> bool {
        false
    }

    /// Whether the handshake timeout applies, as it does to a partly received request.
    fn must_hurry(&self) -> bool {
        false
    }

    /// When the connection needs a turn even without input. Asked after each turn.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// Whether the protocol is multiplexed, as HTTP/2 is. A planned stop keeps reading such a
    /// connection, because open streams stall without their data frames and window updates.
    fn is_multiplexed(&self) -> bool {
        false
    }

    /// Tells a planned stop whether the connection can be closed. The event loop asks repeatedly.
    /// `None` keeps the connection open while a [`ReadPause`] exists.
    fn drain(&mut self) -> Option<Draining> {
        None
    }

    /// The node is about to close the connection, because it stops or the handshake timed out.
    fn announce_close(&mut self, why: &str) {
        let _ = why;
    }
}

/// The result of [`ConnectionHandler::hear`].
pub enum ReadOutcome {
    /// It needs more bytes.
    Incomplete,
    /// It has started a request.
    Message,
    /// Close once the output is flushed. Carries a protocol error to log, if any.
    Farewell(Option<String>),
}

/// A cloneable handle for writing to a plug-in connection.
#[derive(Clone)]
pub struct ConnectionHandle {
    pub(super) client: Arc<Client>,
    pub(super) address: SocketAddr,
    pub(super) protocol: &'static str,
    pub(super) is_encrypted: bool,
    pub(super) is_probe: bool,
    pub(super) port: Port,
    /// Counts the bytes that are queued through this handle.
    pub(super) output_bytes: Option<Arc<AtomicU64>>,
}

impl ConnectionHandle {
    /// The client's address.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the client uses TLS.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Whether the connection was admitted beyond the client limit, for one health probe.
    pub fn is_probe(&self) -> bool {
        self.is_probe
    }

    /// Whether the client has connected to the port that serves only probes and metrics.
    #[cfg(feature = "cli")]
    pub(crate) fn is_at_metrics_port(&self) -> bool {
        self.port == Port::Metrics
    }

    /// Lets the connection stay without a login between two requests, until the node needs the
    /// room. `is_idle` need not consider requests in the input, in a backlog or in flight.
    pub(crate) fn keep_while_idle(&self, is_idle: impl Fn() -> bool + Send + Sync + 'static) {
        self.client.is_idle.get_or_init(|| Box::new(is_idle));
    }

    /// Authenticates the client through `node`. The connection does not time out until `tell` is
    /// called.
    pub fn log_in(&self, node: &mut dyn Service, login: Login, tell: LoginCallback) {
        let client = LoginClient::of(self.address, self.protocol, &self.client.writer);
        client.log_in(node, login, &self.client.signals, tell);
    }

    /// Counts the connection for the user `who`, instead of its previous one. Call it after each
    /// login or authenticated request. The node closes a connection that its user may not keep.
    pub(crate) fn admit(
        &self,
        who: ConnectionIdentity,
        sharing: Sharing,
    ) -> Result<(), UserRefusal> {
        self.client.admit(who, sharing)
    }

    /// Keeps a shared connection counted for the user of a call that may last indefinitely. Calls
    /// `end` on any thread if the user loses the connection before the result is dropped.
    #[cfg(feature = "cli")]
    pub(crate) fn begin_long_call(
        &self,
        principal: Principal,
        end: impl FnOnce(UserRefusal) + Send + 'static,
    ) -> Option<crate::net::LongCall> {
        let (user, slots) = principal.user().zip(self.client.signals.loops.user_slots.get())?;
        slots.begin_call(&self.client, user, Box::new(end))
    }

    /// The client for a login that does not hold up the connection's other requests.
    #[cfg(feature = "cli")]
    pub(crate) fn login_client(&self) -> LoginClient {
        LoginClient::of(self.address, self.protocol, &self.client.writer)
    }

    /// Whether the client has shown a certificate.
    #[cfg(feature = "cli")]
    pub(crate) fn has_certificate(&self) -> bool {
        self.client.writer.has_certificate()
    }

    /// The first user for whom the client has shown a certificate.
    #[cfg(feature = "cli")]
    pub(crate) fn certified_user(&self, users: &Users) -> Option<crate::users::UserId> {
        let names = users.iter().map(|user| user.name.as_str());
        let position = self.client.writer.find_user(names)?;
        users.iter().nth(position).map(|user| user.id)
    }

    /// Sends the bytes that `fill` appends to the buffer, at once and from any thread. Never
    /// blocks. If the connection has closed, the bytes are dropped.
    pub fn say(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.buffer(fill);
        self.client.writer.flush();
    }

    /// As [`say`](Self::say), but the bytes are sent when `replies` is flushed.
    pub fn queue(&self, fill: impl FnOnce(&mut Vec<u8>), replies: &mut Replies) {
        self.buffer(fill);
        replies.touch(&self.client);
    }

    /// As [`say`](Self::say), but the bytes wait for a flush.
    pub(crate) fn buffer(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.client.writer.queue_bytes(|buffer| {
            let before = buffer.len();
            fill(buffer);
            self.count_output(buffer.len() - before);
        });
        self.client.output_grew();
    }

    /// Sends the buffered bytes, as far as the socket takes them.
    #[cfg(feature = "cli")]
    pub(crate) fn flush(&self) {
        self.client.writer.flush();
    }

    /// Sends the buffered bytes when `replies` is flushed.
    #[cfg(feature = "cli")]
    pub(crate) fn flush_with(&self, replies: &mut Replies) {
        replies.touch(&self.client);
    }

    /// Gives the connection a turn soon, from any thread. Its handler is called if it
    /// [is behind](ConnectionHandler::is_behind).
    #[cfg(feature = "cli")]
    pub(crate) fn request_turn(&self) {
        self.client.signals.request_turn();
    }

    fn count_output(&self, bytes: usize) {
        if let Some(total) = &self.output_bytes {
            total.fetch_add(bytes as u64, Ordering::Relaxed);
        }
    }

    /// Adds the bytes that this handle and its clones send to `total`.
    pub(crate) fn counting_output(mut self, total: &Arc<AtomicU64>) -> Self {
        self.output_bytes = Some(total.clone());
        self
    }

    /// As [`queue`](Self::queue), for bytes that other clients get too, followed by `tail`.
    pub(crate) fn queue_shared(
        &self,
        shared: &Arc<SharedBytes>,
        tail: &[u8],
        replies: &mut Replies,
    ) {
        self.count_output(shared.bytes.len() + tail.len());
        self.client.writer.queue_shared(&[], shared, tail);
        self.client.output_grew();
        replies.touch(&self.client);
    }

    /// Lets the node read other large requests before this client's is answered. The caller must
    /// bound the memory of that request instead.
    pub(crate) fn release_permit(&self) {
        self.client.is_permit_released.store(true, Ordering::SeqCst);
        self.client.signals.request_turn();
    }

    /// Pins the connection to the first event loop, which then reads the client's input before any
    /// request that was sent in reaction to a later reply. Without that order, a `PUBLISH` could
    /// overtake an earlier `SUBSCRIBE` that its client does not await. Call it from the handler.
    pub(crate) fn keep_order_with_others(&self) {
        self.client.signals.set_pinned(true);
    }

    /// Pauses reading until the returned guard is dropped.
    pub fn hold(&self) -> ReadPause {
        ReadPause(Waiting::new(&self.client, false))
    }

    /// How many bytes wait to be sent because the client does not read them.
    pub fn queued(&self) -> usize {
        self.client.writer.queued()
    }

    /// Aborts the connection, from any thread.
    pub fn cut(&self, why: &str) {
        self.client.writer.cut(why);
    }

    /// Whether a planned stop is closing the connections.
    #[cfg(feature = "cli")]
    pub(crate) fn is_draining(&self) -> bool {
        self.client.signals.loops.drain.is_closing()
    }

    /// In a planned stop, makes the request in flight the connection's last, and returns true. All
    /// queued replies are still sent.
    pub(crate) fn end_if_draining(&self) -> bool {
        let is_draining = self.client.signals.loops.drain.is_closing();
        if is_draining {
            self.client.is_ending.store(true, Ordering::SeqCst);
        }
        is_draining
    }

    /// Whether the connection has closed. A client that has left is noticed when writes fail.
    pub fn is_closed(&self) -> bool {
        !self.client.writer.is_open()
    }

    /// The node's address on this connection, and the socket's file descriptor.
    pub(crate) fn socket(&self) -> Option<(SocketAddr, RawFd)> {
        let socket = self.client.writer.socket()?;
        Some((unmapped(socket.local_addr().ok()?), socket.as_raw_fd()))
    }

    /// Whether a [`ReadPause`] exists.
    pub(crate) fn is_held(&self) -> bool {
        self.client.in_flight.load(Ordering::SeqCst) > 0
    }

    /// A node that is short of memory for buffers closes protected connections last.
    pub(crate) fn set_protected(&self, is_protected: bool) {
        self.client.writer.is_protected.store(is_protected, Ordering::Relaxed);
    }

    pub(crate) fn is_protected(&self) -> bool {
        self.client.writer.is_protected.load(Ordering::Relaxed)
    }

    /// Whether the node has yet to answer a login.
    #[cfg(feature = "cli")]
    pub(crate) fn is_logging_in(&self) -> bool {
        self.client.writer.logins.load(Ordering::Relaxed) > 0
    }

    /// Whether the client has closed at least its sending half, or the connection is gone.
    pub(crate) fn has_hung_up(&self) -> bool {
        self.client.writer.has_hung_up.load(Ordering::SeqCst) || self.is_closed()
    }

    /// As [`has_hung_up`](Self::has_hung_up), but asks the kernel too. The connection's event loop
    /// may lag behind the one whose request the caller is acting on.
    pub(crate) fn has_just_hung_up(&self) -> bool {
        let has_ended = |socket: Arc<TcpStream>| {
            let mut socket = [PollFd::new(&*socket, PollFlags::RDHUP)];
            poll(&mut socket, Some(&Timespec::default())).is_ok_and(|ready| ready > 0)
        };
        self.has_hung_up() || self.client.writer.socket().is_none_or(has_ended)
    }

    /// Calls `then` once the client [has hung up](Self::has_hung_up), on any thread. It replaces an
    /// earlier callback, and must not block.
    pub(crate) fn on_hang_up(&self, then: impl FnOnce() + Send + 'static) {
        *self.client.writer.on_hang_up.lock() = Some(Box::new(then));
        if self.has_hung_up() {
            self.client.writer.report_hang_up();
        }
    }

    /// Whether the connection was [cut](Self::cut).
    pub fn is_cut(&self) -> bool {
        self.client.writer.is_cut()
    }
}

/// Pauses reading from a client until dropped.
pub struct ReadPause(#[expect(dead_code, reason = "it counts until it is dropped")] Waiting);
