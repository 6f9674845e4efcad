//! The clock of a node.

use std::time::{Duration, Instant};

use super::sync;

/// How a node reads the time and sleeps. Only the simulator replaces the default.
#[derive(Clone, Copy, Debug)]
pub struct Clock {
    /// The current time; monotonic.
    pub now: fn() -> Instant,
    /// Sleeps.
    pub rest: fn(Duration),
}

impl Default for Clock {
    fn default() -> Self {
        Self { now: sync::now, rest: sync::thread::sleep }
    }
}
