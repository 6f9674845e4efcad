//! Clients that keep running through every incident, on the product's [`Dispatcher`], and the check
//! that every acknowledged append was executed.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use raftkv::client::{Answered, Attempt, CallError, Dispatcher, RequestKind, Routes, Step};
use raftkv::kv::{Kv, Op, Query, Reply};
use raftkv::machine::StateMachine;
use raftkv::users::Principal;
use raftkv::wire::client::Answer;

use super::ledger::Position;
use super::locks::Claim;
use super::redis::Push;
use super::server::ATTEMPT;
use super::{Event, MS, SECOND, Site};
use crate::sim::client::text;
use crate::sim::membership::place_of;
use crate::sim::node::{Waiter, address};
use crate::sim::world::random::Random;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Time};

pub(super) const EXECUTED: &str = "every acknowledged write is executed";

#[derive(Clone, Copy, PartialEq, Eq)]
enum Role {
    Writer,
    /// Writes so rarely that its session is often from a discarded history.
    Sleeper,
    Locker,
    Admin,
    User,
    Redis,
}

/// An operation in flight.
enum Pending {
    /// A native request, and the time of its call.
    Native(RequestKind, Time),
    Redis(Push),
}

/// A client with at most one operation in flight.
pub(super) struct Client {
    role: Role,
    /// The principal with which nodes sign its requests.
    pub by: Principal,
    /// Its entry in the lock's queue.
    pub claim: Option<Claim>,
    /// Whether it checks the cluster's lineage. If not, only the server protects it from another
    /// history.
    checks_lineage: bool,
    dispatcher: Dispatcher<Pending>,
    attempts: BTreeMap<u64, Attempt>,
    /// The position of the replica that answered last.
    answered_at: Position,
}

/// An operation that was answered without an error.
#[derive(Debug)]
pub(super) struct Acknowledged {
    pub client: usize,
    pub intent: RequestKind,
    pub called: Time,
    pub reply: Reply,
    /// The position of the replica when it answered.
    pub at: Position,
}

impl Client {
    pub fn draw_all(nodes: usize, random: &mut Random) -> Vec<Self> {
        let mut roles =
            [&[Role::Writer; 2][..], &[Role::Sleeper; 8], &[Role::Locker; 3], &[Role::Redis; 2]]
                .concat();
        if random.chance(0.6) {
            roles.extend([Role::Admin, Role::User, Role::User]);
        }
        let client = |role| Self {
            role,
            // This principal has every permission, whether or not users exist.
            by: Principal::Node,
            claim: None,
            checks_lineage: random.chance(0.25),
            dispatcher: connect(nodes, random),
            attempts: BTreeMap::new(),
            answered_at: Position::default(),
        };
        roles.into_iter().map(client).collect()
    }
}

fn connect<T>(nodes: usize, random: &mut Random) -> Dispatcher<T> {
    let mut servers: Vec<String> = (0..nodes).map(address).collect();
    random.shuffle(&mut servers);
    let routes = Routes::new(servers, random.number()).expect("the addresses are valid");
    Dispatcher::new(routes, Duration::from_secs(2), ATTEMPT)
}

pub(super) fn value_of(state: &Kv, key: &Bytes) -> Option<Bytes> {
    let get = Query::Get { key: key.clone() }.to_bytes();
    match state.query(0, &Principal::Node.with_header(&get)) {
        Reply::Value(value) => value,
        other => panic!("unexpected reply to a get: {other:?}"),
    }
}

impl Site {
    pub(super) fn begin(&mut self, c: usize) -> Result<(), Failure> {
        self.last_id += 1;
        let intent = match self.clients[c].role {
            Role::Writer | Role::Sleeper => self.draw_append(c),
            Role::Locker => self.draw_lock_step(c),
            Role::Admin => self.draw_user_change(),
            Role::User => self.draw_access(c)?,
            Role::Redis => return self.begin_push(c),
        };
        trace!(self, "client {c} begins {intent:?}");
        self.stats.operations += 1;
        let now = Duration::from_micros(self.now);
        self.clients[c].dispatcher.begin(now, intent.clone(), Pending::Native(intent, self.now));
        self.drive_dispatcher(c)
    }

    fn begin_push(&mut self, c: usize) -> Result<(), Failure> {
        let push = self.draw_push();
        let now = Duration::from_micros(self.now);
        trace!(self, "client {c} begins {push:?}");
        self.stats.operations += 1;
        let dispatcher = &mut self.clients[c].dispatcher;
        push.request().begin(dispatcher, now, Pending::Redis(push));
        self.drive_dispatcher(c)
    }

    /// Replaces a client by one that has no session and knows no lineage.
    pub(super) fn reconnect(&mut self, c: usize) {
        self.clients[c].dispatcher = connect(self.servers.len(), &mut self.random);
        self.clients[c].attempts.clear();
    }

