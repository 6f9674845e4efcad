//! Backpressure for large requests: they are read in arrival order, and only a few at a time.
//!
//! A request that waits here has not been accepted. Its bytes stay with the client and the kernel,
//! so the queues behind stay short, and accepted requests finish before they are retried.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::{Duration, Instant};

use mio::Token;
use parking_lot::Mutex;

use super::usage::BufferUsage;
use crate::net::event_loop::signals::LoopSignals;

/// A request of more bytes needs a [`Permit`].
pub(crate) const LARGE: usize = 64 << 10;

/// The bytes of large requests that may be in progress. A larger one proceeds alone.
const BUDGET: usize = 17 << 20;

/// A request that takes longer to arrive leaves the budget until it is complete, so that slow
/// clients do not hold up the others. It still counts against a share of the buffer limit: all
/// requests arrive slowly at a node that is short of CPU or bandwidth.
pub(crate) const SLOW: Duration = Duration::from_millis(500);

/// A request that makes no progress for this long does not count at all. Its connection is the
/// first to be closed for memory.
pub(crate) const STALLED: Duration = Duration::from_secs(2);

/// After [`STALLED`], a request that is too slow to arrive in this time counts as stalled too.
/// Otherwise a byte per second would hold up the queue for ever.
const LONGEST_UPLOAD: Duration = Duration::from_secs(30);

/// One queue of large requests.
pub(crate) struct Admission {
    state: Mutex<State>,
    signals: Arc<LoopSignals>,
    buffers: Arc<BufferUsage>,
}

#[derive(Default)]
struct State {
    last_id: u64,
    /// The connection of each waiting request, by the request's id.
    waiting: BTreeMap<u64, Token>,
    admitted: BTreeMap<u64, Admitted>,
}

struct Admitted {
    bytes: usize,
    received: usize,
    /// When it was admitted; `None` once it has arrived.
    arriving_since: Option<Instant>,
    progressed: Instant,
}

impl Admitted {
    fn is_stalled(&self, now: Instant) -> bool {
        let Some(elapsed) = self.arriving_since.map(|since| now.saturating_duration_since(since))
        else {
            return false;
        };

        let needed = self.bytes as u128 * elapsed.as_millis();
        let is_too_slow = self.received as u128 * LONGEST_UPLOAD.as_millis() < needed;
        now >= self.progressed + STALLED || elapsed >= STALLED && is_too_slow
    }
}

/// A request's place in the queue, and then its share of the budget. Dropping it, or a clone,
/// frees both.
#[derive(Clone)]
pub(crate) struct Permit {
    admission: Arc<Admission>,
    id: u64,
}

impl Admission {
    pub fn new(signals: &Arc<LoopSignals>, buffers: &Arc<BufferUsage>) -> Arc<Self> {
        Arc::new(Self {
            state: Mutex::default(),
            signals: signals.clone(),
            buffers: buffers.clone(),
        })
    }

    pub fn enqueue(self: &Arc<Self>, token: Token) -> Permit {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.waiting.insert(id, token);
        let admission = self.clone();
        Permit { admission, id }
    }
}

impl Permit {
    /// Whether a request that is now expected to have `bytes`, of which some are `received`, may be
    /// read. If not, its connection gets a turn when that may have changed.
    pub fn allows(&self, bytes: usize, received: usize, now: Instant) -> bool {
        let mut state = self.admission.state.lock();
        if let Some(admitted) = state.admitted.get_mut(&self.id) {
            admitted.bytes = bytes;
            admitted.received = received;
            admitted.progressed = now;
            return true;
        }

        if state.waiting.keys().next() != Some(&self.id) {
            return false;
        }

        let mut prompt_bytes = 0;
        let mut all_bytes = 0;
        for other in state.admitted.values() {
            let is_slow = other.arriving_since.is_some_and(|since| now >= since + SLOW);
            prompt_bytes += if is_slow { 0 } else { other.bytes };
            all_bytes += if other.is_stalled(now) { 0 } else { other.bytes };
        }
        let share = BUDGET.max(self.admission.buffers.pool.limit() / 4);
        let exceeds = |used: usize, limit| used > 0 && used + bytes > limit;
        if exceeds(prompt_bytes, BUDGET) || exceeds(all_bytes, share) {
            return false;
        }

        state.waiting.pop_first();
        let admitted = Admitted { bytes, received, arriving_since: Some(now), progressed: now };
        state.admitted.insert(self.id, admitted);
        self.wake_next(&state);
        true
    }

