//! Sends Redis operations to the leader and routes the replies back.
//!
//! Commands from one event loop iteration are merged into one request, so many clients share a log
//! entry. On the leader, the event loop submits the request directly. Attempts on other nodes go
//! through the `forward` thread. [`Dispatcher`] handles sessions and retries.

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use mio::Waker;
use parking_lot::Mutex;

use super::batch::Batch;
use super::batch_builder::BatchBuilder;
use super::plan::{Operation, Round};
use crate::client::{
    Attempt, Dispatcher, Error, Fence, Multiplexer, Options, RequestKind, Routes, Step,
};
use crate::kv::Reply;
use crate::net::{DialAddress, NodeContext, Replies, ReplyTo, Service};
use crate::redis::client::responder::{MAX_UNREAD, Responder};
use crate::users::Principal;
use crate::wire::client::{Ask, Request};

/// Longer than an election, but shorter than most client timeouts: a client that times out cannot
/// know whether its write was applied.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How long to wait for one node before trying another.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The operations in flight for all Redis clients of a node.
pub struct Forwarder {
    context: NodeContext,
    pub dial_address: OnceLock<DialAddress>,
    dispatcher: Mutex<Dispatcher<InFlight>>,
    /// The origin of the dispatcher's clock.
    start: Instant,
    /// Commands collected in this event loop iteration.
    groups: Mutex<Vec<Group>>,
    /// Operations waiting for their client to read, each with its next request.
    paused: Mutex<Vec<(InFlight, RequestKind)>>,
    /// Attempts on this node, for the event loop.
    inbox: Mutex<Vec<Attempt>>,
    /// Attempts on other nodes, for the `forward` thread.
    outbox: Mutex<Vec<Attempt>>,
    waker: Waker,
    /// Set from a wake-up until the thread next drains the outbox.
    is_woken: AtomicBool,
    is_stopping: AtomicBool,
}

/// Several clients' commands, sent as one transaction. The clients share a user, because the store
/// authorizes a transaction for one principal.
struct Group {
    principal: Principal,
    commands: BatchBuilder,
    clients: Clients,
}

/// An operation and the clients waiting for it.
pub struct InFlight {
    principal: Principal,
    operation: Box<dyn Operation>,
    clients: Clients,
}

/// Clients in command order, each with its reply count.
type Clients = Vec<(Responder, usize)>;

