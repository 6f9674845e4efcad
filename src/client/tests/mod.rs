//! Tests of the whole Clerk: over a simulated cluster that loses requests, and over real sockets.

mod abandoned;
mod cluster;
mod debug;
mod distance;
mod exactly_once;
mod half_sent;
mod handles;
mod locks;
pub(crate) mod lost_answers;
mod lost_writes;
mod member_reports;
mod members;
mod multiplexer;
mod present;
mod replaced;
pub(crate) mod rerouting;
pub(super) mod server;
mod sockets;
mod timeouts;
mod watches;

use std::time::Duration;

/// Runs a scenario that must time out, but only after it has made some progress. It returns `None`
/// if the thread was descheduled before that, and is then repeated with twice the time.
fn with_enough_time<T>(first_ms: u64, scenario: impl FnMut(Duration) -> Option<T>) -> T {
    let mut times = (0..6).map(|round| Duration::from_millis(first_ms << round));
    times.find_map(scenario).expect("no run made progress")
}