    pub fn is_waiting(&self) -> bool {
        !self.admission.state.lock().admitted.contains_key(&self.id)
    }

    pub fn is_next(&self) -> bool {
        self.admission.state.lock().waiting.keys().next() == Some(&self.id)
    }

    /// The whole request has been read.
    pub fn arrived(self) -> Self {
        if let Some(admitted) = self.admission.state.lock().admitted.get_mut(&self.id) {
            admitted.arriving_since = None;
        }
        self
    }

    fn wake_next(&self, state: &State) {
        if let Some(token) = state.waiting.values().next() {
            self.admission.signals.request_turn(*token);
        }
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        if state.admitted.remove(&self.id).is_none() {
            state.waiting.remove(&self.id);
        }
        self.wake_next(&state);
    }
}

#[cfg(test)]
mod tests {
    use mio::{Poll, Waker};

    use super::*;

    fn admission() -> (Arc<Admission>, Poll) {
        let poll = Poll::new().unwrap();
        let signals = LoopSignals::new(Waker::new(poll.registry(), Token(0)).unwrap());
        let signals = Arc::new(signals);
        (Admission::new(&signals, &BufferUsage::new(&signals)), poll)
    }

    #[test]
    fn requests_are_admitted_in_order_as_earlier_ones_end() {
        let ((admission, _poll), now) = (admission(), Instant::now());
        let [first, second, gone, small] = [(); 4].map(|()| admission.enqueue(Token(0)));
        assert!(first.allows(2 * BUDGET, 0, now));
        assert!(!second.allows(BUDGET / 2, 0, now));
        drop(first);
        assert!(!small.allows(1, 0, now));
        assert!(second.allows(BUDGET / 2, 0, now));
        drop(gone);
        assert!(small.allows(1, 0, now));
        assert!(admission.state.lock().waiting.is_empty());
    }

    #[test]
    fn only_the_next_request_gets_a_turn_when_one_ends() {
        let (admission, _poll) = admission();
        let [first, second, _third] = [1, 2, 3].map(|it| admission.enqueue(Token(it)));
        drop(first);
        assert_eq!(admission.signals.take_turns(), [Token(2)]);
        assert!(second.allows(1, 0, Instant::now()));
        assert_eq!(admission.signals.take_turns(), [Token(3)]);
    }

    #[test]
    fn slow_requests_stay_within_the_buffer_limit_unless_they_stall() {
        let ((admission, _poll), now) = (admission(), Instant::now());
        admission.buffers.pool.set_maximum(4 * BUDGET);
        let [slow, second] = [(); 2].map(|()| admission.enqueue(Token(0)));
        assert!(slow.allows(BUDGET, 0, now));
        assert!(slow.allows(BUDGET, BUDGET / 2, now + STALLED));
        assert!(!second.allows(1, 0, now + STALLED + SLOW));
        assert!(second.allows(1, 0, now + 2 * STALLED));
    }

    #[test]
    fn a_slowly_arriving_request_does_not_block_the_queue() {
        let ((admission, _poll), now) = (admission(), Instant::now());
        admission.buffers.pool.set_maximum(4 * BUDGET);
        let [trickle, second] = [(); 2].map(|()| admission.enqueue(Token(0)));
        assert!(trickle.allows(BUDGET, 12, now));
        assert!(trickle.allows(BUDGET, 14, now + STALLED));
        assert!(second.allows(1, 0, now + STALLED));
    }

    #[test]
    fn a_slowly_arriving_request_counts_only_once_it_is_complete() {
        let ((admission, _poll), now) = (admission(), Instant::now());
        let [slow, second, third] = [(); 3].map(|()| admission.enqueue(Token(0)));
        assert!(slow.allows(BUDGET, 0, now));
        assert!(second.allows(1, 0, now + SLOW));
        let _slow = slow.arrived();
        assert!(!third.allows(1, 0, now + 9 * SLOW));
    }
}
