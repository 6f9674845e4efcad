//! The protocols of a connection: each decodes received bytes into messages in its own way.

use std::net::SocketAddr;
use std::sync::Arc;

use super::read_buffer::Input;
use super::writer::Outlet;
use crate::net::client::handler::Host;
use crate::net::client::reply::Client;
use crate::net::config::Limits;
use crate::net::error::Close;
use crate::net::event_loop::signals::LoopSignals;
use crate::net::peer::advertised::Announced;
use crate::net::peer::directory::Directory;
use crate::net::service::Service;
use crate::raft::{FolderId, NodeId};
use crate::tls::Credentials;
use crate::users::Who;
use crate::wire::handshake::{PeerHello, Standing};
use crate::wire::spoken::Version;

/// Decodes the bytes that a connection receives. An accepted connection begins with
/// [`Opening`](super::handshake::Opening), and changes to another protocol when the other side has
/// said whether it is a client or a peer.
pub(crate) trait Protocol: Send {
    /// Takes complete messages out of the input and delivers them to the service, at most as many
    /// as `turn` still allows.
    fn on_bytes(&mut self, input: &mut Input, turn: &mut Turn<'_>) -> Result<Next, Close>;

    /// How far the connection has come since it was opened.
    fn stage(&self) -> Stage;

    /// The peer that opened the connection, if it was let in.
    fn caller(&self) -> Option<&Called> {
        None
    }

    /// Whether the other side may send all that it has to say, close its end, and then read the
    /// answers. If so, the connection goes on until it has them.
    fn answers_to_the_end(&self) -> bool {
        false
    }

    /// Whether the other side, which sends nothing more, waits for an answer that is not made yet.
    fn is_owed(&self) -> bool {
        false
    }
}

/// What the event loop does next with a connection, as its protocol decides from the input.
pub(crate) enum Next {
    /// The connection reads more bytes, because the input contains no complete message.
    Read,
    /// There may be more messages in the input than one connection may deliver at a time. The
    /// connection goes on after the event loop has served the other connections.
    Yield,
    /// The connection reads nothing until another thread wakes the event loop. Either the client is
    /// throttled, or the service cannot decide yet whether the other side is welcome.
    Suspend,
    /// The input is encrypted, and so is all that comes: the outlet has a session by now. The
    /// protocol goes on with what the input means.
    Decrypt,
    /// The connection goes on with another protocol, which gets the rest of the input.
    Become(Box<dyn Protocol>),
}

/// How far a connection has come. This decides whether it has a deadline, and whether it counts
/// against the limit on clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Stage {
    /// The other side of an accepted connection has not said yet whether it is a client or a peer;
    /// or, on a connection that this node dialled, the peer has not welcomed this node yet.
    Opening,
    /// This node has refused the other side, and discards what the other side still sends until it
    /// closes.
    Refused,
    /// The other side is a client, and was accepted.
    Client,
    /// The other side is a peer: this node has accepted the peer, or the peer has welcomed this
    /// node.
    Peer,
}

/// The values that all connections of a node share: the node's identity, its limits and the signals
/// of its event loop.
pub(crate) struct Local {
    pub(crate) id: NodeId,
    pub(crate) cluster: String,
    pub(crate) machine: String,
    pub(crate) folder: FolderId,
    /// Where other nodes reach this one, as this node tells them.
    pub(crate) address: String,
    /// Whether this node may have peers of version 0.1.0, for as long as its cluster is founded.
    pub(crate) has_older_peers: bool,
    pub(crate) limits: Limits,
    pub(crate) announced: Arc<Announced>,
    /// The hosts for clients that speak other protocols. The first host that knows the protocol of
    /// a client receives the client.
    pub(crate) hosts: Vec<Box<dyn Host>>,
    /// Whether operators have a port of their own.
    pub(crate) has_admin: bool,
    pub(crate) directory: Arc<Directory>,
    pub(crate) signals: Arc<LoopSignals>,
    /// What this node shows of itself with TLS; `None` if it does not speak TLS.
    pub(crate) tls: Option<Arc<Credentials>>,
}

/// The means that a protocol has while the event loop serves its connection: the service to deliver
/// messages to, and the number of messages that it may still deliver before the next connection's
/// turn.
pub(crate) struct Turn<'a> {
    pub(crate) service: &'a mut dyn Service,
    pub(crate) local: &'a Local,
    pub(crate) outlet: &'a Arc<Outlet>,
    pub(crate) address: SocketAddr,
    /// Whether the connection came to the port for operators.
    pub(crate) is_admin: bool,
    /// Whether the connection speaks TLS.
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
    pub(crate) fn new_client(&self, who: Who, max_in_flight: usize) -> Arc<Client> {
        let Local {
            limits,
            signals,
            announced,
            ..
        } = self.local;
        let max_queued = limits.client_queue_bytes;
        let client = Client::new(
            self.outlet,
            who,
            max_in_flight,
            max_queued,
            signals,
            announced,
        );
        Arc::new(client)
    }
}

/// A peer that has called this node, and was let in.
pub(crate) struct Called {
    /// What it said of itself.
    pub(crate) hello: PeerHello,
    pub(crate) speaks: Version,
    /// What it was told that it is here.
    pub(crate) standing: Standing,
}

impl Called {
    /// Whether the peer has to hear of it that it is this now. It has to if it has become a
    /// stranger, and again when that is committed: it acts on nothing less.
    pub(crate) fn is_news(&self, standing: &Standing) -> bool {
        let strangeness = |standing: &Standing| match standing {
            Standing::Witness | Standing::Member => 0,
            Standing::Stranger { configuration, .. } => 1 + u8::from(*configuration > 0),
        };
        strangeness(standing) > strangeness(&self.standing)
    }
}

/// Discards what a refused client or peer, or a probe that was answered, still sends, until it
/// closes or its deadline passes. If this node closed the socket at once, with bytes unread, the
/// operating system would reset the connection, and the other side might never read the answer.
pub(crate) struct Refused;

impl Protocol for Refused {
    fn on_bytes(&mut self, input: &mut Input, _: &mut Turn<'_>) -> Result<Next, Close> {
        input.clear();
        Ok(Next::Read)
    }

    fn stage(&self) -> Stage {
        Stage::Refused
    }

    /// A guest that says farewell may have long answers waiting. The deadline bounds the wait.
    fn answers_to_the_end(&self) -> bool {
        true
    }
}
