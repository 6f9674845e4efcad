//! The time check that ends a batch of commands or scripts, so that other clients get a turn.
//! Tests can disable the check, because batch sizes would otherwise depend on the machine's speed.

use std::time::Duration;

use rustix::time::{ClockId, clock_gettime};

#[cfg(test)]
thread_local! {
    static IS_UNLIMITED: std::cell::Cell<bool> = const { std::cell::Cell::new(false) };
}

/// The CPU time of the calling thread. Unlike the other clocks, this needs a system call.
pub fn cpu_time() -> Duration {
    clock_gettime(ClockId::ThreadCPUTime).try_into().unwrap_or_default()
}

pub fn is_over(used: Duration, slice: Duration) -> bool {
    #[cfg(test)]
    if IS_UNLIMITED.get() {
        return false;
    }
    used >= slice
}

/// Lets no slice of this thread end, so that a count of batches does not depend on its speed.
#[cfg(test)]
pub fn make_unlimited() {
    IS_UNLIMITED.set(true);
}
