//! New watch requests on their way to the `watch` thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::node::outcome::Waiter;
use crate::node::runtime::permit::Permit;
use crate::node::runtime::sync::{AtomicU64, Mutex};

/// Further watches are refused as busy.
const MAX_WATCHES: u64 = 65_536;

/// What the `watch` thread shares with the other threads.
pub(crate) struct Inbox<R> {
    /// `None` once the node has stopped.
    arrived: Mutex<Option<Vec<Arrival<R>>>>,
    /// All watches, queued or registered.
    count: Arc<AtomicU64>,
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
    pub _permit: Permit,
}

impl<R> Inbox<R> {
    pub fn new() -> Self {
        Self {
            arrived: Mutex::new(Some(Vec::new())),
            count: Arc::new(AtomicU64::new(0)),
            wake_at_ms: AtomicU64::new(u64::MAX),
        }
    }

    pub fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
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

    /// Counts a new watch; `None` if there are too many.
    pub(super) fn reserve(&self) -> Option<Permit> {
        Permit::take(&self.count, MAX_WATCHES)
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
