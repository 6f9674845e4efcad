//! What all clients of a node share that speak the protocol of Redis, and the way of their requests
//! to the leader.
//!
//! What clients want at the same time is asked for together: the event loop hears all clients that
//! have sent something, and then their commands depart as one request. So a write of one of 64
//! clients costs the cluster a fraction of an entry in the log.
//!
//! If this node leads, a request goes straight to it, on the thread of the event loop. Every other
//! attempt is made by one thread, which has a connection to each node that it needs. Which attempt
//! comes next, [`Errands`] decides.

mod alone;
mod porter;

use std::collections::BTreeMap;
use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use mio::Waker;
use parking_lot::Mutex;

use super::feed::Feed;
use super::gathered::Gathered;
use super::journey::{Batch, Journey, Round};
use super::scan::Cursors;
use super::slow::{SlowLog, Timed};
use super::talk::{Answers, Profile, Talk};
use super::tracking::Copies;
use super::value::{Value, Version};
use crate::client::{Attempt, Carrier, Errands, Error, Fence, Step, Wish};
use crate::kv::Reply;
use crate::net::{Hold, Home, Line, Replies, ReplyTo, Service};
use crate::users::By;
use crate::wire::client::{Ask, Request};

pub use alone::host_alone;
pub use porter::host;

/// How long a client waits for the cluster at the most. That is more than an election takes, and
/// less than the time after which most clients give up by themselves: a client that gives up cannot
/// know what has become of its write.
pub const PATIENCE: Duration = Duration::from_secs(4);

/// How long a node may take to answer before another one is asked.
const ATTEMPT: Duration = Duration::from_millis(500);

/// How many bytes of answers may wait for a client that has more to come. That is more than the
/// kernel takes at once: so when more wait, the kernel reports when there is room again.
const MAX_UNREAD: usize = 32 << 20;

/// What all clients share.
pub struct Door {
    home: Home,
    errands: Mutex<Errands<Trip>>,
    /// The moment from which the errands count time.
    start: Instant,
    /// What the event loop has heard in this wake-up, and the clients that wait for it.
    groups: Mutex<Vec<Group>>,
    /// Journeys whose clients have not read their first answers yet, each with what is asked next.
    paused: Mutex<Vec<(Trip, Wish)>>,
    /// Attempts that the event loop is to make, at this node.
    inbox: Mutex<Vec<Attempt>>,
    /// Attempts that the forwarding thread is to make.
    outbox: Mutex<Vec<Attempt>>,
    waker: Waker,
    /// Whether the thread has been woken and has not looked into the outbox since.
    is_woken: AtomicBool,
    stops: AtomicBool,
    guests: Mutex<BTreeMap<u64, Arc<Profile>>>,
    cursors: Arc<Cursors>,
    pub scripts: super::scripts::Known,
    feed: Arc<Feed>,
    slow_log: Arc<SlowLog>,
    last_guest: AtomicU64,
    commands: AtomicU64,
}

/// Commands of several clients that go to the leader as one transaction. All these clients have the
/// same user, because the store judges a whole transaction by the rights of one user.
struct Group {
    by: By,
    commands: Gathered,
    clients: Clients,
}

/// Commands on their way, and the clients that wait for them.
pub struct Trip {
    by: By,
    journey: Box<dyn Journey>,
    clients: Clients,
}

/// Clients in the order of their commands, each with the number of its answers.
type Clients = Vec<(Back, usize)>;

/// The way back to a client that waits for answers. Without them the next answer would be taken for
/// the one to these commands: so the connection ends if there are none.
pub struct Back {
    line: Line,
    version: Version,
    is_muted: bool,
    is_answered: bool,
    copies: Option<Arc<Copies>>,
    timed: Timed,
    /// Dropped after the answers are in the connection's buffer.
    _hold: Hold,
}

impl Back {
    /// For a client that waits from now on for the answer to this request.
    pub fn new(talk: &Talk, timed: Timed) -> Self {
        if let Some(copies) = &talk.copies {
            copies.wait();
        }
        let line = &talk.profile.line;
        Self {
            _hold: line.hold(),
            line: line.clone(),
            version: talk.version,
            is_muted: talk.answers != Answers::All,
            is_answered: false,
            copies: talk.copies.clone(),
            timed,
        }
    }

    /// Tells the client the first of its answers. Returns whether the client reads them, so that
    /// the next ones may be asked for.
    fn tell_first(&self, values: &[Value]) -> bool {
        if !values.is_empty() {
            self.line.say(|out| self.write(values, out));
        }
        self.may_go_on()
    }

    fn may_go_on(&self) -> bool {
        self.line.queued() <= MAX_UNREAD
    }

    fn write(&self, values: &[Value], out: &mut Vec<u8>) {
        let told = if self.is_muted { &[] } else { values };
        told.iter().for_each(|value| value.write(self.version, out));
    }

    /// Tells the client all answers that it has not got yet.
    pub fn tell(mut self, values: &[Value], replies: &mut Replies) {
        self.is_answered = true;
        self.timed.answered();
        let write = |out: &mut Vec<u8>| {
            self.write(values, out);
            if let Some(copies) = &self.copies {
                copies.answered(out);
            }
        };
        self.line.queue(write, replies);
    }
}

impl Drop for Back {
    fn drop(&mut self) {
        if !self.is_answered {
            self.line.cut("there is no answer to its last command");
        }
    }
}

