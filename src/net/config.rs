//! The event loop's settings and resource limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::raft::{FolderId, NodeId};
use crate::tls::Credentials;

/// The settings of an event loop.
#[derive(Clone, Debug)]
pub struct Config {
    /// Where to listen. With port 0 the operating system chooses the port: see `Net::local_addr`.
    pub listen: SocketAddr,
    /// A separate port, exclusively for admin protocols. Without it, `listen` serves everything.
    pub admin: Option<SocketAddr>,
    /// The id of this node in its cluster.
    pub id: NodeId,
    /// The name of this node's cluster.
    pub cluster: String,
    /// The identity of this node's state machine, which its peers must share.
    pub machine: String,
    /// The id of this node's data directory.
    pub folder: FolderId,
    /// The `host:port` advertised to peers.
    pub address: String,
    /// The digest of the founders' ids; 0 unless bootstrapping.
    pub founding: u64,
    /// Whether peers may run 0.1.0 during bootstrap: that release can open this data directory.
    pub has_older_peers: bool,
    /// The initial contacts, as id and `host:port`; this node is skipped. Host names are resolved
    /// in the background, and again after failures.
    pub peers: Vec<(NodeId, String)>,
    /// Overrides for peers' advertised addresses. Contact lists must already include them.
    pub reach: BTreeMap<NodeId, String>,
    /// This node's certificate and trusted CAs, if TLS is enabled.
    pub tls: Option<Arc<Credentials>>,
    /// Resource limits.
    pub limits: Limits,
}

/// Bounds on connections, memory and time, so that clients and peers cannot use up a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many clients may be connected at a time. A further client is refused with a reason.
    pub max_clients: usize,
    /// Extra slots for peers and handshakes, so that clients cannot lock peers out. When all are
    /// taken, the oldest unidentified connection is evicted.
    pub beside_clients: usize,
    /// The number of requests in flight at which a client is throttled.
    pub max_in_flight: usize,
    /// The unsent bytes at which a client is throttled. At eight times this, it is disconnected.
    pub client_queue_bytes: usize,
    /// How many bytes may wait to be sent to one peer. Further messages to the peer are dropped.
    pub peer_queue_bytes: usize,
    /// How long a peer may accept no pending output before it is disconnected.
    pub peer_stall: Duration,
    /// The handshake timeout, from the first byte. A silent connection stays until its slot is
    /// needed, because some clients connect long before they send.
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

/// File descriptors reserved for the log, snapshots, outgoing connections and the admin port.
const RESERVED_FILES: usize = 256;

impl Limits {
    /// Limits that fit this process's file descriptor limit.
    pub(crate) fn of_process() -> Self {
        let files = rustix::process::getrlimit(rustix::process::Resource::Nofile).current;
        Self::within(
            files
                .and_then(|files| files.try_into().ok())
                .unwrap_or(usize::MAX),
        )
    }

    /// Limits that fit a file descriptor limit. A node that cannot open a log segment must stop, so
    /// connections may not take them all.
    pub fn within(open_files: usize) -> Self {
        let limits = Self::default();
        let accepted = open_files - RESERVED_FILES.min(open_files / 2);
        let beside_clients = limits.beside_clients.min(accepted / 2);
        Self {
            max_clients: limits.max_clients.min(accepted - beside_clients),
            beside_clients,
            ..limits
        }
    }
}
