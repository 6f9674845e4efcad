//! Sends many requests at once from one thread: the event-driven counterpart of
//! [`Tcp`](crate::client::Tcp).
//!
//! For hundreds of requests in flight, where a thread would cost more than its request. Requests
//! queued between two calls of [`Multiplexer::wait`] leave in one write per connection.
//!
//! Each *lane* has its own connection to each server, opened on demand and after errors.
//!
//! Every request yields exactly one [`Completion`]. Retrying is up to the caller.

mod link;
mod timer;

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::{Events, Poll, Token, Waker};

use super::{CallError, Completion};
use crate::client::cause::{SUPERSEDED, WRITE_DISCARDED};
use crate::raft::Index;
use crate::tls::Credentials;
use crate::util::dial::Target;
use crate::wire::client::Ask;
use crate::wire::handshake::Caller;
use link::Link;
use timer::Timer;

/// How often timeouts are checked. A request may end this much after its timeout.
const TICK: Duration = Duration::from_millis(20);

/// How many bytes one read from a socket takes at most.
const READ: usize = 256 << 10;

/// A link's token is its index in `links`, which never gets this high.
const TIMER: Token = Token(usize::MAX);
/// The token of the events by which other threads end a wait.
const WAKER: Token = Token(usize::MAX - 1);

/// Sends requests and receives their answers over non-blocking sockets.
pub struct Multiplexer {
    /// The origin of the clock.
    start: Instant,
    /// The required cluster name. If empty, the first handshake sets it.
    cluster: String,
    /// The TLS credentials; `None` for plaintext.
    tls: Option<Arc<Credentials>>,
    /// The identity sent in the handshake.
    caller: Caller,
    lanes: usize,
    poll: Poll,
    events: Events,
    timer: Timer,
    /// The connections, at the index `server * lanes + lane`, which is also their token.
    links: Vec<Option<Box<Link>>>,
    /// The address of each server.
    addresses: Vec<Option<Target>>,
    /// The indexes of the links that may have bytes to write.
    dirty: Vec<usize>,
    /// What the next [`wait`](Self::wait) returns.
    completions: Vec<Completion>,
    /// The buffer into which all links read, one link after the other.
    scratch: Vec<u8>,
    /// When timeouts were last checked.
    last_expiry_check: Duration,
}

impl Multiplexer {
    /// Creates a multiplexer that connects on demand. All servers must belong to `cluster` or, if
    /// it is empty, to the cluster of the first one that answers.
    ///
    /// # Errors
    /// If the operating system has no file descriptors left.
    pub fn new(lanes: usize, cluster: impl Into<String>) -> io::Result<Self> {
        let poll = Poll::new()?;
        let timer = Timer::new(poll.registry(), TIMER)?;
        Ok(Multiplexer {
            start: Instant::now(),
            cluster: cluster.into(),
            tls: None,
            caller: Caller::Client,
            lanes: lanes.max(1),
            poll,
            events: Events::with_capacity(1024),
            timer,
            links: Vec::new(),
            addresses: Vec::new(),
            dirty: Vec::new(),
            completions: Vec::new(),
            scratch: vec![0; READ],
            last_expiry_check: Duration::ZERO,
        })
    }

    /// Creates the multiplexer with which the node at `address` forwards requests to its peers.
    ///
    /// # Errors
    /// As [`new`](Self::new).
    pub fn of_node(
        cluster: String,
        address: &str,
        tls: Option<Arc<Credentials>>,
    ) -> io::Result<Self> {
        let address = address.to_string();
        let multiplexer = Self::new(1, cluster)?.speaking(tls);
        Ok(multiplexer.calling_as(Caller::Node { address }))
    }

    /// Uses TLS if there are credentials.
    pub fn speaking(mut self, tls: Option<Arc<Credentials>>) -> Self {
        self.tls = tls;
        self
    }

    /// Sets the identity sent in the handshake.
    pub fn calling_as(mut self, caller: Caller) -> Self {
        self.caller = caller;
        self
    }

    /// Creates the one handle with which other threads interrupt a [`wait`](Self::wait).
    ///
    /// # Errors
    /// If the operating system has no file descriptors left, or there is one already.
    pub fn waker(&self) -> io::Result<Waker> {
        Waker::new(self.poll.registry(), WAKER)
    }

    /// The origin of the clock.
    pub fn start(&self) -> Instant {
        self.start
    }

    /// The time since the multiplexer was created.
    pub fn now(&self) -> Duration {
        self.start.elapsed()
    }

    /// Queues a request for the next [`wait`](Self::wait). Its [`Completion`] carries `tag`, which
    /// the caller chooses. `known` is the log index of the newest member list that the client has.
    ///
    /// Connecting to a host name may block for DNS. If the index `server` had another address
    /// before, the connections to the old address are closed. `timeout` is the server's time: the
    /// wait for a distant server is longer.
    pub fn ask(
        &mut self,
        lane: usize,
        (server, address): (usize, &str),
        tag: usize,
        (ask, known): (Ask, Index),
        timeout: Duration,
    ) {
        let now = self.now();
        self.close_if_reassigned(server, address);
        let index = server * self.lanes + lane % self.lanes;
        let link = self.open(index, server, address, now);
        match link.and_then(|link| link.ask(tag, ask, known, now, timeout)) {
            Ok(needs_flush) => {
                if needs_flush {
                    self.dirty.push(index);
                }
            }
            Err(why) => self.completions.push(Completion {
                tag,
                server,
                at: now,
                result: Err(CallError::NotSent(why)),
            }),
        }
    }

