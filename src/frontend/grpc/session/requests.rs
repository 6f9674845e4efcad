//! Handles the frames that carry calls: headers and data.

use std::time::{Duration, Instant};

use super::{CONNECTION_WINDOW, Event, PartialBlock, STREAM_WINDOW, Session, State, Stream};
use crate::frontend::grpc::frame::{self, Frame, Reason, Violation, flag};
use crate::frontend::grpc::head::{Head, HeadBuilder, Rejection};
use crate::frontend::grpc::hpack::TOO_LARGE;
use crate::frontend::grpc::message::Message;
use crate::frontend::grpc::status::{Code, Status};

/// Headers up to this multiple of the limit fail only their call. Larger ones are not decoded,
/// which loses the compression state, and so the connection.
const HEADER_TOLERANCE: usize = 4;
const MAX_CONTINUATIONS: usize = 64;
/// The time for the body of a plain HTTP request, as in HTTP/1.
const BODY_TIMEOUT: Duration = Duration::from_secs(5);
/// This many decoded bytes of headers count as a frame. One byte of input can stand for kilobytes.
const HEADER_BYTES_PER_FRAME: usize = 1024;

impl Session {
    pub(super) fn on_headers(&mut self, frame: &Frame<'_>, now: Instant) -> Result<(), Violation> {
        let bytes = frame.content()?;
        let ends_stream = frame.has(flag::END_STREAM);
        if frame.has(flag::END_HEADERS) {
            return self.on_block(frame.stream, bytes, ends_stream, now);
        }

        self.block = Some(PartialBlock {
            stream: frame.stream,
            ends_stream,
            bytes: bytes.to_vec(),
            frames: 0,
        });
        Ok(())
    }

    pub(super) fn on_continuation(
        &mut self,
        frame: &Frame<'_>,
        now: Instant,
    ) -> Result<(), Violation> {
        let mut block = self.block.take().expect("its place was checked");
        block.bytes.extend_from_slice(frame.payload);
        block.frames += 1;
        let max_bytes = HEADER_TOLERANCE * self.limits.max_header_list;
        if block.bytes.len() > max_bytes || block.frames > MAX_CONTINUATIONS {
            return Err(TOO_LARGE);
        }

        if frame.has(flag::END_HEADERS) {
            return self.on_block(block.stream, &block.bytes, block.ends_stream, now);
        }
        self.block = Some(block);
        Ok(())
    }

    fn on_block(
        &mut self,
        id: u32,
        block: &[u8],
        ends_stream: bool,
        now: Instant,
    ) -> Result<(), Violation> {
        // Even a block that is not wanted changes the decoder's table.
        let mut builder = HeadBuilder::default();
        let limit = self.limits.max_header_list;
        let add = |name: &[u8], value: &[u8]| builder.add(name, value);
        let size = self.decoder.decode(block, HEADER_TOLERANCE * limit, add)?;
        self.charge(size / HEADER_BYTES_PER_FRAME, now)?;

        if id <= self.last_stream {
            self.on_trailers(id, ends_stream);
            return Ok(());
        }
        self.last_stream = id;

        let head = if size > limit {
            Err(Rejection::Http("431", "the headers are too large"))
        } else {
            builder.finish(self.limits.max_http_body.is_some())
        };
        match head {
            Ok(_)
                if self.streams.len() >= self.concurrency.limit() || self.last_served.is_some() =>
            {
                self.reset(id, Reason::RefusedStream);
            }
            Ok(head) => self.open(id, head, ends_stream, now),
            Err(Rejection::Malformed) => self.reset(id, Reason::Protocol),
            Err(Rejection::Http(status, why)) => {
                self.encoder.put_http_error(&mut self.urgent, id, status, why);
                if !ends_stream {
                    self.reset(id, Reason::NoError);
                }
            }
        }
        Ok(())
    }

