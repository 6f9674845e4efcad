//! The sending half of a connection: a buffer and the socket, to which any thread may write.

use std::io::{ErrorKind, Write};
use std::net::Shutdown;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use mio::net::TcpStream;
use parking_lot::Mutex;
use serde::Serialize;

use super::shared_output::{SharedBytes, SharedQueue};
use super::usage::Charge;
use crate::net::error::Close;
use crate::tls::{Credentials, Session};
use crate::wire::frame;

/// Batched output is flushed at this size, to keep the receiver busy and the buffer small.
const EAGER: usize = 256 << 10;

/// How many shared bytes a TLS connection copies at a time.
const SHARED_PIECE: usize = 16 << 10;

/// A client's output goes on in a new buffer after this many bytes. One buffer would be copied
/// whenever it doubles, and so take up to three times the memory that it is charged for.
const CHUNK: usize = 256 << 10;

/// How many bytes a writer may buffer, and what happens to messages beyond that.
#[derive(Clone, Debug)]
pub(crate) struct Bounds {
    /// How many bytes may wait to be sent. If that many wait, no further message is added.
    pub(crate) queue: usize,
    /// What happens to a message that comes when the queue is full.
    pub(crate) when_full: WhenFull,
    /// How much memory the buffer keeps when it becomes empty, in bytes.
    pub(crate) keep: usize,
}

/// What happens to a message that comes when the queue of a writer is full.
#[derive(Clone, Debug)]
pub(crate) enum WhenFull {
    /// Drop the message, since Raft retransmits. Abort if the socket stalls for this long.
    Drop(Duration),
    /// Abort the connection: a client would wait in vain for a dropped response.
    Abort,
}

/// A bounded write buffer for a socket. While it has no socket, it drops every message.
pub(crate) struct Writer {
    bounds: Bounds,
    state: Mutex<State>,
    /// How many bytes wait to be sent. Threads can read this number without the lock.
    queued: AtomicUsize,
    /// How many of them are shared with other connections.
    shared: AtomicUsize,
    is_cut: AtomicBool,
    /// Whether the other side has closed its sending half.
    pub(crate) has_hung_up: AtomicBool,
    /// Called when that happens, or the connection is closed.
    pub(crate) on_hang_up: Mutex<Option<Box<dyn FnOnce() + Send>>>,
    /// Whether the connection is the last to be closed for lack of memory.
    pub(crate) is_protected: AtomicBool,
    /// How many logins the client waits for. Only its event loop changes it.
    pub(crate) logins: AtomicUsize,
    /// The memory of a client's output.
    charge: Option<Charge>,
}

#[derive(Default)]
struct State {
    socket: Option<Arc<TcpStream>>,
    /// The TLS session, which holds plaintext until it is encrypted into `buffer`.
    session: Option<Box<Session>>,
    buffer: Vec<u8>,
    /// How many bytes at the start of `buffer` have been written to the socket.
    sent: usize,
    /// What follows `buffer` and the session's plaintext.
    shared: SharedQueue,
    /// When a write last returned `WouldBlock`. No write is attempted until the socket is writable.
    blocked: Option<Instant>,
    /// Whether to refuse new messages and shut down writing once the buffer is flushed.
    finishing: bool,
    /// Whether the sending half is shut down. Each `shutdown` causes a writable event, so repeating
    /// it at every event would make the event loop spin.
    is_shut_down: bool,
    /// Why the connection ended, if this node aborted it or a write failed.
    broken: Option<Close>,
}

impl Writer {
    pub(crate) fn new(bounds: Bounds) -> Self {
        Self {
            bounds,
            state: Mutex::default(),
            queued: AtomicUsize::new(0),
            shared: AtomicUsize::new(0),
            is_cut: AtomicBool::new(false),
            has_hung_up: AtomicBool::new(false),
            on_hang_up: Mutex::default(),
            is_protected: AtomicBool::new(false),
            logins: AtomicUsize::new(0),
            charge: None,
        }
    }

    pub(crate) fn with_charge(self, charge: Charge) -> Self {
        Self { charge: Some(charge), ..self }
    }

