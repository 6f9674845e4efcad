//! Charges execution time to users, databases, commands and keys, and counts clients' requests.

use std::net::SocketAddr;
use std::sync::atomic::AtomicI64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::report::{self, Client, Key, Report, Row, Source};
use super::sampler::{self, HEAVY_WORK, MAX_GAP, MAX_KEY_BYTES, Samples};
use super::tally::Tally;
use super::{BY_CALLS, BY_TIME, Figures, Origin};
use crate::users::{Principal, Users};

/// The most time that a light command is charged. A longer time is probably a wait for a CPU, and
/// the sample's weight would multiply that error.
const MAX_LIGHT_TIME: Duration = Duration::from_millis(2);
/// A request that takes this long is counted without sampling. A client with slow requests sends so
/// few that a sample would miss the client.
const RARE_REQUEST: Duration = Duration::from_millis(100);
/// The most credits for counting slow requests one by one. Each slow request spends a credit, and
/// each ordinary sample earns one. Without this limit an overloaded node, whose requests are all
/// slow, would lock the account for every request.
const MAX_RARE: i64 = 256;

/// The client of a request, which only its own node knows.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(crate) struct Caller {
    pub address: SocketAddr,
    pub protocol: &'static str,
    pub origin: Origin,
}

/// No other lock is taken under those of the account.
pub(crate) struct Account {
    started: Instant,
    commands: Mutex<Tally<Origin>>,
    keys: Mutex<Tally<(Box<[u8]>, Origin)>>,
    /// The calls of each client, and the current number of calls between two samples.
    clients: Mutex<(Tally<Caller>, i64)>,
    /// How many calls are left until the next sample.
    calls_left: AtomicI64,
    /// The unspent credits; see [`MAX_RARE`].
    rare_left: AtomicI64,
}

impl Account {
    pub fn new(now: Instant) -> Self {
        Self {
            started: now,
            commands: Mutex::new(Tally::new(BY_TIME)),
            keys: Mutex::new(Tally::new(BY_CALLS)),
            clients: Mutex::new((Tally::new(BY_CALLS), 1)),
            calls_left: AtomicI64::new(1),
            rare_left: AtomicI64::new(MAX_RARE),
        }
    }

    /// Divides the time of a request among its samples. Call on the thread that ran the request,
    /// because this method also sets that thread's sampling rate.
    pub fn charge(&self, now: Instant, principal: Principal, took: Duration, samples: Samples) {
        let now = now.saturating_duration_since(self.started);
        for sample in samples.all {
            let mut time = took.as_secs_f64() * sample.work as f64 / samples.work.max(1) as f64;
            if sample.work < HEAVY_WORK {
                time = time.min(MAX_LIGHT_TIME.as_secs_f64());
            }
            let weight = f64::from(sample.weight);
            let calls = if sample.command.is_call { weight } else { 0.0 };
            let figures = Figures { calls, time: time * weight, blocking: 0.0 };

            let command = sample.command;
            let origin = Origin::new(principal, command.database, command.name);
            // The gap starts each second at 1, so a node with few commands samples most of them.
            let samples = self.commands.lock().add(now, origin, figures);
            sampler::set_mean_gap(MAX_GAP.min(1 + samples / 2));
            if let Some(key) = command.key {
                self.keys.lock().add(now, (key, origin), figures);
            }
        }
    }

    /// Records that a command has kept another request waiting.
    pub fn blame(&self, now: Instant, origin: Origin, took: Duration) {
        let figures = Figures { blocking: took.as_secs_f64(), ..Figures::default() };
        self.commands.lock().add(now.saturating_duration_since(self.started), origin, figures);
    }

    /// Counts a client's request with this many calls. `caller` returns the current time and the
    /// client, and runs only if the request is sampled.
    #[inline]
    pub fn count(&self, calls: usize, took: Duration, caller: impl FnOnce() -> (Instant, Caller)) {
        let calls = calls as i64;
        if took >= RARE_REQUEST && self.rare_left.load(Relaxed) > 0 {
            self.add_client(caller(), Some(calls));
        } else if self.calls_left.fetch_sub(calls, Relaxed) <= calls {
            self.add_client(caller(), None);
        }
    }

    /// Records a slow request with its own `calls`. With `None`, records an ordinary sample, which
    /// stands for all calls since the previous sample.
    #[cold]
    fn add_client(&self, (now, caller): (Instant, Caller), calls: Option<i64>) {
        let now = now.saturating_duration_since(self.started);
        let (clients, gap) = &mut *self.clients.lock();
        // A request with many calls overshoots the gap, and leaves `calls_left` negative.
        let weight = calls.unwrap_or_else(|| *gap - self.calls_left.load(Relaxed));
        let samples =
            clients.add(now, caller, Figures { calls: weight as f64, ..Figures::default() });
        let rare_left = self.rare_left.load(Relaxed) + if calls.is_some() { -1 } else { 1 };
        self.rare_left.store(rare_left.min(MAX_RARE), Relaxed);
        if calls.is_none() {
            // Clients are fewer than keys, so they need fewer samples.
            *gap = sampler::draw_gap((4 * MAX_GAP).min(4 * samples)).into();
            self.calls_left.store(*gap, Relaxed);
        }
    }

    /// The figures of the last ten seconds.
    pub fn report(&self, now: Instant, users: &Users) -> Report {
        let now = now.saturating_duration_since(self.started);
        let source = |origin: &Origin| Source {
            user: report::name_of(origin.user, users),
            database: origin.database,
            command: origin.command.into(),
        };

        // Rows are grouped and cut before their names are copied.
        let commands = report::top(self.commands.lock().rates(now), |origin| **origin, BY_TIME)
            .map(|(origin, figures, _)| Row { source: source(origin), of: (), figures })
            .collect();

        let keys = report::top(
            self.keys.lock().rates(now),
            |&(key, origin)| (key, origin.database),
            BY_CALLS,
        )
        .map(|((key, origin), figures, _)| {
            let of = Key { name: key.to_vec(), is_cut: key.len() == MAX_KEY_BYTES };
            Row { source: source(origin), of, figures }
        })
        .collect();

        // An application has many connections, each with another port.
        let same_client = |caller: &&Caller| (caller.address.ip(), caller.protocol, caller.origin);
        let clients = report::top(self.clients.lock().0.rates(now), same_client, BY_CALLS)
            .map(|(caller, figures, connections)| {
                let protocol = caller.protocol.into();
                let of = Client { address: caller.address, protocol, connections };
                Row { source: source(&caller.origin), of, figures }
            })
            .collect();
        Report { commands, keys, clients }
    }
}
