//! Keeps a poison request, one that may have killed its leader, away from the next leader. Pure.
//!
//! One node runs a script or a read. If that kills it, a retry kills the next node too, and with
//! three nodes that ends the quorum. A logged write reaches all nodes anyway, and a simple read
//! costs too little, so only scripts and expensive reads are checked.
//!
//! A dying process closes its connections, whereas a partition or a power failure is silent. The
//! leader cannot say why it died. So a checked request that it left unanswered is a suspect if:
//!
//! - the leader had held it for [`LONG`], as running out of memory takes time;
//! - or this client has never seen that script or command succeed, as a bug can kill at once;
//! - or it has been at a dying server before.
//!
//! A suspect is sent once more to the same server, in case only the connection broke. Unless that
//! server still leads, the request is *withdrawn*. Every other request fails over as usual.
//!
//! A client that [trusts](KnownGood::is_trusting) its requests withdraws one only after two servers
//! have died with it. It confirms each death, since connections to live servers also break.

#[cfg(feature = "server")]
mod redis;

use std::collections::BTreeSet;
use std::time::Duration;

use crate::client::cause::ConnectionFailure;
use crate::client::transport::CallError;
use crate::kv::{Query, Reply, Step};
use crate::users::Principal;
use crate::wire::client::{Answer, Ask, UnknownCause};

/// Far longer than a healthy leader takes for an ordinary script or read. It includes the time in
/// which the kernel frees a killed process's memory, before it closes the connections.
const LONG: Duration = Duration::from_millis(400);

/// For each job of a Redis request, one item for each command, with a fingerprint if it is a script
/// or an expensive read. Empty for a native read.
type Fingerprints = Vec<Vec<Option<u64>>>;

/// The requests that are unlikely to kill a server.
#[derive(Debug, Default)]
pub(in crate::client) struct KnownGood {
    /// The fingerprints of the scripts and expensive commands that have succeeded.
    succeeded: BTreeSet<u64>,
    /// Whether the client assumes that every request is harmless, as an import does.
    pub is_trusting: bool,
}

/// What the result of an attempt means for a checked request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Verdict {
    Proceed,
    /// Ask the same server again.
    Confirm,
    Withdraw,
}

/// The state of a checked request.
#[derive(Debug)]
pub(super) struct PoisonCheck {
    fingerprints: Fingerprints,
    /// The servers that have a copy and have not answered it, each with the time of its first.
    holders: Vec<(usize, Duration)>,
    /// The first server that died while it had the request.
    first_death: Option<usize>,
    is_confirming: bool,
}

impl PoisonCheck {
    /// Starts the check of a request. `None` for a request that needs no check.
    pub fn of(ask: &Ask) -> Option<Self> {
        let fingerprints = reads_many_ranges(ask).then(Vec::new).or_else(|| redis::checked(ask))?;
        Some(Self { fingerprints, holders: Vec::new(), first_death: None, is_confirming: false })
    }

    /// Judges the attempt at `server` that began at `asked_at`.
    pub fn judge(
        &mut self,
        asked_at: Duration,
        now: Duration,
        server: usize,
        result: &Result<Answer, CallError>,
        known_good: &KnownGood,
    ) -> Verdict {
        let (is_held, is_dead) = match result {
            Err(CallError::Lost(why)) => (true, is_disconnect(why)),
            Err(CallError::NotSent(why)) => (false, is_disconnect(why)),
            // A node that panics still answers the requests that wait.
            Ok(Answer::Unknown(cause)) => (true, *cause == UnknownCause::ShuttingDown),
            Ok(_) => (false, false),
        };

        if std::mem::take(&mut self.is_confirming) {
            let leads = matches!(
                result,
                Ok(Answer::Reply(_) | Answer::Busy | Answer::Unknown(UnknownCause::Timeout))
            );
            // After a timeout the server is alive but slow, and stays a holder.
            if !leads && (is_dead || !is_held) {
                let has_died = is_dead || result.is_err();
                let is_second = has_died && *self.first_death.get_or_insert(server) != server;
                return if is_second || !known_good.is_trusting {
                    Verdict::Withdraw
                } else {
                    Verdict::Proceed
                };
            }
        }

        let place = self.holders.iter().position(|(holder, _)| *holder == server);
        let since = place.map(|place| self.holders.swap_remove(place).1);
        let Some(since) = since.or(is_held.then_some(asked_at)) else {
            return Verdict::Proceed;
        };
        if !is_dead {
            // A server that has stepped down has outlived the request.
            if !matches!(
                result,
                Ok(Answer::NotLeader(_) | Answer::Unknown(UnknownCause::LeadershipLost))
            ) {
                self.holders.push((server, since));
            }
            return Verdict::Proceed;
        }

        let mut fingerprints = self.fingerprints.iter().flatten().flatten();
        self.is_confirming = if known_good.is_trusting {
            // Confirm a server's death only once. A proxy accepts and closes each connection to a
            // stopped server, so every later attempt there looks like another death.
            self.first_death != Some(server)
        } else {
            self.first_death.replace(server).is_some()
                || now.saturating_sub(since) >= LONG
                || fingerprints.any(|fingerprint| !known_good.succeeded.contains(fingerprint))
        };
        if self.is_confirming { Verdict::Confirm } else { Verdict::Proceed }
    }

    /// Whether the request must stay with the last server until its death is confirmed or refuted.
    pub fn is_confirming(&self) -> bool {
        self.is_confirming
    }

    /// Remembers the scripts and commands that succeeded. An error such as `NOSCRIPT` proves
    /// nothing.
    pub fn replied(&self, reply: &Reply, known_good: &mut KnownGood) {
        redis::remember_successes(&self.fingerprints, reply, known_good);
    }
}

/// Whether this is an expensive native read. A single range is limited to a page.
fn reads_many_ranges(ask: &Ask) -> bool {
    let Ask::Query(query) = ask else { return false };
    // Decoding every read would copy its key, or format an error for one of another protocol.
    if let Ok((_, query)) = Principal::read(query)
        && Query::is_transaction(query)
        && let Ok(Query::Transact(transaction)) = Query::decode(query)
    {
        let steps = transaction.then.iter().chain(&transaction.otherwise);
        steps.filter(|step| matches!(step, Step::Range { .. })).count() > 1
    } else {
        false
    }
}

fn is_disconnect(why: &str) -> bool {
    ConnectionFailure::of(why) == Some(ConnectionFailure::Disconnected)
}

/// Only front ends and `kvcli` send Redis requests, and reading one needs the store's commands.
#[cfg(not(feature = "server"))]
mod redis {
    use super::{Ask, Fingerprints, KnownGood, Reply};

    pub fn checked(_: &Ask) -> Option<Fingerprints> {
        None
    }

    pub fn remember_successes(_: &Fingerprints, _: &Reply, _: &mut KnownGood) {}
}

#[cfg(all(test, feature = "lua"))]
mod tests;
