//! The handle through which a service answers a call.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::link::{Link, Notice};
use super::status::{Code, Status};
use crate::net::Replies;

/// One call. Any thread may use it, also within a callback, and no method blocks.
///
/// If the last clone is dropped before the call is finished, the call fails.
#[derive(Clone)]
pub(crate) struct Call(Arc<Inner>);

struct Inner {
    link: Arc<Link>,
    id: u32,
    is_finished: AtomicBool,
}

impl Call {
    pub(super) fn new(link: Arc<Link>, id: u32) -> Self {
        Self(Arc::new(Inner { link, id, is_finished: AtomicBool::new(false) }))
    }

    /// Unique within the connection.
    pub fn id(&self) -> u32 {
        self.0.id
    }

    /// Sends one message of a stream.
    pub fn send(&self, message: Bytes) {
        self.send_joined([message, Bytes::new()], &mut Replies::new());
    }

    /// As [`send`](Self::send), for a message in two pieces, which are not copied while they wait.
    /// It shares one write with the rest of `replies`.
    pub fn send_joined(&self, message: [Bytes; 2], replies: &mut Replies) {
        let Inner { link, id, .. } = &*self.0;
        link.update(Notice::Eventually, Some(replies), |session| session.send_joined(*id, message));
    }

    /// Begins the only message, whose `len` bytes are then [sent](Self::send) in parts. The stream
    /// is reset if the call ends before the last one.
    pub fn announce(&self, len: u32) {
        let Inner { link, id, .. } = &*self.0;
        link.update(Notice::Eventually, None, |session| session.announce(*id, len));
    }

    /// Sends the headers of a plain HTTP response, beginning with `:status`. Its body follows as
    /// messages, and [`Status::OK`] ends it.
    pub fn send_fields(&self, fields: &[(&str, String)], replies: &mut Replies) {
        let Inner { link, id, .. } = &*self.0;
        link.update(Notice::Eventually, Some(replies), |session| session.send_fields(*id, fields));
    }

    /// Sends the headers after this time, if nothing else has been sent. Call it while the call is
    /// opened, because only the connection's turn sets its timer.
    pub fn send_headers_within(&self, time: Duration) {
        let Inner { link, id, .. } = &*self.0;
        link.state.lock().session.send_headers_by(*id, Instant::now() + time);
    }

    /// Ends the call after its queued messages. Later messages and statuses are ignored.
    pub fn finish(&self, status: Status) {
        self.0.end(Err(status), Notice::Promptly, None);
    }

    /// Ends a unary call with its message or an error, in one write.
    pub fn respond(&self, result: Result<Bytes, Status>) {
        self.0.end(result, Notice::Eventually, None);
    }

    /// As [`respond`](Self::respond), but shares one write with the rest of `replies`.
    pub fn queue_response(&self, result: Result<Bytes, Status>, replies: &mut Replies) {
        self.0.end(result, Notice::Eventually, Some(replies));
    }

    /// Whether the call was finished, reset, timed out or disconnected.
    pub fn is_closed(&self) -> bool {
        !self.0.link.state.lock().session.is_open(self.0.id)
    }

    /// The bytes of this call that have not been handed to the socket.
    pub fn queued_bytes(&self) -> usize {
        self.0.link.state.lock().session.unsent_of(self.0.id)
    }

    /// The memory of the unsent messages of the whole connection.
    pub fn connection_outbox_memory(&self) -> usize {
        self.0.link.state.lock().session.outbox_memory()
    }

    /// The unsent bytes of the whole connection.
    pub fn connection_queued_bytes(&self) -> usize {
        let link = &self.0.link;
        link.state.lock().session.unsent() + link.conn.queued()
    }
}

impl Inner {
    fn end(&self, result: Result<Bytes, Status>, notice: Notice, replies: Option<&mut Replies>) {
        self.is_finished.store(true, Ordering::Relaxed);
        self.link.update(notice, replies, |session| match result {
            Ok(message) => {
                session.send(self.id, message);
                session.finish(self.id, Status::OK);
            }
            Err(status) => session.finish(self.id, status),
        });
    }
}

impl Drop for Inner {
    fn drop(&mut self) {
        if !*self.is_finished.get_mut() {
            let status = Status::new(Code::Unavailable, "the call was dropped without an answer");
            self.end(Err(status), Notice::Promptly, None);
        }
    }
}
