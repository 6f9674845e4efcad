//! The calls of one gRPC connection. Its plain HTTP requests go to the HTTP front end.

use std::collections::HashMap;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::call::{Connection, Credentials, Sink};
use super::load::Loads;
use super::open_call::OpenCall;
use super::server::Server;
use super::status;
use crate::frontend::grpc::{self, Call, Head, Service, Status};
use crate::frontend::http::{MAX_GATEWAY_BODY, Requests};
use crate::frontend::while_reading;
use crate::memory::Claim;
use crate::net::{ConnectionHandle, Replies};
use crate::users::{UserId, Users};

/// The most calls of a client that has yet to authenticate.
const MAX_UNAUTHENTICATED_CALLS: usize = 64;
/// The most plain HTTP requests of such a client that may wait besides those calls.
const MAX_UNAUTHENTICATED_WAITING: usize = 256;

pub(super) struct Calls {
    server: Server,
    conn: ConnectionHandle,
    shared: Arc<Connection>,
    open: HashMap<u32, OpenCall>,
    /// `None` until the first plain HTTP request.
    http: Option<Requests>,
    /// A request's body counts against the limits on waiting requests until its stream ends.
    streams: HashMap<u32, (Call, Option<(Claim, Claim)>)>,
    has_certificate: bool,
    /// The user whom the client's certificate names, and the users that were searched.
    certified: (Option<UserId>, Users),
}

impl Calls {
    fn open_http(&mut self, call: Call, head: &Head) {
        if self.http.is_none() {
            self.http = self.server.http.get().map(|http| http.requests(&self.conn));
        }
        let is_at_limit = self.is_at_unauthenticated_limit();
        match self.http.as_mut().filter(|_| !is_at_limit) {
            Some(requests) => {
                self.streams.insert(call.id(), (call.clone(), None));
                requests.open(call, head);
            }
            None => call.finish(status::TOO_MANY_REQUESTS),
        }
    }

    fn receive_body(&mut self, id: u32, body: Bytes) {
        let Some(((call, claims), requests)) = self.streams.get_mut(&id).zip(self.http.as_mut())
        else {
            return;
        };

        let claim = |loads: &Loads| loads.requests.claim_for(None, body.len());
        *claims = claim(&self.shared.loads).zip(claim(&self.server.loads));
        match claims {
            Some(_) => requests.receive_body(id, body),
            None => call.finish(status::TOO_MANY_REQUESTS),
        }
    }

    fn is_at_unauthenticated_limit(&self) -> bool {
        let waiting = self.http.as_ref().map_or(0, Requests::waiting);
        let other_calls = self.open.len() + self.streams.len() - waiting;
        (other_calls >= MAX_UNAUTHENTICATED_CALLS || waiting >= MAX_UNAUTHENTICATED_WAITING)
            && self.must_hurry()
    }

    pub fn new(server: &Server, conn: &ConnectionHandle) -> Self {
        let mut calls = Self {
            server: server.clone(),
            conn: conn.clone(),
            shared: Arc::new(Connection {
                client: conn.clone(),
                loads: Loads::of_connection(),
                is_trusted: AtomicBool::new(false),
            }),
            open: HashMap::new(),
            http: None,
            streams: HashMap::new(),
            has_certificate: conn.has_certificate(),
            certified: Default::default(),
        };
        if let Some(user) = calls.certified_user() {
            // A refusal is ignored here, because each call asks again and reports it to the client.
            let _ = calls.shared.admit(user);
        }
        calls
    }

    /// An etcd client gives no name with its certificate, so this tries the name of each user.
    fn certified_user(&mut self) -> Option<UserId> {
        if !self.has_certificate {
            return None;
        }
        let users = self.server.context.api.users();
        if !users.is_same(&self.certified.1) {
            self.certified = (self.conn.certified_user(&users), users);
        }
        self.certified.0
    }
}

impl grpc::Service for Calls {
    fn open(&mut self, call: Call, head: Head) {
        if head.http_method.is_some() {
            return self.open_http(call, &head);
        }

        let token = head.metadata("token").or_else(|| head.metadata("authorization"));
        let credentials = Credentials {
            token: token.map(|token| String::from_utf8_lossy(token).into_owned()),
            certificate: self.certified_user(),
            has_certificate: self.has_certificate,
            address: Some(self.conn.address()),
            requires_leader: head.metadata("hasleader") == Some(b"true"),
        };

        if head.path == super::methods::WATCH {
            call.send_headers_within(WATCH_HEADERS);
        }

        let id = call.id();
        let sink = Arc::new(CallSink { call, connection: self.shared.clone() });
        let call = while_reading(|| self.server.open(&head.path, credentials, sink.clone()));
        if self.is_at_unauthenticated_limit() {
            return sink.finish(status::TOO_MANY_REQUESTS);
        }
        self.open.insert(id, call);
    }

    fn message(&mut self, call: u32, message: Bytes) {
        if let Some(call) = self.open.get_mut(&call) {
            while_reading(|| call.message(message));
        } else {
            self.receive_body(call, message);
        }
    }

    fn half_close(&mut self, call: u32) {
        if let Some(call) = self.open.get_mut(&call) {
            call.half_close();
        }
    }

    fn close(&mut self, call: u32) {
        if self.open.remove(&call).is_none()
            && let Some((_, requests)) = self.streams.remove(&call).zip(self.http.as_mut())
        {
            requests.close(call);
        }
    }

    fn end_of_turn(&mut self) {
        if let Some(requests) = &mut self.http {
            requests.advance();
        }
    }

    fn drain(&mut self) {
        self.open.values_mut().for_each(OpenCall::drain);
    }

    fn must_hurry(&self) -> bool {
        !self.shared.is_trusted.load(Ordering::Relaxed)
            && !self.http.as_ref().is_some_and(Requests::is_authenticated)
            && self.server.context.refuses_anonymous()
    }

    /// As in HTTP/1, a request with credentials may send its body before they are checked.
    fn unauthenticated_allowance(&self) -> usize {
        let has_credentials = self.http.as_ref().is_some_and(Requests::awaits_body_of_user);
        // A buffer takes up to twice its content.
        usize::from(has_credentials) * 2 * MAX_GATEWAY_BODY
    }
}

/// Some clients limit their wait for a call's headers, and then abandon a watch permanently. A
/// refusal within this time still comes without headers, as gRPC's retries need.
const WATCH_HEADERS: std::time::Duration = std::time::Duration::from_secs(1);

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

    fn grpc_call(&self) -> Option<&Call> {
        Some(&self.call)
    }

    fn connection_queued_bytes(&self) -> usize {
        self.call.connection_queued_bytes()
    }

    fn connection(&self) -> Option<&Connection> {
        Some(&self.connection)
    }
}
