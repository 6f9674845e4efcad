//! A minimal gRPC client for unary calls. Tonic needs more CPU for a call than a fast server does,
//! so on a machine that both share it would set the result.
//!
//! Like grpc-go, it sends the request headers as indexes after the first call. It does not decode
//! response headers: a call has succeeded if its response has a message.

use std::collections::{HashMap, VecDeque};
use std::io::{ErrorKind, Read, Write};
use std::rc::Rc;
use std::time::Instant;

use mio::net::TcpStream;
use mio::{Events, Interest, Poll, Token};

use crate::Failure;
use crate::etcd::Request;
use crate::plan::Plan;
use crate::tally::Tally;

const PREFACE: &[u8] = b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n";
const DATA: u8 = 0;
const HEADERS: u8 = 1;
const RST_STREAM: u8 = 3;
const SETTINGS: u8 = 4;
const PING: u8 = 6;
const GOAWAY: u8 = 7;
const WINDOW_UPDATE: u8 = 8;
const END_STREAM: u8 = 1;
const ACK: u8 = 1;
const END_HEADERS: u8 = 4;
/// The frame size that every server accepts. A request is one frame.
const MAX_FRAME: usize = 16 << 10;
const WINDOW: u32 = 1 << 30;

struct Call {
    client: usize,
    begun: Instant,
    has_message: bool,
}

struct Connection {
    socket: TcpStream,
    input: Vec<u8>,
    output: Vec<u8>,
    calls: HashMap<u32, Call>,
    /// The clients that have no call in flight.
    idle: VecDeque<usize>,
    next_stream: u32,
    send_window: usize,
    /// The bytes received since the last window update.
    received: u32,
}

impl Connection {
    fn open(plan: &Plan, number: usize) -> Result<Self, Failure> {
        let socket = std::net::TcpStream::connect(plan.addresses[plan.first_address(number)])?;
        socket.set_nodelay(true)?;
        socket.set_nonblocking(true)?;
        let mut connection = Self {
            socket: TcpStream::from_std(socket),
            input: Vec::new(),
            output: PREFACE.to_vec(),
            calls: HashMap::new(),
            idle: (number..plan.clients).step_by(plan.connections).collect(),
            next_stream: 1,
            send_window: 65_535,
            received: 0,
        };
        let initial_window = [&[0, 4][..], &WINDOW.to_be_bytes()].concat();
        connection.frame(SETTINGS, 0, 0, &initial_window);
        connection.frame(WINDOW_UPDATE, 0, 0, &WINDOW.to_be_bytes());
        Ok(connection)
    }

    fn frame(&mut self, kind: u8, flags: u8, stream: u32, payload: &[u8]) {
        self.output.extend(&(payload.len() as u32).to_be_bytes()[1..]);
        self.output.extend([kind, flags]);
        self.output.extend(stream.to_be_bytes());
        self.output.extend(payload);
    }

    /// Sends the next request of each idle client. A client stays idle while the server's HTTP/2
    /// flow-control window is too small, because the server would close the connection.
    fn send(&mut self, plan: &Plan, tally: &mut Tally) -> Result<(), Failure> {
        while self.send_window >= MAX_FRAME
            && let Some(client) = self.idle.pop_front()
        {
            let Some((key, begun)) = tally.next(Instant::now()) else {
                self.idle.clear();
                break;
            };
            let request = Request::new(plan, key);
            let (stream, message) = (self.next_stream, request.framed());
            if message.len() > MAX_FRAME {
                return Err("client=minimal sends requests of up to 16 KiB".into());
            }
            let headers = header_block(request.path, stream == 1);
            self.frame(HEADERS, END_HEADERS, stream, &headers);
            self.frame(DATA, END_STREAM, stream, &message);
            self.send_window -= message.len();
            self.next_stream += 2;
            let call = Call { client, begun, has_message: false };
            self.calls.insert(stream, call);
        }
        while !self.output.is_empty() {
            match self.socket.write(&self.output) {
                Ok(count) => drop(self.output.drain(..count)),
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            }
        }
        Ok(())
    }

