//! One HTTP connection: parses and routes its requests on the event loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::chunks::Chunks;
use super::exchange::Exchange;
use super::gateway::call_name;
use super::keys::is_watch;
use super::request::{self, Head, MAX_HEAD, Method, Request};
use super::response::{Response, Status};
use super::worker::{Route, Worker};
use crate::net::{ConnectionHandle, ConnectionHandler, ReadBuffer, ReadOutcome, Service};
use crate::users::LOG_IN;

/// The body of a 404 response.
const PATHS: &str = "not found. Available paths:\n\
                     /          web page\n\
                     /livez     liveness probe\n\
                     /readyz    readiness probe; details: /readyz?verbose\n\
                     /status    node status as JSON\n\
                     /metrics   Prometheus metrics\n\
                     /user      current user and permissions\n\
                     /keys      list keys: /keys?prefix=P&after=KEY&limit=N\n\
                     /keys/KEY  the value of a key; PUT and DELETE change it\n\
                     /watch     a stream of changes: /watch/KEY or /watch?prefix=P&from=REVISION\n\
                     For /keys and /keys/KEY, db=N selects a database from 0 to 15.\n";

/// The response to `Expect: 100-continue`.
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// An etcd client logs in with a request body, so this much is buffered without credentials.
const MAX_ANONYMOUS_BODY: usize = MAX_HEAD;

/// What etcd answers to a call without a token. Clients log in when they see it.
const NO_TOKEN: &str = concat!(
    r#"{"error":"etcdserver: user name is empty","code":3,"#,
    r#""message":"etcdserver: user name is empty"}"#
);

pub struct Connection {
    worker: Arc<Worker>,
    conn: ConnectionHandle,
    /// Whether a request is partly received.
    has_begun: bool,
    sent_continue: bool,
    /// The size of the last request's body, which is kept while its login waits.
    body_bytes: usize,
    /// Whether the last request was an etcd call, which keeps its content until it ends.
    is_etcd_call: bool,
    chunks: Chunks,
    /// Whether the connection closes after the current response.
    has_ended: bool,
    /// Whether any request on this connection has authenticated.
    is_authenticated: Arc<AtomicBool>,
}

impl Connection {
    pub fn new(worker: Arc<Worker>, conn: ConnectionHandle) -> Self {
        Self {
            worker,
            conn,
            has_begun: false,
            sent_continue: false,
            body_bytes: 0,
            is_etcd_call: false,
            chunks: Chunks::default(),
            has_ended: false,
            is_authenticated: Arc::default(),
        }
    }

    fn answer(&mut self, request: Request) {
        let route = match &*request.path {
            _ if request.method == Method::Options => Route::Preflight,
            "/" => Route::Page,
            "/readyz" => Route::Ready {
                is_verbose: request
                    .query
                    .split('&')
                    .any(|word| word.starts_with("verbose")),
            },
            "/status" => Route::Status,
            "/metrics" => Route::Metrics,
            "/user" => Route::User,
            "/keys" => Route::Keys,
            path if path.starts_with("/keys/") || is_watch(path) => Route::Keys,
            "/version" | "/health" if self.worker.has_gateway => Route::Gateway,
            path if call_name(path).is_some() && self.worker.has_gateway => Route::Gateway,
            path => {
                let response = match path {
                    // No Host check: a supervisor may use any name, and kills the process if the
                    // probe fails.
                    "/livez" => Response::text(Status::Ok, "ok\n"),
                    _ => Response::text(Status::NotFound, PATHS),
                };
                let bytes = response.bytes(request.method == Method::Head, request.is_last);
                return self.conn.say(|out| out.extend_from_slice(&bytes));
            }
        };
        self.worker.submit(
            route,
            Exchange::new(&self.conn, &self.is_authenticated, request),
        );
    }

    fn lacks_credentials(&self, request: &Request) -> bool {
        let has_credentials = match request.method {
            Method::Post => request.token.is_some(),
            _ => request.login.is_some(),
        };
        !has_credentials && self.worker.context().turns_strangers_away()
    }

    fn awaits_login(&self) -> bool {
        !self.is_authenticated.load(Ordering::SeqCst)
            && self.worker.context().turns_strangers_away()
    }

    /// Handles a request whose body is incomplete, and has at least `len` bytes.
    fn await_body(&mut self, head: &Head, len: usize) -> ReadOutcome {
        self.has_begun = true;
        // Do not buffer a body without credentials.
        if request::is_etcd_with_body(head.request.method, &head.request.path) {
            if len > MAX_ANONYMOUS_BODY && self.lacks_credentials(&head.request) {
                let response = Response::new(Status::BadRequest, "application/json", NO_TOKEN);
                return self.refuse(&response);
            }
        } else if self.lacks_credentials(&head.request) {
            let response = Response::text(Status::Unauthorized, format!("{LOG_IN}\n"));
            return self.refuse(&response.with_challenge(head.request.is_from_page));
        }
        if head.expects_continue && !self.sent_continue {
            self.sent_continue = true;
            self.conn.say(|out| out.extend_from_slice(CONTINUE));
        }
        ReadOutcome::Incomplete
    }

    /// Sends an error and closes the connection.
    fn refuse(&self, response: &Response) -> ReadOutcome {
        let bytes = response.bytes(false, true);
        self.conn.say(|out| out.extend_from_slice(&bytes));
        ReadOutcome::Farewell(None)
    }
}

impl ConnectionHandler for Connection {
    fn hear(&mut self, input: &mut ReadBuffer, _: &mut dyn Service) -> ReadOutcome {
        if self.has_ended {
            return ReadOutcome::Farewell(None);
        }
        let head = match request::parse(input.bytes()) {
            Ok(Some(head)) => head,
            Ok(None) => {
                self.has_begun = !input.bytes().is_empty();
                return ReadOutcome::Incomplete;
            }
            Err(response) => return self.refuse(&response),
        };
        let received = &input.bytes()[head.len..];
        let body = match head.body {
            Some(len) if received.len() >= len => input.take(head.len + len).slice(head.len..),
            Some(len) => {
                input.expect_len(head.len + len);
                return self.await_body(&head, len);
            }
            None => match self.chunks.decode(received) {
                Ok(Some(len)) => {
                    input.take(head.len + len);
                    std::mem::take(&mut self.chunks).body.into()
                }
                Ok(None) => return self.await_body(&head, received.len()),
                Err(response) => return self.refuse(&response),
            },
        };
        (self.has_begun, self.sent_continue) = (false, false);
        self.body_bytes = body.len();
        self.is_etcd_call = head.request.method == Method::Post;
        // No keep-alive without credentials, to free the connection slot.
        self.has_ended = head.request.is_last
            || self.conn.is_probe()
            || is_watch(&head.request.path)
            || self.is_etcd_call && !head.request.accepts_chunks
            || self.lacks_credentials(&head.request);
        self.answer(Request {
            body,
            is_last: self.has_ended,
            ..head.request
        });
        ReadOutcome::Message
    }

    fn is_behind(&self) -> bool {
        self.has_ended
    }

    fn is_closing(&self) -> bool {
        self.has_ended
    }

    fn held_bytes(&self) -> usize {
        let is_waiting = self.awaits_login()
            || self.conn.is_logging_in()
            || self.is_etcd_call && self.conn.is_held();
        let waiting = is_waiting.then_some(self.body_bytes);
        self.chunks.body.capacity() + waiting.unwrap_or(0)
    }

    /// Partial requests and unauthenticated connections time out, to free their slots.
    fn must_hurry(&self) -> bool {
        self.has_begun || self.awaits_login()
    }
}
