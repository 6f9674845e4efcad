//! The event loop's settings and resource limits.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use crate::raft::{DirectoryId, NodeId};
use crate::tls::Credentials;

/// The settings of a node's event loops.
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
    pub dir: DirectoryId,
    /// The `host:port` advertised to peers.
    pub address: String,
    /// The digest of the founders' ids; 0 unless bootstrapping.
    pub founding: u64,
    /// The initial contacts, as id and `host:port`; this node is skipped. Host names are resolved
    /// in the background, and again after failures.
    pub peers: Vec<(NodeId, String)>,
    /// Overrides for peers' advertised addresses. Contact lists must already include them.
    pub reach: BTreeMap<NodeId, String>,
    /// This node's certificate and trusted CAs, if TLS is enabled.
    pub tls: Option<Arc<Credentials>>,
    /// Resource limits.
    pub limits: Limits,
    /// How many event loops serve the connections; at least one.
    pub loops: usize,
}

/// Bounds on connections, memory and time, so that clients and peers cannot use up a node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Limits {
    /// How many clients may be connected at a time. A further client is refused with a reason.
    pub max_clients: usize,
    /// Extra slots that clients cannot take: for members, handshakes and, up to half of them,
    /// operators. When all are taken, the oldest unidentified connection is evicted.
    pub beside_clients: usize,
    /// The number of requests in flight at which a client is throttled.
    pub max_in_flight: usize,
    /// The unsent bytes at which a client is throttled. At eight times this, it is disconnected.
    pub client_queue_bytes: usize,
    /// How many bytes may wait to be sent to one peer. Further messages to the peer are dropped.
    pub peer_queue_bytes: usize,
    /// How long a peer may accept no pending output before it is disconnected.
    pub peer_stall: Duration,
    /// The handshake timeout, from the first byte. A connection that is silent or between two
    /// requests stays until its slot is needed, because pools connect long before they log in.
    pub handshake: Duration,
    /// How long a connection to a peer may take to be established.
    pub connect: Duration,
    /// How long waiting bytes are still sent after the loop is stopped, and how long a planned stop
    /// waits for a quiet client to close its side.
    pub linger: Duration,
    /// How long an event loop waits for the others to free slots before it refuses a client.
    pub departures: Duration,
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
            departures: Duration::from_millis(10),
        }
    }
}

/// File descriptors reserved for the log, snapshots, outgoing connections and the admin port.
const RESERVED_FILES: usize = 256;

/// The extra slots grow with the clients, whose handshakes share them, up to this number.
const MAX_BESIDE_CLIENTS: usize = 256;

pub(super) const ADMIN_PORT_CLIENTS: usize = 64;
pub(super) const ADMIN_PORT_SPARE: usize = 32;
pub(super) const METRICS_PORT_CLIENTS: usize = 16;
pub(super) const METRICS_PORT_SPARE: usize = 16;

impl Limits {
    /// The default limits, but for this many clients.
    pub(crate) fn for_clients(max_clients: usize) -> Self {
        let limits = Self::default();
        Self {
            max_clients,
            beside_clients: (max_clients / 32).clamp(2 * limits.beside_clients, MAX_BESIDE_CLIENTS),
            ..limits
        }
    }

    /// The most connections at the admin and metrics ports, which these limits do not count.
    pub(crate) fn at_other_ports(has_admin: bool, has_metrics: bool) -> usize {
        usize::from(has_admin) * (ADMIN_PORT_CLIENTS + ADMIN_PORT_SPARE)
            + usize::from(has_metrics) * (METRICS_PORT_CLIENTS + METRICS_PORT_SPARE)
    }

    /// The file descriptor limit that these limits need, if the process needs `own` besides.
    pub(crate) fn open_files(&self, own: usize) -> usize {
        self.max_clients.saturating_add(self.beside_clients + RESERVED_FILES.max(own))
    }

    /// Lowers the connection limits to fit a file descriptor limit, and to leave at least `own`. A
    /// node that cannot open a log segment must stop, so connections may not take them all.
    pub(crate) fn fitted(self, open_files: usize, own: usize) -> Self {
        let accepted = open_files.saturating_sub(RESERVED_FILES.min(open_files / 2).max(own));

        // Under a low limit, most descriptors go to clients.
        let min_beside_clients = Self::default().beside_clients.min(accepted / 2);
        let surplus = accepted.saturating_sub(self.max_clients);
        let beside_clients =
            self.beside_clients.min(min_beside_clients.max(accepted / 32).max(surplus));

        Self {
            max_clients: self.max_clients.min(accepted - beside_clients),
            beside_clients,
            ..self
        }
    }
}
