//! [`Service`]: the callbacks through which the event loop delivers everything to the node.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::local::LocalNode;
use super::client::login::LoginClient;
use super::client::reply::ReplyTo;
use crate::raft::{Envelope, NodeId};
use crate::users::ConnectionIdentity;
use crate::wire::client::Request;
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};

/// The event loops' callbacks. They run on the thread of any loop, one at a time, and must not
/// block.
pub trait Service: Send {
    /// Decides a handshake whose protocol version is supported, by checking the cluster, node ids,
    /// data directories and state machine. Clients get [`Welcome::Accepted`]; peers and probes get
    /// [`Welcome::Peer`]. After `None`, the loop retries on each wake-up until the handshake times
    /// out.
    ///
    /// Also called for connected peers when the contacts change. Removed members must reconnect.
    fn hello(&mut self, hello: &Hello, from: SocketAddr) -> Option<Welcome>;

    /// Authenticates a client and calls `tell` from any thread, possibly with a
    /// [provisional](ConnectionIdentity::is_provisional) identity. A login without a password
    /// has already presented the user's certificate. By default there are no users.
    ///
    /// The connection does not time out until `tell` is called.
    fn queue_login(&mut self, login: Login, client: LoginClient, tell: LoginCallback) {
        let _ = (login, client);
        tell(Err(LoginError::Wrong("there are no users here".into())));
    }

    /// Whether this client may use a connection that is reserved for operators.
    fn is_administrator(&self, who: ConnectionIdentity) -> bool {
        let _ = who;
        true
    }

    /// Checks `who` against up-to-date users and calls `tell` from any thread. A provisional login
    /// becomes its user, or [`LoginError::Wrong`] if its credential was replaced; other identities
    /// are unchanged. A stale node reports [`LoginError::NotNow`].
    fn confirm(&mut self, who: ConnectionIdentity, timeout: ConfirmTimeout, tell: LoginCallback) {
        let _ = timeout;
        tell(Ok(who));
    }

    /// Whether clients that have not logged in are refused.
    fn refuses_anonymous(&self) -> bool {
        false
    }

    /// Why the node that sent this welcome cannot be a peer, if it cannot. The connection then
    /// ends.
    fn check_peer(&mut self, welcome: &PeerWelcome) -> Result<(), String> {
        let _ = welcome;
        Ok(())
    }

    /// Reports a successful handshake with the peer that this node dialled at `address`.
    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str);

    /// Reports that a peer has refused this node's hello, with its reason.
    fn refused(&mut self, peer: NodeId, why: &str) {
        let _ = (peer, why);
    }

    /// Reports that a peer refused a TCP connection, so its process has probably exited.
    fn report_unreachable(&mut self, peer: NodeId);

    /// Delivers a message from a peer. The loop has checked that the message comes from the node
    /// that opened the connection, and is addressed to this node.
    fn peer(&mut self, envelope: Envelope);

    /// Delivers a request of a client; its answer goes to `reply`.
    fn request(&mut self, request: Request, reply: ReplyTo);

    /// Direct access to the node from other threads, if this service is one.
    fn local_node(&self) -> Option<LocalNode> {
        None
    }

    /// Called after each round of deliveries, for batched work such as flushing responses.
    fn flush(&mut self);
}

/// How long a node tries to [confirm](Service::confirm) that its state is current. A given time
/// is raised if reads at the leader have been taking nearly as long.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum ConfirmTimeout {
    /// Less than a second, and only while it hears a leader.
    Brief,
    /// This long, but only while it hears a leader.
    WhileLed(Duration),
    /// This long, with or without a leader.
    AcrossElections(Duration),
}

/// Takes the result of a login.
pub type LoginCallback = Box<dyn FnOnce(Result<ConnectionIdentity, LoginError>) + Send>;

/// Why a login failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LoginError {
    /// The user is unknown or the credential is wrong.
    Wrong(String),
    /// This node cannot decide now; another may.
    NotNow(String),
}
