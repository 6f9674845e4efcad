//! The connection handshake.
//!
//! The caller, which is the side that opened the connection, sends [`MAGIC`] and then one frame
//! with a [`Hello`]. The server answers with one frame that holds a [`Welcome`]; after a refusal it
//! closes the connection. The caller need not wait for the welcome: it may send requests or
//! messages right after its hello.
//!
//! | from the caller | |
//! | --- | --- |
//! | 8 bytes | [`MAGIC`]: `72 61 66 74 6b 76 00 0a` |
//! | a [`frame`] of at most [`MAX_HELLO`] bytes | [`Hello`]: version, cluster, caller (0 a client; 1 a peer; 2 a probe; 3 a user; 4 a node as a client) |
//! | frames | a client: [`Request`](super::client::Request)s; a peer: [`Envelope`](crate::raft::Envelope)s |
//!
//! | from the server | |
//! | --- | --- |
//! | a frame of at most [`MAX_HELLO`] bytes | [`Welcome`]: 0 accepted: cluster, id; 1 refused: a text; 2 to peers and probes: [`PeerWelcome`]; 3 denied: a text |
//! | frames | to a client: [`Response`](super::client::Response)s; to a peer: nothing |
//!
//! Four things stay the same forever: the magic, the framing, the version as the hello's first
//! field, and the first two welcomes. So any version can tell any other what is wrong.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::codec::{self, DecodeError};
use super::frame;
use crate::raft::{DirectoryId, Index, NodeId};

/// The first bytes of every connection. Text protocols never start with them, because they contain
/// a zero byte.
pub const MAGIC: [u8; 8] = *b"raftkv\0\n";

/// Instead of [`MAGIC`], asks a node to relay the connection to another member.
pub(crate) const TUNNEL: [u8; 8] = *b"raftkv\0T";

/// Instead of [`MAGIC`], asks for a reserved connection. Sent after a refusal with [`FULL`].
pub(crate) const RESERVED: [u8; 8] = *b"raftkv\0R";

/// Part of the refusal at the client limit, in all versions.
pub(crate) const FULL: &str = "clients are connected already";

/// Part of the refusal of a user who may have no further connection.
pub(crate) const USER_FULL: &str = "is at its limit of connections";

/// [`TUNNEL`] and a frame with the member's address. What follows is for that member.
pub(crate) fn tunnel_request(member: &str) -> Vec<u8> {
    let mut bytes = TUNNEL.to_vec();
    frame::put_with(&mut bytes, |out| out.extend_from_slice(member.as_bytes()));
    bytes
}

/// The protocol version.
pub const VERSION: u16 = 4;

/// What to do when a peer is too old to share a cluster with this node.
pub(crate) const UPGRADE_TOGETHER: &str = "A cluster below version 9 cannot be upgraded node by \
                                           node: take a backup with its own kvcli, then stop all \
                                           nodes and upgrade them together";

/// The largest [`Hello`] or [`Welcome`] that is accepted, in bytes.
pub const MAX_HELLO: usize = 4096;

/// The first frame of a connection: who is calling, and which cluster it expects.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Hello {
    /// The protocol [`VERSION`] of the side that opened the connection.
    pub version: u16,
    /// The name of the cluster to reach. A client may leave it empty to accept any cluster.
    pub cluster: String,
    /// What has opened the connection: a client or a peer.
    pub caller: Caller,
}

impl Hello {
    /// Decodes a hello, beginning with its version.
    ///
    /// # Errors
    /// [`HelloError::Version`] if this node does not speak the version, whatever bytes follow;
    /// [`HelloError::Malformed`] if the bytes are not a hello.
    pub fn decode(payload: &[u8]) -> Result<Self, HelloError> {
        match codec::decode_prefix::<u16>(payload)? {
            VERSION => Ok(codec::decode(payload)?),
            theirs => Err(HelloError::Version { theirs }),
        }
    }
}

/// What may open a connection: a client or a peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Caller {
    /// A client. It sends [`Request`](super::client::Request)s, one frame each, and gets a
    /// [`Response`](super::client::Response) to each, in any order.
    Client,
    /// Another node. It sends [`Envelope`](crate::raft::Envelope)s, one frame each, and receives
    /// nothing here: the other node's messages take the connection which that node opened.
    Peer(PeerHello),
    /// A leader that checks the node and directory id at an address before adding it. The
    /// connection closes after the welcome.
    Probe {
        /// The id of the node that is expected here.
        to: NodeId,
    },
    /// A client that logs in.
    User(Login),
    /// A node that sends client requests, to forward them or to join.
    Node {
        /// Where the calling node is reached, as `host:port`. With TLS, its certificate must name
        /// that host.
        address: String,
    },
}

