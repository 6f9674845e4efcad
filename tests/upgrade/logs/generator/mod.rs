//! Generates the logs. It runs once for each cluster version, on the source of a release.

mod administration;
mod bounds;
mod budget;
mod etcd;
mod native;
mod outages;
mod redis;
mod scenarios;

use std::cell::RefCell;

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Limits, Maintenance, Reply, SessionId};
use raftkv::machine::StateMachine;
use raftkv::users::Principal;
use rand_chacha::ChaCha8Rng;
use rand_chacha::rand_core::{Rng, SeedableRng};

use super::{Entry, Input, Log, MAX_DIGESTED, empty_store};
pub use scenarios::logs;

/// The Unix time at cluster time 0. `commands.txt` has deadlines shortly after it.
const EPOCH_MS: u64 = 1_800_000_000_000;
const ENTRIES_PER_SNAPSHOT: u64 = 100;

#[derive(Clone, Copy)]
struct Client {
    principal: Principal,
    session: SessionId,
}

/// Acts as a leader and its clients, and records every step.
struct Generator {
    log: Log,
    store: Kv,
    random: RefCell<ChaCha8Rng>,
    time_ms: u64,
    /// The sender of the next request.
    client: Client,
    /// The leases that were granted, whether or not they still exist.
    leases: Vec<u64>,
}

impl Generator {
    fn new(name: &str, version: u32, limits: Limits) -> Self {
        let identity = Kv::new(limits).identity();
        let seed = crc32c::crc32c_append(version, name.as_bytes());
        let mut generator = Self {
            store: empty_store(&identity),
            log: Log { name: name.into(), identity, steps: Vec::new() },
            random: ChaCha8Rng::seed_from_u64(seed.into()).into(),
            time_ms: 0,
            client: Client { principal: Principal::Anonymous, session: 0 },
            leases: vec![1],
        };
        if version > 1 {
            generator.raise(version);
        }
        generator.log_in(Principal::Anonymous);
        generator
    }

    fn finish(mut self) -> Log {
        self.record(Input::Snapshot);
        self.log
    }

    fn below(&self, end: u64) -> u64 {
        self.random.borrow_mut().next_u64() % end
    }

    fn one_in(&self, count: u64) -> bool {
        self.below(count) == 0
    }

    fn pick<T: Clone>(&self, all: &[T]) -> T {
        all[self.below(all.len() as u64) as usize].clone()
    }

    fn up_to<T>(&self, most: u64, item: impl Fn() -> T) -> Vec<T> {
        (0..self.below(most + 1)).map(|_| item()).collect()
    }

    fn record(&mut self, input: Input) -> Bytes {
        let step = input.run(&mut self.store);
        self.log.steps.push(step.clone());
        step.output
    }

    /// The index of the next entry. It is also the sequence number of a new request.
    fn next_index(&self) -> u64 {
        self.store.last().index + 1
    }

    fn used_bytes(&self) -> u64 {
        let last = self.log.steps.iter().rev().find_map(|it| it.effects.as_ref());
        last.unwrap().used_bytes
    }

    fn entry(&self, command: Bytes) -> Entry {
        Entry { index: self.next_index(), time_ms: self.time_ms, command }
    }

    fn apply(&mut self, command: Bytes) -> Reply {
        if self.next_index().is_multiple_of(ENTRIES_PER_SNAPSHOT)
            && self.used_bytes() <= MAX_DIGESTED
        {
            self.record(Input::Snapshot);
        }
        Reply::decode(&self.record(Input::Entry(self.entry(command)))).unwrap()
    }

    fn admits(&self, command: &Bytes) -> bool {
        Kv::level_of(command) <= self.store.level() && self.store.gate()(command).is_ok()
    }

    /// Sends a command as the current client. `None` if a leader would not log it.
    fn submit(&mut self, command: &Bytes) -> Option<Reply> {
        let command = self.client.principal.with_header(command);
        if !self.admits(&command) {
            return None;
        }
        if !Kv::needs_evaluation(&command) {
            return Some(self.apply(command));
        }
        let parts = self.record(Input::Evaluation(self.entry(command)));
        let mut reply = None;
        for part in raftkv::wire::codec::decode::<Vec<Bytes>>(&parts).unwrap() {
            reply = Some(self.apply(part));
        }
        reply
    }

    /// As [`submit`](Self::submit), and sometimes repeats the command.
    fn submit_with_retries(&mut self, command: &Bytes) -> Option<Reply> {
        if self.one_in(25) {
            self.submit(command);
        }
        self.submit(command)
    }

    fn query(&mut self, query: &Bytes) {
        let query = self.client.principal.with_header(query);
        self.record(Input::Query { time_ms: self.time_ms, query });
    }

    fn raise(&mut self, version: u32) {
        self.apply(Kv::raise(version).unwrap());
    }

    fn maintain(&mut self, command: Maintenance) {
        let command = Principal::Node.with_header(&command.to_bytes());
        if self.admits(&command) {
            self.apply(command);
        }
    }

    fn log_in(&mut self, principal: Principal) -> Client {
        self.client.principal = principal;
        if let Some(Reply::Opened(session)) = self.submit(&Command::OpenSession.to_bytes()) {
            self.client.session = session;
        }
        self.client
    }

    /// Advances the time. The leader is often late, so that requests meet overdue keys.
    fn pass_time(&mut self) {
        self.time_ms += self.pick(&[0, 0, 1, 3, 10, 50, 200]);
        if self.one_in(3) {
            self.apply_due();
        }
    }

    fn apply_due(&mut self) {
        if let Some((_, command)) = self.store.due().filter(|due| due.0 <= self.time_ms) {
            self.apply(command);
        }
    }
}
