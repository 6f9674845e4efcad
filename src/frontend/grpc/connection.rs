//! One connection on the event loop: feeds its session, and passes the events to its service.

use std::sync::Arc;
use std::time::{Duration, Instant};

use super::Service;
use super::call::Call;
use super::frame::{Reason, Violation};
use super::gzip::Decompression;
use super::link::{Link, Notice};
use super::message::Message;
use super::session::{Event, KEPT_EVENTS};
use crate::net::{self, ConnectionHandler, Draining, ReadBuffer, ReadOutcome};

/// The memory of a connection whose client has yet to authenticate.
const MAX_UNAUTHENTICATED_BYTES: usize = 256 << 10;
/// After this time, the event loop may serve other connections before the rest of the input.
const MAX_DELIVERY: Duration = Duration::from_millis(2);

pub struct Connection {
    link: Arc<Link>,
    service: Box<dyn Service>,
    /// Between turns, only those that wait for `compressed`.
    events: Vec<Event>,
    /// A call's message that is not decompressed yet. No further input is decoded meanwhile.
    compressed: Option<(u32, Box<Decompression>)>,
    has_started_batch: bool,
    /// Copies of the session's state, which only turns change. They save taking the lock.
    is_established: bool,
    next_deadline: Option<Instant>,
}

impl Connection {
    pub fn new(link: Link, service: Box<dyn Service>) -> Self {
        let link = Arc::new(link);
        // The link owns the handle, so a strong reference would form a cycle.
        let weak = Arc::downgrade(&link);
        link.conn.keep_while_idle(move || {
            weak.upgrade().is_some_and(|link| link.state.lock().session.is_idle())
        });

        Self {
            link,
            service,
            events: Vec::new(),
            compressed: None,
            has_started_batch: false,
            is_established: false,
            next_deadline: None,
        }
    }

    /// Decodes and delivers complete input, for about [`MAX_DELIVERY`] at most.
    fn deliver(&mut self, input: &mut ReadBuffer) -> Result<ReadOutcome, Violation> {
        let now = Instant::now();
        let mut has_delivered = false;

        loop {
            let mut state = self.link.state.lock();
            state.is_in_turn = true;
            state.session.expire(now);
            let used = match self.compressed {
                Some(_) => 0,
                None => state.session.receive(input.bytes(), now)?,
            };
            state.session.take_events(&mut self.events);
            drop(state);
            input.consume(used);

            if !self.events.is_empty() || self.compressed.is_some() {
                has_delivered = true;
                self.dispatch(now + MAX_DELIVERY);
                if self.compressed.is_some() {
                    return Ok(ReadOutcome::Message);
                }
            } else if used == 0 {
                self.has_started_batch = has_delivered;
                return Ok(ReadOutcome::Incomplete);
            }

            if used > 0 && !input.bytes().is_empty() && now.elapsed() >= MAX_DELIVERY {
                return Ok(ReadOutcome::Message);
            }
        }
    }

    /// Passes the events to the service, unless a message is still compressed at `until`.
    fn dispatch(&mut self, until: Instant) {
        let mut events = std::mem::take(&mut self.events);
        let mut rest = events.drain(..);
        while self.decompress(until)
            && let Some(event) = rest.next()
        {
            match event {
                Event::Open(id, head) => self.service.open(Call::new(self.link.clone(), id), head),
                Event::Message(id, Message::Plain(message)) => self.service.message(id, message),
                Event::Message(id, Message::Compressed(message)) => {
                    let limit = if self.service.must_hurry() {
                        MAX_UNAUTHENTICATED_BYTES
                    } else {
                        self.link.state.lock().session.limits().max_message
                    };
                    self.compressed = Some((id, Box::new(Decompression::new(message, limit))));
                }
                Event::HalfClose(id) => self.service.half_close(id),
                Event::Close(id) => self.service.close(id),
            }
        }

        let waiting = Vec::from_iter(rest);
        events.extend(waiting);
        self.events = events;
    }

