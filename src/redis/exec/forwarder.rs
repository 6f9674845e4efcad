//! Sends Redis operations to the leader and routes the replies back.
//!
//! Commands from one event loop iteration are merged into one request, so many clients share a log
//! entry. On the leader, the event loop submits the request directly. Attempts on other nodes go
//! through the `forward` thread. [`Errands`] handles sessions and retries.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use mio::Waker;
use parking_lot::Mutex;

use super::batch::Batch;
use super::batch_builder::Gathered;
use super::plan::{Journey, Round};
use crate::client::{Attempt, Carrier, Errands, Error, Fence, Options, Routes, Step, Wish};
use crate::kv::Reply;
use crate::net::{Home, Replies, ReplyTo, Service};
use crate::redis::client::responder::{Back, MAX_UNREAD};
use crate::users::By;
use crate::wire::client::{Ask, Request};

/// Longer than an election, but shorter than most client timeouts: a client that times out cannot
/// know whether its write was applied.
pub const PATIENCE: Duration = Duration::from_secs(4);

/// How long to wait for one node before trying another.
const ATTEMPT: Duration = Duration::from_millis(500);

/// The operations in flight for all Redis clients of a node.
pub struct Forwarder {
    home: Home,
    errands: Mutex<Errands<Trip>>,
    /// The origin of the dispatcher's clock.
    start: Instant,
    /// Commands collected in this event loop iteration.
    groups: Mutex<Vec<Group>>,
    /// Operations waiting for their client to read, each with its next request.
    paused: Mutex<Vec<(Trip, Wish)>>,
    /// Attempts on this node, for the event loop.
    inbox: Mutex<Vec<Attempt>>,
    /// Attempts on other nodes, for the `forward` thread.
    outbox: Mutex<Vec<Attempt>>,
    waker: Waker,
    /// Set from a wake-up until the thread next drains the outbox.
    is_woken: AtomicBool,
    stops: AtomicBool,
}

/// Several clients' commands, sent as one transaction. The clients share a user, because the store
/// authorizes a transaction for one principal.
struct Group {
    by: By,
    commands: Gathered,
    clients: Clients,
}

/// An operation and the clients waiting for it.
pub struct Trip {
    by: By,
    journey: Box<dyn Journey>,
    clients: Clients,
}

/// Clients in command order, each with its reply count.
type Clients = Vec<(Back, usize)>;