/// A user's credentials.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Login {
    /// The user's name.
    pub user: String,
    /// The password. Empty: the client has shown a certificate for this name.
    pub password: String,
}

/// Omits the password.
impl fmt::Debug for Login {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Login").field("user", &self.user).finish_non_exhaustive()
    }
}

/// A client, with its login if it has one.
impl From<Option<Login>> for Caller {
    fn from(login: Option<Login>) -> Self {
        login.map_or(Self::Client, Self::User)
    }
}

impl Caller {
    /// Whether the caller sends requests and gets responses.
    pub fn is_client(&self) -> bool {
        match self {
            Self::Client | Self::User(_) | Self::Node { .. } => true,
            Self::Peer(_) | Self::Probe { .. } => false,
        }
    }
}

/// The handshake data of a connecting peer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerHello {
    /// The id of the node that opened the connection.
    pub from: NodeId,
    /// The id of the node that the calling node wants to reach.
    pub to: NodeId,
    /// The identity of the calling node's state machine
    /// ([`StateMachine::identity`](crate::machine::StateMachine::identity)).
    pub machine: String,
    /// The random id of the calling node's data directory. A node that comes back with another
    /// directory has forgotten its votes, and is refused.
    pub dir: DirectoryId,
    /// The directory of the other node, as the calling node knows it: the other node refuses if it
    /// has a different directory. `None` if the calling node knows none.
    pub to_dir: Option<DirectoryId>,
    /// Where the calling node is reached, as `host:port`: a node that does not know it yet
    /// answers there.
    pub address: String,
    /// The lineage of the calling node's newest committed configuration; 0 if it knows none.
    pub lineage: u64,
    /// The index of the calling node's newest configuration; 0 if that is the founding one, or
    /// until its new address is committed. Up to 0.11.0, only a committed configuration counts.
    pub configuration: Index,
    /// The digest of the ids with which the calling node founds its cluster; 0 if the cluster
    /// is founded already.
    pub founding: u64,
    /// Whether the calling node's directory is admitted as that of a founder: the node may have
    /// voted and acknowledged before its log had any members.
    pub admitted: bool,
}

impl PeerHello {
    /// Whether the caller's address setting has changed, and the new address is not committed.
    pub fn is_unrecorded(&self) -> bool {
        self.configuration == 0 && self.lineage != 0
    }
}

/// The two halves of [`PeerHello::founding`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Founding {
    /// The upper half; see [`ORIGIN`](super::replica::gauge::ORIGIN).
    pub origin: u32,
    /// The lower half: the digest of the founders' ids; 0 once the cluster is founded.
    pub founders: u64,
}

impl Founding {
    /// The number that a hello carries.
    pub fn pack(origin: u32, founders: u64) -> u64 {
        u64::from(origin) << 32 | founders
    }

    /// The inverse of [`pack`](Self::pack).
    pub fn unpack(founding: u64) -> Self {
        Self { origin: (founding >> 32) as u32, founders: founding & u64::from(u32::MAX) }
    }
}

/// The server's answer to a [`Hello`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Welcome {
    /// The server accepts the connection, and takes requests or messages on it.
    Accepted {
        /// The name of the cluster that the server is a member of.
        cluster: String,
        /// The id of the node that accepted the connection.
        id: NodeId,
    },
    /// The connection is refused and will be closed. The text tells the operator of the client or
    /// node why.
    Refused(String),
    /// The answer to a peer or a probe that is accepted.
    Peer(PeerWelcome),
    /// Authentication failed, and the connection will be closed.
    Denied(String),
}

/// What a node tells a peer or a probe about itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerWelcome {
    /// The name of the cluster of the node that accepted the connection.
    pub cluster: String,
    /// Its id.
    pub id: NodeId,
    /// The identity of its state machine.
    pub machine: String,
    /// The [highest cluster version](crate::machine::StateMachine::newest_level) it supports.
    pub max_version: u32,
    /// The random id of its data directory.
    pub dir: DirectoryId,
    /// The lineage of its newest committed configuration; 0 if it knows none.
    pub lineage: u64,
    /// Whether its directory holds nothing yet: no log, no snapshot, no vote that could count.
    pub is_blank: bool,
    /// The membership status of the caller's data directory, as the accepting node sees it.
    pub standing: Standing,
}

