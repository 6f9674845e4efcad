//! Closes clients while their buffers take too much memory.
//!
//! The limit is the node's, so every loop ranks the connections of all loops. Only its owner can
//! free a connection's memory. A loop therefore stops at the first victim of another, and wakes it.

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::EventLoop;
use crate::net::conn::admission::STALLED;
use crate::net::conn::usage::Buffers;
use crate::net::error::Close;

impl EventLoop {
    /// Evicts first those that have stopped reading or sending, and the largest first. Protected
    /// clients come last.
    pub(super) fn evict_for_memory(&mut self) {
        if !self.local.usage.pool.is_exceeded() {
            return;
        }

        let now = Instant::now();
        let rank = |buffers: &Buffers| {
            let bytes = Some(buffers.bytes()).filter(|bytes| *bytes > 0)?;
            let is_evictable = !buffers.writer.is_protected.load(Ordering::Relaxed);
            let is_stalled = buffers.served.lock().is_some_and(|served| now >= served + STALLED);
            Some((is_evictable, is_stalled, bytes, buffers.signals.token, buffers.signals.owner()))
        };
        let all = self.local.buffers.lock();
        let mut candidates = Vec::from_iter(all.values().filter_map(|buffers| rank(buffers)));
        drop(all);
        candidates.sort_unstable();

        // The largest active client may exceed the limit. Otherwise a node with a full store would
        // cut every large reply, however fast its client reads.
        let active = candidates.iter().filter(|(_, is_stalled, ..)| !is_stalled);
        let mut spared = active.map(|&(_, _, bytes, token, _)| (bytes, token)).max();

        let pool = self.local.usage.pool.clone();
        while let Some((_, _, bytes, token, owner)) = candidates.pop() {
            let oversized = spared.map_or(0, |(bytes, _)| bytes);
            if pool.used() <= pool.maximum().min(pool.limit().saturating_add(oversized)) {
                return;
            }
            if spared == Some((bytes, token)) {
                if pool.used() <= pool.maximum() {
                    continue;
                }
                spared = None;
            }
            // The owner may be this loop, with the connection still in its mailbox.
            if !self.connections.contains_key(&token) {
                return self.local.signals.mailboxes[owner].wake();
            }

            let why = format!(
                "it has {bytes} bytes buffered, and all clients together may have {}",
                pool.limit()
            );
            self.close(token, &Close::Aborted(why));
        }
    }
}
