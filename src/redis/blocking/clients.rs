//! Connects the state machine in [`waiters`](super::waiters) to the feed, the router and the
//! clients' connections. It runs on the `feed` thread.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use super::command;
use super::groups::{self, Consumer};
use super::keys::Registration;
use super::read_ahead::{Input, MAX_READ_AHEAD};
use super::waiters::{Change, Demand, Id, Outcome, Output, Wait, Waiters};
use crate::kv::Revision;
use crate::kv::collection::Kind;
use crate::kv::history::feed::{Effect, Notice};
use crate::kv::redis::request::{Call, Job, Mode};
use crate::kv::redis::response::{End, JobResult};
use crate::memory::Claim;
use crate::net::{LEFT, Replies};
use crate::redis::client::info::ClientInfo;
use crate::redis::client::responder::Responder;
use crate::redis::errors::no_memory;
use crate::redis::pipeline::detached;
use crate::redis::pubsub::notifier::Notifier;
use crate::redis::router::{Router, Task, only_reply};
use crate::resp::{Failure, Value};

/// The bytes of memory for a client, for each word of its command, and for each of its keys with
/// their queues, besides their text.
const CLIENT_BYTES: usize = 1024;
const WORD_BYTES: usize = 32;
const KEY_BYTES: usize = 640;

/// Why a request is sent for a client.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Purpose {
    Probe,
    First,
    Woken,
}

/// A client whose command may wait.
pub(super) struct Client {
    pub id: Id,
    pub info: Arc<ClientInfo>,
    pub responder: Responder,
    pub call: Call,
    pub wait: Wait,
    pub timeout: Option<Duration>,
    /// Whether the client knows the other nodes, and so reconnects to one of them.
    pub can_move: bool,
    pub input: Arc<Input>,
    /// Set once the client is blocked.
    pub registration: Option<Registration>,
}

/// The blocked clients of a node.
pub struct BlockedClients {
    pub waiters: Waiters<Value>,
    clients: BTreeMap<Id, (Client, Claim)>,
    notifier: Arc<Notifier>,
    router: Arc<Router>,
}

/// Returns a function that makes the `feed` thread check whether this client is gone.
pub(super) fn check_later(notifier: &Arc<Notifier>, id: Id) -> impl Fn() + Send + Sync + use<> {
    let notifier = Arc::downgrade(notifier);
    move || {
        if let Some(notifier) = notifier.upgrade() {
            notifier.submit(move |listeners, _| listeners.blocked.check(id));
        }
    }
}

impl Client {
    /// Hands the client to the `feed` thread. See [`Waiters::block`] for `unseen`.
    pub fn enqueue(self, notifier: &Notifier, unseen: Option<Revision>) {
        notifier.submit(move |listeners, replies| {
            listeners.blocked.add(self, unseen, listeners.now, replies);
        });
    }

    /// If an attempt found nothing, returns the first revision whose changes it may have missed.
    pub fn found_nothing(&mut self, result: &JobResult) -> Option<Revision> {
        let End::Blocked(wait) = &result.end else {
            return None;
        };
        // `XREAD` has resolved its `$`.
        if !wait.words.is_empty() {
            self.call.words = detached(&wait.words);
        }
        // A write shares its revision with the commands after it in the same log entry.
        Some(result.revision + u64::from(self.wait.demand == Demand::Entries))
    }

    fn bytes(&self) -> usize {
        let words = self.call.words.iter().map(|word| WORD_BYTES + word.len());
        let keys = self.wait.keys.iter().map(|key| KEY_BYTES + 3 * key.len());
        CLIENT_BYTES + words.chain(keys).sum::<usize>()
    }

    fn attempted(&mut self, result: JobResult) -> Outcome<Value> {
        if let Some(unseen) = self.found_nothing(&result) {
            return Outcome::Empty(unseen);
        }

        let revision = result.revision;
        let reply = only_reply(Ok(result));
        let named = match &reply {
            Value::Error(_) | Value::Failed(..) => return Outcome::Failed(reply),
            Value::Array(parts) => parts.first(),
            Value::Groups(streams) => streams.first().map(|(key, _)| key),
            _ => None,
        };
        // The reply to `BLMOVE` names no key, but that command has only one.
        let key = match named {
            Some(Value::Bulk(key)) => key.clone(),
            _ => self.wait.keys[0].clone(),
        };
        Outcome::Served { revision, key, reply }
    }

    /// The request for the router. Its result goes to the `feed` thread.
    fn task(&self, purpose: Purpose, notifier: Arc<Notifier>) -> Box<Task> {
        self.responder.defer_invalidations();
        let job = match purpose {
            Purpose::Probe => command::probe(&self.call, &self.wait),
            Purpose::First => Job::of(Mode::Blocking, [self.call.clone()]),
            Purpose::Woken => Job::of(Mode::Woken, [self.call.clone()]),
        };

        let id = self.id;
        Task::new(self.info.principal(), job, move |result, _| {
            notifier.submit(move |listeners, replies| {
                listeners.blocked.on_result(id, purpose, result, replies);
            });
        })
        .awaited_by(self.info.clone())
    }

