//! A single-threaded Redis front end on an in-memory store.

#[cfg(test)]
pub(super) mod fake_node;

use std::fmt;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::sync::Arc;

use bytes::Bytes;

use crate::kv::{Command, Kv, Limits, Query, Reply};
use crate::machine::{At, Gate, StateMachine};
use crate::net::{
    FakeNodeApi, NodeContext, Overview, ProtocolServer, ReplyTo, Service, TestConnection, Totals,
};
use crate::raft::{Envelope, LoggedConfiguration, NodeId, RoleName};
use crate::redis::host_alone;
use crate::wire::client::{AccessStatus, Answer, Ask, DiskStatus, Request, Status};
use crate::wire::handshake::{Hello, PeerWelcome, Welcome};
use crate::wire::members::MembersReport;

/// Where the node says that it is.
const ADDRESS: (Ipv4Addr, u16) = (Ipv4Addr::LOCALHOST, 7001);

/// More store requests than this in one run count as an infinite loop.
const ENDLESS: usize = 1_000_000;

/// An in-memory store that serves the Redis protocol on the caller's thread, without consensus.
///
/// It is deterministic, except for commands that use the wall clock, random keys or timings. Time
/// advances only when told to [`pass`](Self::pass). It has no keyspace notifications and no users.
///
/// ```
/// use raftkv::kv::Limits;
/// use raftkv::testkit::RedisNode;
///
/// let mut node = RedisNode::new(Limits::default())?;
/// let client = node.connect()?;
/// node.send(client, b"SET a 1\r\nINCR a\r\n");
/// node.run();
/// assert_eq!(node.receive(client)?, b"+OK\r\n:2\r\n");
/// # Ok::<(), std::io::Error>(())
/// ```
pub struct RedisNode {
    host: Box<dyn ProtocolServer>,
    clients: Vec<TestConnection>,
    leader: Leader,
}

impl fmt::Debug for RedisNode {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("RedisNode").field("clients", &self.clients.len()).finish_non_exhaustive()
    }
}

/// The node as its clients' requests reach it: it leads, and executes every command at once.
struct Leader {
    kv: Kv,
    gate: Gate,
    now_ms: u64,
    log: Vec<(At, Bytes)>,
    asked: usize,
}

impl RedisNode {
    /// An empty store with these limits.
    ///
    /// # Errors
    /// If the system refuses a file descriptor.
    pub fn new(limits: Limits) -> io::Result<Self> {
        Self::with_leader(Leader::new(limits))
    }

    #[cfg(test)]
    pub(crate) fn at_cluster_version(version: u32) -> io::Result<Self> {
        Self::with_leader(Leader::raised(Kv::new(Limits::default()), version))
    }

    fn with_leader(leader: Leader) -> io::Result<Self> {
        let host = host_alone(Leader::context(leader.api()))?;
        Ok(Self { host, clients: Vec::new(), leader })
    }

    /// Raises the script time limit to its maximum. The limit is in real time, so the default can
    /// abort a test's heavy script in a debug build on a busy machine.
    pub fn allow_long_scripts(&mut self) {
        let store = self.leader.kv.clone();
        self.leader.kv = store.with_script_time_limit(Some(Kv::MAX_SCRIPT_TIME_LIMIT));
    }

    /// Connects a client and returns its number.
    ///
    /// # Errors
    /// If the system refuses a file descriptor.
    pub fn connect(&mut self) -> io::Result<usize> {
        let connection = TestConnection::new(&*self.host, &mut self.leader)?;
        self.clients.push(connection);
        Ok(self.clients.len() - 1)
    }

    /// Queues a client's bytes until the next [`run`](Self::run).
    pub fn send(&mut self, client: usize, bytes: &[u8]) {
        self.clients[client].send(bytes);
    }

    /// Executes all commands that have arrived, those of several clients together.
    ///
    /// # Panics
    /// If that does not end.
    pub fn run(&mut self) {
        self.leader.asked = 0;
        loop {
            let mut has_heard = false;
            for client in &mut self.clients {
                has_heard |= client.hear(&mut self.leader);
            }
            if !self.host.flush(&mut self.leader) && !has_heard {
                return;
            }
            assert!(self.leader.asked < ENDLESS, "a command does not end");
        }
    }

    /// Parses a client's input without running the store, and returns what its connection holds.
    #[cfg(test)]
    pub(crate) fn held_bytes_after_reading(&mut self, client: usize) -> usize {
        self.clients[client].hear(&mut self.leader);
        self.clients[client].held_bytes()
    }

    /// What a client has received since the last call.
    ///
    /// # Errors
    /// If the client cannot read.
    pub fn receive(&mut self, client: usize) -> io::Result<Vec<u8>> {
        self.clients[client].receive()
    }

    /// Whether the client still sees its connection as open.
    pub fn is_connected(&self, client: usize) -> bool {
        self.clients[client].is_open()
    }

