//! Counts a front end's requests at the node of their client.

use std::time::Duration;

use super::forwarder::Forwarder;
use crate::client::{self, Error};
use crate::net::Kind;
use crate::net::requests::{Outcome, Protocol};

impl Forwarder {
    /// Counts a request that began at this time of the forwarder's [clock](Self::now).
    pub fn count(&self, protocol: Protocol, writes: bool, began: Duration, outcome: Outcome) {
        self.counter(protocol, writes, began)(outcome);
    }

    /// As [`count`](Self::count), for several requests that end together.
    pub fn counter(&self, protocol: Protocol, writes: bool, began: Duration) -> impl Fn(Outcome) {
        let kind = if writes { Kind::Write } else { Kind::Read };
        let took = self.now().saturating_sub(began);
        move |outcome| {
            _ = self.node().inspect(|node| node.requests.count(protocol, kind, outcome, took))
        }
    }
}

pub(crate) fn outcome_of(error: &Error) -> Outcome {
    match (error, error.kind()) {
        (Error::Denied { .. }, _) => Outcome::Denied,
        (Error::NoSpace { .. }, _) => Outcome::NoSpace,
        (_, client::Kind::No) => Outcome::Refused,
        (_, client::Kind::Usage) => Outcome::Invalid,
        (_, client::Kind::Refused) => Outcome::Busy,
        (_, client::Kind::Unavailable) => Outcome::NotLeader,
        (_, client::Kind::Unknown) => Outcome::Unknown,
    }
}
