//! [`Protocol`], which decodes a connection's input, and the context that it runs in.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Instant;

use mio::Token;
use parking_lot::Mutex;
use rustc_hash::FxHashMap;

use super::admission::Admission;
use super::read_buffer::ReadBuffer;
use super::signals::ConnectionSignals;
use super::usage::{BufferUsage, Buffers};
use super::writer::Writer;
use crate::net::client::handler::ProtocolServer;
use crate::net::client::reply::Client;
use crate::net::config::{Config, Limits};
use crate::net::error::Close;
use crate::net::event_loop::signals::LoopSignals;
use crate::net::peer::advertised::Advertised;
use crate::net::peer::directory::Directory;
use crate::net::service::Service;
use crate::raft::{DirectoryId, NodeId};
use crate::tls::Credentials;
use crate::users::ConnectionIdentity;
use crate::wire::handshake::{PeerHello, Standing};

/// Decodes a connection's input. An accepted connection starts with
/// [`Handshake`](super::handshake::Handshake), then switches to a client or peer protocol.
pub(crate) trait Protocol: Send {
    /// Delivers complete messages to the service, within the budget of `turn`.
    fn on_bytes(&mut self, input: &mut ReadBuffer, turn: &mut Turn<'_>) -> Result<Next, Close>;

    /// The connection's current stage.
    fn stage(&self) -> Stage;

    /// The limit that the connection counts against.
    fn slot(&self) -> Slot {
        Slot::Spare
    }

    /// The accepted peer that opened this connection, if any.
    fn caller(&self) -> Option<&AcceptedPeer> {
        None
    }

    /// Whether responses are still delivered after the other side half-closes the connection.
    fn allows_half_close(&self) -> bool {
        false
    }

    /// Whether the node has yet to answer a request, before which no further one is read.
    fn awaits_node(&self) -> bool {
        false
    }

    /// Whether the requests in the input are about to start together.
    fn is_between_batches(&self) -> bool {
        false
    }

    /// Whether an unidentified caller is between two requests.
    fn is_idle(&self) -> bool {
        false
    }

    /// Whether a hello has arrived that is neither accepted nor refused yet.
    fn has_pending_hello(&self) -> bool {
        false
    }

    /// Whether a suspended connection waits for something that will request no turn.
    fn needs_retry(&self) -> bool {
        false
    }

    /// The bytes of consumed input that the protocol keeps.
    fn held_bytes(&self) -> usize {
        0
    }

    /// When the connection needs a turn even without input.
    fn next_timer(&self) -> Option<Instant> {
        None
    }

    /// Whether a planned stop drops all later input. If not, the protocol refuses new requests.
    fn drops_input_at_stop(&self) -> bool {
        false
    }

    /// Called repeatedly during a planned stop. Once it `is_late`, no request may start.
    fn drain(&mut self, _is_late: bool) -> Draining {
        Draining::Exempt
    }

    /// Tells the other side why this node is about to close the connection.
    fn announce_close(&mut self, _why: &str) {}

    /// Whether a half-closed connection awaits a response that is not ready yet.
    fn owes_response(&self) -> bool {
        false
    }
}

/// What the event loop does next with a connection, as its protocol decides from the input.
pub(crate) enum Next {
    /// The connection reads more bytes, because the input contains no complete message.
    Read,
    /// The turn's budget ran out: continue after the other connections.
    Yield,
    /// Stop reading until the next turn: the client is throttled or its handshake is pending.
    Suspend,
    /// As `Suspend`, but first move what the socket has into the input.
    ReadAhead,
    /// TLS has started: decrypt the buffered input and all that follows.
    Decrypt,
    /// Switch to another protocol, which gets the remaining input.
    Become(Box<dyn Protocol>),
    /// Relay the remaining input to the member with this address.
    Tunnel(String),
}

/// What a planned stop finds at a connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Draining {
    /// It stays open until the node exits, and nothing waits for it.
    Exempt,
    /// A request is in flight.
    Busy,
    /// All requests that have started are answered.
    Idle,
    /// It has not carried a request.
    Unused,
}

/// A connection's stage, which decides whether it has a deadline.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The handshake is incomplete.
    Handshake,
    /// Input is discarded until the other side closes.
    Refused,
    /// The other side is a client, and was accepted.
    Client,
    /// A peer handshake has succeeded, in either direction.
    Peer,
}

/// The limit that an accepted connection counts against.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Slot {
    /// Only the limit on all connections applies: the caller is a member, or unidentified.
    Spare,
    Client,
    /// For administrators and health probes that come while the clients are at their limit.
    Reserved,
}

