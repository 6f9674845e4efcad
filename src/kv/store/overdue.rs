//! What native requests make of keys that have expired, but are not deleted yet.
//!
//! From cluster version 10 such a key is missing. A logged request first deletes those that it
//! names, so that it inherits neither their values nor their deadlines, and a read skips them.

use super::Store;
use crate::kv::api::command::OpOf;
use crate::kv::api::transaction::StepOf;
use crate::kv::data::stamp::Until;
use crate::kv::data::value::Value;
use crate::kv::history::Now;
use crate::kv::policy::cluster_version::V10_OUTAGES;
use crate::machine::At;

/// How many overdue keys the ranges of one request skip. Then a page ends, even if it is empty.
/// Changing this needs a new cluster version.
pub(super) const MAX_SKIPPED: usize = if cfg!(test) { 100 } else { 100_000 };

/// The cluster times of a read.
#[derive(Clone, Copy)]
pub(in crate::kv) struct ReadTime {
    /// TTLs are reported from this time.
    pub now_ms: u64,
    /// Keys that are overdue at this time are missing. It comes from the log: by the leader's clock
    /// alone, a key could return under the next leader.
    pub settled_ms: u64,
}

impl ReadTime {
    /// For a read within a logged command.
    pub fn logged(at: At) -> Self {
        Self { now_ms: at.time_ms, settled_ms: at.time_ms }
    }
}

impl Store {
    /// The [TTL time](crate::kv::keyspace::outages) at a cluster time.
    pub fn ttl_time(&self, cluster_ms: u64) -> u64 {
        self.details().map_or(cluster_ms, |details| details.deadlines.ttl_time(cluster_ms))
    }

    fn is_overdue(&self, value: &Value, cluster_ms: u64) -> bool {
        matches!(value.until(), Until::Time(end) if end < self.ttl_time(cluster_ms))
    }

    /// Whether any key is [hidden](Self::hides). Usually none is, which spares reading each stamp.
    pub(super) fn hides_any(&self, settled_ms: u64) -> bool {
        self.version >= V10_OUTAGES
            && self.deadlines().is_some_and(|deadlines| deadlines.are_more_keys_due(0, settled_ms))
    }

    /// Whether the key with this value counts as missing.
    pub fn hides(&self, value: &Value, settled_ms: u64) -> bool {
        self.hides_any(settled_ms) && self.is_overdue(value, settled_ms)
    }

    /// A key's value, unless it is missing or hidden.
    pub(super) fn live(&self, key: &[u8], settled_ms: u64) -> Option<&Value> {
        self.map.get(key).filter(|value| !self.hides(value, settled_ms))
    }

    /// Deletes the hidden keys that `op` names.
    pub(super) fn expire_hidden(&mut self, at: At, op: &OpOf<&[u8]>) {
        if !self.hides_any(at.time_ms) {
            return;
        }
        self.expire_compared(at, op);
        match op {
            OpOf::Get { key }
            | OpOf::Put { key, .. }
            | OpOf::Append { key, .. }
            | OpOf::Delete { key } => {
                self.expire_if_overdue(at, key);
            }
            OpOf::Transact(transaction) => {
                for key in transaction.all_steps().flat_map(named_keys).flatten() {
                    self.expire_if_overdue(at, key);
                }
            }
            OpOf::Cas { .. } | OpOf::ChangeUsers(_) => {}
        }
    }

    /// Deletes the overdue keys that `op` compares. Such a key may be a lock whose holder has died.
    pub(super) fn expire_compared(&mut self, at: At, op: &OpOf<&[u8]>) {
        match op {
            OpOf::Cas { key, .. } => self.expire_if_overdue(at, key),
            OpOf::Transact(transaction) => {
                for condition in &transaction.conditions {
                    self.expire_if_overdue(at, condition.key);
                }
            }
            _ => {}
        }
    }

    fn expire_if_overdue(&mut self, at: At, key: &[u8]) {
        if self.map.get(key).is_some_and(|value| self.is_overdue(value, at.time_ms)) {
            self.remove(at, key, Now::Expired);
        }
    }
}

fn named_keys<'a>(step: &StepOf<&'a [u8]>) -> [Option<&'a [u8]>; 2] {
    match *step {
        StepOf::Get { key }
        | StepOf::Put { key, .. }
        | StepOf::Append { key, .. }
        | StepOf::Add { key, .. }
        | StepOf::Delete { key }
        | StepOf::Expire { key, .. }
        | StepOf::Overwrite { key, .. }
        | StepOf::AddDecimal { key, .. } => [Some(key), None],
        StepOf::Copy { from, to } | StepOf::Rename { from, to } => [Some(from), Some(to)],
        StepOf::Range { .. }
        | StepOf::DeleteRange { .. }
        | StepOf::Grant { .. }
        | StepOf::Renew { .. }
        | StepOf::Revoke { .. } => [None, None],
    }
}