    /// Ends the wait of a client that has left, or whose leaving could not be noticed. Returns
    /// whether it did.
    fn end_if_gone(&self, waiters: &mut Waiters<Value>) -> bool {
        if self.info.conn.has_just_hung_up() {
            waiters.disconnect(self.id);
        } else if self.input.is_full.load(Ordering::SeqCst) {
            let error = format!(
                "ERR the wait was ended, because {MAX_READ_AHEAD} bytes of commands were sent \
                 behind it: use another connection for them"
            );
            waiters.unblock(self.id, Value::error(error));
        } else {
            return false;
        }
        true
    }
}

/// What the result of a probe means to a waiter with this demand.
pub(super) fn probed(demand: &Demand, result: JobResult) -> Outcome<Value> {
    let length = |reply: &Value| match reply {
        Value::Int(len) => Some(*len as u64),
        Value::Groups(_) => Some(0),
        _ => None,
    };
    let lengths: Option<Vec<u64>> = result.replies.iter().map(length).collect();
    match lengths.filter(|_| result.end == End::Committed) {
        None => Outcome::Failed(only_reply(Ok(result))),
        Some(_) if matches!(demand, Demand::Group(_)) => {
            Outcome::Probed { unseen: result.revision, lengths: Vec::new() }
        }
        Some(lengths) => Outcome::Probed { unseen: result.revision + 1, lengths },
    }
}

/// What a notice means to waiters. `None` if it can satisfy none of them.
fn change_of(effect: Effect) -> Option<Change> {
    match effect {
        Effect::Ttl | Effect::StreamEvent | Effect::Message(_) => None,
        Effect::Changed(Kind::List, len, _) => Some(Change::List(len)),
        Effect::Changed(Kind::SortedSet, len, _) => Some(Change::SortedSet(len)),
        Effect::Changed(Kind::Stream, _, b"xadd") => Some(Change::Entry),
        // Deliveries, acknowledgements and claims have no event name.
        Effect::Changed(
            Kind::Stream,
            _,
            b"" | b"xtrim" | b"xdel" | b"xgroup-createconsumer" | b"xgroup-delconsumer",
        ) => None,
        _ => Some(Change::Other),
    }
}

/// Tells the waiters of a change from the feed.
pub fn record<R>(notice: &Notice, waiters: &mut Waiters<R>) {
    if notice.effect == Effect::Swapped {
        waiters.all_changed(notice.revision, notice.database);
    } else if let Some(change) = change_of(notice.effect) {
        waiters.changed(notice.revision, notice.database, notice.name, change);
    }
}

impl BlockedClients {
    pub fn new(notifier: Arc<Notifier>, router: Arc<Router>) -> Self {
        Self { waiters: Waiters::default(), clients: BTreeMap::new(), notifier, router }
    }

    fn add(
        &mut self,
        client: Client,
        unseen: Option<Revision>,
        now: Duration,
        replies: &mut Replies,
    ) {
        let pool = &self.notifier.blocked_memory;
        let Some(memory) = pool.claim_for(client.info.principal().user(), client.bytes()) else {
            return client.responder.send(&[no_memory()], replies);
        };

        client.responder.resume_invalidations(replies);
        let deadline = client.timeout.map(|timeout| now.saturating_add(timeout));
        self.waiters.block(client.id, client.wait.clone(), deadline, unseen);
        client.info.conn.on_hang_up(check_later(&self.notifier, client.id));
        client.end_if_gone(&mut self.waiters);
        self.clients.insert(client.id, (client, memory));
    }

    /// Ends the waits of the matching clients with a reply. Returns how many there are.
    pub fn unblock(&mut self, matches: impl Fn(&ClientInfo) -> bool, reply: &Value) -> usize {
        let mut count = 0;
        for (client, _) in self.clients.values().filter(|entry| matches(&entry.0.info)) {
            self.waiters.unblock(client.id, reply.clone());
            count += 1;
        }
        count
    }

    /// Closes the connections of all clients, or only of those that can move to another node.
    pub fn disconnect(&mut self, is_for_all: bool) {
        for (client, _) in self.clients.values() {
            if is_for_all || client.can_move {
                self.waiters.disconnect(client.id);
            }
        }
    }

    fn check(&mut self, id: Id) {
        if let Some((client, _)) = self.clients.get(&id) {
            client.end_if_gone(&mut self.waiters);
        }
    }

