//! The calls of one gRPC connection.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::call::{Connection, Credentials, Sink};
use super::load::Loads;
use super::open_call::OpenCall;
use super::server::Server;
use super::status;
use crate::frontend::while_reading;
use crate::grpc::{self, Call, Head, Status};
use crate::net::{ConnectionHandle, Replies};
use crate::users::{UserId, Users};

/// The most calls of a client that has yet to authenticate.
const MAX_STRANGER_CALLS: usize = 64;

pub(super) struct Calls {
    server: Server,
    conn: ConnectionHandle,
    shared: Arc<Connection>,
    open: HashMap<u32, OpenCall>,
    /// The user whom the client's certificate names, and the users among whom it was sought.
    certified: (Option<UserId>, Users),
}

impl Calls {
    pub fn new(server: &Server, conn: &ConnectionHandle) -> Self {
        let mut calls = Self {
            server: server.clone(),
            conn: conn.clone(),
            shared: Arc::new(Connection {
                client: conn.login_client(),
                loads: Loads::of_connection(),
                is_trusted: AtomicBool::new(false),
            }),
            open: HashMap::new(),
            certified: Default::default(),
        };
        if calls.certified_user().is_some() {
            calls.shared.trust();
        }
        calls
    }

    /// An etcd client gives no name with its certificate, so this tries the name of each user.
    fn certified_user(&mut self) -> Option<UserId> {
        if !self.conn.is_encrypted() {
            return None;
        }
        let users = (self.server.context.users)();
        if !users.is_same(&self.certified.1) {
            self.certified = (self.conn.certified_user(&users), users);
        }
        self.certified.0
    }
}

impl grpc::Service for Calls {
    fn open(&mut self, call: Call, head: Head) {
        let token = (head.metadata("token")).or_else(|| head.metadata("authorization"));
        let credentials = Credentials {
            token: token.map(|it| String::from_utf8_lossy(it).into_owned()),
            certificate: self.certified_user(),
            address: Some(self.conn.address()),
            requires_leader: head.metadata("hasleader") == Some(b"true"),
        };
        let (id, connection) = (call.id(), self.shared.clone());
        let sink = Arc::new(CallSink { call, connection });
        let call = while_reading(|| self.server.open(&head.path, credentials, sink.clone()));
        if self.open.len() >= MAX_STRANGER_CALLS && self.must_hurry() {
            return sink.finish(status::TOO_MANY_REQUESTS);
        }
        self.open.insert(id, call);
    }

    fn message(&mut self, call: u32, message: Bytes) {
        if let Some(call) = self.open.get_mut(&call) {
            while_reading(|| call.message(message));
        }
    }

    fn half_close(&mut self, call: u32) {
        if let Some(call) = self.open.get_mut(&call) {
            call.half_close();
        }
    }

    fn close(&mut self, call: u32) {
        self.open.remove(&call);
    }

    fn must_hurry(&self) -> bool {
        !self.shared.is_trusted.load(Ordering::Relaxed)
            && self.server.context.turns_strangers_away()
    }
}

struct CallSink {
    call: Call,
    connection: Arc<Connection>,
}

impl Sink for CallSink {
    fn send(&self, message: Bytes) {
        self.call.send(message);
    }

    fn send_joined(&self, message: [Bytes; 2], replies: &mut Replies) {
        self.call.send_joined(message, replies);
    }

    fn finish(&self, status: Status) {
        self.call.finish(status);
    }

    fn respond(&self, result: Result<Bytes, Status>) {
        self.call.respond(result);
    }

    fn is_closed(&self) -> bool {
        self.call.is_closed()
    }

    fn queued_bytes(&self) -> usize {
        self.call.queued_bytes()
    }

    fn respond_in(&self, result: Result<Bytes, Status>, replies: &mut Replies) {
        self.call.queue_response(result, replies);
    }

    fn connection_queued_bytes(&self) -> usize {
        self.call.connection_queued_bytes()
    }

    fn connection(&self) -> Option<&Connection> {
        Some(&self.connection)
    }
}