    /// Includes shared bytes, so that a client that alone keeps them can be evicted.
    pub(crate) fn charged(&self) -> usize {
        self.charge.as_ref().map_or(0, Charge::bytes) + self.shared.load(Ordering::Relaxed)
    }

    /// See [`Charge::has_spare_room`].
    pub(crate) fn has_spare_room(&self, bytes: usize) -> bool {
        self.charge.as_ref().is_some_and(|charge| charge.has_spare_room(bytes))
    }

    /// Attaches a socket and sends `prelude`.
    pub(crate) fn open(&self, socket: Arc<TcpStream>, session: Option<Session>, prelude: &[u8]) {
        self.with(|state, bounds| {
            *state =
                State { socket: Some(socket), session: session.map(Box::new), ..State::default() };
            state.queue().extend_from_slice(prelude);
            state.write(bounds);
        });
    }

    /// Starts TLS. Nothing may have been sent yet.
    pub(crate) fn encrypt(&self, session: Session) {
        self.state.lock().session = Some(Box::new(session));
    }

    /// Decrypts into `plain` and sends any TLS replies. Returns whether `close_notify` arrived.
    pub(crate) fn decrypt(&self, received: &[u8], plain: &mut Vec<u8>) -> Result<bool, String> {
        self.with(|state, bounds| {
            let session = state.session.as_mut();
            // Without a session, the connection has been aborted.
            let opened = session.map_or(Ok(true), |session| session.open(received, plain));
            state.write_unless_blocked(bounds);
            opened
        })
    }

    /// Whether a TLS handshake is in progress.
    pub(crate) fn is_handshaking(&self) -> bool {
        let state = self.state.lock();
        state.session.as_ref().is_some_and(|session| session.is_opening())
    }

    /// Whether the TLS handshake has failed for the other side's certificate, or its absence.
    pub(crate) fn has_refused_certificate(&self) -> bool {
        let state = self.state.lock();
        let session = state.session.as_ref();
        session.is_some_and(|session| session.has_refused_certificate)
    }

    /// Whether the other side has shown the certificate of the node at this address.
    pub(crate) fn check_node(&self, tls: &Credentials, address: &str) -> Result<(), String> {
        match &self.state.lock().session {
            Some(session) => tls.check_server(session, address),
            None => Err("it does not speak TLS".into()),
        }
    }

    /// Whether the other side has shown a certificate for the user of this name.
    pub(crate) fn check_user(&self, tls: Option<&Credentials>, name: &str) -> Result<(), String> {
        match (tls, &self.state.lock().session) {
            (Some(tls), Some(session)) => tls.check_user(session, name),
            _ => Err(format!("user \"{name}\" gives no password, and shows no certificate")),
        }
    }

