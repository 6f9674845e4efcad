//! One connection of a [`Multiplexer`](super::Multiplexer) to one server.
//!
//! Requests are held back until the handshake completes. So one that fails before then was
//! certainly not executed.
//!
//! They are also held back while the socket is behind, because encoding a request copies it. With a
//! slow server, those copies and the copies of their retries would fill the memory.

use std::collections::{BTreeMap, HashMap};
use std::io::{ErrorKind, Read, Write};
use std::net::SocketAddr;
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use mio::{Interest, Registry, Token};

use crate::client::cause::{
    CLOSED, HANDSHAKE_TIMED_OUT, INCOMPATIBLE, SILENT, SUPERSEDED, TIMED_OUT,
};
use crate::client::transport::frames::decode_first;
use crate::client::transport::{
    Answered, CallError, Completion, MAX_WAITING, SILENCE, is_large, is_write,
};
use crate::raft::Index;
use crate::tls::{self, Session};
use crate::util::dial;
use crate::util::latency::{FIRST_BYTES, LOGIN_TIME, MAX_ROUND_TRIP, RoundTrip};
use crate::wire::client::{Answer, Ask, Request, Response};
use crate::wire::frame;
use crate::wire::handshake::{Caller, HandshakeError, MAX_HELLO, Welcome, client_hello};
use crate::wire::members::MemberList;

/// How many bytes the fields of a request other than its command or query take at most.
const OVERHEAD: usize = 64;

/// Once this many bytes are encoded, further requests wait until those are written.
const MAX_ENCODED: usize = 256 << 10;

pub(super) struct Link {
    server: usize,
    /// The member list of a dropped answer, for the next one. The server sends each list only once.
    unseen_members: Option<Box<MemberList>>,
    stream: TcpStream,
    /// When the link began to connect.
    opened: Duration,
    /// Its allowance is added to every deadline.
    round_trip: RoundTrip,
    /// The deadline of the handshake.
    handshake_deadline: Duration,
    /// Whether the handshake has succeeded.
    established: bool,
    /// The TLS session. It buffers requests until they are encrypted into `out`.
    session: Option<Session>,
    /// The requests that wait for the handshake or for the socket, by their ids.
    held: BTreeMap<u64, Request>,
    /// The bytes to write to the socket, of which the first `written` have been written.
    out: Vec<u8>,
    written: usize,
    /// The beginning of a frame whose end has not arrived yet.
    rest: Vec<u8>,
    /// The id of the last request; 0 if there was none. Ids count from 1.
    last_id: u64,
    /// The requests that have no answer yet, by their ids.
    waiting: HashMap<u64, Waiting>,
    /// The id of the last write that ended without an answer; 0 if there was none.
    last_lost_write: u64,
    /// The highest id that the server has answered. All earlier requests have arrived there.
    last_answered: u64,
    /// When bytes last arrived. Before any have arrived: when the link began to connect.
    heard: Duration,
}

struct Waiting {
    tag: usize,
    sent: Duration,
    until: Duration,
    is_large: bool,
    is_write: bool,
}

impl Waiting {
    fn end(&self, server: usize, at: Duration, result: Result<Answered, CallError>) -> Completion {
        Completion { tag: self.tag, server, at, result }
    }
}

impl Link {
    /// Starts to connect, and queues the hello.
    pub(super) fn open(
        server: usize,
        address: SocketAddr,
        session: Option<Session>,
        (cluster, caller): (&str, &Caller),
        registry: &Registry,
        token: Token,
        now: Duration,
    ) -> Result<Self, String> {
        let mut greeting = client_hello(cluster, caller);
        let connect = || {
            let mut stream = TcpStream::connect(address)?;
            stream.set_nodelay(true)?;
            dial::reset_on_close(&stream)?;
            let interest = Interest::READABLE | Interest::WRITABLE;
            registry.register(&mut stream, token, interest)?;
            Ok(stream)
        };

        let mut link = Link {
            server,
            unseen_members: None,
            stream: connect().map_err(|error: std::io::Error| error.kind().to_string())?,
            opened: now,
            round_trip: RoundTrip::default(),
            handshake_deadline: now
                + match caller {
                    Caller::User(_) => FIRST_BYTES + LOGIN_TIME,
                    _ => FIRST_BYTES,
                },
            established: false,
            session,
            held: BTreeMap::new(),
            out: Vec::new(),
            written: 0,
            rest: Vec::new(),
            last_id: 0,
            waiting: HashMap::new(),
            last_lost_write: 0,
            last_answered: 0,
            heard: now,
        };

        link.queue().append(&mut greeting);
        Ok(link)
    }

