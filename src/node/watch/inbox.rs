//! New watch requests on their way to the `watch` thread.

use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::memory::{Claim, Pool};
use crate::net::OnEvents;
use crate::node::outcome::Waiter;
use crate::node::runtime::sync::{AtomicU64, Mutex};
use crate::raft::Index;

/// Further watches are refused as busy.
const MAX_WATCHES: u64 = 65_536;

/// Beyond this many watches, a connection that has more than [`FEW`] gets no further ones.
const CROWDED: u64 = MAX_WATCHES / 4 * 3;
const FEW: usize = 64;

/// What the `watch` thread shares with the other threads.
pub(crate) struct Inbox<R> {
    /// `None` once the node has stopped.
    arrived: Mutex<Option<Vec<Arrival<R>>>>,
    /// The front ends that wait for an index to be applied, one entry each.
    readers: Mutex<Vec<(Index, OnEvents, Claim)>>,
    /// All watches, queued or registered.
    count: Pool,
    bytes: Pool,
    /// The uptime at which the next sweep is due.
    wake_at_ms: AtomicU64,
}

pub(super) struct Arrival<R> {
    pub question: Bytes,
    /// The deadline, as uptime.
    pub end: Duration,
    pub client: Client<R>,
}

pub(super) struct Client<R> {
    pub waiter: Waiter<R>,
    pub _permit: (Claim, Option<Claim>),
}

impl<R> Inbox<R> {
    pub fn new(bytes: Pool) -> Self {
        Self {
            arrived: Mutex::new(Some(Vec::new())),
            readers: Mutex::new(Vec::new()),
            count: Pool::fixed(MAX_WATCHES as usize),
            bytes,
            wake_at_ms: AtomicU64::new(u64::MAX),
        }
    }

    pub fn count(&self) -> u64 {
        self.count.used() as u64
    }

    /// Queues a watch. Gives it back if the node has stopped.
    pub(super) fn put(&self, arrival: Arrival<R>) -> Option<Arrival<R>> {
        match &mut *self.arrived.lock() {
            Some(arrived) => {
                arrived.push(arrival);
                None
            }
            None => Some(arrival),
        }
    }

    pub(super) fn take_arrived(&self) -> Vec<Arrival<R>> {
        let mut arrived = self.arrived.lock();
        arrived.as_mut().map(std::mem::take).unwrap_or_default()
    }

    /// Queues a front end's request for the events. It counts as a watch, but is never refused.
    pub(in crate::node) fn add_reader(&self, index: Index, then: OnEvents) {
        let permit = self.count.charge(1);
        self.readers.lock().push((index, then, permit));
    }

    /// Removes a reader that waits for this index or an earlier one.
    pub(super) fn take_reader(&self, applied: Index) -> Option<OnEvents> {
        let mut readers = self.readers.lock();
        let position = readers.iter().position(|(index, ..)| *index <= applied)?;
        let (_, on_events, ..) = readers.swap_remove(position);
        Some(on_events)
    }

    pub(super) fn has_readers(&self) -> bool {
        !self.readers.lock().is_empty()
    }

    /// Counts a new watch whose request has `len` bytes; `None` if there is no room for it.
    pub(super) fn reserve(&self, len: usize) -> Option<(Claim, Option<Claim>)> {
        let permit = self.count.claim(1)?;
        Some((permit, self.bytes.claim_unless_short(len).ok()?))
    }

    /// Whether a connection with this many requests in flight must leave the room to others.
    pub fn is_crowded_by(&self, in_flight: usize) -> bool {
        in_flight > FEW && self.count() >= CROWDED
    }

    /// Refuses further watches, and returns those that were not taken.
    pub(super) fn close(&self) -> Vec<Arrival<R>> {
        self.arrived.lock().take().unwrap_or_default()
    }

    pub(super) fn wake_at(&self, uptime: Option<Duration>) {
        let ms = uptime.map_or(u64::MAX, |at| at.as_millis() as u64);
        self.wake_at_ms.store(ms, Ordering::SeqCst);
    }

    /// Whether the ticker has to wake the thread.
    pub fn is_due(&self, uptime: Duration) -> bool {
        uptime.as_millis() >= u128::from(self.wake_at_ms.load(Ordering::SeqCst))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::{Purpose, pool::SHORT};

    #[test]
    fn long_requests_take_bounded_memory_and_do_not_keep_out_short_ones() {
        let inbox = Inbox::<()>::new(Pool::of(Purpose::NativeWatches));
        let mut held: Vec<_> = (0..100).filter_map(|_| inbox.reserve(1 << 20)).collect();
        assert_eq!((held.len(), inbox.count()), (64, 64));
        assert!(inbox.reserve(SHORT).is_some());
        held.pop();
        assert!(inbox.reserve(1 << 20).is_some());
    }

    #[test]
    fn the_last_slots_are_reserved_for_connections_with_few_watches() {
        let inbox = Inbox::<()>::new(Pool::of(Purpose::NativeWatches));
        let mut held: Vec<_> = (0..CROWDED).filter_map(|_| inbox.reserve(1)).collect();
        assert!(inbox.is_crowded_by(4096) && !inbox.is_crowded_by(FEW));
        held.pop();
        assert!(!inbox.is_crowded_by(4096));
    }
}
