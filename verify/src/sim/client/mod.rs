//! Simulated clients, with their `workload` and recorded `history`. The production [`Dispatcher`]
//! tracks and retries their requests; the simulator only performs the I/O.

mod blocking;
mod front_end;
pub(crate) mod history;
mod seen;
mod side_actions;
pub(crate) mod watch;
pub(crate) mod workload;

use std::collections::BTreeMap;
use std::time::Duration;

pub(super) use seen::Seen;

use super::RedisOp;
use super::membership::place_of;
use super::network::Kind;
use super::node::{Packet, Waiter, address};
use super::world::plan::Plan;
use super::world::random::Random;
use super::world::trace::trace;
use super::world::{Event, World};
use front_end::FrontEnd;
use history::{Action, End, Record, number_of};
use raftkv::client::{
    Answered, Attempt, CallError, Dispatcher, Error, Kind as ErrorKind, RequestKind, Routes, Step,
};
use raftkv::kv::{Query, Reply};
use raftkv::machine::StateMachine;
use raftkv::testkit::{ForwardingPolicy, RedisRequest, etcd};
use raftkv::wire::client::{Answer, Ask};
use raftkv::wire::members::MemberList;

/// The prefix of the keys that are only appended to and read.
pub(super) const APPEND_KEYS: &[u8] = b"a";

/// A client process.
pub(super) struct Client {
    /// Counts its crashes. Events of an earlier incarnation are dropped.
    pub incarnation: u64,
    /// Its operations in flight, each tagged with its index in the history.
    dispatcher: Dispatcher<usize>,
    /// Set if it forwards as a node's front end does.
    front_end: Option<FrontEnd>,
    /// The requests in flight, with the nodes that they went to.
    attempts: BTreeMap<u64, (Attempt, usize)>,
    /// When the dispatcher must next be woken to retry or time out a request.
    wake_at: Option<Duration>,
    /// What it remembers from earlier replies.
    pub seen: Seen,
    /// How many operations begun after the fault phase have had a reply.
    pub done: u64,
    blocked: Option<blocking::Blocked>,
}

/// A client's timers.
#[derive(Clone, Copy, Debug)]
pub(super) enum Wake {
    /// The next operation begins.
    Begin,
    /// A retry is due, or a request's deadline has passed.
    GoOn,
    /// An attempt times out.
    Timeout(u64),
}

impl Client {
    /// A client that knows all founders or, in runs with membership changes, a random subset.
    pub fn drawn(plan: &Plan, random: &mut Random) -> Self {
        let mut servers: Vec<String> = (0..plan.nodes).map(address).collect();
        if plan.members_change() {
            random.shuffle(&mut servers);
            servers.truncate(random.between(1, plan.nodes as u64) as usize);
        }
        let (seed, count) = (random.number(), servers.len() as u64);
        let own = (seed / 2 % count) as usize;
        let host = place_of(&servers[own]).filter(|_| plan.has_front_ends && seed % 2 == 0);
        let routes = Routes::new(servers, seed).expect("the addresses are valid");
        let micros = Duration::from_micros;
        let (deadline, attempt) = (micros(plan.deadline), micros(plan.attempt_timeout));
        let dispatcher = match host {
            Some(_) => ForwardingPolicy::dispatcher(routes, own, deadline, attempt),
            // Half of the clients read at one node.
            None if seed % 2 == 0 => Dispatcher::new(routes, deadline, attempt).reading_at(own),
            None => Dispatcher::new(routes, deadline, attempt),
        };
        Self {
            incarnation: 0,
            dispatcher,
            front_end: host.map(FrontEnd::at),
            attempts: BTreeMap::new(),
            wake_at: None,
            seen: Seen::default(),
            done: 0,
            blocked: None,
        }
    }

    /// The nodes that it knows.
    pub fn servers(&self) -> impl Iterator<Item = usize> {
        let servers = self.dispatcher.routes().servers().iter();
        servers.filter_map(|server| place_of(server))
    }

