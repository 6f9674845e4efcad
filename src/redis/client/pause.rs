//! `CLIENT PAUSE`: holds back the commands of this node's Redis clients. Nothing else stops.

use std::mem;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use serde::{Deserialize, Serialize};

use super::info::ClientInfo;

/// A longer pause could overflow the clock.
const MAX_PAUSE: Duration = Duration::from_secs(10 * 365 * 86_400);
/// How often waiting clients are checked for a hang-up.
const SWEEP: Duration = Duration::from_millis(100);

/// Which commands wait.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Scope {
    Writes,
    All,
}

#[derive(Default)]
pub struct Pause {
    /// Whether `current` is set, so that commands need no lock otherwise.
    is_active: AtomicBool,
    current: Mutex<Option<Current>>,
}

struct Current {
    scope: Scope,
    until: Instant,
    waiting: Vec<Waiter>,
    /// Set when one of those clients hangs up.
    has_departures: Arc<AtomicBool>,
}

struct Waiter {
    client: Arc<ClientInfo>,
    resume: Box<dyn FnOnce() + Send>,
}

impl Pause {
    /// Begins a pause, or extends the current one. As in Redis, the later end and the wider scope
    /// count.
    pub fn begin(&self, duration: Duration, scope: Scope) {
        let until = Instant::now() + duration.min(MAX_PAUSE);
        let mut current = self.current.lock();
        let current = current.get_or_insert_with(|| Current {
            scope,
            until,
            waiting: Vec::new(),
            has_departures: Arc::default(),
        });
        current.scope = current.scope.max(scope);
        current.until = current.until.max(until);
        self.is_active.store(true, Ordering::SeqCst);
    }

    /// Which commands the current pause holds up. `None` unless clients are paused.
    pub fn scope(&self) -> Option<Scope> {
        if !self.is_active.load(Ordering::SeqCst) {
            return None;
        }
        self.current.lock().as_ref().map(|current| current.scope)
    }

    /// Calls `resume` when the pause has ended, on any thread. Until then the client counts as
    /// blocked.
    pub fn wait(&self, client: &Arc<ClientInfo>, resume: impl FnOnce() + Send + 'static) {
        let mut guard = self.current.lock();
        let Some(current) = &mut *guard else {
            drop(guard);
            return resume();
        };
        client.set_blocked(true);
        let has_departures = current.has_departures.clone();
        client.conn.on_hang_up(move || has_departures.store(true, Ordering::SeqCst));
        current.waiting.push(Waiter { client: client.clone(), resume: Box::new(resume) });
    }

    /// Resumes all clients. Returns whether any were waiting.
    pub fn end(&self) -> bool {
        self.end_if(|_| true)
    }

    /// Ends the pause if `is_over` says so. Returns whether any clients were resumed.
    fn end_if(&self, is_over: impl FnOnce(&mut Current) -> bool) -> bool {
        let mut current = self.current.lock();
        let Some(ended) = current.take_if(is_over) else {
            return false;
        };
        self.is_active.store(false, Ordering::SeqCst);
        drop(current);

        let had_waiters = !ended.waiting.is_empty();
        for waiter in ended.waiting {
            waiter.client.set_blocked(false);
            (waiter.resume)();
        }
        had_waiters
    }

    /// Ends a pause whose time is up. Returns when to call again.
    ///
    /// Also drops the clients that have given up. Their commands must not run later, and their
    /// connections must not use up the client limit.
    pub fn check(&self) -> Option<Duration> {
        self.end_if(|current| current.until <= Instant::now());

        let mut guard = self.current.lock();
        let current = guard.as_mut()?;
        let left = current.until.saturating_duration_since(Instant::now());
        if !current.has_departures.swap(false, Ordering::SeqCst) {
            return Some(left.min(SWEEP));
        }

        let waiters = mem::take(&mut current.waiting).into_iter();
        let gone: Vec<Waiter>;
        (gone, current.waiting) = waiters.partition(|waiter| waiter.client.conn.has_hung_up());
        drop(guard);

        for waiter in gone {
            waiter.client.conn.cut("it hung up during CLIENT PAUSE");
        }
        Some(left.min(SWEEP))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn of_two_pauses_the_later_end_and_the_wider_scope_count_in_either_order() {
        let (over, endless) = (Duration::ZERO, Duration::MAX);
        let cases = [
            ((over, Scope::All), (over, Scope::All), None),
            ((endless, Scope::Writes), (over, Scope::Writes), Some(Scope::Writes)),
            ((endless, Scope::Writes), (over, Scope::All), Some(Scope::All)),
            ((endless, Scope::All), (over, Scope::Writes), Some(Scope::All)),
        ];
        for (place, (first, second, expected)) in cases.into_iter().enumerate() {
            for order in [[first, second], [second, first]] {
                let pause = Pause::default();
                order.into_iter().for_each(|(duration, scope)| pause.begin(duration, scope));
                assert_eq!(pause.check(), expected.map(|_| SWEEP), "case {place}");
                assert!(pause.scope() == expected, "case {place}");
            }
        }
    }
}
