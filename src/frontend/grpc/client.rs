//! A blocking gRPC client that makes one call at a time, each with one request message.

use std::collections::VecDeque;
use std::io::{self, ErrorKind, Read, Write};

use bytes::Bytes;
use percent_encoding::percent_decode;

use super::frame::{self, DEFAULT_WINDOW, Frame, HEADER, MAX_PAYLOAD, Reason, Violation};
use super::frame::{flag, kind, setting};
use super::hpack;
use super::limits::Limits;
use super::message::{Inbox, Message, Outbox};

/// How many bytes the server may send ahead of the reader.
const WINDOW: u32 = 4 << 20;
const MAX_HEADERS: usize = 64 << 10;

/// After an error, the connection cannot make another call.
#[derive(Debug)]
pub(crate) enum Error {
    Io(io::Error),
    /// The call has ended with this [code](super::Code).
    Status {
        code: u8,
        message: String,
    },
    TooLarge,
    /// The server has retired the connection before this call, which a new connection can repeat.
    Retired,
    /// The response is not HTTP/2, or has no gRPC status.
    NotGrpc,
}

impl From<io::Error> for Error {
    fn from(error: io::Error) -> Self {
        Self::Io(error)
    }
}

impl From<Violation> for Error {
    fn from(_: Violation) -> Self {
        Self::NotGrpc
    }
}

pub(crate) struct Connection<S> {
    socket: S,
    /// Frames that are sent before the next read.
    out: Vec<u8>,
    decoder: hpack::Decoder,
    /// The header block that is arriving.
    block: Vec<u8>,
    /// The server's window for a new stream.
    initial_window: i64,
    /// How many more bytes the server takes on this connection.
    window: i64,
    /// The bytes received since the last window update.
    received: u32,
    next_stream: u32,
    /// Whether the server has sent `GOAWAY` without an error.
    is_retired: bool,
    call: Call,
}

#[derive(Default)]
struct Call {
    stream: u32,
    request: Outbox,
    stays_open: bool,
    /// The stream's window updates, less the bytes that were sent.
    credit: i64,
    /// The bytes received since the stream's last window update.
    received: u32,
    limits: Limits,
    inbox: Inbox,
    responses: VecDeque<Bytes>,
    is_grpc: bool,
    code: Option<u8>,
    message: String,
    has_ended: bool,
}

impl<S: Read + Write> Connection<S> {
    pub fn new(socket: S) -> Self {
        let mut out = frame::PREFACE.to_vec();
        let settings = [(setting::ENABLE_PUSH, 0), (setting::INITIAL_WINDOW_SIZE, WINDOW)];
        frame::put_settings(&mut out, &settings);
        frame::put_window_update(&mut out, 0, WINDOW - DEFAULT_WINDOW);

        Self {
            socket,
            out,
            decoder: hpack::Decoder::new(),
            block: Vec::new(),
            initial_window: DEFAULT_WINDOW.into(),
            window: DEFAULT_WINDOW.into(),
            received: 0,
            next_stream: 1,
            is_retired: false,
            call: Call::default(),
        }
    }

    /// Begins a call, once the previous one has ended. `headers` start with `:scheme`, `:authority`
    /// and `:path`. A response may have `max_bytes`.
    pub fn start(&mut self, headers: &[(&str, &str)], request: Bytes, max_bytes: usize) {
        let stream = self.next_stream;
        self.next_stream += 2;
        self.call = Call { stream, ..Call::default() };
        self.call.limits.max_message = max_bytes;
        self.call.request.push([request, Bytes::new()]);

        let mut block = Vec::new();
        hpack::put_field(&mut block, ":method", b"POST");
        for (name, value) in headers {
            hpack::put_field(&mut block, name, value.as_bytes());
        }
        hpack::put_field(&mut block, "content-type", b"application/grpc");
        hpack::put_field(&mut block, "te", b"trailers");

        let mut pieces = block.chunks(MAX_PAYLOAD).peekable();
        let mut frame_kind = kind::HEADERS;
        while let Some(piece) = pieces.next() {
            let flags = pieces.peek().map_or(flag::END_HEADERS, |_| 0);
            frame::put(&mut self.out, frame_kind, flags, stream, |out| out.extend(piece));
            frame_kind = kind::CONTINUATION;
        }
    }

    /// Does not tell the server that the call's request is its last.
    pub fn keep_open(&mut self) {
        self.call.stays_open = true;
    }

    /// Whether the server takes no more calls on this connection.
    pub fn is_retired(&self) -> bool {
        self.is_retired
    }

    /// The call's next response; `None` once the call has succeeded.
    pub fn response(&mut self) -> Result<Option<Bytes>, Error> {
        loop {
            if let Some(response) = self.call.responses.pop_front() {
                return Ok(Some(response));
            }
            if self.call.has_ended && self.block.is_empty() {
                let message = std::mem::take(&mut self.call.message);
                return match self.call.code {
                    Some(0) if !self.call.inbox.is_within_message() => Ok(None),
                    Some(code @ 1..) => Err(Error::Status { code, message }),
                    _ => Err(Error::NotGrpc),
                };
            }

            self.send()?;
            let mut bytes = vec![0; HEADER];
            self.socket.read_exact(&mut bytes)?;
            // Checks the length before it is allocated.
            Frame::parse(&bytes)?;
            let len = u32::from_be_bytes([0, bytes[0], bytes[1], bytes[2]]);
            bytes.resize(HEADER + len as usize, 0);
            self.socket.read_exact(&mut bytes[HEADER..])?;
            self.receive(Frame::parse(&bytes)?.ok_or(Error::NotGrpc)?)?;
        }
    }

