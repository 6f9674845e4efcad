//! Output that many connections send, such as a large value for all of its watchers. It is in
//! memory once, and counts once against the limit on client buffers.

use std::collections::VecDeque;
use std::sync::{Arc, OnceLock, Weak};

use bytes::Bytes;

use super::usage::{Charge, UNCOUNTED};

/// How many recent outputs a [`Deduplicator`] compares with.
const RECENT: usize = 16;
/// How many bytes at their end two outputs may differ in. Replies end with a position.
const TAIL: usize = 64;

/// Bytes that connections queue without copying them.
pub(crate) struct SharedBytes {
    pub bytes: Bytes,
    /// Set by the first connection that queues them.
    charge: OnceLock<Charge>,
}

impl SharedBytes {
    /// Up to this length, bytes are copied instead.
    pub const SHORT: usize = UNCOUNTED + TAIL;

    pub fn new(bytes: Bytes) -> Arc<Self> {
        Arc::new(Self { bytes, charge: OnceLock::new() })
    }

    /// Counts the bytes, once, towards the same total as `other`.
    pub(super) fn charge_like(&self, other: &Charge) {
        self.charge.get_or_init(|| other.sibling(self.bytes.len()));
    }
}

/// Finds equal outputs that were encoded separately, among those that are still being sent.
#[derive(Default)]
pub(crate) struct Deduplicator(VecDeque<Weak<SharedBytes>>);

impl Deduplicator {
    /// Splits an output into a shared start and a short rest. `None` if it is too short to share.
    pub fn split<'a>(&mut self, bytes: &'a Bytes) -> Option<(Arc<SharedBytes>, &'a [u8])> {
        if bytes.len() <= SharedBytes::SHORT {
            return None;
        }

        let is_start = |shared: &Arc<SharedBytes>| {
            bytes.len() <= shared.bytes.len() + 2 * TAIL && bytes.starts_with(&shared.bytes)
        };
        let known = self.0.iter().filter_map(Weak::upgrade).find(is_start);
        let start = known.unwrap_or_else(|| {
            let start = SharedBytes::new(bytes.slice(..bytes.len() - TAIL));
            self.0.retain(|shared| shared.strong_count() > 0);
            self.0.truncate(RECENT - 1);
            self.0.push_front(Arc::downgrade(&start));
            start
        });

        let rest = &bytes[start.bytes.len()..];
        Some((start, rest))
    }
}

/// The output of one connection from its first unsent [`SharedBytes`] on.
#[derive(Default)]
pub(super) struct SharedQueue {
    /// Each shared part, with the connection's own bytes that follow it.
    parts: VecDeque<(Arc<SharedBytes>, Vec<u8>)>,
    /// How many bytes of the first shared part are sent.
    sent: usize,
    shared_bytes: usize,
    /// Without those after the last part, which are still being added to.
    own_bytes: usize,
}

impl SharedQueue {
    /// The unsent bytes of the shared parts.
    pub fn shared_bytes(&self) -> usize {
        self.shared_bytes
    }

    pub fn own_bytes(&self) -> usize {
        self.own_bytes + self.parts.back().map_or(0, |(_, own)| own.len())
    }

    pub fn push(&mut self, shared: &Arc<SharedBytes>) {
        self.own_bytes = self.own_bytes();
        self.shared_bytes += shared.bytes.len();
        self.parts.push_back((shared.clone(), Vec::new()));
    }

    /// Starts a new buffer for the connection's own bytes, behind a shared part that is empty.
    pub fn split(&mut self) {
        self.push(&SharedBytes::new(Bytes::new()));
    }

    /// Where to append the connection's own bytes; `None` if the queue is empty.
    pub fn end(&mut self) -> Option<&mut Vec<u8>> {
        self.parts.back_mut().map(|(_, own)| own)
    }

    /// The unsent bytes of the first shared part.
    pub fn front(&self) -> Option<&[u8]> {
        let (shared, _) = self.parts.front()?;
        Some(&shared.bytes[self.sent..])
    }

    /// Marks `count` bytes of [`front`](Self::front) as sent. If they were its last, appends the
    /// connection's own bytes that follow to `out`.
    pub fn advance(&mut self, count: usize, out: &mut Vec<u8>) {
        self.sent += count;
        self.shared_bytes -= count;

        if self.front().is_some_and(<[u8]>::is_empty)
            && let Some((_, own)) = self.parts.pop_front()
        {
            self.sent = 0;
            if !self.parts.is_empty() {
                self.own_bytes -= own.len();
            }
            if out.capacity() < own.len() && out.is_empty() {
                *out = own;
            } else {
                out.extend_from_slice(&own);
            }
        }
    }
}
