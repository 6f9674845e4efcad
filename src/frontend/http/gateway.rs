//! What the HTTP front end needs to know of etcd's JSON gateway, which is built on top of it.
//!
//! The front end parses a request, bounds it and checks its host and origin. The [`Gateway`]
//! authenticates and answers it.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::exchange::Exchange;
use super::metrics::etcd::MethodCounts;
use super::output::Output;
use super::request::Request;
use super::response::{Response, Status};
use super::streams::Http2;
use crate::net::Replies;

/// Runs on the `http` thread, and must not block it.
pub(crate) trait Gateway: Send {
    /// Whether a call at this path may last indefinitely, as a watch does.
    fn may_wait(&self, path: &str) -> bool;

    /// Starts to serve a request for one of the gateway's paths.
    fn serve(&mut self, request: Request, responder: Responder);

    /// Gives the gRPC server a place for the plain HTTP requests of its connections.
    fn attach(&mut self, http: Http2);

    /// The counts of the gRPC methods that were called, through the gateway or not.
    fn calls(&self) -> Vec<MethodCounts>;

    /// Called after each wake-up. Returns when the next call is due.
    fn poll(&mut self, now: Duration) -> Duration;
}

/// The part of a path after the API version, if it has one.
pub(crate) fn call_name(path: &str) -> Option<&str> {
    let mut versions = ["/v3/", "/v3beta/", "/v3alpha/"].iter();
    versions.find_map(|version| path.strip_prefix(version))
}

/// Sends the response to one request. The connection reads no other until this is dropped.
pub(crate) struct Responder {
    replies: Replies,
    exchange: Exchange,
    is_streaming: bool,
    /// Counts a waiting call against the admin port's limit on watches.
    _place: Option<Arc<()>>,
}

impl Responder {
    pub(super) fn new(exchange: Exchange, place: Option<Arc<()>>) -> Self {
        Self { replies: Replies::new(), exchange, is_streaming: false, _place: place }
    }

    pub fn output(&self) -> &Output {
        &self.exchange.output
    }

    /// Lets the connection keep its slot in a cluster with users.
    pub fn set_authenticated(&self) {
        if !self.exchange.is_authenticated.swap(true, Ordering::SeqCst) {
            // It takes the slot in a turn, and a waiting client causes none.
            self.output().conn.request_turn();
        }
    }

    /// Sends a whole response.
    pub fn respond(mut self, status: Status, json: String) {
        let mut response = Response::json(status, json);
        if status == Status::MethodNotAllowed {
            response = response.with("allow", "POST");
        }
        self.queue(response);
    }

    /// Queues a line of a stream, in a chunk of its own: etcd3gw parses each chunk as one value.
    /// The first line decides the status.
    pub fn queue_line(&mut self, status: Status, json: &str) {
        self.begin_stream(status);
        let (start, end) = if self.exchange.request.accepts_chunks {
            (format!("{:x}\r\n", json.len() + 1), "\n\r\n")
        } else {
            (String::new(), "\n")
        };
        self.exchange.output.queue(&[&start, json, end].map(str::as_bytes), &mut self.replies);
    }

    /// Sends the queued lines.
    pub fn flush(&mut self) {
        self.replies.flush();
    }

    pub fn end_stream(mut self) {
        self.begin_stream(Status::Ok);
        if self.exchange.request.accepts_chunks {
            self.exchange.output.queue(&[b"0\r\n\r\n"], &mut self.replies);
        }
    }

    fn begin_stream(&mut self, status: Status) {
        if !std::mem::replace(&mut self.is_streaming, true) {
            let mut head = Response::json(status, "").endless();
            if self.exchange.request.accepts_chunks {
                head = head.with("transfer-encoding", "chunked");
            }
            self.queue(head);
        }
    }

    /// A 401 gets no challenge, since a browser's Basic credentials are of no use here.
    fn queue(&mut self, response: Response) {
        let response = response.with_cors(self.exchange.allowed_origin.as_deref());
        let Exchange { output, request, .. } = &self.exchange;
        output.queue_response(&response, request, &mut self.replies);
    }
}
