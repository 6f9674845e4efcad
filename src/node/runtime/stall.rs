//! Tells the ticker that work which should be quick takes long, such as `DEL` of a large hash.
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
    /// One more than the ticker's steps during the current work; 0 if there is none.
    steps: AtomicU64,
}

impl Stall {
    /// Runs `work`, so that the ticker can see how long it takes. Calls must not overlap.
    pub fn track<T>(&self, work: impl FnOnce() -> T) -> T {
        self.steps.store(1, Relaxed);
        let result = work();
        self.steps.store(0, Relaxed);
        result
    }

    /// Returns whether the work that the ticker's previous step saw is still running. Call once per
    /// step. Counting shorter work would delay every failover under load.
    pub fn step(&self, tick: Duration) -> bool {
        let count = |steps| (steps > 0).then_some(steps + 1);
        let steps = self.steps.fetch_update(Relaxed, Relaxed, count);
        steps.is_ok_and(|it| it > 1 && u128::from(it) * tick.as_nanos() <= LONGEST.as_nanos())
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
