//! Forwards HTTP key requests to the leader.
//!
//! [`Errands`] handles sessions and retries, so a write is applied once across leader changes.
//! Unlike in the Redis front end, even local attempts use a socket: HTTP traffic is too light to
//! need a fast path.

use std::io;
use std::time::Duration;

use super::exchange::Asker;
use super::keys::{self, Question};
use crate::client::{Attempt, Carrier, Errands, Fence, Options, Routes, Step, Told, Wish};
use crate::net::Home;
use crate::users::By;

/// Longer than an election.
pub const PATIENCE: Duration = Duration::from_secs(4);

/// How long to wait for one node before trying another.
const ATTEMPT: Duration = Duration::from_millis(500);

/// The multiplexer's server 0 is reserved for the readiness probe.
const FIRST: usize = 1;

/// The key requests in flight, at most one per connection.
pub struct ToLeader {
    errands: Errands<Trip>,
    pub fence: Fence,
}

struct Trip {
    asker: Asker,
    question: Question,
}

impl ToLeader {
    /// Fails if the node's own address is invalid.
    pub fn new(home: &Home) -> io::Result<Self> {
        let routes = Routes::new([home.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self {
            errands: Errands::new(routes, PATIENCE, ATTEMPT),
            fence: Fence::default(),
        })
    }

    /// Starts a request with the rights of `by`.
    pub fn begin(&mut self, by: By, now: Duration, question: Question, wish: Wish, asker: Asker) {
        let trip = Trip { asker, question };
        self.errands.begin_for(by, now, wish, trip);
    }

    /// Sends the attempts that are due, and responds to completed requests.
    pub fn go_on(&mut self, home: &Home, carrier: &mut Carrier) {
        self.errands.wake(carrier.now());
        while let Some(step) = self.errands.step() {
            match step {
                Step::Ask(attempt) => attempt_at(home, attempt, carrier),
                Step::Done(Trip { asker, question }, result) => {
                    asker.tell(keys::answer(&question, result));
                }
            }
        }
    }

    /// When [`Self::go_on`] must run next, unless a reply arrives first.
    pub fn due(&self) -> Duration {
        self.errands.due().unwrap_or(Duration::MAX)
    }

    /// Records an attempt's result. Returns it unchanged if it belongs to the readiness probe.
    pub fn heard(&mut self, told: Told) -> Option<Told> {
        let Some(server) = told.server.checked_sub(FIRST) else {
            return Some(told);
        };
        let result = self.fence.check(server, told.result);
        self.errands.heard(told.at, (told.tag, server), result);
        None
    }
}

fn attempt_at(home: &Home, attempt: Attempt, carrier: &mut Carrier) {
    // The advertised address may be unreachable from the node itself.
    let address = if home.is_at(&attempt.address) {
        home.listens.to_string()
    } else {
        attempt.address
    };
    let way = (attempt.server + FIRST, &*address);
    let ask = (attempt.ask, Fence::KNOWN);
    carrier.ask(0, way, attempt.errand, ask, attempt.timeout);
}
