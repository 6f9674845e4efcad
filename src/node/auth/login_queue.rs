//! Decides which waiting password is hashed next.
//!
//! A right password cannot be told from a wrong one before it is hashed, so none is refused for the
//! failures of others. Instead, each address gets a limited rate of failures, and turns alternate:
//!
//! - One goes to the oldest login, which bounds every wait.
//! - The next goes to the likeliest: the login whose address, user and connection have failed least
//!   recently, whose password most clients present, and that came last. It overtakes a flood.

use std::cmp::Reverse;
use std::collections::HashMap;
use std::hash::{BuildHasher, RandomState};
use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::{Duration, Instant};

use crate::wire::handshake::Login;

/// An address may fail 16 times a second.
const GUESS_INTERVAL: Duration = Duration::from_micros(62_500);
/// How many failures an address may be ahead of that rate.
const GUESS_BURST: u32 = 8;
/// How long failures are remembered. The cost of a hash bounds their number.
const REMEMBERED: Duration = Duration::from_secs(60);
/// How long a login keeps its place although its client has hung up. Native clients give a
/// handshake a second or two and then reconnect, and other clients may half-close.
const GRACE: Duration = Duration::from_secs(30);
/// How many such logins are kept. The connection limit bounds the others.
const MAX_ABANDONED: usize = 1024;

/// A login in the queue.
pub(super) trait Queued {
    fn login(&self) -> &Login;
    fn address(&self) -> SocketAddr;
    fn arrived_at(&self) -> Instant;
    /// Whether the client has hung up. May free what only a connected client needs.
    fn check_abandoned(&mut self) -> bool;
}

/// What a failure is counted for.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
enum Source {
    Network(IpAddr),
    /// With a hash of the user's name.
    User(IpAddr, u64),
    Connection(SocketAddr),
}

struct Entry<T> {
    attempt: T,
    /// From the widest to the narrowest.
    sources: [Source; 3],
    /// A hash of the user and the password.
    credentials: u64,
    is_abandoned: bool,
}

pub(super) struct LoginQueue<T> {
    /// In order of arrival.
    entries: Vec<Entry<T>>,
    /// For each source, until when its failures use up its rate. Later means more recent failures.
    spent_until: HashMap<Source, Instant>,
    keys: RandomState,
    is_turn_of_oldest: bool,
    due: Option<Instant>,
}

impl<T: Queued> LoginQueue<T> {
    pub fn new() -> Self {
        Self {
            entries: Vec::new(),
            spent_until: HashMap::new(),
            keys: RandomState::new(),
            is_turn_of_oldest: false,
            due: None,
        }
    }

    /// When to call [`next`](Self::next); `None` if no login waits.
    pub fn due(&self) -> Option<Instant> {
        self.due
    }

    pub fn push(&mut self, attempt: T, now: Instant) {
        let login = attempt.login();
        let sources = self.sources(&attempt);
        let allowed = self.allowed_at(sources[0], now);
        self.due = Some(self.due.map_or(allowed, |due| due.min(allowed)));
        self.entries.push(Entry {
            sources,
            credentials: self.keys.hash_one((&login.user, &login.password)),
            is_abandoned: false,
            attempt,
        });
    }

    /// Removes the logins that have been abandoned for too long, or that are too many.
    pub fn prune(&mut self, now: Instant) -> Vec<T> {
        let mut kept = 0;
        let removed = self.entries.extract_if(.., |entry| {
            entry.is_abandoned = entry.attempt.check_abandoned();
            let is_kept = now < entry.attempt.arrived_at() + GRACE && kept < MAX_ABANDONED;
            kept += usize::from(entry.is_abandoned && is_kept);
            entry.is_abandoned && !is_kept
        });
        removed.map(|entry| entry.attempt).collect()
    }

    /// Removes the login whose turn it is, with all others that the same hash decides.
    pub fn next(&mut self, now: Instant) -> Option<(T, Vec<T>)> {
        let Some(index) = self.choose(now) else {
            let allowed = self.entries.iter();
            self.due = allowed.map(|entry| self.allowed_at(entry.sources[0], now)).min();
            return None;
        };

        self.is_turn_of_oldest ^= true;
        let chosen = self.entries.remove(index);
        let same = self.entries.extract_if(.., |entry| entry.credentials == chosen.credentials);
        Some((chosen.attempt, same.map(|entry| entry.attempt).collect()))
    }

    fn choose(&self, now: Instant) -> Option<usize> {
        let entries = self.entries.iter().enumerate();
        let mut allowed =
            entries.filter(|(_, entry)| self.allowed_at(entry.sources[0], now) <= now);
        if self.is_turn_of_oldest {
            return allowed.next().map(|(index, _)| index);
        }

        let mut clients: HashMap<u64, usize> = HashMap::new();
        for entry in self.entries.iter().filter(|entry| !entry.is_abandoned) {
            *clients.entry(entry.credentials).or_default() += 1;
        }
        let likeliest = allowed.min_by_key(|(index, entry)| {
            let failures = entry.sources.map(|source| self.spent_until.get(&source));
            let clients = clients.get(&entry.credentials);
            (entry.is_abandoned, failures, Reverse((clients, *index)))
        });
        likeliest.map(|(index, _)| index)
    }

    /// Counts a wrong password that was hashed.
    pub fn record_failure(&mut self, attempt: &T, now: Instant) {
        self.spent_until.retain(|_, until| now < *until + REMEMBERED);
        for source in self.sources(attempt) {
            let until = self.spent_until.entry(source).or_insert(now);
            *until = now.max(*until) + GUESS_INTERVAL;
        }
    }

