//! Clients that speak another protocol than the node's own, on the same port: *guests*.
//!
//! The event loop knows nothing of their protocol. A [`Host`], which the node is given, makes a
//! [`Guest`] for each connection whose first bytes are not the magic. The guest decodes what its
//! client sends, and asks the node by the same [`Service`] as every other client.
//!
//! Many such protocols number neither requests nor answers: the first answer belongs to the first
//! request. So a guest has one request under way at a time, for which it takes a [`Hold`]. Until
//! the hold is dropped, the event loop reads nothing more from the client.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;

use super::reply::{Client, Replies, Waiting};
use crate::net::conn::read_buffer::Input;
use crate::net::service::Service;
use crate::net::stats::Look;
use crate::tls::Credentials;
use crate::users::Users;

/// Receives the guests of a node.
pub trait Host: Send {
    /// Whether a connection that begins with these bytes may speak the other protocol; `None` if
    /// more bytes have to tell. If no host knows the protocol, the connection is closed.
    fn knows(&self, first: &[u8]) -> Option<bool>;

    /// A client has connected that speaks another protocol. What `line` sends reaches the client.
    fn receive(&self, line: Line) -> Box<dyn Guest>;

    /// Whether its clients are operators and their tools. If these have a port of their own, they
    /// are served there only, and the clients of other hosts are not.
    fn is_for_operators(&self) -> bool {
        false
    }

    /// Called when all guests have heard what one wake-up of the event loop has brought. Here the
    /// host can ask `node` for what several clients want together. Returns whether it has.
    fn flush(&self, node: &mut dyn Service) -> bool {
        let _ = node;
        false
    }

    /// A client has connected, and the node has as many clients as it may have. Returns what the
    /// client is told before its connection ends.
    fn turn_away(&self) -> Vec<u8>;

    /// A client has connected that is not received. Returns what it is told before its connection
    /// ends: the reason, as the other protocol says it.
    fn refuse(&self, why: &str) -> Vec<u8> {
        format!("{why}\r\n").into()
    }
}

/// Makes the host of a node.
pub type MakeHost = fn(Home) -> io::Result<Box<dyn Host>>;

/// The node that a host belongs to.
#[derive(Clone)]
pub struct Home {
    /// The name of its cluster.
    pub cluster: String,
    /// Where clients and other nodes reach it, `host:port`.
    pub address: String,
    /// Where it listens.
    pub listens: SocketAddr,
    /// Where it listens for operators, if that is a port of its own.
    pub admin: Option<SocketAddr>,
    /// Host names that it has besides those in the members' addresses.
    pub names: Vec<String>,
    /// How nodes are called, if the cluster speaks TLS.
    pub tls: Option<Arc<Credentials>>,
    /// The users, as this node knows them at present.
    pub users: Arc<dyn Fn() -> Users + Send + Sync>,
    /// Whether the node serves nobody who has not logged in, also while there are no users.
    pub requires_login: bool,
    /// The address of the leader that this node follows. `None` if the node leads, or hears no
    /// leader.
    pub leader_elsewhere: Arc<dyn Fn() -> Option<String> + Send + Sync>,
    /// Shows what the node does.
    pub look: Look,
    /// Wakes the event loop, from any thread. The loop then [flushes](Host::flush) the host.
    pub wake: Arc<dyn Fn() + Send + Sync>,
}

impl Home {
    /// Whether clients that have not logged in are refused.
    pub fn turns_strangers_away(&self) -> bool {
        self.requires_login || !(self.users)().is_empty()
    }

    /// Whether the node itself is at this address.
    pub fn is_at(&self, address: &str) -> bool {
        self.address == address || address.parse() == Ok(self.listens)
    }
}

/// What a client that speaks another protocol says, and what becomes of it. The event loop calls
/// these functions on its own thread, so none of them may block.
pub trait Guest: Send {
    /// Takes complete messages from the front of `input`, and asks `node` for what they want. Takes
    /// no more than can be under way at a time.
    fn hear(&mut self, input: &mut Input, node: &mut dyn Service) -> Heard;

    /// Whether the guest has taken messages out of the input and not begun to carry them out.
    fn is_behind(&self) -> bool;

    /// Whether the client has begun a message and may take no longer for the rest than for a
    /// handshake.
    fn must_hurry(&self) -> bool {
        false
    }
}

/// What a guest has made of the bytes that its client has sent.
pub enum Heard {
    /// It needs more bytes.
    Incomplete,
    /// It has begun to carry out a message.
    Message,
    /// The connection ends as soon as everything is sent that was said. If the client has sent
    /// nonsense, a sentence for the diagnostic log.
    Farewell(Option<String>),
}

/// The way to the client of a guest. A clone is the same way.
#[derive(Clone)]
pub struct Line {
    pub(super) client: Arc<Client>,
    pub(super) address: SocketAddr,
    pub(super) is_encrypted: bool,
}

impl Line {
    /// Where the client is.
    pub fn address(&self) -> SocketAddr {
        self.address
    }

    /// Whether the client speaks TLS.
    pub fn is_encrypted(&self) -> bool {
        self.is_encrypted
    }

    /// Sends the bytes that `fill` appends to the buffer, at once and from any thread. Never
    /// blocks. If the connection has closed, the bytes are dropped.
    pub fn say(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.client.outlet.queue_bytes(fill);
        self.client.outlet.flush();
    }

    /// As [`say`](Self::say), but the bytes are sent when `replies` is flushed.
    pub fn queue(&self, fill: impl FnOnce(&mut Vec<u8>), replies: &mut Replies) {
        self.client.outlet.queue_bytes(fill);
        replies.touch(&self.client);
    }

    /// The client waits for an answer: until the hold is dropped, nothing more is read from it.
    pub fn hold(&self) -> Hold {
        Hold(Waiting::new(&self.client))
    }

    /// How many bytes wait to be sent because the client does not read them.
    pub fn queued(&self) -> usize {
        self.client.outlet.queued()
    }

    /// Breaks the connection off, from any thread.
    pub fn cut(&self, why: &str) {
        self.client.outlet.cut(why);
    }
}

/// Keeps the event loop from reading more from a client, as long as it lives.
pub struct Hold(#[expect(dead_code, reason = "it counts until it is dropped")] Waiting);