impl Door {
    /// Begins a journey that one client makes alone, with one answer at its end. The event loop
    /// [takes its first step](Self::depart).
    pub fn set_out(&self, by: By, journey: Box<dyn Journey>, back: Back) {
        let clients = vec![(back, 1)];
        let trip = Trip {
            by,
            journey,
            clients,
        };
        self.travel(trip, None, &mut Replies::new());
    }

    /// Adds a client's commands to those of other clients that the event loop hears in the same
    /// wake-up. All of them [depart](Self::depart) together.
    pub fn join(&self, by: By, commands: Gathered, back: Back) {
        let client = (back, commands.plans.len());
        let mut groups = self.groups.lock();
        // There is one for reads and one for writes of each user, unless they are large.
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

    /// Asks this node, on the thread of the event loop, for everything that clients want of it.
    /// Returns whether there was anything.
    fn depart(self: &Arc<Self>, node: &mut dyn Service) -> bool {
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

    /// Takes the next round of a journey.
    fn travel(&self, mut trip: Trip, answer: Option<Result<Reply, Error>>, replies: &mut Replies) {
        match trip.journey.next(answer) {
            Round::Ask(wish) => {
                // Of several clients each is told at the end: their commands go on alone if not all
                // can be done at once.
                let line = match &trip.clients[..] {
                    [(back, _)] if !back.tell_first(&trip.journey.first_answers()) => {
                        back.line.clone()
                    }
                    _ => return self.ask(trip, wish),
                };
                self.paused.lock().push((trip, wish));
                // The event loop may have looked for paused journeys just before.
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

    /// Goes on with the journeys whose clients have read enough. When the kernel has taken what
    /// waits for a client, or the client has gone, the event loop wakes up and comes here.
    fn resume(&self) {
        let paused = std::mem::take(&mut *self.paused.lock());
        for (trip, wish) in paused {
            match trip.clients.iter().all(|(back, _)| back.may_go_on()) {
                true => self.ask(trip, wish),
                false => self.paused.lock().push((trip, wish)),
            }
        }
    }

    /// Takes all steps that the errands have, but leaves each attempt to the thread that can make
    /// it. Returns whether the event loop has to make one.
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

    /// As [`settle`](Self::settle), on any other thread than that of the event loop.
    fn settle_elsewhere(&self, replies: &mut Replies) {
        if self.settle(replies) {
            (self.home.wake)();
        }
    }

    /// Asks this node itself.
    fn ask_here(self: &Arc<Self>, attempt: Attempt, node: &mut dyn Service) {
        let door = self.clone();
        let of = (attempt.errand, attempt.server);
        let reply = ReplyTo::function(move |answer, replies| {
            let now = door.now();
            let mut errands = door.errands.lock();
            errands.heard(now, of, Ok(answer));
            let is_early = errands.due().is_some();
            drop(errands);
            door.settle_elsewhere(replies);
            // A pause has begun, whose end the forwarding thread looks after.
            if is_early {
                door.wake();
            }
        });
        // As on a connection, the node gets less time than it is waited for, so that it can still
        // say that it does not know.
        let timeout_ms = (attempt.timeout * 9 / 10).as_millis().max(1) as u32;
        let (id, known, ask) = (0, attempt.known, attempt.ask);
        let request = Request {
            id,
            timeout_ms,
            known,
            ask,
        };
        node.request(request, reply);
    }

    /// Asks this node for something that does not concern the store.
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
            log::error!("cannot wake the thread that asks other nodes: {error}");
        }
    }

    /// The address of the leader, if that is believed to be another node.
    pub fn leader_elsewhere(&self) -> Option<String> {
        (self.home.leader_elsewhere)()
    }

    /// Whether another node is believed to lead.
    pub fn is_led_elsewhere(&self) -> bool {
        self.leader_elsewhere().is_some()
    }

    /// The node.
    pub fn home(&self) -> &Home {
        &self.home
    }

    /// All clients that are connected.
    pub fn guests(&self) -> Vec<Arc<Profile>> {
        self.guests.lock().values().cloned().collect()
    }

    /// A client has left.
    pub fn left(&self, id: u64) {
        self.guests.lock().remove(&id);
    }

    /// Whether the client is still connected.
    pub fn has(&self, id: u64) -> bool {
        self.guests.lock().contains_key(&id)
    }

    /// What tells clients of changes.
    pub fn feed(&self) -> &Arc<Feed> {
        &self.feed
    }

    /// The requests that took long.
    pub fn slow_log(&self) -> &Arc<SlowLog> {
        &self.slow_log
    }

    /// Where scans go on.
    pub fn cursors(&self) -> &Arc<Cursors> {
        &self.cursors
    }

    /// Counts commands.
    pub fn count(&self, commands: usize) {
        self.commands.fetch_add(commands as u64, Ordering::Relaxed);
    }

    /// How many clients have connected since the node started.
    pub fn guests_so_far(&self) -> u64 {
        self.last_guest.load(Ordering::Relaxed)
    }

    /// How many commands have come.
    pub fn commands(&self) -> u64 {
        self.commands.load(Ordering::Relaxed)
    }

    /// The forwarding thread: makes the attempts that are left to it, until the node stops.
    fn forward(self: &Arc<Self>, mut carrier: Carrier) -> io::Result<()> {
        let (mut told, mut replies) = (Vec::new(), Replies::new());
        let mut fence = Fence::default();
        while !self.stops.load(Ordering::SeqCst) {
            // In this order: whoever adds an attempt after the outbox was taken wakes this thread.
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