    /// Decompresses the pending message and passes it to the service. Returns false if the message
    /// is incomplete at `until`: later events must then wait, or they would overtake the message.
    fn decompress(&mut self, until: Instant) -> bool {
        let Some((id, message)) = &mut self.compressed else {
            return true;
        };
        let limits = self.link.state.lock().session.limits();
        match message.advance(until, &limits) {
            None => return false,
            Some(Ok(message)) => self.service.message(*id, message),
            Some(Err(status)) => self.link.state.lock().session.fail(*id, &status),
        }
        self.compressed = None;
        true
    }

    /// Writes a bounded amount. The rest needs another turn, so that input is read in between.
    fn end_turn(&mut self) {
        self.events.shrink_to(KEPT_EVENTS);
        let link = &self.link;
        let is_hurried = self.service.must_hurry();
        let mut state = link.state.lock();
        link.fill_writer(&mut state.session);
        state.is_in_turn = false;
        state.wants_turn = false;
        state.is_hurried = is_hurried;
        state.session.trim();
        state.reported = state.session.memory();

        self.is_established = state.session.is_established();
        self.next_deadline = state.session.next_deadline();
        let has_output = state.session.has_output();
        let has_events = state.session.has_events();
        drop(state);

        link.conn.flush();
        if has_events || (has_output && link.has_room()) {
            link.conn.request_turn();
        }
        self.service.end_of_turn();
    }
}

impl ConnectionHandler for Connection {
    fn hear(&mut self, input: &mut ReadBuffer, _: &mut dyn net::Service) -> ReadOutcome {
        let delivered = self.deliver(input);
        self.end_turn();
        match delivered {
            Ok(_)
                if self.service.must_hurry()
                    && self.held_bytes()
                        > MAX_UNAUTHENTICATED_BYTES + self.service.unauthenticated_allowance() =>
            {
                ReadOutcome::Farewell(Some("HTTP/2: too much data before a login".into()))
            }
            Ok(outcome) => outcome,
            Err(Violation(_, why)) => ReadOutcome::Farewell(Some(format!("HTTP/2: {why}"))),
        }
    }

    fn has_started_batch(&self) -> bool {
        self.has_started_batch
    }

    fn is_behind(&self) -> bool {
        let state = self.link.state.lock();
        state.wants_turn
            || self.compressed.is_some()
            || state.session.has_events()
            || state.session.has_output()
            || self.next_deadline.is_some_and(|at| at <= Instant::now())
    }

    fn held_bytes(&self) -> usize {
        let waiting = self.events.iter().map(|event| match event {
            Event::Message(_, Message::Plain(bytes) | Message::Compressed(bytes)) => bytes.len(),
            _ => 0,
        });
        let compressed = self.compressed.as_ref().map_or(0, |(_, message)| message.memory());
        self.link.state.lock().session.memory() + compressed + waiting.sum::<usize>()
    }

    fn must_hurry(&self) -> bool {
        !self.is_established || self.service.must_hurry()
    }

    fn next_timer(&self) -> Option<Instant> {
        self.next_deadline
    }

    fn is_multiplexed(&self) -> bool {
        true
    }

    fn drain(&mut self) -> Option<Draining> {
        // `GOAWAY` comes first, or clients would open their watches here again.
        let mut has_ended = false;
        self.link.update(Notice::Promptly, None, |session| has_ended = session.drain());
        self.service.drain();
        Some(if has_ended { Draining::Idle } else { Draining::Busy })
    }

    fn announce_close(&mut self, why: &str) {
        let mut state = self.link.state.lock();
        self.link.fill_writer(&mut state.session);
        state.session.go_away(Reason::NoError, why);
        self.link.fill_writer(&mut state.session);
        drop(state);
        self.link.conn.flush();
    }
}

impl Drop for Connection {
    fn drop(&mut self) {
        self.link.state.lock().session.close();
    }
}
