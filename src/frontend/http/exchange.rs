//! A request on its way between the event loop, the worker and the forwarder.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::output::Output;
use super::request::Request;
use super::response::{Response, Status};
use crate::frontend::grpc;
use crate::net::{LoginError, ReadPause, Replies};
use crate::users::ConnectionIdentity;

/// A request that awaits its response.
pub struct Exchange {
    pub output: Output,
    pub request: Request,
    /// The origin that CORS allows to read the response.
    pub allowed_origin: Option<String>,
    /// The authentication result, once known.
    pub auth_result: Option<Result<ConnectionIdentity, LoginError>>,
    /// The node's confirmation that it follows the log, once known.
    pub is_current: Option<Result<ConnectionIdentity, LoginError>>,
    /// Shared with the connection; set by its first successful login.
    pub is_authenticated: Arc<AtomicBool>,
    /// Pauses the reading of an HTTP/1 connection until the response is in the output buffer.
    _hold: Option<ReadPause>,
}

impl Exchange {
    pub fn new(output: Output, is_authenticated: &Arc<AtomicBool>, request: Request) -> Self {
        Self {
            _hold: output.stream.is_none().then(|| output.conn.hold()),
            output,
            allowed_origin: None,
            auth_result: None,
            is_current: None,
            is_authenticated: is_authenticated.clone(),
            request,
        }
    }

    pub fn respond(self, response: Response) {
        self.send(response);
    }

    /// Sends a response, and keeps the connection from reading its next request.
    pub fn send(&self, response: Response) {
        let response = response
            .with_cors(self.allowed_origin.as_deref())
            .with_challenge(self.request.is_from_page);
        self.output.queue_response(&response, &self.request, &mut Replies::new());
    }

    pub fn refuse(self, status: Status, why: &str) {
        self.respond(Response::text(status, format!("{why}\n")));
    }
}

impl Drop for Exchange {
    fn drop(&mut self) {
        if let Some(stream) = &self.output.stream {
            stream.finish(grpc::Status::OK);
        }
    }
}