    /// The position of the first of these users for whom the other side has shown a certificate.
    #[cfg(feature = "cli")]
    pub(crate) fn find_user<'a>(&self, names: impl Iterator<Item = &'a str>) -> Option<usize> {
        Credentials::find_user(self.state.lock().session.as_deref()?, names)
    }

    #[cfg(feature = "cli")]
    pub(crate) fn has_certificate(&self) -> bool {
        let state = self.state.lock();
        state.session.as_deref().is_some_and(|session| !session.shown().is_empty())
    }

    /// Drops the socket and unsent bytes. Returns the reason if the connection was aborted.
    pub(crate) fn close(&self) -> Option<Close> {
        self.with(|state, _| std::mem::take(state).broken)
    }

    pub(crate) fn report_hang_up(&self) {
        let then = self.on_hang_up.lock().take();
        if let Some(then) = then {
            then();
        }
    }

    pub(crate) fn socket(&self) -> Option<Arc<TcpStream>> {
        self.state.lock().socket.clone()
    }

    pub(crate) fn is_open(&self) -> bool {
        self.state.lock().socket.is_some()
    }

    /// How many bytes wait in the buffer because the kernel has not taken them yet.
    pub(crate) fn queued(&self) -> usize {
        self.queued.load(Ordering::SeqCst)
    }

    /// Buffers a message, flushing only at [`EAGER`] bytes.
    pub(crate) fn queue<T: Serialize>(&self, value: &T) {
        self.queue_bytes(|buffer| frame::put(value, buffer));
    }

    /// As [`queue`](Self::queue), for bytes that `fill` appends to the buffer.
    pub(crate) fn queue_bytes(&self, fill: impl FnOnce(&mut Vec<u8>)) {
        self.with(|state, bounds| {
            state.push(fill, bounds);
            if state.waiting() >= EAGER {
                state.write_unless_blocked(bounds);
            }
        });
    }

    /// Buffers one message of three parts, without copying the second.
    pub(crate) fn queue_shared(&self, head: &[u8], shared: &Arc<SharedBytes>, tail: &[u8]) {
        self.charge.iter().for_each(|own| shared.charge_like(own));
        self.with(|state, bounds| {
            let mut is_accepted = false;
            let fill = |buffer: &mut Vec<u8>| {
                buffer.extend_from_slice(head);
                is_accepted = true;
            };
            state.push(fill, bounds);
            if is_accepted {
                state.shared.push(shared);
                state.queue().extend_from_slice(tail);
            }
        });
    }

    /// Buffers the messages and flushes.
    pub(crate) fn send<'a, T: Serialize + 'a>(&self, values: impl IntoIterator<Item = &'a T>) {
        self.with(|state, bounds| {
            for value in values {
                state.push(|buffer| frame::put(value, buffer), bounds);
            }
            state.write_unless_blocked(bounds);
        });
    }

    /// Writes the waiting bytes to the socket, as far as the kernel has room.
    pub(crate) fn flush(&self) {
        self.with(|state, bounds| state.write_unless_blocked(bounds));
    }

    /// Writes the waiting bytes after the kernel has reported room. Only the event loop calls this.
    pub(crate) fn room(&self) {
        self.with(|state, bounds| {
            state.blocked = None;
            state.write(bounds);
        });
    }

    /// Refuses further messages, and closes the sending half of the connection when all waiting
    /// bytes are sent.
    pub(crate) fn finish(&self) {
        self.with(|state, bounds| {
            state.finishing = true;
            state.write_unless_blocked(bounds);
        });
    }

    /// Aborts the connection, recording why. Replies that still wait for their event loop to write
    /// them go first, as far as the socket takes them.
    pub(crate) fn cut(&self, why: &str) {
        self.is_cut.store(true, Ordering::SeqCst);
        self.with(|state, bounds| {
            state.write_unless_blocked(bounds);
            state.abort(why.to_string());
        });
    }

    /// Whether this node has [cut](Self::cut) the connection. A failed write does not count: a
    /// client may send its commands and leave without reading the answers.
    pub(crate) fn is_cut(&self) -> bool {
        self.is_cut.load(Ordering::SeqCst)
    }

    fn with<R>(&self, change: impl FnOnce(&mut State, &Bounds) -> R) -> R {
        let mut state = self.state.lock();
        let result = change(&mut state, &self.bounds);

        self.queued.store(state.waiting(), Ordering::SeqCst);
        let shared = state.shared.shared_bytes();
        self.shared.store(shared, Ordering::Relaxed);
        if let Some(charge) = &self.charge {
            charge.set(state.sent + state.waiting() - shared);
        }
        result
    }
}

impl State {
    fn waiting(&self) -> usize {
        let encrypted = self.buffer.len() - self.sent;
        let later = self.shared.shared_bytes() + self.shared.own_bytes();
        encrypted + later + self.session.as_ref().map_or(0, |session| session.waiting())
    }

    /// Where messages are added.
    fn queue(&mut self) -> &mut Vec<u8> {
        match (self.shared.end(), &mut self.session) {
            (Some(end), _) => end,
            (None, Some(session)) => session.plain(),
            (None, None) => &mut self.buffer,
        }
    }

    /// Encrypts the next messages once the last ones are sent. Returns whether there is something
    /// to write now.
    fn seal(&mut self) -> bool {
        let Some(session) = &mut self.session else {
            return false;
        };

        self.buffer.clear();
        self.sent = 0;
        while session.waiting() == 0
            && let Some(shared) = self.shared.front()
        {
            let count = shared.len().min(SHARED_PIECE);
            session.plain().extend_from_slice(&shared[..count]);
            self.shared.advance(count, session.plain());
        }

        let is_last = self.finishing && self.shared.front().is_none();
        session.seal(&mut self.buffer, is_last);
        !self.buffer.is_empty()
    }

