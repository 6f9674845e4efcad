//! The network of the course. All its links follow the same rules, which the course calls reliable,
//! unreliable and long reordering.
//!
//! Reliable: no packet is lost, and each takes at most 0.1 ms. Unreliable: a request is delayed by
//! up to 26 ms, and a tenth of all requests and replies are lost. Long reordering: two thirds of
//! the delivered replies are delayed by 200 to 2,200 ms, with short delays more frequent than long
//! ones.
//!
//! In the course, a call to an unreachable server fails after up to 7 s. Here peer messages are
//! one-way, so the sender is not told of a loss. Clients do make calls. As in the course, a call
//! fails at once if a packet is lost, and within 100 ms (7 s with long delays) if the server is
//! unreachable.

use std::collections::BTreeMap;

use crate::sim::Time;
use crate::sim::network::{Kind, Place};
use crate::sim::node::Waiter;
use crate::sim::world::random::Random;
use crate::sim::world::{Event, World};
use raftkv::client::CallError;
use raftkv::raft::Message;

const MS: Time = 1000;
/// The minimum one-way delay.
const MIN_DELAY: Time = 50;
/// The longest delay of a request on an unreliable network.
const MAX_DELAY: Time = 26 * MS;
/// The loss rate of the unreliable network, for requests and for replies.
const LOSS: f64 = 0.1;
/// The probability that a reply is delayed, with long reordering.
const LATE: f64 = 2.0 / 3.0;
const MIN_LATENESS: Time = 200 * MS;
const MAX_LATENESS: Time = 2000 * MS;
/// The maximum time until a call to an unreachable server fails.
const MAX_CALL_TIMEOUT: Time = 100 * MS;
/// The same with long delays.
const MAX_LONG_DELAY: Time = 7000 * MS;

/// The rules that apply to every link.
#[derive(Debug)]
pub(in crate::sim) struct NetworkRules {
    pub unreliable: bool,
    pub long_reordering: bool,
    /// Whether calls to an unreachable server fail late.
    pub long_delays: bool,
    /// Additional one-way delays, by sender and receiver.
    pub delays: Vec<Vec<Time>>,
    /// The last arrival on each link, because the reliable network preserves order.
    last: BTreeMap<(Place, Place), Time>,
}

impl NetworkRules {
    pub fn reliable() -> Self {
        Self {
            unreliable: false,
            long_reordering: false,
            long_delays: false,
            delays: Vec::new(),
            last: BTreeMap::new(),
        }
    }

    /// The arrival time of a packet; `None` if it is lost.
    pub fn arrival(
        &mut self,
        (from, to, kind): (Place, Place, Kind),
        now: Time,
        random: &mut Random,
    ) -> Option<Time> {
        let way = self.delays.get(from).and_then(|delays| delays.get(to));
        let at = now + MIN_DELAY + random.below(MIN_DELAY) + way.copied().unwrap_or(0);
        if !self.unreliable {
            let last = self.last.entry((from, to)).or_insert(0);
            *last = at.max(*last);
            return Some(*last);
        }
        if random.chance(LOSS) {
            return None;
        }
        let delay = match kind {
            Kind::Request => random.below(MAX_DELAY + 1),
            Kind::Reply if self.long_reordering && random.chance(LATE) => {
                let most = 1 + random.below(MAX_LATENESS);
                MIN_LATENESS + random.below(most)
            }
            Kind::Reply => 0,
        };
        Some(at + delay)
    }
}

/// Whether the course would call it a request or a reply.
pub(in crate::sim) fn kind_of(message: &Message) -> Kind {
    match message {
        Message::PreVote { .. }
        | Message::Vote { .. }
        | Message::Append { .. }
        | Message::Heartbeat { .. }
        | Message::Snapshot { .. }
        | Message::TimeoutNow => Kind::Request,
        Message::PreVoteReply { .. }
        | Message::VoteReply { .. }
        | Message::Accepted { .. }
        | Message::Rejected { .. }
        | Message::HeartbeatReply { .. }
        | Message::SnapshotReply { .. }
        | Message::Outdated => Kind::Reply,
    }
}

/// Whether the course would count a message as a request.
pub(crate) fn is_request(message: &Message) -> bool {
    kind_of(message) == Kind::Request
}

impl World {
    /// Handles a lost request or reply of a client. Under the course's rules, the call then fails.
    pub(in crate::sim) fn lost(&mut self, to: Waiter, server: usize) {
        let Some(rules) = &self.network.rules else {
            return;
        };
        let max_timeout = if rules.long_delays { MAX_LONG_DELAY } else { MAX_CALL_TIMEOUT };
        let place = self.nodes.len() + to.client;
        let is_cut = self.network.is_cut(place, server, self.now);
        let reached = !is_cut && self.nodes[server].running.is_some();
        let most = if reached { MAX_DELAY } else { max_timeout };
        let after = self.random.below(most);
        let lost = Err(CallError::Lost("no answer".into()));
        self.queue.add(self.now + after, Event::Answer(to, lost));
    }
}
