//! Lets leases be renewed while the leader evaluates a script, from cluster version 7.
//!
//! A script's effects are logged after these renewals, and must do what they did in the evaluation.
//! Four rules ensure that:
//! - A renewal changes only the end of its lease; it expires nothing.
//! - A Redis request expires no lease.
//! - The effects run at the cluster time of their evaluation.
//! - No read counts a key as expired at a time that only renewals have reached.

use super::Kv;
use crate::kv::api::administration::Administration;
use crate::kv::api::command::{CommandOf, OpOf, Reply};
use crate::kv::api::logged::{Logged, native_command};
use crate::kv::api::transaction::StepOf;
use crate::kv::policy::cluster_version::{V7_DATABASES, V8_ISOLATION};
use crate::kv::redis::upload::Upload;
use crate::machine::At;

/// A longer native command is not decoded to find out whether it only renews.
const MAX_NATIVE: usize = 4096;

/// Whether the command only renews leases, or provides the session or token that a renewal needs.
pub(super) fn only_renews(command: &[u8], version: u32) -> bool {
    match Logged::open(command) {
        Logged::Etcd(envelope) => envelope.renews(),
        Logged::Administration(_, Administration::AddTokenKey(_)) => version >= V8_ISOLATION,
        Logged::Native if command.len() <= MAX_NATIVE => match native_command(command) {
            Some(CommandOf::OpenSession | CommandOf::KeepAlive { .. }) => true,
            Some(CommandOf::Execute { op, .. }) => is_renewal(&op),
            _ => false,
        },
        _ => false,
    }
}

pub(super) fn is_renewal<B>(op: &OpOf<B>) -> bool {
    let OpOf::Transact(transaction) = op else {
        return false;
    };
    let renews = |step: &StepOf<B>| matches!(step, StepOf::Renew { .. });
    transaction.conditions.is_empty()
        && !transaction.then.is_empty()
        && transaction.then.iter().all(renews)
}

/// Executes an operation through `once`, which is its session. A renewal also takes effect if the
/// session has no room for it or is gone: it may have been [answered early](super::early_renewals).
pub(super) fn in_session(
    is_renewal: bool,
    execute: impl FnOnce() -> Reply,
    once: impl FnOnce(&mut dyn FnMut() -> Reply) -> Reply,
) -> Reply {
    let mut execute = Some(execute);
    let reply = once(&mut || execute.take().expect("a session executes at most once")());
    if is_renewal
        && matches!(reply, Reply::NoSession(_) | Reply::TooManyInFlight)
        && let Some(execute) = execute
    {
        execute();
    }
    reply
}

impl Kv {
    /// Advances the time at which reads treat keys as expired. Renewals do not advance that time:
    /// a running script may still extend a TTL, and a key would then expire and reappear.
    pub(super) fn settle_time(&mut self, logged: &Logged, command: &[u8]) {
        let now_ms = self.last.time_ms;
        let time_ms = match logged {
            // The parts of a script's effects are logged before them.
            Logged::Redis(envelope)
                if matches!(Upload::open(envelope.body), Some(Upload::Part { .. })) =>
            {
                0
            }
            Logged::Redis(envelope) => now_ms.min(envelope.evaluated_ms.unwrap_or(now_ms)),
            // Without an overdue key the time makes no difference, which spares the decoding.
            _ if self.keyspace.first_deadline().is_none_or(|deadline| deadline > now_ms) => now_ms,
            _ if only_renews(command, self.version) => 0,
            _ => now_ms,
        };
        self.keyspace.settled_ms = self.keyspace.settled_ms.max(time_ms);
    }

    /// The revision and the time for a read that counts overdue keys as missing.
    pub(super) fn settled(&self) -> At {
        match self.version {
            V7_DATABASES.. => At { time_ms: self.keyspace.settled_ms, ..self.last },
            _ => self.last,
        }
    }
}