    /// Carries out what follows from the time and from all that was recorded.
    pub fn advance(&mut self, now: Duration, replies: &mut Replies) {
        if self.clients.is_empty() {
            return;
        }
        self.waiters.set_leader(self.notifier.may_pop());
        self.waiters.time_out(now);

        let mut has_sent = false;
        let mut consumers = Vec::new();
        while let outputs @ [_, ..] = &mut self.waiters.poll()[..] {
            for output in outputs {
                if let Some(consumer) = self.woken_consumer(output) {
                    consumers.push(consumer);
                    continue;
                }
                has_sent |= matches!(output, Output::Attempt { .. } | Output::Probe(_));
                self.carry_out(output, replies);
            }
        }

        if let Some(node) = self.notifier.node().filter(|_| !consumers.is_empty()) {
            // The node keeps the callback, and the notifier keeps the node.
            let notifier = Arc::downgrade(&self.notifier);
            groups::check(node, consumers, move |consumers| {
                if let Some(notifier) = notifier.upgrade() {
                    notifier.submit(move |listeners, _| listeners.blocked.on_checked(&consumers));
                }
            });
        }

        // One wake-up, so that the attempts share a request and keep their order.
        if has_sent {
            self.router.context.api.wake();
        }
    }

    /// The client whose attempt has to be [checked](groups) first, if the output is one.
    fn woken_consumer(&self, output: &Output<Value>) -> Option<Consumer> {
        let Output::Attempt { id, is_first: false } = *output else {
            return None;
        };
        let wait = &self.clients.get(&id)?.0.wait;
        let is_checked = matches!(wait.demand, Demand::Group(_)) && self.notifier.node().is_some();
        is_checked.then(|| Consumer { id, wait: wait.clone(), drained_at: None })
    }

    /// Sends the attempts that the check has not shown to be useless.
    fn on_checked(&mut self, consumers: &[Consumer]) {
        // One bound for all, or a later consumer could be sent without an earlier one.
        let known_revision =
            consumers.iter().filter_map(|consumer| self.waiters.known_revision(consumer.id)).max();

        let mut has_sent = false;
        for consumer in consumers {
            if let Some(revision) =
                consumer.drained_at.filter(|revision| Some(*revision) >= known_revision)
            {
                self.waiters.result(consumer.id, Outcome::Empty(revision + 1));
            } else {
                self.send(consumer.id, Purpose::Woken);
                has_sent = true;
            }
        }

        if has_sent {
            self.router.context.api.wake();
        }
    }

    fn carry_out(&mut self, output: &Output<Value>, replies: &mut Replies) {
        match *output {
            Output::Attempt { id, is_first: true } => self.send(id, Purpose::First),
            Output::Attempt { id, .. } => self.send(id, Purpose::Woken),
            Output::Probe(id) => self.send(id, Purpose::Probe),
            Output::Blocked(id) => {
                if let Some((client, _)) = self.clients.get_mut(&id) {
                    let register = || self.notifier.blocking_keys.register(&client.wait);
                    client.registration.get_or_insert_with(register);
                    client.info.set_blocked(true);
                }
            }
            Output::Reply(id, ref reply) => self.end(id, Some(reply), replies),
            Output::TimedOut(id) => self.end(id, Some(&Value::NullArray), replies),
            Output::Close(id) => self.end(id, None, replies),
        }
    }

    fn send(&mut self, id: Id, purpose: Purpose) {
        let Some((client, _)) = self.clients.get(&id) else {
            return;
        };
        // An element that is popped for a client that has left would be lost.
        if client.end_if_gone(&mut self.waiters) {
            return self.waiters.result(id, Outcome::NotExecuted);
        }
        self.router.run(client.task(purpose, self.notifier.clone()));
    }

    fn on_result(
        &mut self,
        id: Id,
        purpose: Purpose,
        result: Result<JobResult, Value>,
        replies: &mut Replies,
    ) {
        let Some((client, _)) = self.clients.get_mut(&id) else {
            return;
        };

        let outcome = match result {
            Ok(result) if purpose == Purpose::Probe => probed(&client.wait.demand, result),
            Ok(result) => client.attempted(result),
            Err(error) => match error.failure() {
                Some(Failure::NoLeader | Failure::Refused) => Outcome::NotExecuted,
                // An `XREAD` that may have killed its leader must not be sent to the next one.
                Some(Failure::Unknown | Failure::Withdrawn) => Outcome::Unknown,
                None => Outcome::Failed(error),
            },
        };

        if !matches!(outcome, Outcome::Served { .. }) {
            client.responder.resume_invalidations(replies);
        }
        self.waiters.result(id, outcome);
    }

    /// Sends the reply, or closes the connection if there is none.
    fn end(&mut self, id: Id, reply: Option<&Value>, replies: &mut Replies) {
        let Some((mut client, _)) = self.clients.remove(&id) else {
            return;
        };
        client.registration = None;
        client.info.set_blocked(false);
        client.responder.restart_timer();

        match reply {
            Some(reply) => client.responder.send(std::slice::from_ref(reply), replies),
            None if client.info.conn.has_hung_up() => client.responder.close(LEFT),
            None => client.responder.close("it is blocked, and no leader answers"),
        }
    }
}
