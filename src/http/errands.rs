//! The way of what clients want of keys to the leader, whichever node that is.
//!
//! [`Errands`] decides, as for clients of Redis: so a write is executed once, also if the leader
//! fails in the middle of it. But each attempt is made by the thread `http`, also one at this very
//! node: people at a page are few, so the shorter way that the door for Redis takes through the
//! event loop would gain nothing.

use std::io;
use std::time::Duration;

use super::keys::{self, Question};
use super::office::Asker;
use crate::client::{Attempt, Carrier, Errands, Fence, Options, Routes, Step, Told, Wish};
use crate::net::Home;
use crate::users::By;

/// How long a client waits for the cluster at the most. That is more than an election takes.
pub const PATIENCE: Duration = Duration::from_secs(4);

/// How long a node may take to answer before another one is asked.
const ATTEMPT: Duration = Duration::from_millis(500);

/// The carrier's first server is asked whether this node is ready, and is now this node and now
/// that. Those that errands know come after it.
const FIRST: usize = 1;

/// The requests about keys that are under way. There is no more than one for each connection.
pub struct ToLeader {
    errands: Errands<Trip>,
    pub fence: Fence,
}

/// Who waits for an answer, and what makes it.
struct Trip {
    asker: Asker,
    question: Question,
}

impl ToLeader {
    /// No requests yet.
    ///
    /// # Errors
    /// If the node's own address is none.
    pub fn new(home: &Home) -> io::Result<Self> {
        let routes = Routes::new([home.address.clone()], Options::default().seed);
        let routes = routes.map_err(|error| io::Error::other(error.to_string()))?;
        Ok(Self {
            errands: Errands::new(routes, PATIENCE, ATTEMPT),
            fence: Fence::default(),
        })
    }

    /// Begins to ask for a client, with the rights of its user.
    pub fn begin(
        &mut self,
        (by, now): (By, Duration),
        (question, wish): (Question, Wish),
        asker: Asker,
    ) {
        let trip = Trip { asker, question };
        self.errands.begin_for(by, now, wish, trip);
    }

    /// Makes the attempts that are due, and tells the clients whose requests have ended.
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

    /// When [`go_on`](Self::go_on) has something to do, unless an answer comes before.
    pub fn due(&self) -> Duration {
        self.errands.due().unwrap_or(Duration::MAX)
    }

    /// Notes what came of an attempt. Returns what was none.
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
    // Others may reach this node by a way that it has not itself.
    let address = match home.is_at(&attempt.address) {
        true => home.listens.to_string(),
        false => attempt.address,
    };
    let way = (attempt.server + FIRST, &*address);
    let ask = (attempt.ask, Fence::KNOWN);
    carrier.ask(0, way, attempt.errand, ask, attempt.timeout);
}
