//! The operations of a test on servers: partition, crash and start them, submit commands, and
//! inspect their progress.

use bytes::Bytes;

use super::{Ended, Lab, TEST_CLIENT, Ticket};
use crate::sim::Time;
use crate::sim::client::history::number_of;
use crate::sim::node::Waiter;
use raftkv::kv::{Kv, Query, Reply};
use raftkv::machine::StateMachine;
use raftkv::raft::{EntryId, Index, Raft};

/// The timeout of a directly submitted command, in ticks. It is longer than any test.
const TICKS: u64 = 1_000_000;

/// A command that a leader has accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Submitted {
    /// Its log entry.
    pub entry: EntryId,
    /// Identifies it for [`Lab::ended`].
    pub ticket: Ticket,
}

/// The session of a script's commands, and the number of its last command.
#[derive(Debug, Default)]
pub struct Numbering {
    pub(crate) session: Option<u64>,
    pub(crate) last_seq: u64,
}

/// Partitions, crashes and restarts.
impl Lab {
    /// How many servers there are.
    pub fn servers(&self) -> usize {
        self.sides.len()
    }

    /// Isolates a server from all others, in both directions. Its process keeps running.
    pub fn disconnect(&mut self, server: usize) {
        self.sides[server] = 1 + server as u64;
        self.rewire();
    }

    /// Connects a server with all others that are connected.
    pub fn connect(&mut self, server: usize) {
        self.sides[server] = 0;
        self.rewire();
    }

    /// Partitions these servers from all others.
    pub fn split(&mut self, side: &[usize]) {
        for server in 0..self.servers() {
            self.sides[server] = if side.contains(&server) { u64::MAX } else { 0 };
        }
        self.rewire();
    }

    fn rewire(&mut self) {
        for from in 0..self.servers() {
            for to in 0..self.servers() {
                if self.sides[from] == self.sides[to] {
                    self.world.network.mend(from, to)
                } else {
                    self.world.network.cut(from, to, Time::MAX)
                }
            }
        }
    }

    /// Whether a server is up and connected.
    pub fn is_connected(&self, server: usize) -> bool {
        self.is_up(server) && self.sides[server] == 0
    }

    /// Whether a server is up.
    pub fn is_up(&self, server: usize) -> bool {
        self.world.nodes[server].running.is_some()
    }

    /// Cuts a server's power and disconnects it. Unsynced data is kept, lost or torn at random. A
    /// server that is down stays down.
    pub fn crash(&mut self, server: usize) {
        self.disconnect(server);
        self.world.nodes[server].retired = true;
        self.world.crash(server, true);
    }

    /// Shuts a server down cleanly, which answers its pending requests.
    pub fn stop(&mut self, server: usize) {
        if self.is_up(server)
            && let Err(failure) = self.world.shut_down(server)
        {
            panic!("{failure}");
        }
        self.crash(server);
    }

    /// Restarts a stopped server from its disk, and connects it.
    pub fn start(&mut self, server: usize) {
        assert!(!self.is_up(server), "server {server} is up");
        self.world.nodes[server].retired = false;
        self.boot(server);
        self.connect(server);
    }

    pub(super) fn boot(&mut self, server: usize) {
        if let Err(failure) = self.world.start(server) {
            panic!("{failure}");
        }
    }
}

/// Commands that are submitted to servers directly.
impl Lab {
    /// Submits a command to a server. `None` if the server is down or is not the leader.
    pub fn submit(&mut self, server: usize, command: Bytes) -> Option<Submitted> {
        if !self.is_up(server) {
            return None;
        }
        self.world.last_id += 1;
        let attempt = self.world.last_id;
        let waiter = Waiter { client: TEST_CLIENT, attempt };
        let submitted = self.world.input(server, |shared, outbox| {
            let waiter = outbox.reply_handle(waiter);
            shared.update(|replica| replica.submit(command, TICKS, waiter))
        });
        let entry = match submitted {
            Ok(entry) => entry?,
            Err(failure) => panic!("{failure}"),
        };
        let ticket = Ticket(attempt);
        Some(Submitted { entry, ticket })
    }

    /// The outcome of a command, once it has one.
    pub fn ended(&self, ticket: Ticket) -> Option<&Ended> {
        self.world.direct.answer(ticket)
    }
}

/// The servers' progress.
impl Lab {
    /// The core of a server that is up.
    pub fn with_raft<T>(&self, server: usize, read: impl FnOnce(&Raft) -> T) -> Option<T> {
        let running = self.world.nodes[server].running.as_ref()?;
        Some(running.shared.with_raft(read))
    }

    /// The number of servers that have executed this entry.
    pub fn executed_entry(&self, entry: EntryId) -> usize {
        let canonical = &self.world.checks.canonical;
        let known = canonical.get(entry.index as usize - 1);
        if known.is_some_and(|known| known.entry.id == entry) {
            self.executed_up_to(entry.index)
        } else {
            0
        }
    }

    fn executed_up_to(&self, index: Index) -> usize {
        let applied = |server| self.with_raft(server, Raft::applied_index);
        let all = (0..self.servers()).filter_map(applied);
        all.filter(|applied| *applied >= index).count()
    }

    /// The 1-based position of the entry at `index` among the committed commands. The course calls
    /// this the index. A leader's no-op entry and the opening of a session do not count.
    pub fn place(&self, index: Index) -> u64 {
        let canonical = &self.world.checks.canonical[..index as usize];
        canonical.iter().filter(|c| is_command(&c.entry)).count() as u64
    }

    /// How many servers have executed at least `n` commands. Other entries, such as a leader's
    /// no-op, do not count.
    pub fn executed(&self, n: u64) -> usize {
        let canonical = self.world.checks.canonical.iter();
        let mut commands = canonical.filter(|c| is_command(&c.entry));
        let command = commands.nth(n as usize - 1);
        command.map_or(0, |c| self.executed_up_to(c.entry.id.index))
    }

    /// The position of an entry among the commands in this server's log, committed or not.
    pub fn place_in_log(&self, server: usize, index: Index) -> u64 {
        let place = self.with_raft(server, |raft| {
            let entries = (raft.first_index()..=index).filter_map(|index| raft.entry(index));
            entries.filter(|entry| is_command(entry)).count() as u64
        });
        place.expect("the server is up")
    }

    /// The value of a key in a server's store.
    pub fn value_at(&self, server: usize, key: &[u8]) -> Bytes {
        let key = Bytes::copy_from_slice(key);
        match self.machine(server).query(0, &Query::Get { key }.to_bytes()) {
            Reply::Value(value) => value.unwrap_or_default(),
            other => panic!("unexpected reply to a get: {other:?}"),
        }
    }

    pub(super) fn machine(&self, server: usize) -> Kv {
        let running = self.world.nodes[server].running.as_ref();
        running.expect("the server is up").state()
    }

    /// How many requests the servers sent each other, lost ones included.
    pub fn requests(&self) -> u64 {
        self.world.direct.traffic.requests()
    }

    /// How many requests were sent to a server.
    pub fn requests_to(&self, server: usize) -> u64 {
        self.world.direct.traffic.requests_to(server)
    }

    /// The framed bytes that servers sent each other: all requests, and the replies that arrived.
    pub fn bytes(&self) -> u64 {
        self.world.direct.traffic.bytes()
    }
}

fn is_command(entry: &raftkv::raft::Entry) -> bool {
    match &entry.payload {
        raftkv::raft::Payload::Command(command) => number_of(command).is_some(),
        raftkv::raft::Payload::Empty | raftkv::raft::Payload::Configuration(_) => false,
    }
}
