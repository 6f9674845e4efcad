//! Tests of the session without I/O, and of the plug-in on a real event loop.

mod bounds;
mod calls;
mod compression;
mod flow;
mod mutation;
mod sockets;

use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;

use super::frame::flag::{ACK, END_HEADERS, END_STREAM, PADDED};
use super::frame::kind::*;
use super::frame::{self, Frame, PREFACE, Reason, Violation, flag, setting};
use super::hpack::{self, Decoder};
use super::message::Message;
use super::session::{Event, Session};
use super::{Code, Limits, Status};

fn raw(kind: u8, flags: u8, stream: u32, payload: &[u8]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put(&mut out, kind, flags, stream, |out| out.extend(payload));
    out
}

fn settings(values: &[(u16, u32)]) -> Vec<u8> {
    let mut out = Vec::new();
    frame::put_settings(&mut out, values);
    out
}

fn window(stream: u32, increment: u32) -> Vec<u8> {
    raw(WINDOW_UPDATE, 0, stream, &increment.to_be_bytes())
}

fn cancel(stream: u32) -> Vec<u8> {
    raw(RST_STREAM, 0, stream, &8_u32.to_be_bytes())
}

fn ping() -> Vec<u8> {
    raw(PING, 0, 0, b"12345678")
}

fn fields(fields: &[(&str, &str)]) -> Vec<u8> {
    let mut out = Vec::new();
    for (name, value) in fields {
        hpack::put_field(&mut out, name, value.as_bytes());
    }
    out
}

/// The header block of a call.
fn block(path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    let start = [(":method", "POST"), (":scheme", "http"), (":path", path)];
    fields(&[&start, &[("content-type", "application/grpc")][..], more].concat())
}

fn open_with(stream: u32, path: &str, more: &[(&str, &str)]) -> Vec<u8> {
    raw(HEADERS, END_HEADERS, stream, &block(path, more))
}

fn open(stream: u32) -> Vec<u8> {
    open_with(stream, "/a", &[])
}

fn prefixed(message: &[u8]) -> Vec<u8> {
    [&[0], &(message.len() as u32).to_be_bytes()[..], message].concat()
}

fn unary(stream: u32, path: &str, message: &[u8]) -> Vec<u8> {
    let data = raw(DATA, END_STREAM, stream, &prefixed(message));
    [open_with(stream, path, &[]), data].concat()
}

/// One line for a frame from the server.
fn describe(frame: &Frame<'_>) -> String {
    let number = |at: usize| u32::from_be_bytes(frame.payload[at..at + 4].try_into().unwrap());
    let id = frame.stream;
    match frame.kind {
        DATA => format!("{id} data {}", frame.payload.len()),
        HEADERS => {
            let mut line = format!("{id} {}", ["headers", "end"][usize::from(frame.flags & 1)]);
            let add = |name: &[u8], value: &[u8]| {
                if name != b"content-type" {
                    line += &format!(" {}", value.escape_ascii());
                }
            };
            Decoder::new().decode(frame.payload, 8192, add).unwrap();
            line
        }
        RST_STREAM => format!("{id} reset {}", number(0)),
        WINDOW_UPDATE => format!("{id} window {}", number(0)),
        GOAWAY => format!("goaway {} after {}", number(4), number(0)),
        SETTINGS if frame.has(ACK) => "ack".into(),
        SETTINGS => "settings".into(),
        PING => "pong".into(),
        other => panic!("the server sent a frame of kind {other}"),
    }
}

fn frames(mut bytes: &[u8]) -> Vec<Frame<'_>> {
    let mut frames = Vec::new();
    while !bytes.is_empty() {
        let frame = Frame::parse(bytes).unwrap().expect("a whole frame");
        bytes = &bytes[frame::HEADER + frame.payload.len()..];
        frames.push(frame);
    }
    frames
}

/// A session, its clock, and the input that it has not consumed.
struct Peer {
    session: Session,
    now: Instant,
    input: Vec<u8>,
}

impl Peer {
    fn unopened(limits: Limits) -> Self {
        let now = Instant::now();
        Self { session: Session::new(Arc::new(limits), now), now, input: Vec::new() }
    }

    fn with(limits: Limits) -> Self {
        let mut peer = Self::unopened(limits);
        peer.feed(&[PREFACE, &settings(&[])].concat());
        assert_eq!(peer.output(), ["settings", "0 window 16711681", "ack"]);
        peer
    }

    fn new() -> Self {
        Self::with(Limits::default())
    }

    fn try_feed(&mut self, bytes: &[u8]) -> Result<(), Violation> {
        self.input.extend(bytes);
        while let used @ 1.. = self.session.receive(&self.input, self.now)? {
            self.input.drain(..used);
        }
        Ok(())
    }

    #[track_caller]
    fn feed(&mut self, bytes: &[u8]) {
        self.try_feed(bytes).unwrap();
    }

    #[track_caller]
    fn violation(&mut self, bytes: &[u8]) -> Reason {
        let Violation(reason, _) = self.try_feed(bytes).unwrap_err();
        let last = self.output().pop().unwrap();
        assert!(last.starts_with(&format!("goaway {} ", reason as u32)));
        reason
    }

    fn take_events(&mut self) -> Vec<Event> {
        let mut events = Vec::new();
        self.session.take_events(&mut events);
        events
    }

    fn events(&mut self) -> Vec<String> {
        let describe = |event| match event {
            Event::Open(id, head) => format!("{id} open {}", head.path),
            Event::Message(id, Message::Plain(message) | Message::Compressed(message)) => {
                format!("{id} message {}", message.escape_ascii())
            }
            Event::HalfClose(id) => format!("{id} half"),
            Event::Close(id) => format!("{id} close"),
        };
        self.take_events().into_iter().map(describe).collect()
    }

    fn written(&mut self, room: usize) -> Vec<u8> {
        let mut out = Vec::new();
        self.session.write(&mut out, room);
        out
    }

    fn output_within(&mut self, room: usize) -> Vec<String> {
        frames(&self.written(room)).iter().map(describe).collect()
    }

    fn output(&mut self) -> Vec<String> {
        self.output_within(usize::MAX)
    }

    fn send(&mut self, stream: u32, len: usize) {
        self.session.send(stream, Bytes::from(vec![7; len]));
    }
}

const NOTHING: [&str; 0] = [];
