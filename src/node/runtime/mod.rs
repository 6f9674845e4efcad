//! Threads, locks, the clock, the memory limit and CPU scheduling.

pub(crate) mod clock;
pub(crate) mod scheduling;
pub(crate) mod stall;
pub(crate) mod starvation;
pub(crate) mod sync;
pub(crate) mod threads;
