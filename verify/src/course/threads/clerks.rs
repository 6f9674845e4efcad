//! Clients of the threaded arena. Each is a thread with a Clerk and one request in flight, over a
//! transport that the scenario can cut or make lossy.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};
use std::time::{Duration, Instant};

use crossbeam::channel::{self, Receiver, Sender, bounded};
use parking_lot::Mutex;
use raftkv::client::{Answered, CallError, Clerk, Error, Options, Stop, Transport};
use raftkv::kv::Reply;
use raftkv::machine::StateMachine;
use raftkv::raft::{Index, NodeId};
use raftkv::testkit::{ClientLink, Cluster, Unreliable, address};
use raftkv::wire::client::Ask;

use super::{Threads, id_of};
use crate::course::{Arena, Service};
use crate::sim::lab::{Call, FRAME};
use crate::sim::{self, Action, End, Random, Record, Time};

/// The course's unreliable network between clients and servers.
const UNRELIABLE: ClientLink = ClientLink {
    max_delay: Duration::from_millis(26),
    lost_requests_permille: 100,
    lost_answers_permille: 100,
};

/// The maximum time until a call to an unreachable server fails, in microseconds.
const SHORT_DELAY: u64 = 100_000;

/// The same limit with long delays.
const LONG_DELAY: u64 = 7_000_000;

/// A call that takes this long fails the test.
const DEADLINE: Duration = Duration::from_secs(30);

/// The clients and their history.
pub struct Clerks {
    clients: Vec<Client>,
    faults: Arc<Faults>,
    history: Vec<Record>,
    ended: Receiver<Ended>,
    /// Keeps the channel open, so that waits still block when there are no clients.
    _keep_open: Sender<Ended>,
}

/// The network settings shared by all clients.
#[derive(Default)]
struct Faults {
    unreliable: AtomicBool,
    long_delays: AtomicBool,
}

struct Client {
    clerk: Arc<Clerk>,
    reachable: Arc<Mutex<BTreeSet<String>>>,
    sender: Option<Sender<(usize, Action)>>,
    thread: Option<JoinHandle<()>>,
    last: Option<usize>,
}

/// A completed operation, with its position in the history.
struct Ended {
    place: usize,
    called: Time,
    end: (Time, End),
}

impl Clerks {
    /// Starts clients that can reach all servers.
    pub fn new<S: StateMachine>(cluster: &Cluster<S>, clients: usize) -> Self {
        let (end, ended) = bounded(clients.max(1));
        let faults = Arc::new(Faults::default());
        let begun = Instant::now();
        let start = |seed| Client::start(cluster, seed, faults.clone(), begun, end.clone());
        Self {
            clients: (0..clients as u64).map(start).collect(),
            faults,
            history: Vec::new(),
            ended,
            _keep_open: end,
        }
    }

    pub fn len(&self) -> usize {
        self.clients.len()
    }

    pub fn history(&self) -> &[Record] {
        &self.history
    }

    pub fn set_unreliable(&self, unreliable: bool) {
        self.faults.unreliable.store(unreliable, Ordering::Relaxed);
    }

    pub fn set_long_delays(&self, long_delays: bool) {
        self.faults.long_delays.store(long_delays, Ordering::Relaxed);
    }

    /// Lets a client reach these servers and no others.
    pub fn connect(&self, client: usize, servers: impl Iterator<Item = NodeId>) {
        *self.clients[client].reachable.lock() = servers.map(address).collect();
    }

    pub fn begin(&mut self, client: usize, action: Action) -> Call {
        let place = self.history.len();
        self.history.push(Record {
            client,
            action: action.clone(),
            // Set on completion, from the client thread's measurement.
            called: 0,
            number: None,
            end: None,
        });
        let client = &mut self.clients[client];
        let last = client.last.replace(place);
        let is_idle = last.is_none_or(|last| self.history[last].end.is_some());
        assert!(is_idle, "the client already has an operation in flight");
        let sender = client.sender.as_ref().expect("the client is running");
        sender.send((place, action)).expect("its thread is running");
        Call(place)
    }

    /// Waits up to `limit` for an operation to complete.
    pub fn wait(&mut self, limit: Duration) {
        if let Ok(ended) = self.ended.recv_timeout(limit) {
            let record = &mut self.history[ended.place];
            record.called = ended.called;
            record.end = Some(ended.end);
        }
    }

    pub fn attempts(&self) -> u64 {
        let clerks = self.clients.iter().map(|client| client.clerk.stats());
        clerks.map(|stats| stats.attempts).sum()
    }
}

impl Drop for Clerks {
    fn drop(&mut self) {
        for client in &mut self.clients {
            client.sender = None;
            client.clerk.canceller().cancel();
        }
        for client in &mut self.clients {
            // If the thread panicked, its unfinished operation has already failed the test.
            let _ = client.thread.take().map(JoinHandle::join);
        }
    }
}

