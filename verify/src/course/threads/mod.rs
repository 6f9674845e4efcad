//! The real-time arena: complete nodes with their threads, on an in-memory network.

mod clerks;

use std::collections::{BTreeMap, BTreeSet, HashMap};
use std::ops::RangeInclusive;
use std::sync::Arc;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use parking_lot::Mutex;
use raftkv::kv::{Query, Reply};
use raftkv::machine::StateMachine;
use raftkv::node::{Config, End, Outcome, Pending};
use raftkv::raft::{Entry, EntryId, Index, Message, NodeId, Payload, RoleName, Term};
use raftkv::testkit::{Cluster, Link};
use raftkv::wire::client::{Status, UnknownCause};
use raftkv::wire::frame;

use super::executions::{Executions, Watched, is_command};
use super::{Arena, Scripted, Service, View, server_of};
use crate::sim::lab::{Ended, Every, Numbering, Submitted, Ticket, is_request};
use crate::sim::{Random, Time};
use clerks::Clerks;

/// Longer than any scenario, so that submitted commands never time out.
const COMMAND_TIMEOUT: Duration = Duration::from_secs(120);

const POLL_INTERVAL: Duration = Duration::from_millis(5);

/// A quarter of this, about two entries, stays in memory after a snapshot. A server takes no
/// snapshot by itself until its log is as large as a snapshot file, which is over 8 KiB.
const LOG_BYTES: u64 = 440;

/// The course's unreliable network, with delays in both directions and occasional duplicates.
const UNRELIABLE: Link = Link {
    cut: false,
    min_delay: Duration::ZERO,
    max_delay: Duration::from_millis(26),
    late_permille: 0,
    late_delay: Duration::ZERO,
    loss_permille: 100,
    twice_permille: 20,
};

/// The state of a submitted command.
enum Submission {
    InFlight(Pending<Reply>),
    Ended(Ended),
}

/// Statistics of the traffic between servers.
#[derive(Default)]
struct Traffic {
    requests: BTreeMap<NodeId, u64>,
    bytes: u64,
    /// The recipient and last index of each snapshot sent.
    snapshots: BTreeSet<(NodeId, Index)>,
}

/// Servers whose threads run in real time.
pub struct Threads {
    /// Dropped before the servers, because each Clerk closes its session.
    clerks: Clerks,
    cluster: Cluster<Watched>,
    executions: Executions,
    traffic: Arc<Mutex<Traffic>>,
    started: Instant,
    /// Servers on the same side are connected by `link`.
    sides: Vec<u64>,
    link: Link,
    random: Random,
    numbering: Numbering,
    submissions: Vec<Submission>,
    /// The submitted commands, by term and index.
    commands: HashMap<(u64, Index), Bytes>,
    /// The snapshot interval, and when to check next whether a snapshot is due.
    every: Option<Every>,
    next_check: Time,
    /// The leader observed in each term.
    leaders: Mutex<BTreeMap<Term, usize>>,
}

impl Threads {
    /// Starts the servers, with automatic snapshots off, and the clients.
    pub fn new(servers: usize, clients: usize) -> Self {
        Self::with_log_bytes(servers, clients, None)
    }

    fn with_log_bytes(servers: usize, clients: usize, log_bytes: Option<u64>) -> Self {
        let executions = Executions::default();
        let replicas = executions.clone();
        let adjust = |config: &mut Config| config.snapshot_log_bytes = log_bytes;
        let cluster =
            Cluster::start_with(servers as u64, move || replicas.machine(clients > 0), adjust);
        let traffic = Arc::new(Mutex::new(Traffic::default()));
        let count = traffic.clone();
        // The first election takes at least 250 ms, so the filter is in place before it.
        cluster.network().set_filter(move |envelope| {
            let mut bytes = Vec::new();
            frame::put(envelope, &mut bytes);
            let mut count = count.lock();
            count.bytes += bytes.len() as u64;
            if is_request(&envelope.message) {
                *count.requests.entry(envelope.to).or_insert(0) += 1;
            }
            if let Message::Snapshot { meta, .. } = &envelope.message {
                count.snapshots.insert((envelope.to, meta.last.index));
            }
            true
        });
        Self {
            clerks: Clerks::new(&cluster, clients),
            cluster,
            executions,
            traffic,
            started: Instant::now(),
            sides: vec![0; servers],
            link: Link::default(),
            random: Random::new(servers as u64),
            numbering: Numbering::default(),
            submissions: Vec::new(),
            commands: HashMap::new(),
            every: None,
            next_check: 0,
            leaders: Mutex::default(),
        }
    }

    fn rewire(&self) {
        for (from, side) in self.sides.iter().enumerate() {
            for (to, other) in self.sides.iter().enumerate().filter(|(to, _)| *to != from) {
                let link = if side == other { self.link } else { Link::CUT };
                let network = self.cluster.network();
                network.set_link(id_of(from), id_of(to), link);
            }
        }
    }

    fn put_on_side(&mut self, server: usize, side: u64) {
        self.sides[server] = side;
        self.rewire();
    }

