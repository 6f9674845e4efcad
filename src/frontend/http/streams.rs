//! Serves the plain HTTP requests of HTTP/2 connections, which the gRPC server owns.

use std::collections::{HashMap, HashSet, VecDeque};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use bytes::Bytes;

use super::connection::{MAX_ANONYMOUS_BODY, refusal_without_credentials};
use super::exchange::Exchange;
use super::output::Output;
use super::request::{self, Method, Request};
use super::response::{Response, Status};
use super::worker::Worker;
use crate::frontend::grpc::{self, Call, Head};
use crate::net::{ConnectionHandle, NO_OPERATORS, Replies};

/// The most reads of keys that a connection runs at once, because each can return a whole value.
/// Before a login, writes count too.
const MAX_RUNNING: usize = 4;
/// No such request starts while unsent responses use this much memory.
const MAX_UNREAD: usize = 16 << 20;

pub(crate) struct Http2(pub(super) Arc<Worker>);

impl Http2 {
    pub fn requests(&self, conn: &ConnectionHandle) -> Requests {
        Requests {
            worker: self.0.clone(),
            conn: conn.clone(),
            is_authenticated: Arc::default(),
            awaiting_body: HashMap::new(),
            waiting: VecDeque::new(),
            running: HashSet::new(),
        }
    }
}

/// The requests of one connection.
pub(crate) struct Requests {
    worker: Arc<Worker>,
    conn: ConnectionHandle,
    is_authenticated: Arc<AtomicBool>,
    /// Each request has the body length that it has announced.
    awaiting_body: HashMap<u32, (Call, Request, Option<usize>)>,
    /// The requests on keys that [`MAX_RUNNING`] or [`MAX_UNREAD`] holds back.
    waiting: VecDeque<(Call, Request)>,
    running: HashSet<u32>,
}

impl Requests {
    /// Whether a request has logged in.
    pub fn is_authenticated(&self) -> bool {
        self.is_authenticated.load(Ordering::SeqCst)
    }

    /// Whether a request with credentials is sending its body.
    pub fn awaits_body_of_user(&self) -> bool {
        self.awaiting_body
            .values()
            .any(|(_, request, _)| request.login.is_some() || request.token.is_some())
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    pub fn open(&mut self, call: Call, head: &Head) {
        let parsed = match self.worker.context().admin {
            Some(_) => Err(Response::text(Status::Misdirected, format!("{NO_OPERATORS}\n"))),
            None => parse(head),
        };
        let (request, len) = match parsed {
            Ok(parsed) => parsed,
            Err(refusal) => {
                return refuse(&call, head.http_method.as_deref() == Some("HEAD"), &refusal);
            }
        };

        let max_len = len.unwrap_or(if request.method == Method::Put { usize::MAX } else { 0 });
        let refusal = refusal_without_credentials(self.worker.context(), &request, max_len);
        match refusal.filter(|_| max_len > MAX_ANONYMOUS_BODY) {
            Some(refusal) => refuse(&call, false, &refusal),
            None => _ = self.awaiting_body.insert(call.id(), (call, request, len)),
        }
    }

    pub fn receive_body(&mut self, id: u32, body: Bytes) {
        let Some((call, request, len)) = self.awaiting_body.remove(&id) else {
            return;
        };

        let is_head = request.method == Method::Head;
        let limit = request::max_body(request.method);
        if len.is_some_and(|len| len != body.len()) {
            let why = "the body does not have its Content-Length\n";
            return refuse(&call, is_head, &Response::text(Status::BadRequest, why));
        } else if body.len() > limit {
            return refuse(&call, is_head, &request::too_large(limit));
        } else if request.method == Method::Patch && !body.is_empty() {
            // The parser has not seen a body whose length was not announced.
            let why = "only a PUT has a body here\n";
            return refuse(&call, is_head, &Response::text(Status::BadRequest, why));
        }

        let awaits_login = !self.is_authenticated() && self.worker.context().refuses_anonymous();
        let is_read = matches!(request.method, Method::Get | Method::Head);
        let request = Request { body, ..request };
        let is_for_keys = request.path.starts_with("/keys") || request.path == "/du";
        if is_for_keys && (is_read || awaits_login) {
            self.waiting.push_back((call, request));
        } else {
            self.serve(call, request);
        }
    }

    pub fn close(&mut self, id: u32) {
        if self.awaiting_body.remove(&id).is_none() && !self.running.remove(&id) {
            self.waiting.retain(|(call, _)| call.id() != id);
        }
    }

    /// Starts the waiting requests for which there is room.
    pub fn advance(&mut self) {
        let has_room = |(call, _): &(Call, _)| call.connection_outbox_memory() < MAX_UNREAD;
        while self.running.len() < MAX_RUNNING
            && self.waiting.front().is_some_and(has_room)
            && let Some((call, request)) = self.waiting.pop_front()
        {
            self.running.insert(call.id());
            self.serve(call, request);
        }
    }

    fn serve(&self, call: Call, request: Request) {
        let output = Output { conn: self.conn.clone(), stream: Some(call) };
        self.worker.route(Exchange::new(output, &self.is_authenticated, request));
    }
}

fn refuse(call: &Call, is_head: bool, refusal: &Response) {
    let mut fields = vec![(":status", (refusal.status as u16).to_string())];
    fields.extend(refusal.fields());
    call.send_fields(&fields, &mut Replies::new());
    if let Some(body) = refusal.body().filter(|_| !is_head) {
        call.send(body.clone());
    }
    call.finish(grpc::Status::OK);
}

/// Rewrites the request in HTTP/1.1, so that one parser has all rules. The gRPC server has checked
/// that no field holds a line break. Also returns the announced length of the body.
fn parse(head: &Head) -> Result<(Request, Option<usize>), Response> {
    let method = head.http_method.as_deref().unwrap_or("");
    let path = &head.path;
    let mut text = format!("{method} {path} HTTP/1.1\r\n").into_bytes();

    let has_length = head.metadata("content-length").is_some();
    // A PUT with neither a length nor a body gets 411, as in HTTP/1.1. It must not empty the key.
    if !has_length && !head.ends_stream && method == "PUT" {
        text.extend_from_slice(b"transfer-encoding:chunked\r\n");
    }

    // No route reads cookies. Browsers send one header per cookie in HTTP/2, so keeping them could
    // exceed the parser's limit on headers and cause a 431.
    for field in head.fields().filter(|field| !field.starts_with(b"cookie:")) {
        text.extend_from_slice(field);
        text.extend_from_slice(b"\r\n");
    }
    text.extend_from_slice(b"\r\n");

    let malformed = || Response::text(Status::BadRequest, "malformed request\n");
    let parsed = request::parse(&text)?.ok_or_else(malformed)?;
    let request = Request { accepts_chunks: false, ..parsed.request };
    Ok((request, parsed.body.filter(|_| has_length)))
}
