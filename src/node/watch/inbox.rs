//! New watch requests on their way to the `watch` thread.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use bytes::Bytes;

use crate::node::outcome::Waiter;
use crate::node::runtime::permit::Permit;
use crate::node::runtime::sync::{AtomicU64, Mutex};

/// How many questions may wait. A further one is refused as busy.
const MAX_WATCHES: u64 = 65_536;

/// What the task that answers questions shares with the threads that bring questions and events.
pub(crate) struct Inbox<R> {
    /// The questions that have come since the task looked last; `None` when the node has stopped.
    arrived: Mutex<Option<Vec<Arrival<R>>>>,
    /// How many questions there are, those included that the task has not seen yet.
    count: Arc<AtomicU64>,
    /// The task has something to do from this moment on, in milliseconds since the node's start,
    /// even if nobody wakes it.
    wake_at_ms: AtomicU64,
}

pub(super) struct Arrival<R> {
    pub question: Bytes,
    /// When the question ends, as time since the node's start.
    pub end: Duration,
    pub client: Client<R>,
}

/// A client that waits for an answer, and the place that it takes up among those who may wait.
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

    /// How many questions wait.
    pub fn count(&self) -> u64 {
        self.count.load(Ordering::SeqCst)
    }

    /// Adds a question. Returns it if the node has stopped.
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