impl Forwarder {
    /// `start` and `waker` belong to the multiplexer that [`Self::forward`] will get.
    pub fn new(context: NodeContext, start: Instant, waker: Waker) -> io::Result<Arc<Self>> {
        let routes = Routes::new([context.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Arc::new(Self {
            dispatcher: Mutex::new(
                Dispatcher::new(routes, REQUEST_TIMEOUT, ATTEMPT_TIMEOUT).patient(),
            ),
            dial_address: OnceLock::new(),
            start,
            groups: Mutex::default(),
            paused: Mutex::default(),
            inbox: Mutex::default(),
            outbox: Mutex::default(),
            waker,
            is_woken: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            context,
        }))
    }

    /// Queues one client's single-reply operation for the next [`Self::flush`].
    pub fn submit(
        &self,
        principal: Principal,
        operation: Box<dyn Operation>,
        responder: Responder,
    ) {
        let clients = vec![(responder, 1)];
        let in_flight = InFlight {
            principal,
            operation,
            clients,
        };
        self.advance(in_flight, None, &mut Replies::new());
    }

    /// Merges a client's commands with others queued for the next [`Self::flush`].
    pub fn join(&self, principal: Principal, commands: BatchBuilder, responder: Responder) {
        let client = (responder, commands.plans.len());
        let mut groups = self.groups.lock();
        // Each user has up to two open groups: reads and writes.
        let mut last = groups
            .iter_mut()
            .rev()
            .filter(|group| group.principal == principal)
            .take(2);
        match last.find(|group| group.commands.has_room_for_all(&commands)) {
            Some(group) => {
                group.commands.join(commands);
                group.clients.push(client);
            }
            None => groups.push(Group {
                principal,
                commands,
                clients: vec![client],
            }),
        }
    }

    /// Submits queued work, on the event loop. Returns whether this node received a request.
    pub fn flush(self: &Arc<Self>, node: &mut dyn Service) -> bool {
        let mut replies = Replies::new();
        let groups = std::mem::take(&mut *self.groups.lock());
        for group in groups {
            let plans = group.commands.plans;
            let in_flight = InFlight {
                principal: group.principal,
                operation: Box::new(match group.clients.len() {
                    1 => Batch::new(plans),
                    _ => Batch::shared(plans),
                }),
                clients: group.clients,
            };
            self.advance(in_flight, None, &mut replies);
        }
        self.resume();
        self.drain(&mut replies);
        let attempts = std::mem::take(&mut *self.inbox.lock());
        let has_asked = !attempts.is_empty();
        for attempt in attempts {
            self.submit_local(attempt, node);
        }
        has_asked
    }

    /// Runs the next round of an operation.
    fn advance(
        &self,
        mut in_flight: InFlight,
        answer: Option<Result<Reply, Error>>,
        replies: &mut Replies,
    ) {
        match in_flight.operation.next(answer) {
            Round::Request(request) => {
                // A shared batch has no partial replies: it completes or splits by client.
                let conn = match &in_flight.clients[..] {
                    [(responder, _)]
                        if !responder.send_partial(&in_flight.operation.take_replies()) =>
                    {
                        responder.conn.clone()
                    }
                    _ => return self.dispatch(in_flight, request),
                };
                self.paused.lock().push((in_flight, request));
                // The client may have caught up just after the event loop checked `paused`.
                if conn.queued() <= MAX_UNREAD {
                    (self.context.wake)();
                }
            }
            Round::Seek(seek) => {
                let (principal, now) = (in_flight.principal, self.now());
                let mut dispatcher = self.dispatcher.lock();
                dispatcher.begin_query(principal, now, seek.to_bytes(), in_flight);
            }
            Round::Reply(values) => {
                let mut values = &values[..];
                for (responder, count) in in_flight.clients {
                    let (own, rest) = values.split_at(count.min(values.len()));
                    responder.send(own, replies);
                    values = rest;
                }
            }
            Round::Split(plans) => {
                let mut plans = plans.into_iter();
                for client in in_flight.clients {
                    let own = plans.by_ref().take(client.1).collect();
                    let in_flight = InFlight {
                        principal: in_flight.principal,
                        operation: Box::new(Batch::new(own)),
                        clients: vec![client],
                    };
                    self.advance(in_flight, None, replies);
                }
            }
            Round::Handoff(handoff) => {
                if let Some((responder, _)) = in_flight.clients.pop() {
                    handoff(responder);
                }
            }
        }
    }

    fn dispatch(&self, in_flight: InFlight, request: RequestKind) {
        let (principal, now) = (in_flight.principal, self.now());
        self.dispatcher
            .lock()
            .begin_for(principal, now, request, in_flight);
    }

    /// Resumes operations whose clients have caught up or left. Both wake the event loop.
    fn resume(&self) {
        let paused = std::mem::take(&mut *self.paused.lock());
        for (in_flight, request) in paused {
            if in_flight
                .clients
                .iter()
                .all(|(responder, _)| responder.has_room())
            {
                self.dispatch(in_flight, request)
            } else {
                self.paused.lock().push((in_flight, request))
            }
        }
    }

    /// Drains the dispatcher, queueing each attempt for its thread. Returns whether one is local.
    fn drain(&self, replies: &mut Replies) -> bool {
        let (mut has_local, mut has_remote) = (false, false);
        loop {
            let step = self.dispatcher.lock().step();
            match step {
                None => break,
                Some(Step::Done(in_flight, result)) => {
                    self.advance(in_flight, Some(result), replies)
                }
                Some(Step::Ask(attempt)) if self.context.is_at(&attempt.address) => {
                    self.inbox.lock().push(attempt);
                    has_local = true;
                }
                Some(Step::Ask(attempt)) => {
                    self.outbox.lock().push(attempt);
                    has_remote = true;
                }
            }
        }
        if has_remote {
            self.wake();
        }
        has_local
    }

    /// [`Self::drain`] for callers outside the event loop.
    fn drain_and_wake(&self, replies: &mut Replies) {
        if self.drain(replies) {
            (self.context.wake)();
        }
    }

    fn submit_local(self: &Arc<Self>, attempt: Attempt, node: &mut dyn Service) {
        let forwarder = self.clone();
        let of = (attempt.errand, attempt.server);
        let reply = ReplyTo::function(move |answer, replies| {
            let now = forwarder.now();
            let mut dispatcher = forwarder.dispatcher.lock();
            dispatcher.heard(now, of, Ok(answer));
            let has_backoff = dispatcher.due().is_some();
            drop(dispatcher);
            forwarder.drain_and_wake(replies);
            // A backoff has started, and the `forward` thread owns the timer.
            if has_backoff {
                forwarder.wake();
            }
        });
        let request = Request::new(0, attempt.ask, attempt.known, attempt.timeout);
        node.request(request, reply);
    }

    /// Sends a status or maintenance request to this node.
    pub fn ask_node(&self, ask: Ask, node: &mut dyn Service, reply: ReplyTo) {
        let timeout_ms = REQUEST_TIMEOUT.as_millis() as u32;
        let (id, known) = (0, 0);
        node.request(
            Request {
                id,
                timeout_ms,
                known,
                ask,
            },
            reply,
        );
    }

    fn now(&self) -> Duration {
        self.start.elapsed()
    }

    fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            log::error!("cannot wake the Redis forwarding thread: {error}");
        }
    }

    /// Stops the `forward` thread.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.is_woken.store(false, Ordering::SeqCst);
        self.wake();
    }

    /// Ends the next backoff early, for tests. Returns whether there was one.
    pub fn skip_backoff(&self) -> bool {
        let mut dispatcher = self.dispatcher.lock();
        let due = dispatcher.due();
        if let Some(due) = due {
            dispatcher.wake(due);
        }
        due.is_some()
    }

    /// The body of the `forward` thread.
    pub fn forward(self: &Arc<Self>, mut multiplexer: Multiplexer) -> io::Result<()> {
        let (mut completions, mut replies) = (Vec::new(), Replies::new());
        let mut fence = Fence::default();
        while !self.is_stopping.load(Ordering::SeqCst) {
            // Clear the flag first, so that an attempt queued after the drain wakes this thread.
            self.is_woken.store(false, Ordering::SeqCst);
            let attempts = std::mem::take(&mut *self.outbox.lock());
            if !attempts.is_empty() && !fence.has_lineage() {
                fence.learn(&(self.context.look)().members);
            }
            for attempt in attempts {
                let other = self.dial_address.get().and_then(|it| it(&attempt.address));
                let target = (attempt.server, other.as_deref().unwrap_or(&attempt.address));
                let ask = (attempt.ask, Fence::KNOWN);
                multiplexer.ask(0, target, attempt.errand, ask, attempt.timeout);
            }
            let due = self.dispatcher.lock().due();
            multiplexer.wait(due.unwrap_or(Duration::MAX), &mut completions)?;
            let mut dispatcher = self.dispatcher.lock();
            dispatcher.wake(multiplexer.now());
            for completion in completions.drain(..) {
                dispatcher.heard(
                    completion.at,
                    (completion.tag, completion.server),
                    fence.check(completion.server, completion.result),
                );
            }
            drop(dispatcher);
            self.drain_and_wake(&mut replies);
            replies.flush();
        }
        Ok(())
    }
}
