//! The account of a node's work: who causes the load, for `kvcli top`, `doctor` and the slow log.
//!
//! The store reads no clock, and one request may hold the commands of many clients. So the node
//! times whole requests, and the store [samples](sampler) their commands with the work that it has
//! counted. The [`Account`] divides a request's time among its samples by that work. Waiting is
//! never charged: a request that keeps others waiting is recorded among the [`stalls`].
//!
//! Nothing here is replicated or stored, and all figures are estimates.

mod account;
pub(crate) mod report;
pub(crate) mod sampler;
pub(crate) mod stalls;
mod tally;

use serde::{Deserialize, Serialize};

use crate::users::Principal;
pub(crate) use account::{Account, Caller};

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
    /// The execution time in seconds.
    pub time: f64,
    /// The part of that time for which a single expensive command has kept others waiting.
    pub blocking: f64,
}

impl Figures {
    fn add(&mut self, other: Self, factor: f64) {
        self.calls += other.calls * factor;
        self.time += other.time * factor;
        self.blocking += other.blocking * factor;
    }
}

/// The figure that ranks the rows of a table.
type Rank = fn(&Figures) -> f64;

const BY_TIME: Rank = |figures| figures.time;
const BY_CALLS: Rank = |figures| figures.calls;

#[cfg(test)]
mod tests;
