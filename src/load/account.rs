//! Charges execution time to users, databases, commands and keys, and counts clients' requests.

use std::collections::{BTreeMap, VecDeque};
use std::net::SocketAddr;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicI64, AtomicU64};
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use super::report::{self, Client, Key, Report, Row, Source};
use super::sampler::{self, HEAVY_WORK, MAX_GAP, MAX_KEY_BYTES, Sample, Samples};
use super::stalls::MIN_STALL;
use super::tally::Tally;
use super::{BY_CALLS, BY_TIME, Figures, MIN_SAMPLES, OWN, Origin};
use crate::users::{Principal, UserId, Users};
use crate::util::fair_queue::{User, time_of_bytes};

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
/// The most users with a total, each of which is a series of a metric.
pub(super) const MAX_LABELS: usize = 100;
/// How many heavy commands are remembered.
const MAX_HEAVY: usize = 1024;
/// The latency of one request of each user is measured this often. Sampling by calls would miss a
/// light user beside a flood.
const LATENCY_PERIOD_MS: u64 = 100;
/// The most latencies that are measured in one period.
const LATENCY_SLOTS: usize = 64;

/// How a request has run.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Execution {
    Read,
    /// The leader has evaluated its scripts.
    Evaluation,
    /// The leader has applied its entry.
    Write,
    /// A follower has applied its entry, for which the leader has charged it.
    Replica,
}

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
    /// Each call is one measurement, and the time is its latency.
    latencies: Mutex<Tally<UserId>>,
    /// The last period in which each slot was used.
    latency_slots: [AtomicU64; LATENCY_SLOTS],
    /// The end, fingerprint and execution time of the latest heavy commands, oldest first.
    heavy: Mutex<VecDeque<(Instant, u64, Duration)>>,
    /// The seconds that each user's requests have taken since the node started, for a metric.
    /// `None` sums the anonymous clients and the users beyond [`MAX_LABELS`], to bound its series.
    totals: Mutex<BTreeMap<User, f64>>,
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
            latencies: Mutex::new(Tally::new(BY_CALLS)),
            latency_slots: [const { AtomicU64::new(u64::MAX) }; LATENCY_SLOTS],
            heavy: Mutex::default(),
            totals: Mutex::default(),
        }
    }

    /// Divides the time of a request among its samples. Call on the thread that ran the request,
    /// because this method also sets that thread's sampling rate.
    pub fn charge(
        &self,
        now: Instant,
        principal: Principal,
        execution: Execution,
        took: Duration,
        samples: Samples,
    ) {
        let uptime = now.saturating_duration_since(self.started);
        for Sample { command, work, weight } in samples.all {
            let mut took = took.mul_f64(work as f64 / samples.work.max(1) as f64);
            if work < HEAVY_WORK {
                took = took.min(MAX_LIGHT_TIME);
            } else if command.fingerprint != 0 {
                let mut heavy = self.heavy.lock();
                if heavy.len() == MAX_HEAVY {
                    heavy.pop_front();
                }
                heavy.push_back((now, command.fingerprint, took));
            }

            let bytes = if execution == Execution::Write { command.bytes } else { 0 };
            let time = (weight * (took + time_of_bytes(bytes))).as_secs_f64();
            let figures = Figures {
                calls: if command.is_call { weight.into() } else { 0.0 },
                time,
                write_time: if execution == Execution::Read { 0.0 } else { time },
                bytes: bytes as f64 * f64::from(weight),
                blocking: 0.0,
                samples: 1,
            };
            // Reports hide a row with few samples. One slow command counts as enough samples,
            // because the node has timed it, and a report would otherwise miss a rare culprit.
            let is_stall = took >= MIN_STALL;
            let measured = Figures { samples: if is_stall { MIN_SAMPLES } else { 1 }, ..figures };

            // The leader has charged this write, so a follower hides the sample. The follower still
            // counts it, because the count sets how often this thread samples reads.
            let is_replica = execution == Execution::Replica;
            let origin = command.origin(if is_replica { Principal::Node } else { principal });
            // The gap starts each second at 1, so a node with few commands samples most of them.
            let samples = self.commands.lock().add(uptime, origin, measured);
            sampler::set_mean_gap(MAX_GAP.min(1 + samples / 2));
            if origin.command == OWN {
                continue;
            }
            if let Some(key) = command.key {
                self.keys.lock().add(uptime, (key, origin), figures);
            }
            let mut totals = self.totals.lock();
            let has_label = totals.len() < MAX_LABELS || totals.contains_key(&principal.user());
            *totals.entry(principal.user().filter(|_| has_label)).or_default() += time;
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
        let figures = Figures { calls: weight as f64, samples: 1, ..Figures::default() };
        let samples = clients.add(now, caller, figures);
        let rare_left = self.rare_left.load(Relaxed) + if calls.is_some() { -1 } else { 1 };
        self.rare_left.store(rare_left.min(MAX_RARE), Relaxed);
        if calls.is_none() {
            // Clients are fewer than keys, so they need fewer samples.
            *gap = sampler::draw_gap((4 * MAX_GAP).min(4 * samples)).into();
            self.calls_left.store(*gap, Relaxed);
        }
    }

    /// Returns a test that accepts about one request of each user in each period.
    #[inline]
    pub fn latency_sampler(&self, now: Instant) -> impl Fn(UserId) -> bool {
        let since = now.saturating_duration_since(self.started);
        let period =
            (since.as_secs() * 1000 + u64::from(since.subsec_millis())) / LATENCY_PERIOD_MS;
        move |user| {
            // The multiplier changes with the period, so that two users rarely share a slot twice.
            let multiplier = (period + 1).wrapping_mul(0x9e37_79b9_7f4a_7c15);
            let hash = user.wrapping_mul(multiplier);
            let slot = &self.latency_slots[(hash >> (64 - LATENCY_SLOTS.ilog2())) as usize];
            slot.load(Relaxed) != period && slot.swap(period, Relaxed) != period
        }
    }

    /// Records the time from the arrival of a request until its reply.
    pub fn add_latency(&self, now: Instant, origin: Origin, took: Duration) {
        if let Some(user) = origin.user.user().filter(|_| origin.command != OWN) {
            let now = now.saturating_duration_since(self.started);
            let time = took.as_secs_f64();
            let figures = Figures { calls: 1.0, time, samples: 1, ..Figures::default() };
            self.latencies.lock().add(now, user, figures);
        }
    }

    /// The execution times of the heavy commands that have ended since then, by fingerprint.
    pub fn heavy_since(&self, since: Instant) -> BTreeMap<u64, Duration> {
        let heavy = self.heavy.lock();
        let recent = heavy.iter().rev().take_while(|(ended, ..)| *ended >= since);
        recent.map(|(_, fingerprint, took)| (*fingerprint, *took)).collect()
    }

    /// The seconds of each user since the start. Forgets the removed users.
    pub fn totals(&self, users: &Users) -> BTreeMap<User, f64> {
        let mut totals = self.totals.lock();
        totals.retain(|user, _| user.is_none_or(|id| users.get(id).is_some()));
        totals.clone()
    }

    /// The figures of the last ten seconds. `connections` are those of this node.
    pub fn report(
        &self,
        now: Instant,
        users: &Users,
        connections: &BTreeMap<UserId, usize>,
    ) -> Report {
        let now = now.saturating_duration_since(self.started);
        let source = |origin: &Origin| Source {
            user: report::name_of(origin.user, users),
            database: origin.database,
            command: origin.command.into(),
        };

        // Rows are grouped and cut before their names are copied.
        let commands: Vec<_> =
            report::top(self.commands.lock().rates(now), |origin| **origin, BY_TIME)
                .filter(|(origin, ..)| origin.command != OWN)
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
            .filter(|(caller, ..)| caller.origin.command != OWN)
            .map(|(caller, figures, connections)| {
                let protocol = caller.protocol.into();
                let of = Client { address: caller.address, protocol, connections };
                Row { source: source(&caller.origin), of, figures }
            })
            .collect();

        let latencies = self.latencies.lock();
        let latencies = latencies.rates(now);
        let users = users.iter().map(|user| report::User {
            name: user.name.clone(),
            is_admin: user.is_admin(),
            limits: users.limits(user.id),
            connections: connections.get(&user.id).map_or(0, |count| *count as u32),
            latency: latencies.get(&user.id).copied().unwrap_or_default(),
        });
        let is_shown = |user: &report::User| {
            user.connections + user.latency.samples > 0
                || user.limits != Default::default()
                || commands.iter().any(|row| row.source.user.as_ref() == Some(&user.name))
        };
        let users = users.filter(is_shown).collect();
        Report { commands, keys, clients, users }
    }
}