/// The membership status of the caller's data directory, as the accepting node sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Standing {
    /// The cluster is bootstrapping, and this node has recorded the caller's directory. It will
    /// record no other for that node id.
    Witness,
    /// A configuration of this node has the caller with this directory.
    Member,
    /// No configuration of this node has the caller with this directory.
    Stranger {
        /// The index of the newest configuration that this node knows to be committed, which lacks
        /// the caller's directory. 0: it knows of none in the log; then what it says may change.
        configuration: Index,
        /// The directory and the address that the caller's id has here, if it is a member's. The
        /// directory is missing if the log has none for the member yet.
        known: Option<(Option<DirectoryId>, String)>,
    },
}

impl Standing {
    /// Whether a peer that was `told` another status must reconnect to learn this one: on its
    /// removal; when that commits, since it acts only on a committed removal; and when its id is
    /// listed with another data directory, since a founder asks to rejoin only then.
    pub(crate) fn supersedes(&self, told: &Self) -> bool {
        let rank = |standing: &Self| match standing {
            Self::Witness | Self::Member => 0,
            Self::Stranger { configuration: 0, .. } => 1,
            Self::Stranger { known: None, .. } => 2,
            Self::Stranger { known: Some(_), .. } => 3,
        };
        rank(self) > rank(told)
    }
}

/// Why the first frame of a connection cannot be used as a hello.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum HelloError {
    /// The hello is of another version of the protocol, in which its other fields may differ.
    #[error("the caller speaks version {theirs} of the protocol, this node version {VERSION}")]
    Version {
        /// The version in the hello.
        theirs: u16,
    },
    /// The bytes are not a hello of any version.
    #[error(transparent)]
    Malformed(#[from] DecodeError),
}

/// Encodes the first bytes that a caller sends: [`MAGIC`] and a framed [`Hello`].
pub(crate) fn client_hello(cluster: &str, caller: &Caller) -> Vec<u8> {
    let hello = Hello { version: VERSION, cluster: cluster.to_string(), caller: caller.clone() };
    let mut bytes = MAGIC.to_vec();
    frame::put(&hello, &mut bytes);
    bytes
}

/// Why a client cannot use a connection after the server's [`Welcome`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum HandshakeError {
    #[error("the server refuses: {0}")]
    Refused(String),
    /// Authentication failed.
    #[error("{0}")]
    Denied(String),
    #[error("the server belongs to cluster {theirs:?}, not to {ours:?}")]
    WrongCluster { ours: String, theirs: String },
    #[error("the server answered a client with a peer handshake")]
    PeerWelcome,
}

impl Welcome {
    /// Completes a client's handshake. An empty `cluster` is set to the server's, so that a list
    /// with servers of two clusters cannot split the client's writes between them.
    pub(crate) fn validate(self, cluster: &mut String) -> Result<(), HandshakeError> {
        let theirs = match self {
            Self::Accepted { cluster, .. } => cluster,
            Self::Refused(why) => return Err(HandshakeError::Refused(why)),
            Self::Denied(why) => return Err(HandshakeError::Denied(why)),
            Self::Peer(_) => return Err(HandshakeError::PeerWelcome),
        };

        if cluster.is_empty() {
            *cluster = theirs;
        } else if *cluster != theirs {
            let ours = cluster.clone();
            return Err(HandshakeError::WrongCluster { ours, theirs });
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_stays_with_the_first_cluster_that_accepts_it() {
        let accepted = |name: &str| Welcome::Accepted { cluster: name.into(), id: 1 };
        let mut cluster = String::new();
        let denied = Welcome::Denied("no".into()).validate(&mut cluster);
        assert_eq!(denied, Err(HandshakeError::Denied("no".into())));
        assert_eq!(accepted("blue").validate(&mut cluster), Ok(()));
        assert!(accepted("green").validate(&mut cluster).is_err());
        assert_eq!(accepted("blue").validate(&mut cluster), Ok(()));
    }

    #[test]
    fn a_hello_of_another_version_is_distinguished_from_garbage() {
        let hello = Hello { version: VERSION, cluster: "c".into(), caller: Caller::Client };
        let mut bytes = codec::to_bytes(&hello).to_vec();
        assert_eq!(Hello::decode(&bytes), Ok(hello));
        bytes.truncate(1);
        assert!(matches!(Hello::decode(&bytes), Err(HelloError::Malformed(_))));
        bytes[0] = VERSION as u8 + 1;
        let theirs = VERSION + 1;
        assert_eq!(Hello::decode(&bytes), Err(HelloError::Version { theirs }));
        assert!(matches!(Hello::decode(&[]), Err(HelloError::Malformed(_))));
    }
}