impl Forwarder {
    /// `start` and `waker` belong to the multiplexer that [`Self::forward`] will get.
    pub fn new(home: Home, start: Instant, waker: Waker) -> io::Result<Arc<Self>> {
        let routes = Routes::new([home.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Arc::new(Self {
            errands: Mutex::new(Errands::new(routes, PATIENCE, ATTEMPT)),
            start,
            groups: Mutex::default(),
            paused: Mutex::default(),
            inbox: Mutex::default(),
            outbox: Mutex::default(),
            waker,
            is_woken: AtomicBool::new(false),
            stops: AtomicBool::new(false),
            home,
        }))
    }

    /// Queues one client's single-reply operation for the next [`Self::depart`].
    pub fn set_out(&self, by: By, journey: Box<dyn Journey>, back: Back) {
        let clients = vec![(back, 1)];
        let trip = Trip {
            by,
            journey,
            clients,
        };
        self.travel(trip, None, &mut Replies::new());
    }

    /// Merges a client's commands with others queued for the next [`Self::depart`].
    pub fn join(&self, by: By, commands: Gathered, back: Back) {
        let client = (back, commands.plans.len());
        let mut groups = self.groups.lock();
        // Each user has up to two open groups: reads and writes.
        let mut last = groups
            .iter_mut()
            .rev()
            .filter(|group| group.by == by)
            .take(2);
        match last.find(|group| group.commands.has_room_for_all(&commands)) {
            Some(group) => {
                group.commands.join(commands);
                group.clients.push(client);
            }
            None => groups.push(Group {
                by,
                commands,
                clients: vec![client],
            }),
        }
    }

    /// Submits queued work, on the event loop. Returns whether this node received a request.
    pub fn depart(self: &Arc<Self>, node: &mut dyn Service) -> bool {
        let mut replies = Replies::new();
        let groups = std::mem::take(&mut *self.groups.lock());
        for group in groups {
            let plans = group.commands.plans;
            let trip = Trip {
                by: group.by,
                journey: Box::new(match group.clients.len() {
                    1 => Batch::new(plans),
                    _ => Batch::shared(plans),
                }),
                clients: group.clients,
            };
            self.travel(trip, None, &mut replies);
        }
        self.resume();
        self.settle(&mut replies);
        let attempts = std::mem::take(&mut *self.inbox.lock());
        let has_asked = !attempts.is_empty();
        for attempt in attempts {
            self.ask_here(attempt, node);
        }
        has_asked
    }

    /// Runs the next round of an operation.
    fn travel(&self, mut trip: Trip, answer: Option<Result<Reply, Error>>, replies: &mut Replies) {
        match trip.journey.next(answer) {
            Round::Ask(wish) => {
                // A shared batch has no partial replies: it completes or splits by client.
                let line = match &trip.clients[..] {
                    [(back, _)] if !back.tell_first(&trip.journey.first_answers()) => {
                        back.line.clone()
                    }
                    _ => return self.ask(trip, wish),
                };
                self.paused.lock().push((trip, wish));
                // The client may have caught up just after the event loop checked `paused`.
                if line.queued() <= MAX_UNREAD {
                    (self.home.wake)();
                }
            }
            Round::Tell(values) => {
                let mut values = &values[..];
                for (back, count) in trip.clients {
                    let (own, rest) = values.split_at(count.min(values.len()));
                    back.tell(own, replies);
                    values = rest;
                }
            }
            Round::Part(plans) => {
                let mut plans = plans.into_iter();
                for client in trip.clients {
                    let own = plans.by_ref().take(client.1).collect();
                    let trip = Trip {
                        by: trip.by,
                        journey: Box::new(Batch::new(own)),
                        clients: vec![client],
                    };
                    self.travel(trip, None, replies);
                }
            }
            Round::Pass(pass) => {
                if let Some((back, _)) = trip.clients.pop() {
                    pass(back);
                }
            }
        }
    }

    fn ask(&self, trip: Trip, wish: Wish) {
        let (by, now) = (trip.by, self.now());
        self.errands.lock().begin_for(by, now, wish, trip);
    }

    /// Resumes operations whose clients have caught up or left. Both wake the event loop.
    fn resume(&self) {
        let paused = std::mem::take(&mut *self.paused.lock());
        for (trip, wish) in paused {
            if trip.clients.iter().all(|(back, _)| back.may_go_on()) {
                self.ask(trip, wish)
            } else {
                self.paused.lock().push((trip, wish))
            }
        }
    }

    /// Drains the dispatcher, queueing each attempt for its thread. Returns whether one is local.
    fn settle(&self, replies: &mut Replies) -> bool {
        let (mut is_here, mut is_elsewhere) = (false, false);
        loop {
            let step = self.errands.lock().step();
            match step {
                None => break,
                Some(Step::Done(trip, result)) => self.travel(trip, Some(result), replies),
                Some(Step::Ask(attempt)) if self.home.is_at(&attempt.address) => {
                    self.inbox.lock().push(attempt);
                    is_here = true;
                }
                Some(Step::Ask(attempt)) => {
                    self.outbox.lock().push(attempt);
                    is_elsewhere = true;
                }
            }
        }
        if is_elsewhere {
            self.wake();
        }
        is_here
    }

    /// [`Self::settle`] for callers outside the event loop.
    fn settle_elsewhere(&self, replies: &mut Replies) {
        if self.settle(replies) {
            (self.home.wake)();
        }
    }

    fn ask_here(self: &Arc<Self>, attempt: Attempt, node: &mut dyn Service) {
        let forwarder = self.clone();
        let of = (attempt.errand, attempt.server);
        let reply = ReplyTo::function(move |answer, replies| {
            let now = forwarder.now();
            let mut errands = forwarder.errands.lock();
            errands.heard(now, of, Ok(answer));
            let is_early = errands.due().is_some();
            drop(errands);
            forwarder.settle_elsewhere(replies);
            // A backoff has started, and the `forward` thread owns the timer.
            if is_early {
                forwarder.wake();
            }
        });
        let request = Request::new(0, attempt.ask, attempt.known, attempt.timeout);
        node.request(request, reply);
    }

    /// Sends a status or maintenance request to this node.
    pub fn ask_node(&self, ask: Ask, node: &mut dyn Service, reply: ReplyTo) {
        let timeout_ms = PATIENCE.as_millis() as u32;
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
        self.stops.store(true, Ordering::SeqCst);
        self.is_woken.store(false, Ordering::SeqCst);
        self.wake();
    }

    /// Ends the next backoff early, for tests. Returns whether there was one.
    pub fn skip_pause(&self) -> bool {
        let mut errands = self.errands.lock();
        let due = errands.due();
        if let Some(due) = due {
            errands.wake(due);
        }
        due.is_some()
    }

    /// The body of the `forward` thread.
    pub fn forward(self: &Arc<Self>, mut carrier: Carrier) -> io::Result<()> {
        let (mut told, mut replies) = (Vec::new(), Replies::new());
        let mut fence = Fence::default();
        while !self.stops.load(Ordering::SeqCst) {
            // Clear the flag first, so that an attempt queued after the drain wakes this thread.
            self.is_woken.store(false, Ordering::SeqCst);
            let attempts = std::mem::take(&mut *self.outbox.lock());
            if !attempts.is_empty() && !fence.has_lineage() {
                fence.learn(&(self.home.look)().members);
            }
            for attempt in attempts {
                let way = (attempt.server, &*attempt.address);
                let ask = (attempt.ask, Fence::KNOWN);
                carrier.ask(0, way, attempt.errand, ask, attempt.timeout);
            }
            let due = self.errands.lock().due();
            carrier.wait(due.unwrap_or(Duration::MAX), &mut told)?;
            let mut errands = self.errands.lock();
            errands.wake(carrier.now());
            for told in told.drain(..) {
                errands.heard(
                    told.at,
                    (told.tag, told.server),
                    fence.check(told.server, told.result),
                );
            }
            drop(errands);
            self.settle_elsewhere(&mut replies);
            replies.flush();
        }
        Ok(())
    }
}
