//! Detects a stall: a normally quick command, such as `DEL`, blocks its thread for over a tick.
//!
//! Lease renewals wait behind such a command on any thread, so the ticker limits cluster time. If
//! the event loop is stalled, it also suspends the election timer and the quorum check. Otherwise
//! unread heartbeats would cause an election, although every node is busy with the same command.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a stall is reported. Without this limit, a leader whose event loop hangs would never
/// step down, and a command that hangs would stop cluster time.
const LONGEST: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Stall {
    /// `track` sets this counter to 1 while a call runs, and the ticker adds 1 at each step. The
    /// value 0 means that no call runs, so an idle thread is never reported as stalled.
    steps: AtomicU64,
}

impl Stall {
    /// Runs a command or an event loop batch, while [`step`](Self::step) counts the ticks it takes.
    /// Calls must not overlap: the second call would reset the count and hide a stall.
    pub fn track<T>(&self, work: impl FnOnce() -> T) -> T {
        self.steps.store(1, Relaxed);
        let result = work();
        self.steps.store(0, Relaxed);
        result
    }

    /// Returns whether one tracked call has been running since the previous tick. The ticker calls
    /// this once per step. Under load some call is nearly always running, so reporting every
    /// running call would keep suspending the election timer.
    pub fn step(&self, tick: Duration) -> bool {
        let increment_if_running = |steps| (steps > 0).then_some(steps + 1);
        let Ok(steps) = self.steps.try_update(Relaxed, Relaxed, increment_if_running) else {
            return false;
        };

        // `steps` is the count before the increment, so 1 means that the call began in this tick.
        let has_outlasted_tick = steps > 1;
        let is_within_limit = u128::from(steps) * tick.as_nanos() <= LONGEST.as_nanos();
        has_outlasted_tick && is_within_limit
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_batch_that_outlasts_a_tick_is_a_stall() {
        let stall = Stall::default();
        let step = || stall.step(Duration::from_millis(10));
        for _ in 0..3 {
            assert!(!stall.track(step));
        }
        assert_eq!(stall.track(|| [step(), step()]), [false, true]);
        assert_eq!([step(), step(), step()], [false; 3]);
    }
}
