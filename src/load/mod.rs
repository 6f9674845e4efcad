//! The account of a node's work: who causes the load, for `kvcli top`, `doctor` and the slow log.
//!
//! The store reads no clock, and one request may hold the commands of many clients. So the node
//! times whole requests, and the store [samples](sampler) their commands with the work that it has
//! counted. The [`Account`] divides a request's time among its samples by that work, and adds the
//! [time of the bytes](crate::util::fair_queue::time_of_bytes) that a write has logged. Waiting is never
//! charged: a request that keeps others waiting is recorded among the [`stalls`].
//!
//! Nothing here is replicated or stored, and all figures are estimates.

mod account;
pub(crate) mod report;
pub(crate) mod sampler;
pub(crate) mod stalls;
mod tally;

use serde::{Deserialize, Serialize};

use crate::users::Principal;
pub(crate) use account::{Account, Caller, Execution};

/// The command of the product's own requests, which no report shows.
pub(crate) const OWN: &str = "";

/// What work is charged to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Origin {
    /// Never [`Principal::NodeFor`], so that a user has one row for all protocols.
    user: Principal,
    database: u8,
    command: &'static str,
}

impl Origin {
    pub fn new(principal: Principal, database: u8, command: &'static str) -> Self {
        let command = if principal == Principal::Node { OWN } else { command };
        Self { user: without_forwarder(principal), database, command }
    }
}

fn without_forwarder(principal: Principal) -> Principal {
    principal.user().map_or(principal, Principal::User)
}

/// Totals in an account, and amounts per second in a report.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Figures {
    pub calls: f64,
    /// The seconds that the calls took to execute, plus an estimate for logging and replicating
    /// their bytes. Without that estimate, a writer of large values would rank below its victims.
    pub time: f64,
    /// The part of that time that writes and scripts take, which run one at a time.
    pub write_time: f64,
    /// What the writes add to the log.
    pub bytes: f64,
    /// The part of that time for which a single expensive command has kept others waiting.
    pub blocking: f64,
    /// How many samples these figures rest on. Never per second.
    pub samples: u32,
}

impl Figures {
    fn add(&mut self, other: Self, factor: f64) {
        self.calls += other.calls * factor;
        self.time += other.time * factor;
        self.blocking += other.blocking * factor;
        self.write_time += other.write_time * factor;
        self.bytes += other.bytes * factor;
        self.samples = self.samples.saturating_add(other.samples);
    }
}

/// A row with fewer samples is not shown. A sample stands for up to hundreds of calls, and among
/// many cold keys, some get two or three by chance.
const MIN_SAMPLES: u32 = 4;

/// The figure that ranks the rows of a table.
type Rank = fn(&Figures) -> f64;

const BY_TIME: Rank = |figures| figures.time;
const BY_CALLS: Rank = |figures| figures.calls;

#[cfg(test)]
mod tests;