    /// Advances time, as on a leader that has yet to remove what expires meanwhile.
    pub fn advance(&mut self, ms: u64) {
        self.leader.now_ms = self.leader.now_ms.saturating_add(ms);
    }

    /// Advances time and removes expired keys.
    pub fn pass(&mut self, ms: u64) {
        self.advance(ms);
        while let Some((due_ms, command)) = self.leader.kv.due()
            && due_ms <= self.leader.now_ms
        {
            self.leader.execute(command);
        }
    }

    /// Asks the store itself.
    pub fn query(&self, query: &Query) -> Reply {
        self.leader.kv.query(self.leader.now_ms, &query.to_bytes())
    }

    /// The store.
    pub fn store(&self) -> &Kv {
        &self.leader.kv
    }

    /// The commands that the store has executed, each with its index and time.
    pub fn log(&self) -> &[(At, Bytes)] {
        &self.leader.log
    }
}

impl Leader {
    fn new(limits: Limits) -> Self {
        let kv = Kv::new(limits);
        let cluster_version = kv.newest_level();
        Self::raised(kv, cluster_version)
    }

    fn raised(kv: Kv, cluster_version: u32) -> Self {
        let mut leader = Self { gate: kv.gate(), kv, now_ms: 0, log: Vec::new(), asked: 0 };

        leader.execute(Command::Raise { cluster_version }.to_bytes());
        leader
    }

    fn api(&self) -> FakeNodeApi {
        let status = self.status();
        FakeNodeApi { overview: Box::new(move || overview(status.clone())), ..Default::default() }
    }

    fn context(api: FakeNodeApi) -> NodeContext {
        let address = SocketAddr::from(ADDRESS);
        NodeContext {
            cluster: "alone".into(),
            address: address.to_string(),
            listens: address,
            admin: None,
            names: Vec::new(),
            tls: None,
            requires_login: false,
            api: Arc::new(api),
        }
    }

    fn execute(&mut self, command: Bytes) -> Answer {
        if let Err(why) = (self.gate)(&command) {
            return Answer::Invalid(why);
        }

        let at = At { index: self.log.len() as u64 + 1, time_ms: self.now_ms };
        let commands = if Kv::needs_evaluation(&command) {
            self.kv.evaluate_in_parts(at, &command)
        } else {
            vec![command]
        };

        let mut reply = Reply::Done;
        for (index, command) in (at.index..).zip(commands) {
            let at = At { index, ..at };
            reply = self.kv.apply(at, &command);
            self.log.push((at, command));
        }
        answer(&reply)
    }

    fn status(&self) -> Status {
        let id = 1;
        let index = self.log.len() as u64;
        let gauges = self.kv.gauges().into_iter();
        Status {
            id,
            cluster: "alone".into(),
            role: RoleName::Leader,
            term: 1,
            leader: Some(id),
            members: vec![(id, SocketAddr::from(ADDRESS).to_string())],
            learners: Vec::new(),
            active: vec![id],
            commit: index,
            applied: index,
            last_index: index,
            first_index: 1,
            log_bytes: 0,
            snapshot_index: 0,
            snapshot_bytes: 0,
            snapshot_age_ms: 0,
            sending: Vec::new(),
            cluster_version: self.kv.level(),
            max_version: self.kv.newest_level(),
            uptime_ms: self.now_ms,
            gauges: gauges.map(|(name, value)| (name.into(), value)).collect(),
            snapshot_pending: false,
            snapshot_written: 0,
            stages: Vec::new(),
            disk: DiskStatus::default(),
            access: AccessStatus::default(),
        }
    }
}

fn answer(reply: &Reply) -> Answer {
    let mut bytes = Vec::new();
    Kv::encode_reply(reply, &mut bytes);
    Answer::Reply(bytes.into())
}

impl Service for Leader {
    fn hello(&mut self, _: &Hello, _: SocketAddr) -> Option<Welcome> {
        None
    }

    fn welcomed(&mut self, _: &PeerWelcome, _: &str) {}

    fn report_unreachable(&mut self, _: NodeId) {}

    fn peer(&mut self, _: Envelope) {}

    fn request(&mut self, request: Request, reply: ReplyTo) {
        self.asked += 1;
        reply.send(match request.ask {
            Ask::Submit(command) => self.execute(command),
            Ask::Query(query) => answer(&self.kv.query(self.now_ms, &query)),
            Ask::Status => Answer::Status(Box::new(self.status())),
            _ => Answer::Invalid("this node is alone".into()),
        });
    }

    fn flush(&mut self) {}
}

/// Redis clients read only settings from it, which never change here.
fn overview(status: Status) -> Overview {
    let members = MembersReport {
        id: status.id,
        leader: status.leader,
        term: status.term,
        commit: status.commit,
        last_index: status.last_index,
        configuration: LoggedConfiguration::default(),
        committed: 0,
        blocker: None,
        members: Vec::new(),
    };
    Overview {
        durable: status.commit,
        status,
        members,
        totals: Totals::default(),
        clients: 0,
        waiting: (0, 0),
    }
}