    fn draw_append(&mut self, c: usize) -> RequestKind {
        // Many short sessions make it likely that a session id and a sequence number both recur.
        if self.random.chance(0.4) {
            self.reconnect(c);
        }
        RequestKind::Write(Op::Append {
            key: format!("log/{c}").into(),
            value: format!("<{}>", self.last_id).into(),
        })
    }

    pub(super) fn retry(&mut self, c: usize) -> Result<(), Failure> {
        let now = Duration::from_micros(self.now);
        let dispatcher = &mut self.clients[c].dispatcher;
        if dispatcher.due().is_none_or(|due| due > now) {
            return Ok(());
        }
        dispatcher.wake(now);
        self.drive_dispatcher(c)
    }

    pub(super) fn hear(
        &mut self,
        c: usize,
        attempt: u64,
        result: Result<(Answer, Position), CallError>,
    ) -> Result<(), Failure> {
        let client = &mut self.clients[c];
        let Some(attempt) = client.attempts.remove(&attempt) else {
            return Ok(());
        };
        let before = client.answered_at.history;
        let result = result.map(|(answer, at)| {
            client.answered_at = at;
            let shared = place_of(&attempt.address).and_then(|n| self.servers[n].shared());
            let members = shared
                .filter(|_| client.checks_lineage)
                .and_then(|shared| shared.members_after(attempt.known));
            Answered { answer, members }
        });
        let has_crossed =
            before != client.answered_at.history && client.dispatcher.sessions().next().is_some();
        let now = Duration::from_micros(self.now);
        client.dispatcher.heard(now, (attempt.request_id, attempt.server), result);
        if has_crossed {
            self.count("session meets another history");
        }
        self.drive_dispatcher(c)
    }

    fn drive_dispatcher(&mut self, c: usize) -> Result<(), Failure> {
        while let Some(step) = self.clients[c].dispatcher.step() {
            match step {
                Step::Ask(attempt) => self.ask(c, attempt),
                Step::Done(Pending::Redis(push), Ok(reply)) => {
                    self.check_push(&push, &reply, self.clients[c].answered_at)?;
                    self.think(c);
                }
                Step::Done(Pending::Native(intent, called), Ok(reply)) => {
                    let at = self.clients[c].answered_at;
                    self.check(&Acknowledged { client: c, intent, called, reply, at })?;
                    self.think(c);
                }
                Step::Done(_, Err(error)) => {
                    trace!(self, "client {c} fails: {error}");
                    if matches!(error, raftkv::client::Error::Denied { .. }) {
                        self.count("access denied");
                    }
                    if self.clients[c].checks_lineage {
                        self.reconnect(c);
                    }
                    self.think(c);
                }
            }
        }
        if let Some(due) = self.clients[c].dispatcher.due() {
            self.queue.add(self.now.max(due.as_micros() as Time + 1), Event::Retry(c));
        }
        Ok(())
    }

    fn ask(&mut self, client: usize, attempt: Attempt) {
        self.last_id += 1;
        self.stats.attempts += 1;
        let from = Waiter { client: self.servers.len() + client, attempt: self.last_id };
        let n = place_of(&attempt.address).expect("clients know no other addresses");
        self.send(from.client, n, &Event::Request(n, from, attempt.ask.clone()));
        let lost = Err(CallError::Lost("no answer in time".into()));
        self.after(attempt.timeout.as_micros() as Time, Event::Answer(from, lost));
        self.clients[client].attempts.insert(from.attempt, attempt);
    }

    fn think(&mut self, c: usize) {
        let mean = match self.clients[c].role {
            Role::Sleeper => 2 * SECOND,
            // A holder that stalls may outlast its lease, or its history.
            Role::Locker if self.random.chance(0.05) => SECOND,
            Role::Admin | Role::Redis => 200 * MS,
            Role::Writer | Role::Locker | Role::User => 100 * MS,
        };
        let pause = self.random.exponential(mean);
        self.after(pause, Event::Begin(c));
    }

    fn check(&mut self, done: &Acknowledged) -> Result<(), Failure> {
        trace!(self, "{done:?}");
        self.stats.replies += 1;
        match self.clients[done.client].role {
            Role::Writer | Role::Sleeper => self.check_append(done),
            Role::Locker => self.check_lock_step(done),
            Role::User => self.check_access(done),
            Role::Redis => unreachable!("Redis clients send no native requests"),
            Role::Admin => {
                self.count("user change");
                Ok(())
            }
        }
    }

    /// Checks that the history that acknowledged an append holds it once. The ledger's checks
    /// ensure that this history never loses it.
    fn check_append(&mut self, done: &Acknowledged) -> Result<(), Failure> {
        let RequestKind::Write(Op::Append { key, value }) = &done.intent else {
            unreachable!("writers only append");
        };
        let stored = value_of(self.ledger.lock().state(done.at), key).unwrap_or_default();
        let found = text(&stored).matches(&text(value)).count();
        if found != 1 {
            let detail = format!("the value occurs {found} times after {done:?}");
            return Err(Failure::new(EXECUTED, detail));
        }
        self.count("append");
        Ok(())
    }
}