impl Client {
    fn start<S: StateMachine>(
        cluster: &Cluster<S>,
        seed: u64,
        faults: Arc<Faults>,
        begun: Instant,
        ended: Sender<Ended>,
    ) -> Self {
        let reachable = Arc::new(Mutex::new(cluster.ids().map(address).collect()));
        let transport = ClientTransport {
            reliable: cluster.transport(),
            unreliable: Unreliable::new(cluster.transport(), UNRELIABLE, seed),
            reachable: reachable.clone(),
            faults,
            random: Mutex::new(Random::new(seed)),
        };
        let options = Options { deadline: DEADLINE, seed, ..Options::default() };
        let clerk = Clerk::over(Arc::new(transport), cluster.ids().map(address), options);
        let clerk = Arc::new(clerk.expect("the addresses are valid"));
        let (sender, receiver) = bounded::<(usize, Action)>(1);
        let own = clerk.clone();
        let now = move || begun.elapsed().as_nanos() as Time;
        let thread = thread::spawn(move || {
            for (place, action) in receiver {
                let called = now();
                let end = match execute_action(&own, action) {
                    Ok(reply) => End::Reply(reply),
                    Err(error) => End::Unknown(error.to_string()),
                };
                let end = (now(), end);
                let _ = ended.send(Ended { place, called, end });
            }
        });
        Self { clerk, reachable, sender: Some(sender), thread: Some(thread), last: None }
    }
}

fn execute_action(clerk: &Clerk, action: Action) -> Result<Reply, Error> {
    match action {
        Action::Execute(op) => clerk.execute(op),
        Action::Get(key) => clerk.get(key).map(Reply::Value),
        Action::Scan(scan) => clerk.scan(scan).map(Reply::Page),
        Action::Read(transaction) => clerk.transact(transaction).map(Reply::Transacted),
        Action::Redis(_) | Action::Etcd(_) => unreachable!("the course has only native requests"),
    }
}

/// A client's transport, with the scenario's faults.
struct ClientTransport {
    reliable: Arc<dyn Transport>,
    unreliable: Unreliable,
    reachable: Arc<Mutex<BTreeSet<String>>>,
    faults: Arc<Faults>,
    random: Mutex<Random>,
}

impl ClientTransport {
    fn reaches(&self, server: &str) -> bool {
        self.reachable.lock().contains(server)
    }

    /// Fails a call to an unreachable server after a random delay.
    fn fail_after_delay(&self, server: &str, timeout: Duration) -> Result<Answered, CallError> {
        let limit = match self.faults.long_delays.load(Ordering::Relaxed) {
            true => LONG_DELAY,
            false => SHORT_DELAY,
        };
        let time = Duration::from_micros(self.random.lock().below(limit));
        let _ = channel::after(time.min(timeout)).recv();
        Err(CallError::Lost(format!("no answer from {server}")))
    }
}

impl Transport for ClientTransport {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        if !self.reaches(server) {
            return self.fail_after_delay(server, timeout);
        }
        let answer = match self.faults.unreliable.load(Ordering::Relaxed) {
            true => self.unreliable.call(server, ask, known, timeout, stop),
            false => self.reliable.call(server, ask, known, timeout, stop),
        };
        match answer {
            Err(CallError::NotSent(_)) => self.fail_after_delay(server, timeout),
            // The client may have been disconnected while the server handled the request.
            Ok(_) if !self.reaches(server) => self.fail_after_delay(server, timeout),
            // Drop the server list: the scenario decides which servers a client knows.
            Ok(Answered { answer, .. }) => Ok(answer.into()),
            lost => lost,
        }
    }
}

impl Service for Threads {
    fn clients(&self) -> usize {
        self.clerks.len()
    }

    fn split(&mut self, side: &[usize]) {
        for server in 0..self.servers() {
            self.sides[server] = if side.contains(&server) { u64::MAX } else { 0 };
        }
        self.rewire();
    }

    fn connect_client(&mut self, client: usize, servers: &[usize]) {
        self.clerks.connect(client, servers.iter().copied().map(id_of));
    }

    fn set_long_delays(&mut self, long_delays: bool) {
        self.clerks.set_long_delays(long_delays);
    }

    fn begin(&mut self, client: usize, action: Action) -> Call {
        self.clerks.begin(client, action)
    }

    fn give_up(&mut self, client: usize) {
        self.clerks.clients[client].clerk.canceller().cancel();
    }

    fn record(&self, call: Call) -> &Record {
        &self.clerks.history()[call.0]
    }

    fn attempts(&self) -> u64 {
        self.clerks.attempts()
    }

    fn snapshot_bytes(&self, server: usize) -> u64 {
        let bytes = self.status(server).map_or(0, |s| s.snapshot_bytes);
        bytes.saturating_sub(FRAME)
    }

    fn check_history(&mut self) {
        self.cluster.wait_for_agreement();
        if let Err(failure) = sim::seen(self.clerks.history()) {
            panic!("{failure}");
        }
    }
}
