//! The second connection to a peer, for entries and snapshots.
//!
//! On one connection, a heartbeat or a vote would wait behind megabytes in the socket's buffers.
//! This one is dialled when there is something to carry, so only leaders have it. Until it is
//! ready, the first connection carries small appends. Large messages wait for the attempt: on the
//! first connection, later ones would overtake them, and they would be sent twice. If the attempt
//! fails, the first connection carries everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use parking_lot::Mutex;

use crate::net::conn::writer::Writer;
use crate::raft::{Entry, Envelope, Message};

/// An append with this many bytes of entries waits for the connection.
const LARGE: usize = 64 << 10;

/// How many messages may wait; further ones are dropped. Raft's windows bound their bytes.
const MAX_WAITING: usize = 512;

pub(crate) struct Bulk {
    pub writer: Arc<Writer>,
    /// Whether the peer has accepted the first connection.
    is_offered: AtomicBool,
    is_wanted: AtomicBool,
    /// Whether the peer has accepted the connection.
    is_ready: AtomicBool,
    /// The messages that wait for the connection, in order. `None` if none may: it is ready, is not
    /// offered, or could not be opened.
    waiting: Mutex<Option<Vec<Envelope>>>,
}

impl Bulk {
    pub fn new(writer: Arc<Writer>) -> Self {
        Self {
            writer,
            is_offered: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
            is_ready: AtomicBool::new(false),
            waiting: Mutex::new(None),
        }
    }

    /// An append without entries is included: it probes whether those before it have arrived.
    pub fn carries(envelope: &Envelope) -> bool {
        matches!(envelope.message, Message::Append { .. } | Message::Snapshot { .. })
    }

    /// Takes a message that came while the connection was not ready, unless the first connection
    /// should carry it.
    pub fn takes(&self, envelope: &Envelope) -> bool {
        let is_large = match &envelope.message {
            Message::Append { entries, .. } => {
                entries.iter().map(Entry::weight).sum::<usize>() >= LARGE
            }
            Message::Snapshot { .. } => true,
            _ => return false,
        };

        match &mut *self.waiting.lock() {
            Some(waiting) if waiting.is_empty() && !is_large => return false,
            Some(waiting) if waiting.len() < MAX_WAITING => waiting.push(envelope.clone()),
            Some(_) => {}
            None if self.is_ready() => self.writer.send([envelope]),
            None => return false,
        }
        true
    }

    /// Asks for the connection. Returns whether the event loop has yet to learn of that.
    pub fn want(&self) -> bool {
        self.is_offered.load(Ordering::SeqCst) && !self.is_wanted.swap(true, Ordering::SeqCst)
    }

    pub fn offer(&self, is_offered: bool) {
        self.is_offered.store(is_offered, Ordering::SeqCst);
        *self.waiting.lock() = (is_offered && !self.is_ready()).then(Vec::new);
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::SeqCst)
    }

    pub fn connected(&self) {
        let mut waiting = self.waiting.lock();
        self.writer.send(&waiting.take().unwrap_or_default());
        self.is_ready.store(true, Ordering::SeqCst);
    }

    /// The connection has ended, or the attempt has failed. Raft repeats the messages that waited.
    pub fn lost(&self) {
        let mut waiting = self.waiting.lock();
        let was_ready = self.is_ready.swap(false, Ordering::SeqCst);
        *waiting = (was_ready && self.is_offered.load(Ordering::SeqCst)).then(Vec::new);
        self.is_wanted.store(false, Ordering::SeqCst);
    }
}