    fn push(&mut self, fill: impl FnOnce(&mut Vec<u8>), bounds: &Bounds) {
        if self.socket.is_none() || self.finishing {
            return;
        }

        let waiting = self.waiting();
        if waiting >= bounds.queue {
            match bounds.when_full {
                WhenFull::Drop(timeout) => self.check_progress(timeout),
                WhenFull::Abort => {
                    self.abort(format!("it is not reading: {waiting} bytes are queued"));
                }
            }
            return;
        }

        // Sent bytes are removed once they are the larger part of the buffer. So on average each
        // byte is moved at most once.
        if self.sent > waiting {
            self.buffer.drain(..self.sent);
            self.sent = 0;
        }

        if matches!(bounds.when_full, WhenFull::Abort) && self.queue().len() >= CHUNK {
            self.shared.split();
        }
        fill(self.queue());
    }

    fn check_progress(&mut self, timeout: Duration) {
        let waiting = self.waiting();
        if let Some(since) = self.blocked
            && since.elapsed() >= timeout
        {
            let why =
                format!("it took none of the {waiting} bytes that wait for it in {timeout:?}");
            self.end(Close::Io(std::io::Error::new(ErrorKind::TimedOut, why)));
        }
    }

    fn write_unless_blocked(&mut self, bounds: &Bounds) {
        if self.blocked.is_none() {
            self.write(bounds);
        }
    }

    fn write(&mut self, bounds: &Bounds) {
        let Some(socket) = self.socket.clone() else {
            return;
        };
        loop {
            let is_own = self.sent < self.buffer.len() || self.seal();
            let bytes = match self.shared.front() {
                _ if is_own => &self.buffer[self.sent..],
                Some(shared) if self.session.is_none() => shared,
                _ => break,
            };

            let written = match bytes {
                [] => Ok(0),
                _ => (&*socket).write(bytes),
            };
            match written {
                Ok(0) if !bytes.is_empty() => {
                    return self.abort("the socket takes no more bytes".into());
                }
                Ok(taken) if is_own => self.sent += taken,
                Ok(taken) => {
                    self.buffer.clear();
                    self.sent = 0;
                    self.shared.advance(taken, &mut self.buffer);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::WouldBlock => {
                    self.blocked = Some(Instant::now());
                    return;
                }
                Err(error) => return self.end(Close::Io(error)),
            }
        }

        self.sent = 0;
        self.buffer.clear();
        if self.buffer.capacity() > bounds.keep {
            self.buffer = Vec::new();
        }
        if self.finishing && !std::mem::replace(&mut self.is_shut_down, true) {
            // If `shutdown` fails, the socket is closed already.
            let _ = socket.shutdown(Shutdown::Write);
        }
    }

    fn abort(&mut self, why: String) {
        self.end(Close::Aborted(why));
    }

    /// Ends the connection, from any thread. The event loop, which owns the connection, notices
    /// that the socket was shut down, and cleans up.
    fn end(&mut self, why: Close) {
        if let Some(socket) = self.socket.take() {
            // If `shutdown` fails, the other side has closed the connection already.
            let _ = socket.shutdown(Shutdown::Both);
        }
        *self = State { broken: Some(why), ..State::default() };
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_reset_that_a_write_finds_is_an_ordinary_close() {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").unwrap();
        let client = std::net::TcpStream::connect(listener.local_addr().unwrap()).unwrap();
        let (socket, _) = listener.accept().unwrap();
        crate::util::dial::reset_on_close(&client).unwrap();
        drop(client);
        socket.peek(&mut [0]).unwrap_err();

        let writer = Writer::new(Bounds { queue: 1024, when_full: WhenFull::Abort, keep: 0 });
        let socket = Arc::new(TcpStream::from_std(socket));
        writer.open(socket, None, b"reply");
        assert!(writer.close().unwrap().is_ordinary());
    }
}
