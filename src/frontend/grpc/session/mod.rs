//! One HTTP/2 connection without I/O: bytes and times go in, events and bytes come out.
//!
//! [`receive`] handles the connection's frames, [`requests`] those that carry calls, and [`send`]
//! schedules the output. [`concurrency`] decides how many streams a client may open. This file has
//! the state, and the ways in which a stream ends.

mod concurrency;
mod receive;
mod requests;
mod send;

use std::collections::{HashMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use super::flood::FloodGuard;
use super::frame::{self, DEFAULT_WINDOW, Reason, setting};
use super::head::Head;
use super::hpack::Decoder;
use super::limits::Limits;
use super::message::{GZIP, Inbox, Message, Outbox};
use super::response::Encoder;
use super::status::{Code, Status};

/// The receive windows. They are refilled at half, so a client can never exceed them: memory is
/// bounded by [`Limits`] instead.
const STREAM_WINDOW: u32 = 4 << 20;
const CONNECTION_WINDOW: u32 = 16 << 20;

/// The capacities that a quiet connection keeps.
pub const KEPT_EVENTS: usize = 64;
const KEPT_STREAMS: usize = 28;

/// The least time between two searches for expired calls, each of which visits all streams.
const EXPIRY_INTERVAL: Duration = Duration::from_millis(5);

/// What the service has to be told.
pub enum Event {
    Open(u32, Head),
    Message(u32, Message),
    HalfClose(u32),
    Close(u32),
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Preface,
    FirstSettings,
    Open,
    Closed,
}

enum State {
    Open,
    /// The service has finished. The status follows the queued messages.
    Finishing(Status),
    /// The stream has ended, but counts against the limit while the service works on it.
    Abandoned,
}

struct Stream {
    state: State,
    deadline: Option<Instant>,
    /// When the headers are sent without a message.
    headers_due: Option<Instant>,
    /// Whether it carries a plain HTTP request, and no gRPC call.
    is_http: bool,
    accepts_gzip: bool,
    inbox: Inbox,
    /// Received bytes for which the window was not refilled yet.
    received: u32,
    is_half_closed: bool,
    outbox: Outbox,
    /// The send window, which a change of settings can make negative.
    window: i64,
    has_sent_headers: bool,
    /// Whether it is open, and has queued a message.
    is_streaming: bool,
    /// Whether it is in [`Session::ready`].
    is_ready: bool,
}

/// A header block that awaits `CONTINUATION` frames.
struct PartialBlock {
    stream: u32,
    ends_stream: bool,
    bytes: Vec<u8>,
    frames: usize,
}

pub struct Session {
    limits: Arc<Limits>,
    phase: Phase,
    streams: HashMap<u32, Stream>,
    /// The highest stream that the client has opened.
    last_stream: u32,
    /// In a planned stop, the highest stream that is still served.
    last_served: Option<u32>,
    events: Vec<Event>,
    /// About the earliest deadline, possibly of a stream that has ended since.
    next_deadline: Option<Instant>,
    flood: FloodGuard,
    concurrency: concurrency::Concurrency,
    /// The work of the current [`receive`](Self::receive), in frames.
    step_cost: usize,
    decoder: Decoder,
    block: Option<PartialBlock>,
    /// Received bytes for which the connection's window was not refilled yet.
    received: u32,
    encoder: Encoder,
    /// Frames without flow control, which overtake queued messages.
    urgent: Vec<u8>,
    /// The streams that have data to send, in the order of their turns.
    ready: VecDeque<u32>,
    /// The connection's send window, and that of a new stream.
    window: i64,
    initial_window: i64,
    /// The sums over all streams.
    inbox_memory: usize,
    outbox_memory: usize,
    unsent: usize,
}

impl Session {
    pub fn new(limits: Arc<Limits>, now: Instant) -> Self {
        let mut urgent = Vec::new();
        let settings = [
            (setting::MAX_CONCURRENT_STREAMS, limits.max_streams),
            (setting::INITIAL_WINDOW_SIZE, STREAM_WINDOW),
            (setting::MAX_HEADER_LIST_SIZE, limits.max_header_list as u32),
        ];
        frame::put_settings(&mut urgent, &settings);
        frame::put_window_update(&mut urgent, 0, CONNECTION_WINDOW - DEFAULT_WINDOW);

        Self {
            flood: FloodGuard::new(now),
            concurrency: concurrency::Concurrency::new(limits.max_streams),
            limits,
            phase: Phase::Preface,
            streams: HashMap::new(),
            last_stream: 0,
            last_served: None,
            events: Vec::new(),
            next_deadline: None,
            step_cost: 0,
            decoder: Decoder::new(),
            block: None,
            received: 0,
            encoder: Encoder::default(),
            urgent,
            ready: VecDeque::new(),
            window: DEFAULT_WINDOW.into(),
            initial_window: DEFAULT_WINDOW.into(),
            inbox_memory: 0,
            outbox_memory: 0,
            unsent: 0,
        }
    }

    /// Whether the client's preface and settings have arrived.
    pub fn is_established(&self) -> bool {
        self.phase == Phase::Open
    }

    /// Whether the session is established, and no call is open or being opened.
    pub fn is_idle(&self) -> bool {
        self.is_established() && self.streams.is_empty() && self.block.is_none()
    }

    pub fn has_events(&self) -> bool {
        !self.events.is_empty()
    }

    /// Appends the pending events to `events`.
    pub fn take_events(&mut self, events: &mut Vec<Event>) {
        events.append(&mut self.events);
    }

    pub fn limits(&self) -> Arc<Limits> {
        self.limits.clone()
    }

    /// Whether the service may still send on this stream.
    pub fn is_open(&self, id: u32) -> bool {
        self.streams.get(&id).is_some_and(|stream| matches!(stream.state, State::Open))
    }

    /// The bytes that the client's requests and unread responses occupy.
    pub fn memory(&self) -> usize {
        let block = self.block.as_ref().map_or(0, |block| block.bytes.capacity());
        let streams = self.streams.capacity() * size_of::<Stream>();
        self.inbox_memory + self.outbox_memory + self.urgent.len() + block + streams
    }

    /// Frees the memory that a burst of calls has left behind.
    pub fn trim(&mut self) {
        self.events.shrink_to(KEPT_EVENTS);
        if self.streams.is_empty() {
            self.streams.shrink_to(KEPT_STREAMS);
            self.ready.shrink_to(KEPT_STREAMS);
        }
    }

    /// When to call [`expire`](Self::expire).
    pub fn next_deadline(&self) -> Option<Instant> {
        self.next_deadline
    }

    /// Ends the calls whose time is up, and sends the headers that are due.
    pub fn expire(&mut self, now: Instant) {
        if self.next_deadline.is_none_or(|next| next > now) {
            return;
        }

        let next_headers = self.send_due_headers(now);
        let deadlines =
            self.streams.iter().filter_map(|(id, stream)| Some((stream.deadline?, *id)));
        let (due, later): (Vec<_>, Vec<_>) = deadlines.partition(|(deadline, _)| *deadline <= now);
        let next = later.into_iter().map(|(deadline, _)| deadline).chain(next_headers).min();
        self.next_deadline = next.map(|next| next.max(now + EXPIRY_INTERVAL));

        // Go's text, so that a client reports the same error whichever side notices first.
        let status = Status::new(Code::DeadlineExceeded, "context deadline exceeded");
        due.into_iter().for_each(|(_, id)| self.fail(id, &status));
    }

    /// Queues `GOAWAY`, and [closes](Self::close).
    pub fn go_away(&mut self, reason: Reason, why: &str) {
        if self.phase != Phase::Closed {
            let last = self.last_served.unwrap_or(self.last_stream);
            frame::put_goaway(&mut self.urgent, last, reason, why);
            self.close();
        }
    }

    /// Queues `GOAWAY` once, and serves only the streams that are open. Clients repeat later ones
    /// elsewhere. Returns whether all have ended.
    pub fn drain(&mut self) -> bool {
        if self.last_served.is_none() && self.phase != Phase::Closed {
            self.last_served = Some(self.last_stream);
            let why = "the node is stopping";
            frame::put_goaway(&mut self.urgent, self.last_stream, Reason::NoError, why);
        }
        self.streams.is_empty()
    }

    /// Ends all streams without events, and ignores further input.
    pub fn close(&mut self) {
        self.phase = Phase::Closed;
        self.streams = HashMap::new();
        self.ready = VecDeque::new();
        self.events = Vec::new();
        self.inbox_memory = 0;
        self.outbox_memory = 0;
        self.unsent = 0;
        self.block = None;
        self.next_deadline = None;
    }

    /// Ends a call with an error at once, dropping its queued messages.
    pub fn fail(&mut self, id: u32, status: &Status) {
        let Some(stream) = self.streams.get(&id) else {
            return;
        };
        if stream.outbox.is_within_message() {
            return self.reset(id, Reason::Cancel);
        }
        if !matches!(stream.state, State::Abandoned) {
            stream.put_end(id, status, &mut self.encoder, &mut self.urgent);
            self.abandon(id);
        }
    }

    fn reset(&mut self, id: u32, reason: Reason) {
        frame::put_reset(&mut self.urgent, id, reason);
        self.abandon(id);
    }

    /// Frees the buffers of a stream on which nothing more may be sent.
    fn abandon(&mut self, id: u32) {
        let Some(stream) = self.streams.get_mut(&id) else {
            return;
        };

        self.inbox_memory -= std::mem::take(&mut stream.inbox).memory();
        let outbox = std::mem::take(&mut stream.outbox);
        self.outbox_memory -= outbox.memory();
        self.unsent -= outbox.unsent();

        if std::mem::take(&mut stream.is_ready) {
            self.ready.retain(|ready| *ready != id);
        }
        if std::mem::take(&mut stream.is_streaming) {
            self.concurrency.end_streaming(&mut self.urgent);
        }

        stream.deadline = None;
        match std::mem::replace(&mut stream.state, State::Abandoned) {
            State::Open => self.events.push(Event::Close(id)),
            State::Finishing(_) => drop(self.streams.remove(&id)),
            State::Abandoned => {}
        }
    }
}

impl Stream {
    fn new(head: &Head, window: i64, deadline: Option<Instant>) -> Self {
        let is_http = head.http_method.is_some();
        Self {
            state: State::Open,
            deadline,
            headers_due: None,
            is_http,
            accepts_gzip: head.metadata("grpc-encoding") == Some(GZIP.as_bytes()),
            inbox: Inbox::default(),
            received: 0,
            is_half_closed: false,
            outbox: if is_http { Outbox::plain() } else { Outbox::default() },
            window,
            has_sent_headers: false,
            is_streaming: false,
            is_ready: false,
        }
    }

    /// Joins the queue for turns, if it can send.
    fn schedule(&mut self, id: u32, ready: &mut VecDeque<u32>) {
        if !self.is_ready && self.window > 0 && self.outbox.unsent() > 0 {
            self.is_ready = true;
            ready.push_back(id);
        }
    }

    /// Writes the trailers, and tells a client that is still sending to stop.
    fn put_end(&self, id: u32, status: &Status, encoder: &mut Encoder, out: &mut Vec<u8>) {
        match (self.is_http, self.has_sent_headers) {
            (false, has_sent) => encoder.put_trailers(out, id, status, !has_sent),
            // No reset follows, because curl would discard a response to an unfinished request.
            (true, true) if *status == Status::OK => {
                return frame::put(out, frame::kind::DATA, frame::flag::END_STREAM, id, |_| {});
            }
            (true, true) => return frame::put_reset(out, id, Reason::Cancel),
            (true, false) if status.code == Code::OutOfRange => {
                encoder.put_http_error(out, id, "413", &status.message);
            }
            (true, false) if status.code == Code::DeadlineExceeded => {
                encoder.put_http_error(out, id, "408", "the body has taken too long");
            }
            (true, false) => encoder.put_http_error(out, id, "503", &status.message),
        }

        if !self.is_half_closed {
            frame::put_reset(out, id, Reason::NoError);
        }
    }
}
