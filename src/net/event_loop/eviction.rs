//! Closes clients while their buffers take too much memory.
//!
//! All event loops share one limit, so each loop ranks the connections of every loop. A loop can
//! close only its own connections. If the next one to close belongs to another loop, the loop wakes
//! that owner and stops, because closing its own smaller clients would spare the culprit.

use std::sync::atomic::Ordering;
use std::time::Instant;

use super::EventLoop;
use crate::net::conn::admission::STALLED;
use crate::net::conn::usage::Buffers;
use crate::net::error::Close;

impl EventLoop {
    /// Closes stalled clients before active ones, and large buffers before small ones. Protected
    /// clients close last.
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

        // Eviction spares the largest client that still reads or sends, up to the pool's maximum. A
        // full store leaves the buffers a low limit, so eviction would otherwise close every client
        // that gets a large reply.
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
