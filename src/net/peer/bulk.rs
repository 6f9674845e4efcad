//! The second connection to a peer, for entries and snapshots.
//!
//! On one connection, a heartbeat or a vote would wait behind megabytes in the socket's buffers.
//! This one is dialled when there is something to carry, so only leaders have it. Until it is
//! ready, the first connection carries everything.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::net::conn::writer::Writer;
use crate::raft::{Envelope, Message};

pub(crate) struct Bulk {
    pub writer: Arc<Writer>,
    /// Whether the peer has accepted the first connection, and does not run 0.1.0.
    is_offered: AtomicBool,
    is_wanted: AtomicBool,
    /// Whether the peer has accepted the connection.
    is_ready: AtomicBool,
}

impl Bulk {
    pub fn new(writer: Arc<Writer>) -> Self {
        Self {
            writer,
            is_offered: AtomicBool::new(false),
            is_wanted: AtomicBool::new(false),
            is_ready: AtomicBool::new(false),
        }
    }

    /// An append without entries is included: it probes whether those before it have arrived.
    pub fn carries(envelope: &Envelope) -> bool {
        matches!(
            envelope.message,
            Message::Append { .. } | Message::Snapshot { .. }
        )
    }

    /// Asks for the connection. Returns whether the event loop has yet to learn of that.
    pub fn want(&self) -> bool {
        self.is_offered.load(Ordering::SeqCst) && !self.is_wanted.swap(true, Ordering::SeqCst)
    }

    pub fn offer(&self, is_offered: bool) {
        self.is_offered.store(is_offered, Ordering::SeqCst);
    }

    pub fn is_wanted(&self) -> bool {
        self.is_wanted.load(Ordering::SeqCst)
    }

    pub fn is_ready(&self) -> bool {
        self.is_ready.load(Ordering::SeqCst)
    }

    pub fn connected(&self) {
        self.is_ready.store(true, Ordering::SeqCst);
    }

    pub fn lost(&self) {
        self.is_ready.store(false, Ordering::SeqCst);
        self.is_wanted.store(false, Ordering::SeqCst);
    }
}