    /// Adds a server address, as a user would.
    pub fn add_server(&mut self, address: &str) {
        self.dispatcher.learn(address);
    }

    pub fn is_idle(&self) -> bool {
        self.dispatcher.is_idle()
    }
}

impl World {
    pub(super) fn wake_client(&mut self, c: usize, incarnation: u64, wake: Wake) {
        if self.clients[c].incarnation != incarnation {
            return;
        }
        match wake {
            Wake::Begin => self.begin_operation(c),
            Wake::GoOn => {
                let now = self.time();
                let client = &mut self.clients[c];
                if client.wake_at.is_some_and(|at| at <= now) {
                    client.wake_at = None;
                    client.dispatcher.wake(now);
                    self.follow_leader(c);
                    self.drive_dispatcher(c);
                }
            }
            Wake::Timeout(attempt) => {
                let lost = Err(CallError::Lost("no answer in time".into()));
                self.handle_answer(c, attempt, lost);
            }
        }
    }

    fn at_client(&mut self, c: usize, delay: Duration, wake: Wake) {
        let incarnation = self.clients[c].incarnation;
        let at = self.now + delay.as_micros() as u64;
        self.queue.add(at, Event::Client(c, incarnation, wake));
    }

    /// Schedules the client's next operation after a random think time.
    pub(super) fn think(&mut self, c: usize) {
        let pause = 1 + self.random.exponential(self.plan.think);
        self.at_client(c, Duration::from_micros(pause), Wake::Begin);
    }

    fn begin_operation(&mut self, c: usize) {
        if !self.may_begin(c) {
            return;
        }
        let action = self.draw_action(c);
        self.begin(c, action);
    }

    /// Begins an operation. Returns its index in the history.
    pub(super) fn begin(&mut self, c: usize, action: Action) -> usize {
        trace!(self, "client {c} begins {action:?}");
        let record = self.history.len();
        self.history.push(Record {
            client: c,
            action: action.clone(),
            called: self.now,
            number: None,
            end: None,
        });
        self.stats.operations += 1;
        let now = self.time();
        let dispatcher = &mut self.clients[c].dispatcher;
        let mut begin = |intent| dispatcher.begin(now, intent, record);
        match action {
            Action::Execute(op) => begin(RequestKind::Write(op)),
            Action::Get(key) => begin(RequestKind::Read(Query::Get { key })),
            Action::Scan(scan) => begin(RequestKind::Read(Query::Scan(scan))),
            Action::Read(transaction) => begin(RequestKind::Read(Query::Transact(transaction))),
            Action::Redis(op) => {
                let mut request = workload::redis::request(&op);
                // A front end leaves some requests unmarked, such as those of `ONCE`.
                if self.checks.latest().level() >= workload::redis::SOLE_COPIES
                    && !record.is_multiple_of(5)
                {
                    request = request.as_sole_copy();
                }
                // A front end tries a write as a query only if it expects no change.
                if self.checks.latest().level() >= workload::redis::TENTATIVE_WRITES
                    && op == RedisOp::Poll
                    && !record.is_multiple_of(5)
                {
                    request = request.as_tentative();
                }
                request.begin(dispatcher, now, record);
            }
            Action::Etcd(request) => etcd::begin(&request, dispatcher, now, record),
        }
        self.drive_dispatcher(c);
        record
    }

    fn time(&self) -> Duration {
        Duration::from_micros(self.now)
    }

