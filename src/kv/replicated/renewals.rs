//! Lets leases be renewed while the leader evaluates a script, from cluster version 7.
//!
//! A script's effects are logged after these renewals, and must do what they did in the evaluation.
//! Three rules ensure that:
//! - A renewal changes only the end of its lease; it expires nothing.
//! - A Redis request expires no lease.
//! - The effects run at the cluster time of their evaluation.

use crate::kv::api::command::{CommandOf, OpOf};
use crate::kv::api::logged::Logged;
use crate::kv::api::transaction::StepOf;
use crate::users::Principal;

/// A longer native command is not decoded to find out whether it only renews.
const MAX_NATIVE: usize = 4096;

/// Whether the command only renews leases, or maintains the session that a renewal needs.
pub(super) fn only_renews(command: &[u8]) -> bool {
    match Logged::open(command) {
        Logged::Etcd(envelope) => envelope.renews(),
        Logged::Native if command.len() <= MAX_NATIVE => {
            match Principal::read(command).map(|(_, it)| CommandOf::decode(it)) {
                Ok(Ok(CommandOf::OpenSession | CommandOf::KeepAlive { .. })) => true,
                Ok(Ok(CommandOf::Execute { op, .. })) => is_renewal(&op),
                _ => false,
            }
        }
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
