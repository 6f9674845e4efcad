//! The course's generic test of a key/value service: clients work while the network is cut and
//! mended at random and all servers are restarted; in the end nothing is lost, doubled or out of
//! order, and the history of each key is linearizable.
//!
//! The course of 2024 and that of 2025 have the clients do different things. Here they do both: in
//! each iteration first the one and then the other, or the other way round.

use std::time::Duration;

use super::clients::{append, get, put, value_in};
use super::versions::{self, PutReply, VersionedCalls};
use super::{Calls, Procedures, Scripted, Service};
use crate::sim::Action;
use crate::sim::lab::{Call, Every};
use raftkv::kv::Reply;

/// How many iterations the course has.
const ITERATIONS: u64 = 3;

/// How many keys the course of 2025 has if they are drawn.
const VERSIONED: u64 = 100;

/// With so many clients there is less time, for their values grow all the time.
const MANY: usize = 20;

/// How long the last operations may take once all is well.
const ENDING: Duration = Duration::from_secs(10);

/// What the course varies, besides the numbers of clients and servers.
#[derive(Clone, Copy)]
pub(super) struct Generic {
    unreliable: bool,
    crashes: bool,
    partitions: bool,
    random_keys: bool,
    /// When a snapshot is due, in bytes of log; if not, there must be none.
    threshold: Option<usize>,
}

/// Neither a fault nor a snapshot.
pub(super) const PLAIN: Generic = Generic {
    unreliable: false,
    crashes: false,
    partitions: false,
    random_keys: false,
    threshold: None,
};

/// What the clients do.
#[derive(Clone, Copy)]
enum Load {
    /// 2024: each appends to a key of its own and reads it, and knows what it must find.
    OwnKey,
    /// 2024, with keys that are drawn, of as many as there are clients: half appends, 5 % puts,
    /// else reads.
    AnyKey,
    /// 2025: each reads one of so many keys, and puts a value if the key still has the version that
    /// was read.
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
        Self {
            random_keys,
            ..self
        }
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
        // A single server does so much in a second that it takes long to check.
        let is_short = workers.len() >= MANY || service.servers() == 1;
        let seconds = if is_short { 1 } else { 5 };
        let mut loads = match self.random_keys {
            false => [(Load::OwnKey, seconds), (Load::Versioned(1), 1)],
            true => [(Load::AnyKey, seconds), (Load::Versioned(VERSIONED), 1)],
        };
        for _ in 0..service.rounds(ITERATIONS) {
            self.iterate(service, &mut workers, loads);
            loads.reverse();
        }
        service.check_history();
        let idle = workers.iter().find(|worker| worker.done == 0);
        assert!(idle.is_none(), "a client got nothing done");
        // Of all iterations together: in one of them the network may be cut in such a way that most
        // of the time goes into elections. With crashes, partitions and losses at once, eight runs
        // on a quiet machine did 146 to 730 operations, and one beside other tests did 95.
        let done: u64 = workers.iter().map(|worker| worker.done).sum();
        assert!(done > 30, "only {done} operations");
        let calls = workers.iter().flat_map(|worker| &worker.versioned);
        versions::check(service, &calls.copied().collect::<Vec<_>>());
        let puts: u64 = workers.iter().map(|worker| worker.puts).sum();
        assert!(puts > 0, "no put found the version that was read");
    }

    fn iterate(self, service: &mut impl Service, workers: &mut [Worker], loads: [(Load, u64); 2]) {
        let nominal_timeout = service.nominal_timeout();
        set_load(workers, Some(loads[0].0));
        if self.partitions {
            work(service, nominal_timeout, workers);
        }
        for (load, seconds) in loads {
            set_load(workers, Some(load));
            self.disturb(service, seconds, workers);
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
        let ended = service.run_until(ENDING, |service| {
            workers.iter_mut().for_each(|worker| worker.go_on(service));
            workers.iter().all(|worker| worker.in_flight.is_none())
        });
        assert!(ended, "operations do not end though all is well");
        self.check(service, workers);
    }

    /// Has the clients work for so many nominal timeouts, each about a second in the course.
    fn disturb(self, service: &mut impl Service, seconds: u64, workers: &mut [Worker]) {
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
            // The course allows for puts that were done though the client cannot know it. Here no
            // call ends before its client knows.
            let puts: u64 = workers.iter().map(|worker| worker.puts).sum();
            let found = service.get_versioned(0, &versioned(0));
            assert_eq!(found.version, puts, "puts that were acknowledged");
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

/// Lets time pass in which clients work.
fn work(service: &mut impl Service, time: Duration, workers: &mut [Worker]) {
    service.run_until(time, |service| {
        workers.iter_mut().for_each(|worker| worker.go_on(service));
        false
    });
}

/// A client at work.
struct Worker {
    client: usize,
    /// What to do after what is in flight; if not, nothing.
    load: Option<Load>,
    in_flight: Option<(Call, Purpose)>,
    /// A key that was read, and its version.
    seen: Option<(String, u64)>,
    /// Its gets and puts with a version.
    versioned: Vec<Call>,
    /// What was appended to its own key.
    appended: String,
    /// How many operations have had their reply, and how many of them were puts that found the
    /// right version.
    done: u64,
    puts: u64,
}

/// What a client has in flight.
enum Purpose {
    /// The reply says nothing that the client could know.
    Blind,
    /// Reads the client's own key.
    Own,
    /// Reads a key with its version.
    Look(String),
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

    /// Does the next thing once the one before is done.
    fn go_on(&mut self, service: &mut impl Service) {
        if let Some((call, purpose)) = &self.in_flight {
            let Some(reply) = service.reply(*call) else {
                return;
            };
            assert!(!matches!(reply, Reply::Refused(_)), "{reply:?}");
            match (purpose, reply) {
                (Purpose::Blind, _) => {}
                (Purpose::Own, reply) => {
                    assert_eq!(value_in(reply), self.appended, "client {}", self.client);
                }
                (Purpose::Look(key), reply) => {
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
            (Action::Execute(append(&key, &part)), Purpose::Blind)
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
        (action, Purpose::Blind)
    }

    fn put_after_get(&mut self, service: &mut impl Service, keys: u64) -> (Action, Purpose) {
        match self.seen.take() {
            None => {
                let key = versioned(service.below(keys));
                (versions::get(&key), Purpose::Look(key))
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

/// A key that is only changed by puts with a version.
fn versioned(n: u64) -> String {
    format!("versioned {n}")
}