    /// Takes the next steps of a client's requests. Returns the operations that have ended, and
    /// whether each of them may have been executed.
    fn drive_dispatcher(&mut self, c: usize) -> Vec<(usize, bool)> {
        let mut ended = Vec::new();
        while let Some(step) = self.next_step(c) {
            match step {
                Step::Ask(attempt) => self.ask(c, attempt),
                Step::Done(record, result) => {
                    // As in a front end, the new request is not marked as the sole copy.
                    if let (Action::Redis(op), Ok(reply)) = (&self.history[record].action, &result)
                        && is_unevaluated(op, reply)
                    {
                        let now = self.time();
                        let dispatcher = &mut self.clients[c].dispatcher;
                        workload::redis::request(op).begin(dispatcher, now, record);
                        let former = self.history[record].number.take();
                        self.checks.resent_numbers.extend(former);
                        continue;
                    }
                    let is_full = result.as_ref().is_err_and(Error::is_store_full);
                    self.stats.store_full += u64::from(is_full);
                    let end = result.map_or_else(|error| failed(&error), End::Reply);
                    ended.push((record, !matches!(end, End::NotExecuted(_))));
                    self.finish(c, record, end);
                }
            }
        }
        let client = &mut self.clients[c];
        if let Some(due) = client.due()
            && client.wake_at.is_none_or(|at| due < at)
        {
            client.wake_at = Some(due);
            self.at_client(c, due.saturating_sub(self.time()), Wake::GoOn);
        }
        ended
    }

    fn ask(&mut self, c: usize, attempt: Attempt) {
        self.last_id += 1;
        let id = self.last_id;
        let node = place_of(&attempt.address).expect("clients know no other addresses");
        let owner = self.clients[c].dispatcher.look_up(attempt.request_id);
        if let (Some((Some(record), _)), Ask::Submit(command)) = (owner, &attempt.ask) {
            self.history[*record].number = number_of(command);
        }
        self.stats.attempts += 1;
        let from = Waiter { client: c, attempt: id };
        let (timeout, ask) = (attempt.timeout, attempt.ask.clone());
        self.clients[c].attempts.insert(id, (attempt, node));
        self.note_attempt(c, id);
        self.request(from, node, 0, timeout, ask);
        self.at_client(c, timeout, Wake::Timeout(id));
    }

    /// Sends a request over the network, after `delay`.
    pub(super) fn request(
        &mut self,
        from: Waiter,
        server: usize,
        delay: u64,
        timeout: Duration,
        ask: Ask,
    ) {
        let place = self.nodes.len() + from.client;
        let now = self.now;
        let way = (place, server, Kind::Request);
        let arrival = match delay {
            0 => {
                let arrivals = self.network.arrivals(way, now, &mut self.random);
                arrivals.first().copied()
            }
            _ => {
                let link = (place, server);
                self.network.stray(link, now + delay, &mut self.random)
            }
        };
        match arrival {
            Some(at) => {
                let at = self.after_request_transfer((place, server), at, &ask);
                let timeout = timeout.as_micros() as u64;
                let attempt = self.clients[from.client].attempts.get(&from.attempt);
                let known = attempt.map_or(0, |(attempt, _)| attempt.known);
                let packet = Packet::Request { from, timeout, ask, known };
                self.queue.add(at, Event::Packet(server, packet));
            }
            None => self.lost(from, server),
        }
    }

    /// Sends delayed duplicates of a request to random nodes, and ignores the replies. Call this
    /// only if the original may have been executed: a duplicate of a refused request would make the
    /// refusal untrue.
    fn repeat(&mut self, c: usize, ask: &Ask) {
        while self.random.chance(self.plan.repeat) {
            let server = self.random.below(self.nodes.len() as u64) as usize;
            let delay = self.random.exponential(500_000);
            let nobody = Waiter { client: c, attempt: 0 };
            self.request(nobody, server, delay, Duration::from_secs(1), ask.clone());
            self.stats.repeats += 1;
        }
    }