    fn status(&self, server: usize) -> Option<Status> {
        let status = self.cluster.node_if_up(id_of(server))?.status();
        if status.role == RoleName::Leader {
            let mut leaders = self.leaders.lock();
            let first = *leaders.entry(status.term).or_insert(server);
            assert_eq!(first, server, "two leaders in term {}", status.term);
        }
        Some(status)
    }

    /// Waits for a client operation to complete, for at most one poll interval or until `end`.
    fn wait(&mut self, end: Time) {
        self.take_snapshots();
        let left = Duration::from_micros(end.saturating_sub(self.now()));
        self.clerks.wait(left.min(POLL_INTERVAL));
    }

    /// Requests a snapshot from each server at which one is due.
    fn take_snapshots(&mut self) {
        let now = self.now();
        let Some(every) = self.every.filter(|_| now >= self.next_check) else {
            return;
        };
        self.next_check = self.after(POLL_INTERVAL);
        for server in 0..self.servers() {
            let Some(node) = self.cluster.node_if_up(id_of(server)) else {
                continue;
            };
            let status = node.status();
            let is_due = match every {
                Every::Entries(entries) => status.applied >= status.snapshot_index + entries,
                Every::Bytes(bytes) => self.log_bytes(server) >= bytes,
            };
            if is_due && !status.snapshot_pending {
                node.take_snapshot();
            }
        }
    }

    fn executed_up_to(&self, index: Index) -> usize {
        let all = (0..self.servers()).filter_map(|server| self.status(server));
        all.filter(|status| status.applied >= index).count()
    }
}

impl Arena for Threads {
    fn nominal_timeout(&self) -> Duration {
        Duration::from_millis(500)
    }

    fn leader_poll_interval(&mut self) -> Duration {
        POLL_INTERVAL
    }

    fn poll_interval(&self) -> Duration {
        POLL_INTERVAL
    }

    fn rounds(&self, course: u64) -> u64 {
        match course {
            0..100 => course.div_ceil(2),
            _ => course / 5,
        }
    }

    fn set_unreliable(&mut self, unreliable: bool) {
        self.link = match unreliable {
            true => UNRELIABLE,
            false => Link::default(),
        };
        self.clerks.set_unreliable(unreliable);
        self.rewire();
    }

    /// The course delays two thirds of the responses by 200 to 2,200 ms. This delays a third of all
    /// messages by half as much.
    fn set_long_reordering(&mut self, long_reordering: bool) {
        self.link.late_permille = if long_reordering { 333 } else { 0 };
        self.link.late_delay = Duration::from_millis(1100);
        self.rewire();
    }

    fn now(&self) -> Time {
        self.started.elapsed().as_micros() as Time
    }

    fn run_to(&mut self, end: Time) {
        while self.now() < end {
            self.wait(end);
        }
    }

    fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.after(limit);
        loop {
            if holds(self) {
                return true;
            }
            if self.now() >= end {
                return false;
            }
            self.wait(end);
        }
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.random.below(bound)
    }

    fn servers(&self) -> usize {
        self.sides.len()
    }

    fn disconnect(&mut self, server: usize) {
        self.put_on_side(server, 1 + server as u64);
    }

    fn connect(&mut self, server: usize) {
        self.put_on_side(server, 0);
    }

    fn is_connected(&self, server: usize) -> bool {
        self.is_up(server) && self.sides[server] == 0
    }

    fn is_up(&self, server: usize) -> bool {
        self.cluster.is_up(id_of(server))
    }

    fn crash(&mut self, server: usize) {
        self.disconnect(server);
        if self.is_up(server) {
            self.cluster.crash(id_of(server));
        }
    }

    /// A crash suffices here: it stops the server's threads, which end the pending commands.
    fn stop(&mut self, server: usize) {
        self.crash(server);
    }

    fn start(&mut self, server: usize) {
        self.cluster.restart(id_of(server));
        self.connect(server);
    }

    /// Submits each command from its own thread.
    fn submit_all(&mut self, server: usize, commands: Vec<Bytes>) -> Vec<Option<Submitted>> {
        let Some(node) = self.cluster.node_if_up(id_of(server)) else {
            return vec![None; commands.len()];
        };
        let all: Vec<_> = thread::scope(|scope| {
            let start = |command: &Bytes| node.start(command.clone(), COMMAND_TIMEOUT).ok();
            let threads = commands.iter().map(|command| scope.spawn(move || start(command)));
            let threads: Vec<_> = threads.collect();
            threads
                .into_iter()
                .map(|thread| thread.join().expect("a submitting thread panicked"))
                .collect()
        });
        let mut submitted = Vec::new();
        for (pending, command) in all.into_iter().zip(commands) {
            submitted.push(pending.map(|pending| {
                let entry = pending.id();
                let ticket = Ticket(self.submissions.len() as u64);
                self.submissions.push(Submission::InFlight(pending));
                self.commands.insert((entry.term, entry.index), command);
                Submitted { entry, ticket }
            }));
        }
        submitted
    }

    fn ended(&mut self, ticket: Ticket) -> Option<Ended> {
        let start = &mut self.submissions[ticket.0 as usize];
        if let Submission::InFlight(pending) = start {
            *start = Submission::Ended(match pending.wait(Duration::ZERO) {
                Outcome::Reply(reply) => Ended::Reply(reply),
                Outcome::Ended(End::Unknown(UnknownCause::Timeout)) => return None,
                Outcome::Ended(End::Unknown(cause)) => Ended::Unknown(cause),
                other => Ended::Not(format!("{other:?}")),
            });
        }
        match start {
            Submission::Ended(ended) => Some(ended.clone()),
            Submission::InFlight(_) => None,
        }
    }

    fn numbering(&mut self) -> &mut Numbering {
        &mut self.numbering
    }

    fn view(&self, server: usize) -> Option<View> {
        let status = self.status(server)?;
        Some(View {
            term: status.term,
            leader: status.leader.map(server_of),
            leads: status.role == RoleName::Leader,
        })
    }

    fn executed_entry(&self, entry: EntryId) -> usize {
        let submitted = self.commands.get(&(entry.term, entry.index));
        let executed = self.executions.at(entry.index);
        match executed.is_some() && executed.as_ref() == submitted {
            true => self.executed_up_to(entry.index),
            false => 0,
        }
    }

    fn place(&self, index: Index) -> u64 {
        self.executions.up_to(index).len() as u64
    }

    fn executed(&self, n: u64) -> usize {
        let executed = self.executions.up_to(Index::MAX);
        let index = executed.get(n as usize - 1);
        index.map_or(0, |index| self.executed_up_to(*index))
    }

    fn place_in_log(&self, server: usize, index: Index) -> u64 {
        let node = self.cluster.node(id_of(server));
        let mut places = 0;
        node.wait_until(Duration::ZERO, |raft| {
            let held = raft.first_index()..=index;
            let entries = held.filter_map(|index| raft.entry(index));
            let commands = entries.filter(|entry| match &entry.payload {
                Payload::Command(command) => is_command(command),
                Payload::Empty | Payload::Configuration(_) => false,
            });
            // Applied entries may already have been compacted.
            let executed = self.executions.up_to(raft.first_index() - 1);
            places = executed.len() + commands.count();
            true
        });
        places as u64
    }

    fn value_at(&self, server: usize, key: &[u8]) -> Bytes {
        let key = Bytes::copy_from_slice(key);
        let query = Query::Get { key }.to_bytes();
        let node = self.cluster.node(id_of(server));
        match node.with_machine(|machine| machine.kv.query(0, &query)) {
            Reply::Value(value) => value.unwrap_or_default(),
            other => panic!("unexpected reply to a get: {other:?}"),
        }
    }

    /// Recreates the cluster with the settings for snapshots.
    fn snapshot(&mut self, every: Every) {
        let is_fresh = self.submissions.is_empty() && self.clerks.history().is_empty();
        assert!(is_fresh, "snapshots must be enabled before the first command");
        let unreliable = self.link.loss_permille > 0;
        *self = Self::with_log_bytes(self.servers(), self.clients(), Some(LOG_BYTES));
        self.every = Some(every);
        self.set_unreliable(unreliable);
    }

    fn snapshot_index(&self, server: usize) -> Index {
        self.status(server).map_or(0, |status| status.snapshot_index)
    }

    fn installs(&self) -> u64 {
        self.traffic.lock().snapshots.len() as u64
    }

    fn held(&self, server: usize) -> RangeInclusive<Index> {
        let status = self.status(server).expect("the server is up");
        status.first_index..=status.last_index
    }

    fn log_bytes(&self, server: usize) -> usize {
        let mut bytes = 0;
        if let Some(node) = self.cluster.node_if_up(id_of(server)) {
            node.wait_until(Duration::ZERO, |raft| {
                let held = raft.first_index()..=raft.last().index;
                let entries = held.filter_map(|index| raft.entry(index));
                bytes = entries.map(Entry::weight).sum();
                true
            });
        }
        bytes
    }

    fn log_file_bytes(&self, _: usize) -> Option<usize> {
        None
    }

    fn requests(&self) -> u64 {
        self.traffic.lock().requests.values().sum()
    }

    fn requests_to(&self, server: usize) -> u64 {
        let traffic = self.traffic.lock();
        let requests = traffic.requests.get(&id_of(server));
        requests.copied().unwrap_or(0)
    }

    fn bytes(&self) -> u64 {
        self.traffic.lock().bytes
    }

    fn check_end(&mut self) {
        assert_eq!(self.executions.contradiction(), None);
        self.check_logs();
    }
}

/// Converts a server number to a node ID.
fn id_of(server: usize) -> NodeId {
    server as NodeId + 1
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_network_stays_unreliable_when_snapshots_begin() {
        let mut arena = Threads::new(1, 0);
        arena.set_unreliable(true);
        arena.snapshot(Every::Entries(10));
        assert_eq!(arena.link, UNRELIABLE);
    }
}
