//! Forwards HTTP key requests to the leader.
//!
//! [`Dispatcher`] handles sessions and retries, so a write is applied once across leader changes.
//! Unlike in the Redis front end, even local attempts use a socket: HTTP traffic is too light to
//! need a fast path.

use std::io;
use std::time::Duration;

use super::exchange::Exchange;
use super::keys::{self, KeyOp, StoreRequest};
use super::preview;
use super::watch::{self, Streams};
use crate::client::{
    Completion, Database, Dispatcher, Error, Fence, Multiplexer, OVERDUE, Options, RequestKind,
    Rerouter, Routes, Step,
};
use crate::kv::Reply;
use crate::net::NodeContext;
use crate::raft::RoleName;
use crate::users::Principal;

/// Longer than an election.
pub const REQUEST_TIMEOUT: Duration = Duration::from_secs(4);

/// How long to wait for one node before trying another, on a fast network.
const ATTEMPT_TIMEOUT: Duration = Duration::from_millis(500);

/// The multiplexer's lower server indexes are for the readiness probe and the watches.
const FIRST: usize = watch::SERVER + 1;

/// The key requests in flight, at most one per connection.
pub struct Forwarder {
    dispatcher: Dispatcher<InFlight>,
    rerouter: Rerouter,
    pub fence: Fence,
    pub streams: Streams,
}

struct InFlight {
    exchange: Exchange,
    op: KeyOp,
    principal: Principal,
    /// Whether the result holds that of a native request in a database other than 0.
    is_wrapped: bool,
}

impl Forwarder {
    /// Fails if the node's own address is invalid.
    pub fn new(context: &NodeContext) -> io::Result<Self> {
        let routes = Routes::new([context.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self {
            dispatcher: Dispatcher::new(routes, REQUEST_TIMEOUT, ATTEMPT_TIMEOUT)
                .patient()
                .reading_at(0),
            rerouter: Rerouter::default(),
            fence: Fence::default(),
            streams: Streams::new(context),
        })
    }

    #[cfg(test)]
    pub fn with_routes(self, routes: Routes, timeout: Duration) -> Self {
        let dispatcher = Dispatcher::new(routes, timeout, timeout);
        Self { dispatcher, ..self }
    }

    /// Starts a request with the rights of `principal`.
    pub fn begin(
        &mut self,
        principal: Principal,
        now: Duration,
        op: KeyOp,
        request: StoreRequest,
        exchange: Exchange,
    ) {
        let is_wrapped = matches!(
            request,
            StoreRequest::Read(Some(_), _) | StoreRequest::Write(Some(_), _)
        );
        let in_flight = InFlight {
            exchange,
            op,
            principal,
            is_wrapped,
        };
        let dispatcher = &mut self.dispatcher;
        match request {
            StoreRequest::Read(None, query) => {
                dispatcher.begin_for(principal, now, RequestKind::Read(query), in_flight);
            }
            StoreRequest::Write(None, op) => {
                dispatcher.begin_for(principal, now, RequestKind::Write(op), in_flight);
            }
            StoreRequest::Read(Some(database), query) => {
                dispatcher.begin_query(principal, now, database.query(&query), in_flight);
            }
            StoreRequest::Write(Some(database), op) => {
                dispatcher.begin_redis(principal, now, database.write(&op), in_flight);
            }
            StoreRequest::Redis(query) => dispatcher.begin_query(principal, now, query, in_flight),
        }
    }

    /// Responds to a request, or starts its next part.
    fn finish(&mut self, now: Duration, done: InFlight, mut result: Result<Reply, Error>) {
        let (exchange, principal) = (done.exchange, done.principal);
        if done.is_wrapped {
            result = Database::native_result(result);
        }
        let response = match (done.op, result) {
            (KeyOp::Watch(watch), Ok(Reply::Transacted(read))) => {
                return self.streams.open(exchange, principal, watch, read.revision);
            }
            (KeyOp::List(listing), result) => match listing.page(result) {
                Ok(page) if let Some(query) = page.query() => {
                    let request = StoreRequest::Redis(query);
                    return self.begin(principal, now, KeyOp::Types(page), request, exchange);
                }
                Ok(empty) => empty.response(&[]),
                Err(response) => response,
            },
            (KeyOp::Types(page), result) => page.answer(result),
            (KeyOp::Preview, result) => preview::answer(result),
            (op, result) => keys::answer(&op, result),
        };
        exchange.respond(response);
    }

    /// Moves overdue requests to the leader that this node knows.
    pub fn reroute(&mut self, context: &NodeContext, multiplexer: &mut Multiplexer) {
        let now = multiplexer.now();
        if now < self.rerouter.due(&self.dispatcher) {
            return;
        }
        let leads = || (context.look)().status.role == RoleName::Leader;
        let leader =
            (context.leader_elsewhere)().or_else(|| leads().then(|| context.address.clone()));
        let is_own = |address: &str| context.is_at(address);
        for server in self
            .rerouter
            .check(now, &mut self.dispatcher, leader, is_own)
        {
            multiplexer.abandon(server + FIRST, OVERDUE);
        }
    }

    /// Sends the attempts that are due, and responds to completed requests.
    pub fn poll(&mut self, dialled: impl Fn(&str) -> String, multiplexer: &mut Multiplexer) {
        self.dispatcher.wake(multiplexer.now());
        while let Some(step) = self.dispatcher.step() {
            match step {
                Step::Ask(attempt) => {
                    let target = (attempt.server + FIRST, &*dialled(&attempt.address));
                    let ask = (attempt.ask, Fence::known(attempt.known));
                    multiplexer.ask(0, target, attempt.errand, ask, attempt.timeout);
                }
                Step::Done(done, result) => self.finish(multiplexer.now(), done, result),
            }
        }
    }

    /// When [`Self::poll`] must run next, unless a reply arrives first.
    pub fn due(&self) -> Duration {
        let requests = self.dispatcher.due().unwrap_or(Duration::MAX);
        requests
            .min(self.streams.due())
            .min(self.rerouter.due(&self.dispatcher))
    }

    /// Records an attempt's result. Returns it unchanged if it belongs to the readiness probe.
    pub fn on_completion(&mut self, completion: Completion) -> Option<Completion> {
        if completion.server == watch::SERVER {
            self.streams.on_completion(completion);
            return None;
        }
        let Some(server) = completion.server.checked_sub(FIRST) else {
            return Some(completion);
        };
        let result = self.fence.check(server, completion.result);
        self.dispatcher
            .heard(completion.at, (completion.tag, server), result);
        None
    }
}
