//! The course's generic key/value test. Clients run during random partitions and restarts of all
//! servers. No write may be lost, duplicated or reordered, and the history of each key must be
//! linearizable.
//!
//! The 2024 and 2025 editions of the course use different workloads. Each iteration runs both, in
//! alternating order.

use std::time::Duration;

use super::clients::{append, get, put, value_in};
use super::versions::{self, PutReply, VersionedCalls};
use super::{Calls, Procedures, Scripted, Service};
use crate::sim::Action;
use crate::sim::lab::{Call, Every};
use raftkv::kv::Reply;

/// The number of iterations in the course.
const ITERATIONS: u64 = 3;

/// The number of keys in the 2025 workload with random keys.
const VERSIONED_KEYS: u64 = 100;

/// With this many clients a run is shorter, because their values keep growing.
const MANY_CLIENTS: usize = 20;

/// How long the last operations may take after all faults are healed.
const FINISH_TIMEOUT: Duration = Duration::from_secs(10);

/// The test's parameters, besides the numbers of clients and servers.
#[derive(Clone, Copy)]
pub(super) struct Generic {
    unreliable: bool,
    crashes: bool,
    partitions: bool,
    random_keys: bool,
    /// The log size in bytes that triggers a snapshot. With `None`, no snapshot may be taken.
    threshold: Option<usize>,
}

/// No faults and no snapshots.
pub(super) const PLAIN: Generic = Generic {
    unreliable: false,
    crashes: false,
    partitions: false,
    random_keys: false,
    threshold: None,
};

/// The client workload.
#[derive(Clone, Copy)]
enum Load {
    /// 2024: each client appends to its own key, and checks the value on each read.
    OwnKey,
    /// 2024 with random keys, one key per client: 50 % appends, 5 % puts and 45 % reads.
    AnyKey,
    /// 2025: each client reads one of this many keys, then puts a value if its version is
    /// unchanged.
    Versioned(u64),
}

impl Generic {
    pub const fn unreliable(self) -> Self {
        let unreliable = true;
        Self { unreliable, ..self }
    }

    pub const fn crashes(self) -> Self {
        let crashes = true;
        Self { crashes, ..self }
    }

    pub const fn partitions(self) -> Self {
        let partitions = true;
        Self { partitions, ..self }
    }

    pub const fn random_keys(self) -> Self {
        let random_keys = true;
        Self { random_keys, ..self }
    }

    pub const fn threshold(self, bytes: usize) -> Self {
        let threshold = Some(bytes);
        Self { threshold, ..self }
    }

    pub fn run(self, service: &mut impl Service) {
        service.set_unreliable(self.unreliable);
        if let Some(bytes) = self.threshold {
            service.snapshot(Every::Bytes(bytes));
        }
        let mut workers: Vec<Worker> = (0..service.clients()).map(Worker::new).collect();
        // A single server completes so many operations that a longer history is slow to check.
        let is_short = workers.len() >= MANY_CLIENTS || service.servers() == 1;
        let seconds = if is_short { 1 } else { 5 };
        let mut loads = match self.random_keys {
            false => [(Load::OwnKey, seconds), (Load::Versioned(1), 1)],
            true => [(Load::AnyKey, seconds), (Load::Versioned(VERSIONED_KEYS), 1)],
        };
        for iteration in 0..ITERATIONS {
            // One election can take all the time that a shortened run has for conditional puts.
            let has_put = workers.iter().any(|worker| worker.puts > 0);
            if iteration >= service.rounds(ITERATIONS) && has_put {
                break;
            }
            self.iterate(service, &mut workers, loads);
            loads.reverse();
        }
        service.check_history();
        let idle = workers.iter().find(|worker| worker.done == 0);
        assert!(idle.is_none(), "a client completed no operation");
        // Summed over all iterations, because elections can take up most of a single one. With
        // crashes, partitions and message loss together, runs complete about 100 to 700 operations.
        let done: u64 = workers.iter().map(|worker| worker.done).sum();
        assert!(done > 30, "only {done} operations");
        let calls = workers.iter().flat_map(|worker| &worker.versioned);
        versions::check(service, &calls.copied().collect::<Vec<_>>());
        let puts: u64 = workers.iter().map(|worker| worker.puts).sum();
        assert!(puts > 0, "no conditional put succeeded");
    }

    fn iterate(self, service: &mut impl Service, workers: &mut [Worker], loads: [(Load, u64); 2]) {
        let nominal_timeout = service.nominal_timeout();
        set_load(workers, Some(loads[0].0));
        if self.partitions {
            work(service, nominal_timeout, workers);
        }
        for (load, seconds) in loads {
            set_load(workers, Some(load));
            self.run_with_faults(service, seconds, workers);
        }
        set_load(workers, None);
        if self.partitions {
            service.connect_all();
            work(service, nominal_timeout, workers);
        }
        if self.crashes {
            (0..service.servers()).for_each(|server| service.crash(server));
            work(service, nominal_timeout, workers);
            (0..service.servers()).for_each(|server| service.start(server));
        }
        let ended = service.run_until(FINISH_TIMEOUT, |service| {
            workers.iter_mut().for_each(|worker| worker.advance(service));
            workers.iter().all(|worker| worker.in_flight.is_none())
        });
        assert!(ended, "operations hang after the faults were healed");
        self.check(service, workers);
    }

