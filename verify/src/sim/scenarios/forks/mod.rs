//! Runs in which an operator forks the cluster's history, by a restore or a recovery, and makes
//! mistakes while old nodes and clients keep running.
//!
//! The checks of the other runs assume one committed log. Here several clusters may run side by
//! side at the same addresses, so this scenario has its own event loop and checks. It shares the
//! network, the clock and the handshake with the others, and drives the same production steps.
//!
//! | file | job |
//! | --- | --- |
//! | `operator.rs` | the script: backups, restores, recoveries, mistakes, repairs |
//! | `server.rs`, `peers.rs` | a node's tasks; its requests to other nodes |
//! | `ledger.rs`, `machine.rs` | every history, and where each replica is in them |
//! | `clients.rs`, `locks.rs`, `redis.rs`, `users.rs`, `logins.rs` | the workloads, each with its checks |

mod clients;
mod ledger;
mod locks;
mod logins;
mod machine;
mod operator;
mod peers;
mod redis;
pub(super) mod server;
mod users;

use std::collections::BTreeMap;
use std::sync::Arc;

use parking_lot::Mutex;
use raftkv::client::CallError;
use raftkv::raft::Envelope;
use raftkv::storage::SimDisk;
use raftkv::users::ConnectionIdentity;
use raftkv::wire::client::{Answer, Ask};

use crate::sim::network::{Kind, Network, Quality};
use crate::sim::node::Waiter;
use crate::sim::node::clock;
use crate::sim::world::queue::Queue;
use crate::sim::world::random::Random;
use crate::sim::world::trace::{Tracer, trace};
use crate::sim::{Failure, Options, Report, Stats, Time, caught};
use clients::Client;
use ledger::{Ledger, Position};
use server::{Job, Server};

const MS: Time = 1000;
const SECOND: Time = 1000 * MS;

/// A scheduled event.
#[derive(Clone)]
enum Event {
    /// This incarnation of a node takes a step.
    Job(usize, u64, Job),
    /// A message reaches this incarnation of a node, from a replica at this position.
    Message(usize, u64, Envelope, Position),
    /// A request reaches a node. The waiter identifies the sender by its network endpoint.
    Request(usize, Waiter, Ask),
    /// An attempt ends, with the answer of a replica at this position or without one.
    Answer(Waiter, Result<(Answer, Position), CallError>),
    /// A provisional login sends a request to this incarnation of a node.
    UseLogin(usize, u64, logins::Connection, ConnectionIdentity),
    /// A client begins its next operation.
    Begin(usize),
    /// A client's pause between two attempts may be over.
    Retry(usize),
    /// A node starts, unless the operator keeps it down.
    Start(usize),
    /// A node crashes or is cut off.
    Fault,
}

/// The machines, their clients and their operator.
struct Site {
    now: Time,
    queue: Queue<Event>,
    random: Random,
    network: Network,
    tracer: Tracer,
    servers: Vec<Server>,
    clients: Vec<Client>,
    ledger: Arc<Mutex<Ledger>>,
    locks: locks::Observed,
    /// Each backup, on a disk of its own.
    backups: Vec<SimDisk>,
    /// The backup that was restored last.
    restored: Option<usize>,
    has_faults: bool,
    /// The last id given to an operation or an attempt.
    last_id: u64,
    stats: Stats,
    occurred: BTreeMap<&'static str, u64>,
}

/// Runs one seed.
pub(in crate::sim) fn run(options: Options) -> Report {
    let mut site = Site::new(options);
    let failure = caught(|| site.operate()).err();
    if let Some(failure) = &failure {
        trace!(site, "FAILED: {failure}");
    }
    site.stats.virtual_us = site.now;
    Report {
        seed: options.seed,
        failure,
        trace_hash: site.tracer.hash(),
        stats: site.stats,
        occurred: site.occurred,
    }
}

