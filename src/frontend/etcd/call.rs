//! What a transport, gRPC or the JSON gateway, provides for one call.

use std::net::SocketAddr;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::load::Loads;
use super::status;
use crate::frontend::grpc;
use crate::net::{ConnectionHandle, Replies, Sharing};
use crate::users::{ConnectionIdentity, UserId};

/// Takes the answers to a call, from any thread. No method blocks.
pub(crate) trait Sink: Send + Sync {
    /// Sends one encoded message of a stream.
    fn send(&self, message: Bytes);
    /// Ends the call. Later answers are dropped.
    fn finish(&self, status: grpc::Status);
    /// Sends the only answer, and ends the call.
    fn respond(&self, result: Result<Bytes, grpc::Status>);
    /// Whether the call has ended, so that no answer reaches the client.
    fn is_closed(&self) -> bool;
    /// The bytes of this call that the client has not read.
    fn queued_bytes(&self) -> usize;

    /// As [`send`](Self::send), for a message in two pieces, of which other calls share the second.
    /// The bytes may wait until `replies` is flushed.
    fn send_joined(&self, message: [Bytes; 2], replies: &mut Replies) {
        let _ = replies;
        self.send(message.concat().into());
    }

    /// As [`respond`](Self::respond), but the bytes may wait until `replies` is flushed.
    fn respond_in(&self, result: Result<Bytes, grpc::Status>, replies: &mut Replies) {
        let _ = replies;
        self.respond(result);
    }

    /// The call, if its transport can send a message in parts.
    fn grpc_call(&self) -> Option<&grpc::Call> {
        None
    }

    /// The unread bytes of all calls on the connection.
    fn connection_queued_bytes(&self) -> usize {
        self.queued_bytes()
    }

    /// The connection, for its limits and logins.
    fn connection(&self) -> Option<&Connection> {
        None
    }
}

/// What the calls of one connection share.
pub(crate) struct Connection {
    pub(super) client: ConnectionHandle,
    pub(super) loads: Loads,
    /// Whether the client has shown valid credentials. That lifts limits, but grants no access.
    pub(super) is_trusted: AtomicBool,
}

impl Connection {
    /// Counts the connection for a user who has shown valid credentials. One that is refused gains
    /// no trust, and so no client slot.
    pub(super) fn admit(&self, user: UserId) -> Result<(), grpc::Status> {
        let admitted = self.client.admit(ConnectionIdentity::User(user), Sharing::Shared);
        admitted.map_err(status::status_of_user)?;
        self.is_trusted.store(true, Ordering::Relaxed);
        Ok(())
    }
}

/// Who makes a call.
#[derive(Clone, Default)]
pub(crate) struct Credentials {
    /// The result of `Authenticate`.
    pub token: Option<String>,
    /// The user whose certificate the client has shown.
    pub certificate: Option<UserId>,
    /// Also true if the certificate names no user that this node knows.
    pub has_certificate: bool,
    pub address: Option<SocketAddr>,
    /// Whether the call fails at once while the node has no leader.
    pub requires_leader: bool,
}