/// Where a connection was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Port {
    Main,
    /// Serves HTTP in place of the main port.
    Admin,
    /// Serves probes and metrics besides the other ports, without TLS or a login.
    Metrics,
}

impl Port {
    pub(crate) const ALL: [Self; 3] = [Self::Main, Self::Admin, Self::Metrics];
}

/// The node state that all connections share.
pub(crate) struct Local {
    pub(crate) id: NodeId,
    pub(crate) cluster: String,
    pub(crate) machine: String,
    pub(crate) dir: DirectoryId,
    /// The address advertised to peers.
    pub(crate) address: String,
    pub(crate) limits: Limits,
    pub(crate) announced: Arc<Advertised>,
    /// The plug-in protocols, in the order in which they are tried.
    pub(crate) servers: Vec<Box<dyn ProtocolServer>>,
    /// Whether there is a separate admin port.
    pub(crate) has_admin: bool,
    pub(crate) directory: Arc<Directory>,
    pub(crate) signals: Arc<LoopSignals>,
    pub(crate) usage: Arc<BufferUsage>,
    /// The accepted connections of all event loops.
    pub(crate) buffers: Mutex<FxHashMap<Token, Arc<Buffers>>>,
    /// Two queues, because a plug-in's request is forwarded as a native one, and must not wait for
    /// itself.
    pub(crate) native_admission: Arc<Admission>,
    pub(crate) plugin_admission: Arc<Admission>,
    /// `None` if TLS is disabled.
    pub(crate) tls: Option<Arc<Credentials>>,
}

impl Local {
    pub(crate) fn new(config: Config, signals: Arc<LoopSignals>) -> Self {
        let usage = BufferUsage::new(&signals);
        let directory = Arc::<Directory>::default();
        directory.change(|lists| lists.reach = config.reach);
        Self {
            id: config.id,
            cluster: config.cluster,
            machine: config.machine,
            dir: config.dir,
            address: config.address,
            limits: config.limits,
            announced: Arc::new(Advertised::new(config.founding)),
            servers: Vec::new(),
            has_admin: config.admin.is_some(),
            directory,
            signals,
            buffers: Mutex::default(),
            native_admission: Admission::new(&usage),
            plugin_admission: Admission::new(&usage),
            usage,
            tls: config.tls,
        }
    }
}

/// The context and message budget of one connection's turn.
pub(crate) struct Turn<'a> {
    pub(crate) service: &'a mut dyn Service,
    pub(crate) local: &'a Local,
    pub(crate) writer: &'a Arc<Writer>,
    pub(crate) signals: &'a Arc<ConnectionSignals>,
    pub(crate) address: SocketAddr,
    pub(crate) port: Port,
    /// Whether the connection uses TLS.
    pub(crate) is_encrypted: bool,
    /// Whether the limit on clients leaves room for one more.
    pub(crate) room_for_client: bool,
    /// How many more messages the connection may deliver before the next connection's turn.
    pub(crate) messages_left: usize,
    /// Whether the connection has delivered a message in this turn.
    pub(crate) delivered: bool,
}

impl Turn<'_> {
    /// Counts one more message as delivered, against the limit for this turn.
    pub(crate) fn count_message(&mut self) {
        self.messages_left = self.messages_left.saturating_sub(1);
        self.delivered = true;
    }

    /// Creates the connection's client state, with a limit on requests in flight.
    pub(crate) fn new_client(&self, who: ConnectionIdentity, max_in_flight: usize) -> Arc<Client> {
        Arc::new(Client::new(self, who, max_in_flight))
    }
}

/// The handshake of an accepted inbound peer.
pub(crate) struct AcceptedPeer {
    pub(crate) hello: PeerHello,
    /// The membership status reported to the peer.
    pub(crate) standing: Standing,
}

/// Discards input after a final response, until EOF or the deadline. Closing with unread input
/// would reset the connection, and the response could be lost.
pub(crate) struct Refused;

impl Protocol for Refused {
    fn on_bytes(&mut self, input: &mut ReadBuffer, _: &mut Turn<'_>) -> Result<Next, Close> {
        input.clear();
        Ok(Next::Read)
    }

    fn stage(&self) -> Stage {
        Stage::Refused
    }

    fn drain(&mut self, _: bool) -> Draining {
        Draining::Idle
    }

    /// A closing plug-in may still have long responses queued. The deadline bounds the wait.
    fn allows_half_close(&self) -> bool {
        true
    }
}