    /// Where requests are added.
    fn queue(&mut self) -> &mut Vec<u8> {
        match &mut self.session {
            Some(session) => session.plain(),
            None => &mut self.out,
        }
    }

    fn may_encode(&mut self) -> bool {
        self.established && self.queue().len() < MAX_ENCODED
    }

    /// Encodes and encrypts the next requests once the last ones are written. Returns whether there
    /// is something to write now.
    fn refill(&mut self) -> bool {
        self.out.clear();
        self.written = 0;

        while self.may_encode()
            && let Some((_, request)) = self.held.pop_first()
        {
            frame::put(&request, self.queue());
        }

        if let Some(session) = &mut self.session {
            session.seal(&mut self.out, false);
        }
        !self.out.is_empty()
    }

    /// Queues a request. Returns true if the buffer was empty, so that a flush must be scheduled.
    pub(super) fn ask(
        &mut self,
        tag: usize,
        ask: Ask,
        known: Index,
        now: Duration,
        timeout: Duration,
    ) -> Result<bool, String> {
        if self.waiting.len() >= MAX_WAITING {
            return Err(format!("{MAX_WAITING} requests wait for this server already"));
        }
        if let Ask::Submit(bytes) | Ask::Query(bytes) = &ask
            && bytes.len() > frame::MAX_PAYLOAD - OVERHEAD
        {
            return Err(format!("the request has {} bytes, more than can be sent", bytes.len()));
        }

        self.last_id += 1;
        let id = self.last_id;
        let is_large = is_large(&ask);
        let is_write = is_write(&ask);
        let request = Request::new(id, ask, known, timeout);

        let needs_flush = self.established && self.queue().is_empty();
        if self.held.is_empty() && self.may_encode() {
            frame::put(&request, self.queue());
        } else {
            self.held.insert(id, request);
        }

        let until = now + timeout;
        self.waiting.insert(id, Waiting { tag, sent: now, until, is_large, is_write });
        Ok(needs_flush)
    }

    /// Whether a request or the handshake is in flight.
    pub(super) fn is_busy(&self) -> bool {
        !self.established || !self.waiting.is_empty()
    }

    /// Whether the socket may still hold a write that was reported as lost.
    pub(super) fn has_lost_write(&self) -> bool {
        self.last_lost_write > self.last_answered
    }

    /// Writes until the socket would block. The next writable event resumes it.
    pub(super) fn flush(&mut self) -> Result<(), String> {
        while self.written < self.out.len() || self.refill() {
            match self.stream.write(&self.out[self.written..]) {
                Ok(0) => return Err("the connection takes no more bytes".into()),
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if is_not_yet(error.kind()) => return Ok(()),
                Err(error) => return Err(error.kind().to_string()),
            }
        }
        Ok(())
    }

