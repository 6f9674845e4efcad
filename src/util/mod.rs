//! Helpers that several layers use. Each is independent of the others.

pub(crate) mod dial;
#[cfg(feature = "server")]
pub(crate) mod fair_queue;
pub(crate) mod input;
pub(crate) mod latency;
pub(crate) mod plural;
#[cfg(feature = "server")]
pub(crate) mod time_slice;
#[cfg(feature = "server")]
pub(crate) mod watch_index;