impl Site {
    fn new(options: Options) -> Self {
        let mut random = Random::new(options.seed);
        let nodes = *random.pick(&[3, 3, 5]);
        let clients = Client::draw_all(nodes, &mut random);
        Self {
            now: 0,
            queue: Queue::new(),
            network: Network::new(nodes + clients.len(), &Quality::good(), &mut random),
            tracer: Tracer::new(options.trace),
            servers: (0..nodes).map(|_| Server::new(random.number())).collect(),
            clients,
            ledger: Arc::new(Mutex::new(Ledger::new(machine::empty_store()))),
            locks: locks::Observed::default(),
            backups: Vec::new(),
            restored: None,
            has_faults: false,
            last_id: 0,
            stats: Stats::default(),
            occurred: BTreeMap::new(),
            random,
        }
    }

    /// Counts an event, so that a test can require that it occurs.
    fn count(&mut self, what: &'static str) {
        trace!(self, "* {what}");
        *self.occurred.entry(what).or_default() += 1;
    }

    fn after(&mut self, delay: Time, event: Event) {
        self.queue.add(self.now + delay, event);
    }

    fn send(&mut self, from: usize, to: usize, event: &Event) {
        let way = (from, to, Kind::Request);
        for at in self.network.arrivals(way, self.now, &mut self.random) {
            self.queue.add(at, event.clone());
        }
    }

    /// The client that waits; `None` if a node does.
    fn client_of(&self, waiter: Waiter) -> Option<usize> {
        waiter.client.checked_sub(self.servers.len())
    }

    fn any_node(&mut self) -> usize {
        self.random.below(self.servers.len() as u64) as usize
    }

    fn run_for(&mut self, time: Time) -> Result<(), Failure> {
        let end = self.now + time;
        while self.now < end {
            self.next()?;
        }
        Ok(())
    }

    fn next(&mut self) -> Result<(), Failure> {
        let (at, event) = self.queue.next().expect("the next fault is always due");
        self.now = at;
        self.ledger.lock().now = at;
        self.stats.events += 1;
        clock::begin_step(at, self.random.number());
        match event {
            Event::Job(n, incarnation, job) if self.servers[n].is_current(incarnation) => {
                self.work(n, job)?
            }
            Event::Message(n, incarnation, envelope, sender)
                if self.servers[n].is_current(incarnation) =>
            {
                self.receive(n, envelope, sender)?;
            }
            Event::UseLogin(n, incarnation, connection, who)
                if self.servers[n].is_current(incarnation) =>
            {
                self.use_login(n, connection, who)?;
            }
            Event::Job(..) | Event::Message(..) | Event::UseLogin(..) => {}
            Event::Request(n, from, ask) => self.serve(n, from, ask)?,
            Event::Answer(to, result) => match (self.client_of(to), result) {
                (Some(c), result) => self.hear(c, to.attempt, result)?,
                (None, Ok((answer, _))) => self.hear_leader(to, &answer)?,
                (None, Err(_)) => {}
            },
            Event::Begin(c) => self.begin(c)?,
            Event::Retry(c) => self.retry(c)?,
            Event::Start(n) => self.start(n)?,
            Event::Fault => self.inject_fault(),
        }
        self.ledger.lock().failure.take().map_or(Ok(()), Err)
    }

    fn inject_fault(&mut self) {
        let pause = self.random.exponential(SECOND);
        self.after(pause, Event::Fault);
        if !self.has_faults {
            return;
        }
        self.stats.faults += 1;
        let n = self.any_node();
        let outage = self.random.below(SECOND);
        if self.random.chance(0.5) {
            self.stats.crashes += 1;
            self.power_off(n);
            self.after(outage, Event::Start(n));
            return;
        }
        // Clients still reach the node, so it has the chance to serve them from stale state.
        trace!(self, "node {} is cut off for {outage} us", n + 1);
        for other in 0..self.servers.len() {
            self.network.cut(n, other, self.now + outage);
            self.network.cut(other, n, self.now + outage);
        }
    }
}