    /// Handles the reply to an attempt, or its failure.
    pub(super) fn handle_answer(
        &mut self,
        c: usize,
        attempt: u64,
        result: Result<Answer, CallError>,
    ) {
        let Some((attempt, node)) = self.clients[c].attempts.remove(&attempt) else {
            return;
        };
        trace!(self, "client {c} receives from node {}: {result:?}", node + 1);
        let now = self.time();
        let members = self.newer_members(c, node);
        let has_leader = self.leader_of_host(c).is_some();
        let is_front_end = self.clients[c].front_end.is_some();
        let dispatcher = &mut self.clients[c].dispatcher;
        let owner = dispatcher.look_up(attempt.request_id);
        let record = owner.and_then(|(record, _)| record.copied());
        let result = result.map(|answer| Answered { answer, members });
        let of = (attempt.request_id, attempt.server);
        if is_front_end {
            ForwardingPolicy::heard(now, dispatcher, of, result, || has_leader);
        } else {
            dispatcher.heard(now, of, result);
        }
        let in_doubt = dispatcher.look_up(attempt.request_id).is_some_and(|(_, doubt)| doubt);
        let ended = self.drive_dispatcher(c);
        let executed = record.is_some_and(|record| ended.contains(&(record, true)));
        let is_numbered = matches!(&attempt.ask, Ask::Submit(bytes) if number_of(bytes).is_some());
        // The sender of a sole copy never repeats it after its answer, and neither does TCP.
        let is_sole = matches!(&attempt.ask, Ask::Submit(it) if RedisRequest::is_sole_copy(it));
        if is_numbered && (in_doubt || executed && !is_sole) {
            self.repeat(c, &attempt.ask);
        }
    }

    /// The member list that comes with a reply, if the node's is newer than the client's.
    fn newer_members(&self, c: usize, node: usize) -> Option<Box<MemberList>> {
        let running = self.nodes[node].running.as_ref()?;
        let known = self.clients[c].dispatcher.routes().known();
        running.outbox.list_after(known).map(Box::new)
    }

    /// Records the end of an operation.
    fn finish(&mut self, c: usize, place: usize, end: End) {
        let client = &mut self.clients[c];
        let record = &mut self.history[place];
        if let End::Reply(reply) = &end {
            self.stats.replies += 1;
            self.stats.transactions += u64::from(matches!(reply, Reply::Transacted(_)));
            if let Action::Redis(op) = &record.action {
                self.stats.redis += 1;
                self.stats.scripts += u64::from(matches!(op, RedisOp::Count { .. }));
            }
            if let Action::Etcd(request) = &record.action {
                self.etcd.note(request, reply);
            }
            client.done += u64::from(record.called >= self.healed_at);
            client.seen.note(&record.action, reply);
        }
        trace!(self, "client {c} ends {:?}: {end:?}", record.action);
        record.end = Some((self.now, end));
        if !self.pop_ended(c, place) {
            self.think(c);
        }
    }

    /// Breaks the clients' connections to a stopped node. Only some of the clients notice.
    pub(super) fn connections_lost(&mut self, n: usize) {
        for c in 0..self.clients.len() {
            let attempts = self.clients[c].attempts.iter();
            let to_node = attempts.filter(|(_, (_, node))| *node == n);
            let attempts: Vec<u64> = to_node.map(|(attempt, _)| *attempt).collect();
            for attempt in attempts {
                if self.random.chance(0.5) {
                    let lost = Err(CallError::Lost("the connection broke".into()));
                    self.send_answer(n, Waiter { client: c, attempt }, lost);
                }
            }
        }
    }
}

/// Whether the reply lacks the script's result, so that the client must send the script again.
/// The leader may log an empty request in place of a read-only script, or of a script whose session
/// is full. The duplicate table then holds the reply to that empty request. A query likewise leaves
/// out a poll that would take an element.
fn is_unevaluated(op: &RedisOp, reply: &Reply) -> bool {
    matches!(op, RedisOp::Count { .. } | RedisOp::Poll)
        && matches!(reply, Reply::Value(Some(_)))
        && RedisRequest::reply(reply).is_none()
}

/// The outcome of an operation that failed with an error.
fn failed(error: &Error) -> End {
    let detail = error.to_string();
    match error.kind() {
        ErrorKind::Unknown => End::Unknown(detail),
        ErrorKind::No | ErrorKind::Refused | ErrorKind::Unavailable | ErrorKind::Usage => {
            End::NotExecuted(detail)
        }
    }
}

/// Bytes as text, for messages.
pub(super) fn text(bytes: &[u8]) -> String {
    String::from_utf8_lossy(bytes).into_owned()
}
