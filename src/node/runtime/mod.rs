//! Threads, locks, the clock, CPU scheduling, and the detection of stalls and CPU starvation.

pub(crate) mod clock;
pub(crate) mod scheduling;
pub(crate) mod stall;
pub(crate) mod starvation;
pub(crate) mod sync;
pub(crate) mod threads;
