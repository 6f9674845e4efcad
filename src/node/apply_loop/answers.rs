//! The replies of a batch, and their metrics.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::net::requests::{Outcome, Protocol};
use crate::net::{Replies, ReplyTo, RequestInfo};
use crate::node::metrics::charge;
use crate::node::metrics::counters::{native_request, outcome_of};
use crate::node::outcome::{Waiter, encode, reply};
use crate::node::runtime::sync;
use crate::node::shared::Shared;
use crate::wire::client::Answer;

/// Bounds the memory of held replies, which no client's limit on output counts yet.
const MAX_HELD_BYTES: usize = 256 << 10;

pub(super) struct Answers {
    pub replies: Replies,
    /// The replies to writes, until the machine's gauges are published. An event loop may send a
    /// queued reply at any time, and its client must find its own write in the node's statistics.
    held: Vec<(ReplyTo, Answer)>,
    held_bytes: usize,
    /// The answered requests.
    asked: Vec<(RequestInfo, Bytes)>,
    /// The answered requests of this node's native clients: the place in `asked`, the outcome and
    /// the client's address.
    native: Vec<(usize, Outcome, Option<SocketAddr>)>,
}

impl Answers {
    pub fn new() -> Self {
        Self {
            replies: Replies::parallel(),
            held: Vec::new(),
            held_bytes: 0,
            asked: Vec::new(),
            native: Vec::new(),
        }
    }

    /// `request` is the command or the query.
    pub fn add<S: StateMachine>(
        &mut self,
        waiter: Waiter<S::Reply>,
        request: Bytes,
        answer: S::Reply,
    ) {
        self.count(&waiter, request, &answer);
        reply::<S>(waiter, answer, &mut self.replies);
    }

    /// As [`add`](Self::add), but a connection gets the reply only from [`release`](Self::release).
    pub fn hold<S: StateMachine>(
        &mut self,
        waiter: Waiter<S::Reply>,
        command: Bytes,
        answer: S::Reply,
    ) {
        self.count(&waiter, command, &answer);
        match waiter {
            Waiter::Remote(to) => {
                self.held_bytes += S::weight(&answer);
                self.held.push((to, encode::<S>(&answer)));
            }
            local => reply::<S>(local, answer, &mut self.replies),
        }
    }

    pub fn has_held(&self) -> bool {
        !self.held.is_empty()
    }

    pub fn is_full(&self) -> bool {
        self.held_bytes >= MAX_HELD_BYTES
    }

    /// Queues the held replies.
    pub fn release(&mut self) {
        self.held_bytes = 0;
        for (to, answer) in self.held.drain(..) {
            to.queue(answer, &mut self.replies);
        }
    }

    fn count<R: 'static>(&mut self, waiter: &Waiter<R>, request: Bytes, answer: &R) {
        if let (Some(_), Waiter::Remote(to)) = (native_request(waiter), waiter) {
            self.native.push((self.asked.len(), outcome_of(answer), to.address()));
        }
        self.asked.extend(waiter.asked().map(|asked| (asked, request)));
    }

    /// Sends the replies. Records the batch's latency too, if `began` gives its start.
    pub fn send<S: StateMachine>(&mut self, shared: &Shared<S>, began: Option<Instant>) {
        let executed = sync::now();
        for (place, outcome, address) in self.native.drain(..) {
            let (asked, request) = &self.asked[place];
            let took = executed.saturating_duration_since(asked.at);
            shared.counters.requests.count(Protocol::Native, asked.kind, outcome, took);
            if let Some(address) = address {
                charge::native_client(shared, address, asked.kind, request, took);
            }
        }
        charge::answered(shared, &self.asked, executed);

        let replied = (!self.replies.is_empty()).then(|| {
            self.replies.flush();
            sync::now()
        });

        if let Some(began) = began {
            let times = [began, executed, replied.unwrap_or(executed)];
            shared.slow_log.executed(shared, times, &self.asked);
            let asked = self.asked.iter().map(|(asked, _)| *asked);
            shared.stages.executed(began, executed, replied, asked);
        }
        self.asked.clear();
    }
}
