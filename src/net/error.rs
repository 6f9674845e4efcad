//! Errors that stop the event loop, and reasons for closing a single connection.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use crate::raft::NodeId;
use crate::tls::HUNG_UP;
use crate::wire::codec::DecodeError;
use crate::wire::frame::FrameError;
use crate::wire::handshake::HelloError;

/// Why the event loop cannot start or continue.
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
    /// Binding failed for another reason.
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

/// Why a connection is closed. Logged after the remote address.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Close {
    #[error("the other side closed the connection")]
    Ended,
    #[error("it ended in the middle of a message, after {0} bytes of it")]
    CutShort(usize),
    #[error("{0}")]
    Io(#[from] io::Error),
    #[error("it does not speak this protocol: its first bytes are \"{0}\"")]
    Magic(String),
    #[error("it did not complete the handshake, its login or a request within {0:?}")]
    HandshakeTimeout(Duration),
    #[error("too many connections are open, and it had not completed the handshake or logged in")]
    Crowded,
    #[error("no connection was established within {0:?}")]
    ConnectTimeout(Duration),
    #[error("{0}")]
    Tls(String),
    #[error("{HUNG_UP}")]
    NoTls,
    #[error(
        "it speaks TLS, and this node has neither a certificate nor the cluster's secret: see \
         --tls-cert and --cluster-secret-file"
    )]
    OnlyTls,
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("a {what} is malformed: {error}")]
    Decode { what: &'static str, error: DecodeError },
    #[error("it sent no hello: {0}")]
    Hello(HelloError),
    #[error(
        "node {peer} sent a message from node {from} to node {to}, not one of its own to this node"
    )]
    Misrouted { peer: NodeId, from: NodeId, to: NodeId },
    #[error("node {0} sent a message to a data directory that this node does not have")]
    WrongDirectory(NodeId),
    #[error("it refuses this node: {0}")]
    Refused(String),
    #[error(
        "node {id} of cluster {cluster:?} answers there: check the addresses of the cluster's nodes"
    )]
    WrongNode { id: NodeId, cluster: String },
    #[error(
        "node {0} has a different data directory than in the configuration: it lost its data or \
         was replaced"
    )]
    OtherDirectory(NodeId),
    #[error("{0}")]
    Unsupported(String),
    #[error("it answered with the handshake for a client")]
    NotAsPeer,
    #[error("it was removed from the configuration, or its address changed")]
    NoContact,
    #[error("its membership changed: it must reconnect")]
    MembershipChanged,
    #[error("it sent {0} bytes where none were expected")]
    Unexpected(usize),
    #[error("{0}")]
    Aborted(String),
}

/// The reason for aborting the connection of a client that has closed its half.
pub(crate) const LEFT: &str = "the client has left";

impl Close {
    /// Whether the other machine refused the connection because no process listens at the address.
    pub(crate) fn is_refusal(&self) -> bool {
        matches!(self, Close::Io(error) if error.kind() == io::ErrorKind::ConnectionRefused)
    }

    /// Whether an established connection has ended because its output made no progress.
    pub(crate) fn is_stall(&self) -> bool {
        matches!(self, Close::Io(error) if error.kind() == io::ErrorKind::TimedOut)
    }

    /// Whether this is a normal close, logged only at `debug` level for accepted connections.
    pub(crate) fn is_ordinary(&self) -> bool {
        use Close::{Ended, Io, MembershipChanged, NoContact};
        matches!(self, Ended | Io(_) | NoContact | MembershipChanged)
            || matches!(self, Close::Aborted(why) if why == LEFT)
    }
}
