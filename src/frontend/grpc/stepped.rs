//! A session that a test drives, with a clock that stands still.

use std::sync::Arc;
use std::time::Instant;

use bytes::Bytes;

use super::frame::Violation;
use super::message::Message;
use super::session::{Event, Session};
use super::{Limits, Status};

/// What the service learns about a call.
#[derive(Debug, PartialEq, Eq)]
pub enum CallEvent {
    /// It begins, with this path and token.
    Open(String, Option<Vec<u8>>),
    /// A request has arrived.
    Message(Bytes),
    /// The client has sent its last request.
    HalfClose,
    /// It has ended.
    Close,
}

/// The server's side of one HTTP/2 connection, with limits that short inputs reach.
pub struct Http2Session {
    session: Session,
    now: Instant,
    input: Vec<u8>,
}

impl Default for Http2Session {
    fn default() -> Self {
        let limits = Limits {
            max_message: 1000,
            max_streams: 4,
            max_header_list: 1000,
            max_queued: 1000,
            ..Limits::default()
        };
        let now = Instant::now();
        Self { session: Session::new(Arc::new(limits), now), now, input: Vec::new() }
    }
}

impl Http2Session {
    /// Takes bytes from the client, and returns the events since the last call, with their streams.
    ///
    /// # Errors
    /// The violation that ends the connection.
    pub fn receive(&mut self, bytes: &[u8]) -> Result<Vec<(u32, CallEvent)>, &'static str> {
        self.input.extend(bytes);
        loop {
            match self.session.receive(&self.input, self.now) {
                Ok(0) => break,
                Ok(used) => drop(self.input.drain(..used)),
                Err(Violation(_, why)) => return Err(why),
            }
        }

        let mut events = Vec::new();
        self.session.take_events(&mut events);
        let convert = |event| match event {
            Event::Open(id, head) => {
                let token = head.metadata("token").map(<[u8]>::to_vec);
                (id, CallEvent::Open(head.path, token))
            }
            Event::Message(id, Message::Plain(message) | Message::Compressed(message)) => {
                (id, CallEvent::Message(message))
            }
            Event::HalfClose(id) => (id, CallEvent::HalfClose),
            Event::Close(id) => (id, CallEvent::Close),
        };
        Ok(events.into_iter().map(convert).collect())
    }

    /// Queues a response.
    pub fn send(&mut self, stream: u32, message: Bytes) {
        self.session.send(stream, message);
    }

    /// Ends a call without an error.
    pub fn finish(&mut self, stream: u32) {
        self.session.finish(stream, Status::OK);
    }

    /// The bytes for the client.
    pub fn output(&mut self) -> Vec<u8> {
        let mut out = Vec::new();
        self.session.write(&mut out, usize::MAX);
        out
    }
}
