//! The replies of a batch, and their metrics.

use std::net::SocketAddr;
use std::time::Instant;

use bytes::Bytes;

use crate::machine::StateMachine;
use crate::net::requests::{Outcome, Protocol};
use crate::net::{Replies, RequestInfo};
use crate::node::metrics::charge;
use crate::node::metrics::counters::{native_request, outcome_of};
use crate::node::outcome::{Waiter, reply};
use crate::node::runtime::sync;
use crate::node::shared::Shared;

pub(super) struct Answers {
    pub replies: Replies,
    /// The answered requests.
    asked: Vec<(RequestInfo, Bytes)>,
    /// The answered requests of this node's native clients: the place in `asked`, the outcome and
    /// the client's address.
    native: Vec<(usize, Outcome, Option<SocketAddr>)>,
}

impl Answers {
    pub fn new() -> Self {
        Self { replies: Replies::parallel(), asked: Vec::new(), native: Vec::new() }
    }

    /// `request` is the command or the query.
    pub fn add<S: StateMachine>(
        &mut self,
        waiter: Waiter<S::Reply>,
        request: Bytes,
        answer: S::Reply,
    ) {
        if let (Some(_), Waiter::Remote(to)) = (native_request(&waiter), &waiter) {
            self.native.push((self.asked.len(), outcome_of(&answer), to.address()));
        }
        self.asked.extend(waiter.asked().map(|asked| (asked, request)));
        reply::<S>(waiter, answer, &mut self.replies);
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
