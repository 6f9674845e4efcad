//! Counts a front end's requests, and charges its reads, at the node of their client.

use std::time::Duration;

use super::forwarder::Forwarder;
use crate::client::{self, Error};
use crate::load::sampler::Sampling;
use crate::net::Kind;
use crate::net::requests::{Outcome, Protocol};
use crate::users::Principal;

impl Forwarder {
    /// Counts a request that began at this time of the forwarder's [clock](Self::now). Returns how
    /// long it took.
    #[cfg(feature = "cli")]
    pub fn count(
        &self,
        protocol: Protocol,
        writes: bool,
        began: Duration,
        outcome: Outcome,
    ) -> Duration {
        let took = self.now().saturating_sub(began);
        self.counter(protocol, writes, took)(outcome);
        took
    }

    /// Counts several requests that have taken this long together.
    pub fn counter(&self, protocol: Protocol, writes: bool, took: Duration) -> impl Fn(Outcome) {
        let kind = if writes { Kind::Write } else { Kind::Read };
        move |outcome| {
            _ = self.node().inspect(|node| node.requests.count(protocol, kind, outcome, took))
        }
    }

    /// Counts a request by its client. Only a sampled one is described.
    #[cfg(feature = "cli")]
    pub fn count_client(&self, took: Duration, caller: impl FnOnce() -> crate::load::Caller) {
        if let Some(account) = self.node().and_then(|node| node.api.account()) {
            account.count(1, took, || (std::time::Instant::now(), caller()));
        }
    }

    /// Runs a read of a copy, and charges its CPU time: a streamed read also waits for its client.
    pub fn charge_read<T>(&self, principal: Principal, read: impl FnOnce() -> T) -> T {
        self.charge_by(crate::util::time_slice::cpu_time, principal, read)
    }

    /// Runs a read on the event loop, for which the system calls of the CPU clock are too slow.
    #[cfg(feature = "cli")]
    pub fn charge_capped_read<T>(&self, principal: Principal, read: impl FnOnce() -> T) -> T {
        self.charge_by(|| self.now(), principal, read)
    }

    fn charge_by<T>(
        &self,
        clock: impl Fn() -> Duration,
        principal: Principal,
        read: impl FnOnce() -> T,
    ) -> T {
        let sampling = Sampling::begin();
        let began = clock();
        let result = read();
        if let (Some(samples), Some(node)) = (sampling.take(), self.node()) {
            node.api.charge_read(principal, clock().saturating_sub(began), samples);
        }
        result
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