    /// Reads all available bytes and completes the requests that they answer.
    ///
    /// With `is_ended` it must read up to the EOF, which the kernel reports only once. Otherwise
    /// all requests on this link would wait for their timeouts.
    pub(super) fn read(
        &mut self,
        is_ended: bool,
        scratch: &mut [u8],
        clock: Instant,
        cluster: &mut String,
        completions: &mut Vec<Completion>,
    ) -> Result<(), String> {
        loop {
            match self.stream.read(scratch) {
                Ok(0) if self.session.as_ref().is_some_and(Session::is_opening) => {
                    return Err(tls::HUNG_UP.into());
                }
                Ok(0) => return Err(CLOSED.into()),
                Ok(count) => {
                    self.heard = clock.elapsed();
                    if !self.established {
                        self.round_trip.record(self.heard.saturating_sub(self.opened));
                    }

                    let opened = match &mut self.session {
                        None => self.take(&scratch[..count], cluster, completions),
                        Some(session) => {
                            let mut plain = Vec::new();
                            let opened = session.open(&scratch[..count], &mut plain);
                            opened.and_then(|_| self.take(&plain, cluster, completions))
                        }
                    };
                    if opened.is_err() {
                        // Send the TLS alert, if there is one.
                        let _ = self.flush();
                    }
                    opened?;

                    // A short read has drained the socket. More data or an EOF raises another
                    // event.
                    if count < scratch.len() && !is_ended {
                        return Ok(());
                    }
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if is_not_yet(error.kind()) => return Ok(()),
                Err(error) => return Err(error.kind().to_string()),
            }
        }
    }

    /// Handles the complete frames in the received bytes, and keeps the rest for the next read.
    fn take(
        &mut self,
        bytes: &[u8],
        cluster: &mut String,
        completions: &mut Vec<Completion>,
    ) -> Result<(), String> {
        if self.rest.is_empty() {
            let used = self.frames(bytes, cluster, completions)?;
            self.rest.extend_from_slice(&bytes[used..]);
        } else {
            let mut rest = std::mem::take(&mut self.rest);
            rest.extend_from_slice(bytes);
            let used = self.frames(&rest, cluster, completions)?;
            rest.drain(..used);
            self.rest = rest;
        }
        Ok(())
    }

    /// Handles the complete frames at the front of `bytes`. Returns how many bytes they take up.
    fn frames(
        &mut self,
        bytes: &[u8],
        cluster: &mut String,
        completions: &mut Vec<Completion>,
    ) -> Result<usize, String> {
        let mut used = 0;
        loop {
            let rest = &bytes[used..];
            if !self.established {
                let welcome = decode_first::<Welcome>(rest, MAX_HELLO);
                let no_server = |why| format!("{INCOMPATIBLE}: {why}");
                let Some((welcome, len)) = welcome.map_err(no_server)? else {
                    return Ok(used);
                };
                used += len;
                self.handshake(welcome, cluster, completions)?;
                continue;
            }

            let Some((response, len)) = decode_first(rest, frame::MAX_PAYLOAD)? else {
                return Ok(used);
            };
            let Response { id, answer, members } = response;
            used += len;
            if id == 0 || id > self.last_id {
                return Err(format!("the server answers request {id}, which was never sent"));
            }

            self.last_answered = self.last_answered.max(id);
            let members = members.or(self.unseen_members.take());
            // A late answer to a request that timed out is dropped.
            if let Some(waiting) = self.waiting.remove(&id) {
                self.round_trip.record(self.heard.saturating_sub(waiting.sent));
                let result = Ok(Answered { answer, members });
                completions.push(waiting.end(self.server, self.heard, result));
            } else {
                self.unseen_members = members;
            }
        }
    }

    fn handshake(
        &mut self,
        welcome: Welcome,
        ours: &mut String,
        completions: &mut Vec<Completion>,
    ) -> Result<(), String> {
        if let Err(error) = welcome.validate(ours) {
            // A failed login is the answer to every request that was held back.
            if let HandshakeError::Denied(why) = &error {
                for (_, waiting) in self.waiting.drain() {
                    let result = Ok(Answer::Denied(why.clone()).into());
                    completions.push(waiting.end(self.server, self.heard, result));
                }
            }
            return Err(error.to_string());
        }

        self.established = true;
        // The server gets its full time, however long the handshake took.
        for waiting in self.waiting.values_mut() {
            waiting.until += self.heard.saturating_sub(waiting.sent);
        }
        Ok(())
    }

    /// Fails the requests that timed out. Returns a reason if the connection must be closed.
    pub(super) fn expire(
        &mut self,
        now: Duration,
        completions: &mut Vec<Completion>,
    ) -> Option<&'static str> {
        let allowance = self.round_trip.allowance();
        if !self.established {
            // The handshake outlives these requests, so that their retries find a connection.
            for (id, waiting) in
                self.waiting.extract_if(|_, waiting| now >= waiting.until + allowance)
            {
                self.held.remove(&id);
                let result = Err(CallError::NotSent(HANDSHAKE_TIMED_OUT.into()));
                completions.push(waiting.end(self.server, now, result));
            }

            let late = now >= self.handshake_deadline + allowance
                || now >= self.opened + MAX_ROUND_TRIP && self.stream.peer_addr().is_err();
            return late.then_some(HANDSHAKE_TIMED_OUT);
        }

        let mut silent = false;
        let mut timed_out_sent = Duration::MAX;
        self.waiting.retain(|id, waiting| {
            if now < waiting.until + allowance {
                return true;
            }
            if self.held.remove(id).is_none() && waiting.is_write {
                self.last_lost_write = self.last_lost_write.max(*id);
            }

            timed_out_sent = timed_out_sent.min(waiting.sent);
            silent |= self.heard < waiting.sent && now.saturating_sub(waiting.sent) >= SILENCE;
            let result = Err(CallError::Lost(TIMED_OUT.into()));
            completions.push(waiting.end(self.server, now, result));
            false
        });

        // An earlier large request explains the silence, and closing would abort its transfer.
        let explains = |waiting: &Waiting| waiting.is_large && waiting.sent < timed_out_sent;
        (silent && !self.waiting.values().any(explains)).then_some(SILENT)
    }

