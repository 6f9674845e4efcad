//! Tells the ticker that a command keeps the event loop from reading its peers' messages.
//!
//! The event loop applies short commands itself, but some take long, such as `DEL` of a large hash.
//! The ticker suspends the election timer and the quorum check meanwhile. Otherwise the unread
//! heartbeats would cause an election, although every node is busy with the same command.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

/// How long a blocked event loop may suspend the election timer and the quorum check. Without this
/// limit, a leader whose event loop hangs would never step down.
const LONGEST: Duration = Duration::from_secs(5);

#[derive(Default)]
pub(crate) struct Stall {
    /// One more than the ticker's steps during the current batch; 0 between batches.
    steps: AtomicU64,
}

impl Stall {
    /// Runs one batch of the event loop, so that the ticker can see how long the batch takes.
    pub fn track<T>(&self, batch: impl FnOnce() -> T) -> T {
        self.steps.store(1, Relaxed);
        let result = batch();
        self.steps.store(0, Relaxed);
        result
    }

    /// Returns whether the event loop is still in the batch that the ticker's previous step saw.
    /// Call once per step. Counting shorter batches would delay every failover under load.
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
