//! Adapts timeouts to the network's latency. Pure.
//!
//! Timeouts are chosen for a fast network, where they bound the cost of a silent server. Whoever
//! waits also measures its exchanges, and makes an [`allowance`] for the fastest of them:
//!
//! - A connection adds the allowance for its [`RoundTrip`] to the time that it gives the server.
//! - A caller whose requests need a quorum gives the server at least the allowance for the
//!   [`Latency`] of recent replies. A near server may be far from the other members.
//!
//! Distance delays every exchange, whereas a pause or an expensive request delays only some. So the
//! fastest one counts, and a server that has never answered gets no allowance.

use std::time::Duration;

/// The longest round trip that is supported.
pub(crate) const MAX_ROUND_TRIP: Duration = Duration::from_millis(500);

/// How long a server may take to send its first bytes. A proxy accepts a connection at once, so two
/// round trips may pass before anything can be measured.
pub(crate) const FIRST_BYTES: Duration = MAX_ROUND_TRIP.saturating_mul(2);

/// What a login adds to the handshake: a node confirms its users, and delays a refusal.
pub(crate) const LOGIN_TIME: Duration = Duration::from_secs(1);

/// The largest allowance.
pub(crate) const MAX_ALLOWANCE: Duration = Duration::from_secs(4);

/// Limits a time that a user of the library has chosen to a century, which no process outlives.
/// Sums and small multiples of the result cannot overflow a `Duration` or an `Instant`, so
/// [`Duration::MAX`] means "no limit" everywhere.
pub(crate) fn finite(time: Duration) -> Duration {
    time.min(Duration::from_secs(100 * 365 * 24 * 60 * 60))
}

/// The time for an exchange whose fastest instance took `fastest`. It may have to wait for an
/// earlier one, or for the three round trips of TCP, TLS and the hello.
pub(crate) fn allowance(fastest: Duration) -> Duration {
    fastest.saturating_mul(4).min(MAX_ALLOWANCE)
}

/// The round trip of one connection. If the path gets slower, the connection times out as silent,
/// and the next one measures again.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct RoundTrip {
    connect: Duration,
    fastest: Option<Duration>,
}

impl RoundTrip {
    /// Starts with the time of TCP's handshake. That time counts only until the server answers,
    /// because a proxy may have completed the handshake.
    pub(crate) fn connected_in(connect: Duration) -> Self {
        Self { connect, fastest: None }
    }

    /// Records how long the server took to answer.
    pub(crate) fn record(&mut self, took: Duration) {
        self.fastest = Some(self.fastest.map_or(took, |fastest| fastest.min(took)));
    }

    /// An answer that took longer than any round trip was delayed by the server.
    pub(crate) fn allowance(self) -> Duration {
        allowance(self.fastest.unwrap_or(self.connect).min(MAX_ROUND_TRIP))
    }
}

/// The times of the last few replies. Older ones are forgotten, because the leader may have moved.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct Latency(Option<[Duration; 4]>);

impl Latency {
    pub(crate) fn record(&mut self, took: Duration) {
        let recent = self.0.get_or_insert([took; _]);
        recent.rotate_right(1);
        recent[0] = took;
    }

    /// The allowance for the fastest recent reply; `None` before the first reply.
    pub(crate) fn allowance(self) -> Option<Duration> {
        self.0?.into_iter().min().map(allowance)
    }

    /// Raises a timeout to the allowance.
    pub(crate) fn adapt(self, timeout: Duration) -> Duration {
        timeout.max(self.allowance().unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MS: Duration = Duration::from_millis(1);

    #[test]
    fn a_timeout_rises_after_four_slow_replies_and_falls_after_one_fast_reply() {
        let mut latency = Latency::default();
        assert_eq!(latency.adapt(500 * MS), 500 * MS);
        let timeouts = [1, 800, 9000, 800, 900, 1].map(|ms| {
            latency.record(ms * MS);
            latency.adapt(500 * MS).as_millis()
        });
        assert_eq!(timeouts, [500, 500, 500, 500, 3200, 500]);
    }

    #[test]
    fn a_round_trip_is_that_of_the_fastest_answer_even_behind_a_near_proxy() {
        let mut round_trip = RoundTrip::connected_in(MS);
        assert_eq!(round_trip.allowance(), 4 * MS);
        let allowances = [9000, 800, 400, 5000].map(|ms| {
            round_trip.record(ms * MS);
            round_trip.allowance().as_millis()
        });
        assert_eq!(allowances, [2000, 2000, 1600, 1600]);
    }
}