    /// Sends the queued requests, then waits for a completion or until `until`; with requests in
    /// flight, 20 ms at most. Replaces the contents of `completions`.
    ///
    /// # Errors
    /// If the operating system cannot wait for sockets. Trying again does not help.
    pub fn wait(&mut self, until: Duration, completions: &mut Vec<Completion>) -> io::Result<()> {
        self.flush();

        let now = self.now();
        let is_busy = self.links.iter().flatten().any(|link| link.is_busy());
        // Nothing can time out while idle.
        let longest = if is_busy { TICK } else { Duration::MAX };
        let timeout = if self.completions.is_empty() {
            until.saturating_sub(now).min(longest)
        } else {
            Duration::ZERO
        };
        // `poll` rounds its timeout to whole milliseconds. The timer ends the wait at the exact
        // time.
        if !timeout.is_zero() && timeout < TICK {
            self.timer.arm(now, until)?;
        }

        match self.poll.poll(&mut self.events, Some(timeout)) {
            Err(error) if error.kind() != io::ErrorKind::Interrupted => return Err(error),
            Err(_) => self.events.clear(),
            Ok(()) => {}
        }
        self.handle_events();

        let now = self.now();
        if now.saturating_sub(self.last_expiry_check) >= TICK {
            self.last_expiry_check = now;
            self.expire(now);
        }

        completions.clear();
        std::mem::swap(completions, &mut self.completions);
        Ok(())
    }

    /// Ends the requests to a server that have waited for `age`, because another server leads.
    pub(crate) fn abandon(&mut self, server: usize, age: Duration) {
        let now = self.now();
        let first = server * self.lanes;
        for index in first..(first + self.lanes).min(self.links.len()) {
            if let Some(link) = self.links[index].as_deref_mut()
                && !link.abandon(now.saturating_sub(age), now, &mut self.completions)
            {
                self.close(index, SUPERSEDED);
            }
        }
    }

    /// As [`Transport::discard_lost_writes`](super::Transport::discard_lost_writes).
    pub(crate) fn discard_lost_writes(&mut self) {
        for index in 0..self.links.len() {
            if self.links[index].as_deref().is_some_and(Link::has_lost_write) {
                self.close(index, WRITE_DISCARDED);
            }
        }
    }

    /// Returns the link at this index, connecting if needed.
    fn open(
        &mut self,
        index: usize,
        server: usize,
        address: &str,
        now: Duration,
    ) -> Result<&mut Link, String> {
        if index >= self.links.len() {
            self.links.resize_with(index + 1, || None);
        }

        if self.links[index].is_none() {
            let session = self.tls.as_ref().map(|tls| tls.call(address));
            let session = session.transpose()?.flatten();
            let address = self.look_up(server, address)?;
            let registry = self.poll.registry();
            let link = Link::open(
                server,
                address,
                session,
                (&self.cluster, &self.caller),
                registry,
                Token(index),
                now,
            )?;
            self.links[index] = Some(Box::new(link));
            self.dirty.push(index);
        }

        let link = self.links[index].as_deref_mut();
        link.ok_or_else(|| "the connection is closed".into())
    }

    /// Closes the connections of a server index that has been reused for another address.
    fn close_if_reassigned(&mut self, server: usize, address: &str) {
        let Some(Some(previous)) = self.addresses.get(server) else {
            return;
        };
        if previous.text() == address {
            return;
        }
        self.addresses[server] = None;

        let first = server * self.lanes;
        for index in first..(first + self.lanes).min(self.links.len()) {
            self.close(index, "another server took its place");
        }
    }

    fn look_up(&mut self, server: usize, name: &str) -> Result<SocketAddr, String> {
        if server >= self.addresses.len() {
            self.addresses.resize_with(server + 1, || None);
        }
        let target = self.addresses[server].get_or_insert_with(|| Target::new(name));
        target.next_blocking()
    }

    fn flush(&mut self) {
        let mut dirty = std::mem::take(&mut self.dirty);
        for index in dirty.drain(..) {
            let written = self.links[index].as_deref_mut().map(Link::flush);
            if let Some(Err(why)) = written {
                self.close(index, &why);
            }
        }
        self.dirty = dirty;
    }

    fn handle_events(&mut self) {
        // Take the events out of `self` while the loop runs, because `close` needs all of `self`.
        let events = std::mem::replace(&mut self.events, Events::with_capacity(1));
        for event in &events {
            if event.token() == TIMER {
                self.timer.expired();
                continue;
            }
            if event.token() == WAKER {
                continue;
            }

            let Token(index) = event.token();
            // The link may be closed already, because of an earlier event of this wake-up.
            let Some(link) = self.links.get_mut(index).and_then(Option::as_deref_mut) else {
                continue;
            };

            let mut result = Ok(());
            let is_ended = event.is_read_closed();
            if event.is_readable() || is_ended {
                let cluster = &mut self.cluster;
                let completions = &mut self.completions;
                result = link.read(is_ended, &mut self.scratch, self.start, cluster, completions);
            }
            if let Err(why) = result.and_then(|()| link.flush()) {
                self.close(index, &why);
            }
        }

        self.events = events;
    }

    /// Fails the requests that timed out, and closes unresponsive connections.
    fn expire(&mut self, now: Duration) {
        for index in 0..self.links.len() {
            let link = self.links[index].as_deref_mut();
            if let Some(why) = link.and_then(|link| link.expire(now, &mut self.completions)) {
                self.close(index, why);
            }
        }
    }

    fn close(&mut self, index: usize, why: &str) {
        if let Some(mut link) = self.links[index].take() {
            link.end(self.poll.registry(), why, self.start.elapsed(), &mut self.completions);
        }
    }
}
