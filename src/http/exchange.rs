//! A request on its way between the event loop, the worker and the forwarder.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::request::{Method, Request};
use super::response::{Response, Status};
use crate::net::{Denial, Hold, Line};
use crate::users::Who;

/// A request that awaits its response.
pub struct Asker {
    pub line: Line,
    pub request: Request,
    /// The origin that CORS allows to read the response.
    pub reader: Option<String>,
    /// The authentication result, once known.
    pub proved: Option<Result<Who, Denial>>,
    /// The node's confirmation that it follows the log, once known.
    pub is_current: Option<Result<Who, Denial>>,
    /// Shared with the connection; set by its first successful login.
    pub is_known: Arc<AtomicBool>,
    /// Pauses reading until the response is in the output buffer.
    _hold: Hold,
}

impl Asker {
    pub fn new(line: &Line, is_known: &Arc<AtomicBool>, request: Request) -> Self {
        Self {
            _hold: line.hold(),
            line: line.clone(),
            reader: None,
            proved: None,
            is_current: None,
            is_known: is_known.clone(),
            request,
        }
    }

    pub fn tell(self, response: Response) {
        let response = response
            .read_by(self.reader.as_deref())
            .asking(self.request.is_of_page);
        let bytes = response.bytes(self.request.method == Method::Head, self.request.is_last);
        self.line.say(|out| out.extend_from_slice(&bytes));
    }

    pub fn refuse(self, status: Status, why: &str) {
        self.tell(Response::text(status, format!("{why}\n")));
    }
}
