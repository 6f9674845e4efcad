//! [`Service`]: the callbacks through which the event loop delivers everything to the node.

use std::net::SocketAddr;
use std::time::Duration;

use super::client::reply::ReplyTo;
use crate::raft::{Envelope, NodeId};
use crate::users::Who;
use crate::wire::client::Request;
use crate::wire::handshake::{Hello, Login, PeerWelcome, Welcome};

/// The functions that the event loop calls, always on its own thread. None of them may block,
/// because nothing is received meanwhile.
pub trait Service: Send {
    /// Decides whether whoever opens a connection is welcome: a client gets [`Welcome::Accepted`],
    /// a peer or a probe [`Welcome::Peer`]. Its protocol version is this node's, or the loop would
    /// have refused it. The service judges the cluster, the ids, the folders and the identity of
    /// the state machine. `None` means that the service cannot decide yet. The loop asks again each
    /// time the loop is [woken](Net::waker), until [`Limits::handshake`] has passed and the
    /// connection is closed.
    ///
    /// After the contacts have changed ([`Peers::set`]), the loop asks again about the peers that
    /// are connected. Those that have become strangers have to call anew.
    fn hello(&mut self, hello: &Hello, from: SocketAddr) -> Option<Welcome>;

    /// Finds out whether a client is the user that it says it is, and tells on any thread. A login
    /// without a password has shown a certificate for the user's name. By default there are no
    /// users. The result may be [provisional](Who::is_provisional).
    fn log_in(&mut self, login: Login, from: SocketAddr, tell: TellWho) {
        let _ = (login, from);
        tell(Err(Denial::Wrong("there are no users here".into())));
    }

    /// Confirms that the node's users are current, and tells on any thread who the client is by
    /// them. A provisional login becomes its user, or [`Denial::Wrong`] if its credential was
    /// replaced; any other `who` stays as it is. A stale node tells [`Denial::NotNow`].
    fn confirm(&mut self, who: Who, patience: Patience, tell: TellWho) {
        let _ = patience;
        tell(Ok(who));
    }

    /// Whether clients that have not logged in are refused.
    fn turns_strangers_away(&self) -> bool {
        false
    }

    /// Reports that a peer has welcomed this node, on the connection that this node dialled, and
    /// what the peer said of itself and of this node. `address` is where it was dialled.
    fn welcomed(&mut self, welcome: &PeerWelcome, address: &str);

    /// Reports that no process listens at a peer's address, as the peer's operating system says.
    /// Most likely the peer's process has ended.
    fn absent(&mut self, peer: NodeId);

    /// Delivers a message from a peer. The loop has checked that the message comes from the node
    /// that opened the connection, and is addressed to this node.
    fn peer(&mut self, envelope: Envelope);

    /// Delivers a request of a client; its answer goes to `reply`.
    fn request(&mut self, request: Request, reply: ReplyTo);

    /// Called when all messages of one wake-up of the event loop have been delivered. Here the
    /// service can do work that is cheaper for many messages at once, such as sending gathered
    /// [`Replies`].
    fn flush(&mut self);
}

/// How long a node tries to [confirm](Service::confirm) that its state is current.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Patience {
    /// Less than a second, and only while it hears a leader.
    Brief,
    /// This long, but only while it hears a leader.
    WhileLed(Duration),
    /// This long, with or without a leader.
    AcrossElections(Duration),
}

/// Takes the result of a login.
pub type TellWho = Box<dyn FnOnce(Result<Who, Denial>) + Send>;

/// Why a login has failed, in a sentence.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Denial {
    /// There is no such user, or the proof is wrong.
    Wrong(String),
    /// This node cannot tell at present. Another one may.
    NotNow(String),
}