    /// Fails the requests that were queued by `before`. Returns false if the connection must be
    /// closed for that, because they are still held back.
    pub(super) fn abandon(
        &mut self,
        before: Duration,
        now: Duration,
        completions: &mut Vec<Completion>,
    ) -> bool {
        if !self.established {
            return self.waiting.values().all(|waiting| waiting.sent > before);
        }

        for (id, waiting) in self.waiting.extract_if(|_, waiting| waiting.sent <= before) {
            if self.held.remove(&id).is_none() && waiting.is_write {
                self.last_lost_write = self.last_lost_write.max(id);
            }
            let result = Err(CallError::Lost(SUPERSEDED.into()));
            completions.push(waiting.end(self.server, now, result));
        }
        true
    }

    /// Fails all requests of a closed connection. Before the handshake, none was sent.
    pub(super) fn end(
        &mut self,
        registry: &Registry,
        why: &str,
        now: Duration,
        completions: &mut Vec<Completion>,
    ) {
        // An error does not matter: closing the socket also removes it from the registry.
        let _ = registry.deregister(&mut self.stream);

        for (_, waiting) in self.waiting.drain() {
            let why = why.to_string();
            let error =
                if self.established { CallError::Lost(why) } else { CallError::NotSent(why) };
            completions.push(waiting.end(self.server, now, Err(error)));
        }
    }
}

/// Whether the error means only that the socket has nothing to read, has no room to write, or is
/// still connecting.
fn is_not_yet(kind: ErrorKind) -> bool {
    matches!(kind, ErrorKind::WouldBlock | ErrorKind::NotConnected)
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use bytes::Bytes;
    use mio::Poll;

    use super::*;

    const TIMEOUT: Duration = Duration::from_secs(1);
    const REQUEST_BYTES: usize = 1 << 20;

    fn established() -> (Link, TcpListener) {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let poll = Poll::new().unwrap();
        let mut link = Link::open(
            0,
            listener.local_addr().unwrap(),
            None,
            ("test", &Caller::Client),
            poll.registry(),
            Token(0),
            Duration::ZERO,
        )
        .unwrap();
        link.established = true;
        (link, listener)
    }

    /// A link with more requests than its socket takes, to a server that reads nothing.
    fn congested() -> (Link, TcpListener) {
        let (mut link, listener) = established();
        let ask = Ask::Submit(Bytes::from(vec![0; REQUEST_BYTES]));
        for tag in 0..64 {
            link.ask(tag, ask.clone(), 0, Duration::ZERO, TIMEOUT).unwrap();
            link.flush().unwrap();
        }
        (link, listener)
    }

    #[test]
    fn requests_to_a_slow_server_are_copied_one_at_a_time() {
        let (link, _server) = congested();
        let copied = link.out.len();
        assert!(copied < 2 * REQUEST_BYTES, "the link has copied {copied} bytes");
    }

    #[test]
    fn requests_that_end_while_they_wait_for_the_socket_are_dropped() {
        let (mut link, _server) = congested();
        link.expire(TIMEOUT / 2, &mut Vec::new());
        assert!(!link.held.is_empty());
        link.expire(60 * TIMEOUT, &mut Vec::new());
        assert!(link.held.is_empty(), "they would be sent before their retries");

        let (mut link, _server) = congested();
        link.abandon(TIMEOUT, TIMEOUT, &mut Vec::new());
        assert!(link.held.is_empty(), "they would be sent to a former leader");
    }

    #[test]
    fn each_request_gets_its_answer_whichever_other_is_late_and_wherever_a_read_ends() {
        let (mut link, _server) = established();
        for late in 0..3 {
            for read_len in 1..100 {
                let mut frames = [Vec::new(), Vec::new(), Vec::new()];
                for (tag, out) in frames.iter_mut().enumerate() {
                    link.ask(tag, Ask::Status, 0, Duration::ZERO, TIMEOUT).unwrap();
                    let response = Response {
                        id: link.last_id,
                        answer: Answer::Reply(vec![tag as u8].into()),
                        members: None,
                    };
                    frame::put(&response, out);
                }
                link.waiting.retain(|_, it| it.tag != late);
                frames.reverse();
                let mut completions = Vec::new();
                for bytes in frames.concat().chunks(read_len) {
                    link.take(bytes, &mut String::new(), &mut completions).unwrap();
                }
                let found = completions.into_iter().map(|it| match it.result.unwrap().answer {
                    Answer::Reply(bytes) => (it.tag, usize::from(bytes[0])),
                    other => panic!("{other:?}"),
                });
                let expected = (0..3).rev().filter(|tag| *tag != late).map(|tag| (tag, tag));
                assert_eq!(
                    Vec::from_iter(found),
                    Vec::from_iter(expected),
                    "each request must get its answer; {late} is late, reads of {read_len} bytes"
                );
            }
        }
    }
}
