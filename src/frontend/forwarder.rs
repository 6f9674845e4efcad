//! Sends the requests of all front ends to the leader.
//!
//! The event loop submits a read, and on the leader any request, to its own node. Attempts on other
//! nodes go through the `forward` thread. [`Dispatcher`] handles sessions and retries.
//!
//! A request whose client has left is not sent again: a lock that is taken late would have a holder
//! that never releases it.

pub(crate) mod policy;

use std::io;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, OnceLock};
use std::time::Duration;

use bytes::Bytes;
use mio::Waker;
use parking_lot::Mutex;

use crate::client::{
    Attempt, Dispatcher, Error, Fence, Kind, LARGE_REQUEST, Multiplexer, OVERDUE, Options,
    RequestKind, Routes, Step,
};
use crate::kv::Reply;
use crate::memory::{Plan, Pool, Purpose};
use crate::net::{DialAddress, LocalNode, NodeContext, Replies, ReplyTo, Service};
use crate::users::Principal;
use crate::wire::client::{Ask, Request};
use crate::wire::handshake::Caller;
use policy::Policy;
pub use policy::{Delay, OUTAGE};

/// Longer than an election, but shorter than most client timeouts: a client that times out cannot
/// know whether its write was applied.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How long to wait for one node before trying another, on a fast network.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The connections to each node. Large writes use the second, so that small requests need not wait.
const LANES: usize = 2;

/// Tells the time, from any origin.
pub type Clock = Box<dyn Fn() -> Duration + Send + Sync>;

/// The requests in flight for all clients of a node's front ends.
pub struct Forwarder {
    context: NodeContext,
    pub dial_address: OnceLock<DialAddress>,
    node: OnceLock<LocalNode>,
    /// The front ends' pools, until the node adopts them.
    pools: Mutex<Vec<Pool>>,
    dispatcher: Mutex<Dispatcher<Pending>>,
    /// Locked after the dispatcher.
    policy: Mutex<Policy>,
    clock: Clock,
    /// Attempts on this node, for the event loop.
    inbox: Mutex<Vec<Attempt>>,
    /// Attempts on other nodes, for the `forward` thread.
    outbox: Mutex<Vec<Attempt>>,
    waker: Waker,
    /// When the `forward` thread will wake by itself. Only an earlier timer has to wake the thread.
    /// Locked after the dispatcher.
    wakes_at: Mutex<Duration>,
    /// Set from a wake-up until the thread next drains the outbox.
    is_woken: AtomicBool,
    /// Set from a write's unknown outcome until the thread has discarded the write's copies.
    has_given_up: AtomicBool,
    is_stopping: AtomicBool,
}

pub enum Outgoing {
    Native(RequestKind),
    /// An encoded Redis query.
    Query(Bytes),
    /// The body of a Redis request that writes.
    Write(Bytes),
    /// The same with scripts. If they change nothing, the result may have
    /// the revision of another write, as that of a query does.
    Scripts(Bytes),
    /// The same with pops, which are not given up in doubt while their clients wait.
    Pops(Bytes),
    /// The body of an etcd request that writes.
    #[cfg(feature = "cli")]
    Etcd(Bytes),
    #[cfg(feature = "cli")]
    Roles(Box<crate::users::roles::RoleChange>),
}

/// Takes a request's result. It runs on any thread and must not block.
type Then = Box<dyn FnOnce(Result<Reply, Error>, &mut Replies) + Send>;

/// Tells whether a request's client has left. The forwarder calls this function under its lock
/// before each delayed attempt, so the function must not call the forwarder.
pub type HasLeft = Box<dyn Fn(Delay) -> bool + Send>;

struct Pending {
    has_left: Option<HasLeft>,
    then: Then,
}

impl Forwarder {
    /// The connections for [`Self::forward`].
    pub fn multiplexer(context: &NodeContext) -> io::Result<Multiplexer> {
        let address = context.address.clone();
        let multiplexer = Multiplexer::new(LANES, context.cluster.clone())?;
        Ok(multiplexer.speaking(context.tls.clone()).calling_as(Caller::Node { address }))
    }

