//! Counts the requests of a node's own clients, by protocol, kind and outcome.

use std::time::Duration;

use parking_lot::Mutex;

use super::client::reply::Kind;
use super::stats::Times;
use crate::audit::{ETCD, HTTP, NATIVE, REDIS};

#[derive(Clone, Copy)]
pub(crate) enum Protocol {
    Native,
    Redis,
    Etcd,
    Http,
}

/// How a request has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Outcome {
    Ok,
    /// The user lacks a permission.
    Denied,
    /// The store has refused the request, such as for its quota.
    Refused,
    NotLeader,
    Busy,
    NoSpace,
    Unknown,
    Invalid,
}

/// The labels, in the order of the variants.
const PROTOCOLS: [&str; 4] = [NATIVE, REDIS, ETCD, HTTP];
pub(crate) const KINDS: [&str; 2] = ["write", "read"];
pub(crate) const OUTCOMES: [&str; 8] =
    ["ok", "denied", "refused", "not_leader", "busy", "no_space", "unknown", "invalid"];

/// The requests of one protocol and kind.
#[derive(Clone, Copy, Default)]
pub(crate) struct Counts {
    /// In the order of [`OUTCOMES`].
    pub outcomes: [u64; OUTCOMES.len()],
    /// The latency of the successful requests.
    pub times: Times,
}

#[derive(Default)]
pub(crate) struct Requests([[Mutex<Counts>; KINDS.len()]; PROTOCOLS.len()]);

impl Requests {
    pub fn count(&self, protocol: Protocol, kind: Kind, outcome: Outcome, took: Duration) {
        let mut counts = self.0[protocol as usize][kind as usize].lock();
        counts.outcomes[outcome as usize] += 1;
        if outcome == Outcome::Ok {
            counts.times.note_time(took);
        }
    }

    /// The number of successful requests.
    pub fn served(&self) -> u64 {
        let all = self.0.iter().flatten();
        all.map(|counts| counts.lock().outcomes[Outcome::Ok as usize]).sum()
    }

    /// Each protocol and kind, with its counts.
    #[cfg(feature = "cli")]
    pub fn all(&self) -> impl Iterator<Item = (&'static str, &'static str, Counts)> {
        PROTOCOLS.into_iter().zip(&self.0).flat_map(|(protocol, kinds)| {
            let kinds = KINDS.into_iter().zip(kinds);
            kinds.map(move |(kind, counts)| (protocol, kind, *counts.lock()))
        })
    }

    /// The kind, outcome and number of the unsuccessful requests, over all protocols.
    pub fn failures(&self) -> Vec<(&'static str, &'static str, u64)> {
        let mut failures = Vec::new();
        for (kind, name) in KINDS.into_iter().enumerate() {
            for (outcome, label) in OUTCOMES.into_iter().enumerate().skip(1) {
                let counts = self.0.iter().map(|kinds| kinds[kind].lock().outcomes[outcome]);
                failures.push((name, label, counts.sum()));
            }
        }
        failures
    }
}
