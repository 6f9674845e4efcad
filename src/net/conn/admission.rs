//! Backpressure for large requests: only a few are read at a time. The user with the fewest bytes in
//! progress goes first, and each user's requests keep their order.
//!
//! A request that waits here has not been accepted. Its bytes stay with the client and the kernel,
//! so the queues behind stay short, and accepted requests finish before they are retried.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::signals::ConnectionSignals;
use super::usage::BufferUsage;
use crate::util::fair_queue::{FairQueue, User};

/// A request of more bytes needs a [`Permit`].
pub(crate) const LARGE: usize = 64 << 10;

/// The bytes of large requests that may be in progress. A larger one proceeds alone. A user who
/// has none in progress may use as much again, because a paused user keeps its permits for long.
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
    buffers: Arc<BufferUsage>,
}

/// The id and the connection of a waiting request.
type Queued = (u64, Arc<ConnectionSignals>);

#[derive(Default)]
struct State {
    last_id: u64,
    waiting: FairQueue<Queued>,
    admitted: BTreeMap<u64, Admitted>,
}

impl State {
    fn bytes_of(&self, user: User) -> usize {
        self.admitted.values().filter(|other| other.user == user).map(|own| own.bytes).sum()
    }

    /// The request that is admitted next.
    fn next(&self) -> Option<&Queued> {
        let first = |user| Some((self.bytes_of(user), self.waiting.items(user).next()?));
        let firsts = self.waiting.users().into_iter().filter_map(first);
        Some(firsts.min_by_key(|(bytes, (id, _))| (*bytes, *id))?.1)
    }

    fn wake_next(&self) {
        self.next().inspect(|(_, connection)| connection.request_turn());
    }
}

struct Admitted {
    user: User,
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

/// A request's place in the queue, and then its share of the budget. Dropping it frees both.
pub(crate) struct Permit {
    admission: Arc<Admission>,
    id: u64,
    user: User,
}

impl Admission {
    pub fn new(buffers: &Arc<BufferUsage>) -> Arc<Self> {
        Arc::new(Self { state: Mutex::default(), buffers: buffers.clone() })
    }

    pub fn enqueue(self: &Arc<Self>, connection: &Arc<ConnectionSignals>, user: User) -> Permit {
        let mut state = self.state.lock();
        state.last_id += 1;
        let id = state.last_id;
        state.waiting.edit(user, |queue| queue.push_back((id, connection.clone())));
        Permit { admission: self.clone(), id, user }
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

        if state.next().is_none_or(|(id, _)| *id != self.id) {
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
        let extra = if state.bytes_of(self.user) == 0 { BUDGET } else { 0 };
        let exceeds = |used: usize, limit| used > 0 && used + bytes > limit + extra;
        if exceeds(prompt_bytes, BUDGET) || exceeds(all_bytes, share) {
            return false;
        }

        state.waiting.edit(self.user, VecDeque::pop_front);
        let user = self.user;
        let admitted =
            Admitted { user, bytes, received, arriving_since: Some(now), progressed: now };
        state.admitted.insert(self.id, admitted);
        state.wake_next();
        true
    }

    pub fn is_waiting(&self) -> bool {
        !self.admission.state.lock().admitted.contains_key(&self.id)
    }

    pub fn is_next(&self) -> bool {
        self.admission.state.lock().next().is_some_and(|(id, _)| *id == self.id)
    }

    /// The whole request has been read.
    pub fn arrived(self) -> Self {
        if let Some(admitted) = self.admission.state.lock().admitted.get_mut(&self.id) {
            admitted.arriving_since = None;
        }
        self
    }
}

impl Drop for Permit {
    fn drop(&mut self) {
        let mut state = self.admission.state.lock();
        if state.admitted.remove(&self.id).is_none() {
            state.waiting.edit(self.user, |queue| queue.retain(|(id, _)| *id != self.id));
        }
        state.wake_next();
    }
}

#[cfg(test)]
mod tests {
    use mio::Token;

    use super::*;
    use crate::net::event_loop::signals::LoopSignals;

    fn admission() -> (Arc<Admission>, Arc<ConnectionSignals>) {
        let loops = LoopSignals::unpolled().unwrap();
        (Admission::new(&BufferUsage::new(&loops)), ConnectionSignals::new(Token(0), &loops))
    }

    #[test]
    fn requests_are_admitted_in_order_as_earlier_ones_end() {
        let ((admission, client), now) = (admission(), Instant::now());
        let [first, second, gone, small] = [(); 4].map(|()| admission.enqueue(&client, None));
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
    fn a_user_who_keeps_the_whole_budget_holds_up_only_its_own_requests() {
        let ((admission, client), now) = (admission(), Instant::now());
        let [flood, more, other, third] =
            [1, 1, 2, 3].map(|user| admission.enqueue(&client, Some(user)));
        assert!(flood.allows(BUDGET, 0, now));
        assert!(!more.allows(1, 0, now));
        assert!(other.allows(BUDGET, 0, now));
        assert!(!third.allows(1, 0, now), "all users together have two budgets");
        drop(other);
        assert!(third.allows(1, 0, now));
        assert!(!more.allows(1, 0, now));
    }

    #[test]
    fn only_the_next_request_gets_a_turn_when_one_ends() {
        let (admission, client) = admission();
        let enqueue =
            |id| admission.enqueue(&ConnectionSignals::new(Token(id), &client.loops), None);
        let [first, second, _third] = [1, 2, 3].map(enqueue);
        drop(first);
        assert_eq!(client.mailbox().take().unwrap().turns, [Token(2)]);
        assert!(second.allows(1, 0, Instant::now()));
        assert_eq!(client.mailbox().take().unwrap().turns, [Token(3)]);
    }

    #[test]
    fn slow_requests_stay_within_the_buffer_limit_unless_they_stall() {
        let ((admission, client), now) = (admission(), Instant::now());
        admission.buffers.pool.set_maximum(4 * BUDGET);
        let [slow, second] = [(); 2].map(|()| admission.enqueue(&client, None));
        assert!(slow.allows(BUDGET, 0, now));
        assert!(slow.allows(BUDGET, BUDGET / 2, now + STALLED));
        assert!(!second.allows(1, 0, now + STALLED + SLOW));
        assert!(second.allows(1, 0, now + 2 * STALLED));
    }

    #[test]
    fn a_slowly_arriving_request_does_not_block_the_queue() {
        let ((admission, client), now) = (admission(), Instant::now());
        admission.buffers.pool.set_maximum(4 * BUDGET);
        let [trickle, second] = [(); 2].map(|()| admission.enqueue(&client, None));
        assert!(trickle.allows(BUDGET, 12, now));
        assert!(trickle.allows(BUDGET, 14, now + STALLED));
        assert!(second.allows(1, 0, now + STALLED));
    }

    #[test]
    fn a_slowly_arriving_request_counts_only_once_it_is_complete() {
        let ((admission, client), now) = (admission(), Instant::now());
        let [slow, second, third] = [(); 3].map(|()| admission.enqueue(&client, None));
        assert!(slow.allows(BUDGET, 0, now));
        assert!(second.allows(1, 0, now + SLOW));
        let _slow = slow.arrived();
        assert!(!third.allows(1, 0, now + 9 * SLOW));
    }
}