    /// Whether a wrong password has come from this address lately.
    pub fn has_failed(&self, address: SocketAddr, now: Instant) -> bool {
        let until = self.spent_until.get(&Source::Network(network(address)));
        until.is_some_and(|until| now < *until + REMEMBERED)
    }

    /// When the rate limit next allows a hash for this source; `now` at the earliest.
    fn allowed_at(&self, source: Source, now: Instant) -> Instant {
        let spent = self.spent_until.get(&source);
        let ahead = spent.map_or(Duration::ZERO, |until| until.saturating_duration_since(now));
        now + ahead.saturating_sub(GUESS_INTERVAL * (GUESS_BURST - 1))
    }

    fn sources(&self, attempt: &T) -> [Source; 3] {
        let network = network(attempt.address());
        [
            Source::Network(network),
            Source::User(network, self.keys.hash_one(&attempt.login().user)),
            Source::Connection(attempt.address()),
        ]
    }
}

/// The key for rate limiting. In IPv6, one host may own a whole /64.
fn network(address: SocketAddr) -> IpAddr {
    match address.ip().to_canonical() {
        address @ IpAddr::V4(_) => address,
        IpAddr::V6(address) => {
            let network = address.to_bits() & !u128::from(u64::MAX);
            Ipv6Addr::from_bits(network).into()
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::node::runtime::sync;

    struct Attempt(Login, SocketAddr, Instant, bool);

    impl Queued for Attempt {
        fn login(&self) -> &Login {
            &self.0
        }

        fn address(&self) -> SocketAddr {
            self.1
        }

        fn arrived_at(&self) -> Instant {
            self.2
        }

        fn check_abandoned(&mut self) -> bool {
            self.3
        }
    }

    /// A queue in virtual time, where a hash takes none.
    struct Bench(LoginQueue<Attempt>, Instant);

    impl Bench {
        fn new() -> Self {
            Self(LoginQueue::new(), sync::now())
        }

        fn push(&mut self, user: &str, password: &str, (host, port): (u8, u16), has_left: bool) {
            let (user, password) = (user.into(), password.into());
            let address = SocketAddr::from(([10, 0, 0, host], port));
            let attempt = Attempt(Login { user, password }, address, self.1, has_left);
            self.0.push(attempt, self.1);
        }

        fn flood(&mut self, ports: std::ops::Range<u16>) {
            ports.for_each(|port| self.push("ann", &port.to_string(), (1, port), false));
        }

        /// Hashes one password, and returns whether it is right.
        fn step(&mut self) -> bool {
            loop {
                self.1 = self.1.max(self.0.due().expect("a login waits"));
                self.0.prune(self.1);
                if let Some((attempt, _)) = self.0.next(self.1) {
                    let is_right = attempt.0.password == "right";
                    if !is_right {
                        self.0.record_failure(&attempt, self.1);
                    }
                    return is_right;
                }
            }
        }

        fn hashes_before_the_right_one(&mut self) -> usize {
            (0..).take_while(|_| !self.step()).count()
        }
    }

    #[test]
    fn client_machines_are_grouped_by_network() {
        let of = |address: &str| network(SocketAddr::new(address.parse().unwrap(), 1));
        assert_ne!(of("10.0.0.1"), of("10.0.0.2"));
        assert_ne!(of("::ffff:10.0.0.1"), of("::ffff:10.0.0.2"));
        assert_eq!(of("2001:db8::1"), of("2001:db8::2"));
        assert_ne!(of("2001:db8::1"), of("2001:db8:0:1::1"));
    }

    #[test]
    fn an_address_is_limited_to_16_password_guesses_per_second() {
        let mut bench = Bench::new();
        let start = bench.1;
        bench.flood(0..8 + 160);
        (0..8 + 160).for_each(|_| assert!(!bench.step()));
        assert_eq!(bench.1 - start, Duration::from_secs(10), "guesses are paced");
    }

    #[test]
    fn another_address_another_user_and_a_fleet_overtake_a_flood() {
        for (user, host, clients) in [("ann", 2, 1), ("bob", 1, 1), ("ann", 1, 2)] {
            let mut bench = Bench::new();
            bench.flood(0..100);
            (0..10).for_each(|_| assert!(!bench.step()));
            (0..clients).for_each(|it| bench.push(user, "right", (host, 1000 + it), false));
            bench.flood(100..200);
            assert!(bench.hashes_before_the_right_one() <= 1, "{user} {host}");
        }
    }

    #[test]
    fn a_login_that_looks_like_an_endless_flood_gets_its_turn_also_after_reconnecting() {
        for has_left in [false, true] {
            let mut bench = Bench::new();
            bench.flood(0..50);
            bench.push("ann", "right", (1, 0), has_left);
            let is_served = (100..202).any(|port| {
                bench.flood(port..port + 1);
                bench.step()
            });
            assert!(is_served, "{has_left}");
        }
    }

    #[test]
    fn abandoned_logins_are_bounded_in_number_and_time() {
        let mut bench = Bench::new();
        (0..3000).for_each(|port| bench.push("ann", "wrong", (1, port), true));
        bench.push("ann", "right", (1, 3000), false);
        assert_eq!(bench.0.prune(bench.1).len(), 3000 - MAX_ABANDONED);
        assert_eq!(bench.0.prune(bench.1 + GRACE).len(), MAX_ABANDONED);
        assert_eq!(bench.hashes_before_the_right_one(), 0);
    }
}