    /// Runs the clients for `seconds` nominal election timeouts, each one second in the course.
    fn run_with_faults(self, service: &mut impl Service, seconds: u64, workers: &mut [Worker]) {
        for _ in 0..service.rounds(seconds) {
            let mut time = service.nominal_timeout();
            if self.partitions {
                let all = 0..service.servers();
                let side: Vec<usize> = all.filter(|_| service.chance(50)).collect();
                service.split(&side);
                time += time / 100 * service.below(20) as u32;
            }
            work(service, time, workers);
        }
    }

    fn check(self, service: &mut impl Service, workers: &[Worker]) {
        if !self.random_keys {
            for worker in workers {
                let value = service.get(worker.client, &key(worker.client));
                assert_eq!(value, worker.appended, "client {}", worker.client);
            }
            // The course tolerates puts with an unknown outcome. Here every call gets a reply.
            let puts: u64 = workers.iter().map(|worker| worker.puts).sum();
            let found = service.get_versioned(0, &versioned(0));
            assert_eq!(found.version, puts, "the version must count the acknowledged puts");
        }
        if let Some(bytes) = self.threshold {
            let all: Vec<usize> = (0..service.servers()).collect();
            service.check_log_bytes(&all, 8 * bytes);
        }
        service.check_snapshots(self.threshold.is_some());
    }
}

fn set_load(workers: &mut [Worker], load: Option<Load>) {
    workers.iter_mut().for_each(|worker| worker.load = load);
}

/// Runs the clients for the given time.
fn work(service: &mut impl Service, time: Duration, workers: &mut [Worker]) {
    service.run_until(time, |service| {
        workers.iter_mut().for_each(|worker| worker.advance(service));
        false
    });
}

/// A client and its workload state.
struct Worker {
    client: usize,
    /// The workload of the next operation; `None` stops the client.
    load: Option<Load>,
    in_flight: Option<(Call, Purpose)>,
    /// A key that was read, and its version.
    seen: Option<(String, u64)>,
    /// Its versioned gets and puts.
    versioned: Vec<Call>,
    /// What was appended to its own key.
    appended: String,
    /// The number of completed operations, and of successful conditional puts among them.
    done: u64,
    puts: u64,
}

/// How to handle the reply to the operation in flight.
enum Purpose {
    /// The client cannot predict the reply.
    Unchecked,
    /// Reads the client's own key.
    Own,
    /// Reads a key with its version.
    ReadVersion(String),
    /// Puts a value if the version is still the same.
    Put,
}

impl Worker {
    fn new(client: usize) -> Self {
        Self {
            client,
            load: None,
            in_flight: None,
            seen: None,
            versioned: Vec::new(),
            appended: String::new(),
            done: 0,
            puts: 0,
        }
    }

    /// Starts the next operation once the previous one has completed.
    fn advance(&mut self, service: &mut impl Service) {
        if let Some((call, purpose)) = &self.in_flight {
            let Some(reply) = service.reply(*call) else {
                return;
            };
            assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
            match (purpose, reply) {
                (Purpose::Unchecked, _) => {}
                (Purpose::Own, reply) => {
                    assert_eq!(value_in(reply), self.appended, "client {}", self.client);
                }
                (Purpose::ReadVersion(key), reply) => {
                    self.seen = Some((key.clone(), versions::found_in(reply).version));
                    self.versioned.push(*call);
                }
                (Purpose::Put, reply) => {
                    let is_done = matches!(versions::put_reply(reply), PutReply::Put(_));
                    self.puts += u64::from(is_done);
                    self.versioned.push(*call);
                }
            }
            (self.in_flight, self.done) = (None, self.done + 1);
        }
        if let Some(load) = self.load {
            let (action, purpose) = match load {
                Load::OwnKey => self.own_key(service),
                Load::AnyKey => self.any_key(service),
                Load::Versioned(keys) => self.put_after_get(service, keys),
            };
            self.in_flight = Some((service.begin(self.client, action), purpose));
        }
    }

    fn part(&self) -> String {
        format!("x {} {} y", self.client, self.done)
    }

    fn own_key(&mut self, service: &mut impl Service) -> (Action, Purpose) {
        let key = key(self.client);
        if service.chance(50) {
            let part = self.part();
            self.appended.push_str(&part);
            (Action::Execute(append(&key, &part)), Purpose::Unchecked)
        } else {
            (get(&key), Purpose::Own)
        }
    }

    fn any_key(&mut self, service: &mut impl Service) -> (Action, Purpose) {
        let key = format!("mixed {}", service.below(service.clients() as u64));
        let action = match service.below(100) {
            0..50 => Action::Execute(append(&key, &self.part())),
            50..55 => Action::Execute(put(&key, &self.part())),
            _ => get(&key),
        };
        (action, Purpose::Unchecked)
    }

    fn put_after_get(&mut self, service: &mut impl Service, keys: u64) -> (Action, Purpose) {
        match self.seen.take() {
            None => {
                let key = versioned(service.below(keys));
                (versions::get(&key), Purpose::ReadVersion(key))
            }
            Some((key, version)) => {
                let put = versions::put(&key, &self.part(), version);
                (Action::Execute(put), Purpose::Put)
            }
        }
    }
}

/// A client's own key, whose appends the simulator's checker counts.
fn key(client: usize) -> String {
    format!("a{client}")
}

/// A key that only conditional puts change.
fn versioned(n: u64) -> String {
    format!("versioned {n}")
}