    fn open(&mut self, id: u32, mut head: Head, ends_stream: bool, now: Instant) {
        head.ends_stream = ends_stream;
        let timeout = match head.http_method {
            Some(_) => (!ends_stream).then_some(BODY_TIMEOUT),
            None => head.timeout,
        };
        let deadline = timeout.and_then(|timeout| now.checked_add(timeout));
        self.next_deadline = self.next_deadline.into_iter().chain(deadline).min();

        self.streams.insert(id, Stream::new(&head, self.initial_window, deadline));
        self.events.push(Event::Open(id, head));
        if ends_stream {
            self.half_close(id);
        }
    }

    fn on_trailers(&mut self, id: u32, ends_stream: bool) {
        match self.streams.get(&id) {
            None => {}
            Some(stream) if matches!(stream.state, State::Abandoned) => {}
            Some(stream) if stream.is_half_closed => self.reset(id, Reason::StreamClosed),
            Some(_) if ends_stream => self.half_close(id),
            Some(_) => self.reset(id, Reason::Protocol),
        }
    }

    pub(super) fn on_data(&mut self, frame: &Frame<'_>) -> Result<(), Violation> {
        let id = frame.stream;
        let data = frame.content()?;
        let len = frame.payload.len() as u32;
        self.received += len;
        refill(&mut self.received, CONNECTION_WINDOW, 0, &mut self.urgent);

        // The client may have sent this before it learned of the stream's end.
        let stream = self.streams.get_mut(&id);
        let Some(stream) = stream.filter(|stream| !matches!(stream.state, State::Abandoned)) else {
            return Ok(());
        };
        if stream.is_half_closed {
            self.reset(id, Reason::StreamClosed);
            return Ok(());
        }

        stream.received += len;
        refill(&mut stream.received, STREAM_WINDOW, id, &mut self.urgent);
        if let Err(status) = self.read_messages(id, data) {
            self.fail(id, &status);
        } else if frame.has(flag::END_STREAM) {
            self.half_close(id);
        }
        Ok(())
    }

    fn read_messages(&mut self, id: u32, mut data: &[u8]) -> Result<(), Status> {
        let stream = self.streams.get_mut(&id);
        let Some(stream) = stream.filter(|stream| matches!(stream.state, State::Open)) else {
            return Ok(());
        };

        if stream.is_http {
            let before = stream.inbox.memory();
            let len = stream.inbox.add_to_body(std::mem::take(&mut data));
            self.inbox_memory += stream.inbox.memory() - before;
            if Some(len) > self.limits.max_http_body {
                return Err(Status::new(Code::OutOfRange, "the body is too large"));
            }
        }

        while !data.is_empty() {
            let before = stream.inbox.memory();
            let message = stream.inbox.next(&mut data, stream.accepts_gzip, &self.limits)?;
            self.inbox_memory = self.inbox_memory - before + stream.inbox.memory();
            if let Some(message) = message {
                if let Message::Compressed(bytes) = &message {
                    // Decompression is slow, so the step ends after fewer bytes.
                    self.step_cost += bytes.len();
                }
                self.flood.note_progress();
                self.events.push(Event::Message(id, message));
            }
        }

        if self.inbox_memory > self.limits.max_partial {
            let why = "too many large messages are being received on this connection";
            return Err(Status::new(Code::ResourceExhausted, why));
        }
        Ok(())
    }

    fn half_close(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };
        stream.is_half_closed = true;
        match stream.state {
            State::Open if stream.is_http => {
                stream.deadline = None;
                self.inbox_memory -= stream.inbox.memory();
                self.flood.note_progress();
                let body = Message::Plain(stream.inbox.take_body());
                self.events.push(Event::Message(id, body));
            }
            State::Open if stream.inbox.is_within_message() => {
                self.fail(id, &Status::new(Code::Internal, "a message is incomplete"));
            }
            State::Open => self.events.push(Event::HalfClose(id)),
            State::Finishing(_) | State::Abandoned => {}
        }
    }
}

/// Refills a receive window of which half is used.
fn refill(received: &mut u32, window: u32, stream: u32, out: &mut Vec<u8>) {
    if *received >= window / 2 {
        frame::put_window_update(out, stream, std::mem::take(received));
    }
}