    fn receive(&mut self, scratch: &mut [u8], tally: &mut Tally) -> Result<(), Failure> {
        let mut input = std::mem::take(&mut self.input);
        loop {
            let count = match self.socket.read(scratch) {
                Ok(0) => return Err("the server has closed a connection".into()),
                Ok(count) => count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => break,
                Err(error) => return Err(error.into()),
            };
            input.extend(&scratch[..count]);
            if count < scratch.len() {
                break;
            }
        }
        let mut rest = &input[..];
        while let [a, b, c, kind, flags, s0, s1, s2, s3, ref after @ ..] = *rest
            && let Some((payload, next)) =
                after.split_at_checked(u32::from_be_bytes([0, a, b, c]) as usize)
        {
            let stream = u32::from_be_bytes([s0, s1, s2, s3]);
            self.handle(kind, flags, stream, payload, tally)?;
            rest = next;
        }
        input.drain(..input.len() - rest.len());
        self.input = input;
        Ok(())
    }

    fn handle(
        &mut self,
        kind: u8,
        flags: u8,
        stream: u32,
        payload: &[u8],
        tally: &mut Tally,
    ) -> Result<(), Failure> {
        match kind {
            DATA => {
                if let Some(call) = self.calls.get_mut(&stream) {
                    call.has_message = true;
                }
                self.received += payload.len() as u32;
                if self.received > WINDOW / 2 {
                    let increment = std::mem::take(&mut self.received);
                    self.frame(WINDOW_UPDATE, 0, 0, &increment.to_be_bytes());
                }
            }
            HEADERS | RST_STREAM if kind == RST_STREAM || flags & END_STREAM != 0 => {
                if let Some(call) = self.calls.remove(&stream) {
                    let success = call.has_message && kind == HEADERS;
                    tally.ended(call.client, call.begun, Instant::now(), success);
                    self.idle.push_back(call.client);
                }
            }
            SETTINGS if flags & ACK == 0 => self.frame(SETTINGS, ACK, 0, &[]),
            PING if flags & ACK == 0 => self.frame(PING, ACK, 0, payload),
            WINDOW_UPDATE if stream == 0 => {
                self.send_window += u32::from_be_bytes(payload.try_into()?) as usize;
            }
            GOAWAY => return Err("the server has sent GOAWAY".into()),
            _ => {}
        }
        Ok(())
    }
}

/// The first block of a connection adds four fields to the dynamic table. Later ones name them.
fn header_block(path: &str, is_first: bool) -> Vec<u8> {
    let mut block = vec![0x83, 0x86]; // :method POST, :scheme http
    if !is_first {
        block.extend([0x80 | 65, 0x80 | 64, 0x80 | 63, 0x80 | 62]);
        return block;
    }
    let fields = [
        (":path", path),
        (":authority", "etcd"),
        ("content-type", "application/grpc"),
        ("te", "trailers"),
    ];
    for (name, value) in fields {
        block.push(0x40);
        for text in [name, value] {
            block.push(text.len() as u8);
            block.extend(text.as_bytes());
        }
    }
    block
}

/// Runs the load against the first address. A broken connection ends it with an error.
pub fn load(plan: &Rc<Plan>) -> Result<String, Failure> {
    let mut poll = Poll::new()?;
    let mut connections = Vec::new();
    for number in 0..plan.connections {
        let mut connection = Connection::open(plan, number)?;
        let interest = Interest::READABLE | Interest::WRITABLE;
        poll.registry().register(&mut connection.socket, Token(number), interest)?;
        connections.push(connection);
    }
    let mut tally = Tally::new(Rc::clone(plan), Instant::now())?;
    for connection in &mut connections {
        connection.send(plan, &mut tally)?;
    }
    let (mut events, mut scratch) = (Events::with_capacity(1024), vec![0; 256 << 10]);
    let is_busy = |it: &Connection| !it.calls.is_empty() || !it.idle.is_empty();
    while connections.iter().any(is_busy) {
        poll.poll(&mut events, Some(plan.timeout))?;
        if events.is_empty() {
            return Err("the server does not answer".into());
        }
        for event in &events {
            let connection = &mut connections[event.token().0];
            connection.receive(&mut scratch, &mut tally)?;
            connection.send(plan, &mut tally)?;
        }
    }
    Ok(tally.report(Instant::now()))
}
