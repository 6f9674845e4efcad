//! One HTTP connection: parses its requests on the event loop.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use super::chunks::Chunks;
use super::exchange::Exchange;
use super::keys::is_watch;
use super::output::Output;
use super::request::{self, Head, MAX_HEAD, Method, Request};
use super::response::{Response, Status};
use super::worker::Worker;
use crate::net::{
    ConnectionHandle, ConnectionHandler, NodeContext, ReadBuffer, ReadOutcome, Service,
};
use crate::users::LOG_IN;

/// The response to `Expect: 100-continue`.
const CONTINUE: &[u8] = b"HTTP/1.1 100 Continue\r\n\r\n";

/// An etcd client logs in with a request body, so this much is buffered without credentials.
pub(super) const MAX_ANONYMOUS_BODY: usize = MAX_HEAD;

/// What etcd answers to a call without a token. Clients log in when they see it.
const NO_TOKEN: &str = concat!(
    r#"{"error":"etcdserver: user name is empty","code":3,"#,
    r#""message":"etcdserver: user name is empty"}"#
);

fn lacks_credentials(context: &NodeContext, request: &Request) -> bool {
    let has_credentials = match request.method {
        Method::Post => request.token.is_some(),
        _ => request.login.is_some(),
    };
    !has_credentials && context.refuses_anonymous()
}

/// Refuses a body of at least `len` bytes, so that the node buffers none without credentials.
pub(super) fn refusal_without_credentials(
    context: &NodeContext,
    request: &Request,
    len: usize,
) -> Option<Response> {
    if !lacks_credentials(context, request) {
        None
    } else if request::is_etcd_with_body(request.method, &request.path) {
        let refusal = || Response::json(Status::BadRequest, NO_TOKEN);
        (len > MAX_ANONYMOUS_BODY).then(refusal)
    } else {
        let response = Response::text(Status::Unauthorized, format!("{LOG_IN}\n"));
        Some(response.with_challenge(request.is_from_page))
    }
}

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
        conn.keep_while_idle(|| true);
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

    fn awaits_login(&self) -> bool {
        !self.is_authenticated.load(Ordering::SeqCst) && self.worker.context().refuses_anonymous()
    }

    /// Handles a request whose body is incomplete, and has at least `len` bytes.
    fn await_body(&mut self, head: &Head, len: usize) -> ReadOutcome {
        self.has_begun = true;
        if self.conn.is_at_metrics_port() && len > MAX_ANONYMOUS_BODY {
            return self.refuse(&request::too_large(MAX_ANONYMOUS_BODY));
        }
        if let Some(refusal) =
            refusal_without_credentials(self.worker.context(), &head.request, len)
        {
            return self.refuse(&refusal);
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
            None => match self.chunks.decode(received, request::max_body(head.request.method)) {
                Ok(Some(len)) => {
                    input.take(head.len + len);
                    std::mem::take(&mut self.chunks).body.into()
                }
                Ok(None) => return self.await_body(&head, received.len()),
                Err(response) => return self.refuse(&response),
            },
        };

        self.has_begun = false;
        self.sent_continue = false;
        self.body_bytes = body.len();
        self.is_etcd_call = head.request.method == Method::Post;

        // No keep-alive without credentials, to free the connection slot.
        self.has_ended = head.request.is_last
            || self.conn.is_probe()
            || is_watch(&head.request.path)
            || self.is_etcd_call && !head.request.accepts_chunks
            || lacks_credentials(self.worker.context(), &head.request);

        let request = Request { body, is_last: self.has_ended, ..head.request };
        let output = Output { conn: self.conn.clone(), stream: None };
        self.worker.route(Exchange::new(output, &self.is_authenticated, request));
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

    /// Partial requests time out, and unauthenticated connections get no client slot.
    fn must_hurry(&self) -> bool {
        self.has_begun || self.awaits_login()
    }
}
