//! Threads, locks, the clock and CPU scheduling.

pub(crate) mod clock;
pub(crate) mod permit;
pub(crate) mod scheduling;
pub(crate) mod sync;
pub(crate) mod threads;
