//! The event loop's settings and resource limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::raft::{FolderId, NodeId};
use crate::tls::Credentials;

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