    /// `clock` and `waker` belong to the multiplexer that [`Self::forward`] will get.
    pub fn new(context: NodeContext, clock: Clock, waker: Waker) -> io::Result<Arc<Self>> {
        let routes = Routes::new([context.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Arc::new(Self {
            dispatcher: Mutex::new(Policy::dispatcher(routes, 0, REQUEST_TIMEOUT, ATTEMPT_TIMEOUT)),
            policy: Mutex::default(),
            dial_address: OnceLock::new(),
            node: OnceLock::new(),
            pools: Mutex::default(),
            clock,
            inbox: Mutex::default(),
            outbox: Mutex::default(),
            waker,
            wakes_at: Mutex::new(Duration::MAX),
            is_woken: AtomicBool::new(false),
            has_given_up: AtomicBool::new(false),
            is_stopping: AtomicBool::new(false),
            context,
        }))
    }

    /// Begins a request. Outside the event loop and the `then` of another request, the caller has
    /// to wake the event loop.
    pub fn request(
        &self,
        principal: Principal,
        request: Outgoing,
        then: impl FnOnce(Result<Reply, Error>, &mut Replies) + Send + 'static,
    ) {
        self.request_for(principal, request, None, then);
    }

    /// As [`request`](Self::request). Once `has_left` says so, the request ends as at its deadline.
    pub fn request_for(
        &self,
        principal: Principal,
        request: Outgoing,
        has_left: Option<HasLeft>,
        then: impl FnOnce(Result<Reply, Error>, &mut Replies) + Send + 'static,
    ) {
        let now = self.now();
        let pending = Pending { has_left, then: Box::new(then) };
        let mut dispatcher = self.dispatcher.lock();
        match request {
            _ if self.is_stopping.load(Ordering::SeqCst) => {}
            Outgoing::Native(request) => dispatcher.begin_for(principal, now, request, pending),
            Outgoing::Query(query) => dispatcher.begin_query(principal, now, query, pending),
            Outgoing::Write(body) => dispatcher.begin_redis(principal, now, body, pending),
            Outgoing::Scripts(body) => dispatcher.begin_scripts(principal, now, body, pending),
            Outgoing::Pops(body) => dispatcher.begin_pops(principal, now, body, pending),
            #[cfg(feature = "cli")]
            Outgoing::Etcd(body) => dispatcher.begin_etcd(principal, now, body, pending),
            #[cfg(feature = "cli")]
            Outgoing::Roles(change) => dispatcher.begin_roles(principal, now, change, pending),
        }
    }

    /// The node in this process, whose state the front ends read without a request. `None` until
    /// the first [`flush`](Self::flush) attaches the node, and for a server that runs no Raft.
    pub fn node(&self) -> Option<&LocalNode> {
        self.node.get()
    }

    /// Sets the [node](Self::node), unless it is set.
    pub fn attach(&self, node: LocalNode) {
        self.node.get_or_init(|| node);
    }

    /// A new pool in the node's memory plan.
    pub fn pool(&self, purpose: Purpose) -> Pool {
        let pool = Pool::of(purpose);
        let mut waiting = self.pools.lock();
        match self.node() {
            Some(node) => node.memory.adopt(&pool),
            None => waiting.push(pool.clone()),
        }
        pool
    }

    pub fn memory_plan(&self) -> Plan {
        self.node().map_or_else(Plan::default, |node| node.memory.plan())
    }

    /// Whether the node leads, or hears a leader.
    pub fn has_leader(&self) -> bool {
        self.node().is_some_and(|node| node.api.has_leader())
    }

    /// [`Delay::is_outage`] for work that `began` before its requests.
    pub fn has_met_outage(&self, began: Duration) -> bool {
        self.policy.lock().has_met_outage(began)
    }

    /// The address of the leader, which may be this node.
    fn leader(&self) -> Option<String> {
        let had_leader = self.has_leader();
        let leads = || had_leader && self.has_leader();
        self.context
            .api
            .leader_elsewhere()
            .or_else(|| leads().then(|| self.context.address.clone()))
    }

    /// Submits queued work, on the event loop. Returns whether this node received a request.
    pub fn flush(self: &Arc<Self>, node: &mut dyn Service) -> bool {
        if self.node.get().is_none()
            && let Some(local) = node.local_node()
        {
            let mut pools = self.pools.lock();
            pools.drain(..).for_each(|pool| local.memory.adopt(&pool));
            self.attach(local);
        }

        let mut replies = Replies::new();
        self.drain(&mut replies);

        let attempts = std::mem::take(&mut *self.inbox.lock());
        let has_asked = !attempts.is_empty();
        for attempt in attempts {
            self.submit_local(attempt, node);
        }
        has_asked
    }

    /// Drains the dispatcher, queueing each attempt for its thread. Returns whether one is local.
    fn drain(&self, replies: &mut Replies) -> bool {
        let mut has_local = false;
        let mut has_remote = false;
        loop {
            match self.next_step() {
                None => break,
                Some(Step::Done(pending, result)) => {
                    if result.as_ref().is_err_and(|error| error.kind() == Kind::Unknown) {
                        self.has_given_up.store(true, Ordering::SeqCst);
                        self.wake();
                    }
                    (pending.then)(result, replies);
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

    /// The dispatcher's next step, without the attempts for clients that have left.
    fn next_step(&self) -> Option<Step<Pending>> {
        let mut dispatcher = self.dispatcher.lock();
        let has_left = |pending: &Pending, delay| {
            pending.has_left.as_ref().is_some_and(|has_left| has_left(delay))
        };
        self.policy.lock().step(|| self.now(), &mut dispatcher, has_left)
    }

    /// [`Self::drain`] for callers outside the event loop.
    fn drain_and_wake(&self, replies: &mut Replies) {
        if self.drain(replies) {
            self.context.api.wake();
        }
    }

    fn submit_local(self: &Arc<Self>, attempt: Attempt, node: &mut dyn Service) {
        let forwarder = self.clone();
        let of = (attempt.request_id, attempt.server);
        let reply = ReplyTo::function(move |answer, replies| {
            let now = forwarder.now();
            let mut dispatcher = forwarder.dispatcher.lock();
            let has_leader = || forwarder.has_leader();
            Policy::heard(now, &mut dispatcher, of, Ok(answer.into()), has_leader);
            let has_backoff = dispatcher.due().is_some_and(|due| due < *forwarder.wakes_at.lock());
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
        node.request(Request { id: 0, timeout_ms, known: 0, ask }, reply);
    }

    pub fn now(&self) -> Duration {
        (self.clock)()
    }

    fn wake(&self) {
        if !self.is_woken.swap(true, Ordering::SeqCst)
            && let Err(error) = self.waker.wake()
        {
            log::error!("cannot wake the forwarding thread: {error}");
        }
    }

    /// Stops the `forward` thread, and drops all requests.
    pub fn stop(&self) {
        self.is_stopping.store(true, Ordering::SeqCst);
        self.is_woken.store(false, Ordering::SeqCst);
        self.wake();
        let unanswered = self.dispatcher.lock().take_contexts();
        drop(unanswered);
    }

    /// Ends the next backoff early, for tests. Returns whether there was one.
    #[cfg(any(test, feature = "unstable"))]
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
        let mut completions = Vec::new();
        let mut replies = Replies::parallel();
        let mut fence = Fence::default();
        while !self.is_stopping.load(Ordering::SeqCst) {
            // Clear the flag first, so that an attempt queued after the drain wakes this thread.
            self.is_woken.store(false, Ordering::SeqCst);

            if self.has_given_up.swap(false, Ordering::SeqCst) {
                multiplexer.discard_lost_writes();
            }

            let attempts = std::mem::take(&mut *self.outbox.lock());
            if !attempts.is_empty() && !fence.has_lineage() {
                fence.learn(&self.context.api.overview().members);
            }
            for attempt in attempts {
                let other =
                    self.dial_address.get().and_then(|dial_address| dial_address(&attempt.address));
                let target = (attempt.server, other.as_deref().unwrap_or(&attempt.address));
                let is_large =
                    matches!(&attempt.ask, Ask::Submit(command) if command.len() > LARGE_REQUEST);
                let ask = (attempt.ask, Fence::known(attempt.known));
                multiplexer.ask(is_large.into(), target, attempt.request_id, ask, attempt.timeout);
            }

            let dispatcher = self.dispatcher.lock();
            let check_at = self.policy.lock().due(&dispatcher);
            let wakes_at = dispatcher.due().map_or(check_at, |due| due.min(check_at));
            *self.wakes_at.lock() = wakes_at;
            drop(dispatcher);
            multiplexer.wait(wakes_at, &mut completions)?;

            let now = multiplexer.now();
            let leader = (now >= check_at).then(|| self.leader());
            let mut dispatcher = self.dispatcher.lock();
            if let Some(leader) = leader {
                let is_own = |address: &str| self.context.is_at(address);
                let former = self.policy.lock().follow(now, &mut dispatcher, leader, is_own);
                for server in former {
                    multiplexer.abandon(server, OVERDUE);
                }
            }

            dispatcher.wake(now);
            for completion in completions.drain(..) {
                let of = (completion.tag, completion.server);
                let result = fence.check(completion.server, completion.result);
                Policy::heard(completion.at, &mut dispatcher, of, result, || self.has_leader());
            }
            drop(dispatcher);

            self.drain_and_wake(&mut replies);
            replies.flush();
        }
        Ok(())
    }
}

#[cfg(test)]
pub(crate) mod tests;