    /// Sends the waiting frames, and as much of the request as the server's windows allow.
    fn send(&mut self) -> io::Result<()> {
        let Call { stream, request, stays_open, credit, .. } = &mut self.call;
        loop {
            let room = self.window.min(self.initial_window + *credit);
            let len = request.unsent().min(room.clamp(0, MAX_PAYLOAD as i64) as usize);
            if len == 0 {
                return self.socket.write_all(&std::mem::take(&mut self.out));
            }

            let is_last = len == request.unsent() && !*stays_open;
            let flags = if is_last { flag::END_STREAM } else { 0 };
            frame::put(&mut self.out, kind::DATA, flags, *stream, |out| request.write(len, out));
            self.window -= len as i64;
            *credit -= len as i64;
        }
    }

    fn receive(&mut self, frame: Frame) -> Result<(), Error> {
        let is_current = frame.stream == self.call.stream;
        match frame.kind {
            kind::DATA if is_current && self.call.is_grpc => self.receive_data(frame)?,
            kind::HEADERS | kind::CONTINUATION if is_current => self.receive_headers(frame)?,
            kind::DATA | kind::HEADERS | kind::CONTINUATION => return Err(Error::NotGrpc),
            kind::SETTINGS if !frame.has(flag::ACK) => {
                for (id, value) in frame.settings()? {
                    if id == setting::INITIAL_WINDOW_SIZE {
                        self.initial_window = value.into();
                    }
                }
                frame::put(&mut self.out, kind::SETTINGS, flag::ACK, 0, |_| {});
            }
            kind::PING if !frame.has(flag::ACK) => {
                frame::put(&mut self.out, kind::PING, flag::ACK, 0, |out| {
                    out.extend(frame.payload)
                });
            }
            kind::WINDOW_UPDATE => {
                let increment = i64::from(frame::u31(frame.fixed()?));
                if frame.stream == 0 {
                    self.window += increment;
                } else if is_current {
                    self.call.credit += increment;
                }
            }
            // A server may reset the previous stream after its status.
            kind::RST_STREAM if !is_current => {}
            kind::RST_STREAM => return Err(Error::Io(ErrorKind::ConnectionReset.into())),
            kind::GOAWAY => self.receive_goaway(frame)?,
            _ => {}
        }
        Ok(())
    }

    /// A proxy retires a connection after a number of calls, and still answers those that it has
    /// accepted (RFC 9113, 6.8).
    fn receive_goaway(&mut self, frame: Frame) -> Result<(), Error> {
        let [last_stream, reason, ..] = *frame.payload.as_chunks::<4>().0 else {
            return Err(Error::NotGrpc);
        };

        // A server that shuts down waits for its streams, so one that stays open ends at once.
        if u32::from_be_bytes(reason) != Reason::NoError as u32 || self.call.stays_open {
            return Err(Error::Io(ErrorKind::ConnectionReset.into()));
        }
        self.is_retired = true;
        if frame::u31(last_stream) < self.call.stream { Err(Error::Retired) } else { Ok(()) }
    }

    fn receive_headers(&mut self, frame: Frame) -> Result<(), Error> {
        let call = &mut self.call;
        call.has_ended |= frame.has(flag::END_STREAM);
        self.block.extend_from_slice(frame.content()?);
        if self.block.len() > MAX_HEADERS {
            return Err(Error::NotGrpc);
        }

        if frame.has(flag::END_HEADERS) {
            let block = std::mem::take(&mut self.block);
            self.decoder.decode(&block, MAX_HEADERS, |name, value| {
                let text = percent_decode(value).decode_utf8_lossy();
                match name {
                    b"content-type" => call.is_grpc = text.starts_with("application/grpc"),
                    b"grpc-status" => call.code = text.parse().ok(),
                    b"grpc-message" => call.message = text.into_owned(),
                    _ => {}
                }
            })?;
        }
        Ok(())
    }

    fn receive_data(&mut self, frame: Frame) -> Result<(), Error> {
        let call = &mut self.call;
        call.has_ended |= frame.has(flag::END_STREAM);
        for (stream, received) in [(0, &mut self.received), (call.stream, &mut call.received)] {
            *received += frame.payload.len() as u32;
            if *received >= WINDOW / 4 {
                frame::put_window_update(&mut self.out, stream, std::mem::take(received));
            }
        }

        let mut data = frame.content()?;
        while !data.is_empty() {
            match call.inbox.next(&mut data, false, &call.limits) {
                Ok(None) => {}
                Ok(Some(Message::Plain(response))) => call.responses.push_back(response),
                Err(status) if status == call.limits.too_large => return Err(Error::TooLarge),
                _ => return Err(Error::NotGrpc),
            }
        }
        Ok(())
    }
}
