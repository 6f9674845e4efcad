//! The bounds of one connection.

use super::status::{Code, Status};

/// What one connection may use. The node's limit on all client buffers applies as well.
#[derive(Clone, Debug)]
pub(crate) struct Limits {
    /// The size of a request message, in bytes.
    pub max_message: usize,
    /// The answer to a larger one.
    pub too_large: Status,
    /// Concurrent calls, besides most of those that stream their responses. A canceled call counts
    /// until the service has ended or dropped it.
    pub max_streams: u32,
    /// The size of a request's headers, as HTTP/2 counts it.
    pub max_header_list: usize,
    /// The memory of all partly received messages. The call that exceeds it fails.
    pub max_partial: usize,
    /// The memory of unsent messages. A call that sends while it is exceeded fails.
    pub max_queued: usize,
    /// The body of a plain HTTP request; `None` refuses all such requests.
    pub max_http_body: Option<usize>,
    /// The protocol's name in the audit log and the metrics.
    pub name: &'static str,
}

impl Default for Limits {
    fn default() -> Self {
        Self {
            max_message: (2 << 20) + (64 << 10),
            too_large: Status::new(Code::ResourceExhausted, "the message is too large"),
            max_streams: 4096,
            max_header_list: 16 << 10,
            max_partial: 128 << 20,
            max_queued: 512 << 20,
            max_http_body: None,
            name: "grpc",
        }
    }
}
