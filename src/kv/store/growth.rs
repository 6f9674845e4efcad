//! Keeps the store's size in check: the [quota](crate::kv::policy::quota), and expiry under write
//! load.

use bytes::Bytes;

use super::{EXPIRED_AT_ONCE, Store, Totals};
use crate::kv::api::command::OpOf;
use crate::kv::api::transaction::StepOf;
use crate::kv::data::stamp::Until;
use crate::kv::data::value::Value;
use crate::kv::policy::cluster_version::V8_ISOLATION;
use crate::kv::policy::limits::Limits;
use crate::kv::policy::quota::{DEADLINE_OVERHEAD, LEASE_OVERHEAD};
use crate::machine::At;

/// A transaction of more steps is held to the budget.
pub(in crate::kv) const FEW_STEPS: usize = 256;
/// An upper bound on what one step adds to the usage, besides names, values and derived values.
pub(in crate::kv) const STEP_GROWTH: u64 = 512;

impl Store {
    /// The bytes that count against the quota.
    pub fn usage(&self) -> u64 {
        self.contents() + self.deadlines().map_or(0, |deadlines| deadlines.index_bytes())
    }

    /// One key's part of the [`usage`](Self::usage), with its entries in the index of deadlines.
    pub fn usage_of_key(&self, name: &[u8], value: &Value) -> u64 {
        let expires = value.until() != Until::Deleted;
        let deadlines = u64::from(expires) + u64::from(value.first_field_end().is_some());
        Totals::of(name, value).charge(self.version)
            + deadlines * (DEADLINE_OVERHEAD + name.len() as u64)
    }

    /// The usage without the index of deadlines. Giving a key a TTL is a way to free memory, so it
    /// may use the quota's [margin](crate::kv::policy::quota::margin).
    pub fn contents(&self) -> u64 {
        let leases = self.details().map_or(0, |details| details.deadlines.leases());
        self.totals.charge(self.version) + leases as u64 * LEASE_OVERHEAD
    }

    /// Whether more than `count` keys, or more than `count` hash fields, are overdue.
    pub fn has_more_overdue(&self, count: usize, at: At) -> bool {
        let Some(deadlines) = self.deadlines() else {
            return false;
        };
        let mut fields = 0;
        deadlines.are_more_keys_due(count, at.time_ms)
            || deadlines.due_hashes(at.time_ms).any(|key| {
                let hash = self.map.get(&key).and_then(|value| value.expiring_hash());
                fields += hash.map_or(1, |hash| hash.count_expired(deadlines.ttl_time(at.time_ms)));
                fields > count
            })
    }

    /// If one expiry command could not clear the backlog, expires twice as many keys as `op` can
    /// create. The leader proposes those commands one at a time, so writes could outrun them.
    pub fn keep_pace(&mut self, at: At, op: &OpOf<&[u8]>, limits: &Limits) {
        if self.has_backlog(at) {
            if self.version >= V8_ISOLATION {
                self.expire_compared(at, op);
            }
            self.expire_earliest(at, 2 * op.steps(), limits);
        }
    }

    /// As [`keep_pace`](Self::keep_pace), for a request that can create this many keys.
    pub fn keep_pace_with(&mut self, at: At, keys: usize, limits: &Limits) {
        if self.has_backlog(at) {
            self.expire_earliest(at, 2 * keys, limits);
        }
    }

    fn has_backlog(&self, at: At) -> bool {
        self.deadlines().is_some_and(|all| all.are_more_due(EXPIRED_AT_ONCE, at.time_ms))
    }
}

/// An upper bound on what an operation adds to the usage.
pub(in crate::kv) fn most_growth(source: &Bytes, op: &OpOf<&[u8]>, limits: &Limits) -> u64 {
    let is_derived = |step: &StepOf<_>| {
        matches!(step, StepOf::Overwrite { .. } | StepOf::Copy { .. } | StepOf::AddDecimal { .. })
    };
    let derived = match op {
        OpOf::Transact(transaction) if transaction.all_steps().any(is_derived) => {
            2 * limits.max_answers()
        }
        _ => 0,
    };
    // A key's name is also in the index of deadlines.
    (2 * source.len() + derived) as u64 + op.steps() as u64 * STEP_GROWTH
}

impl<B> OpOf<B> {
    /// The most steps that the operation takes.
    fn steps(&self) -> usize {
        match self {
            Self::Transact(transaction) => transaction.then.len().max(transaction.otherwise.len()),
            _ => 1,
        }
    }

    /// Whether the operation may need more than the smallest [budget](crate::kv::policy::budget),
    /// despite its [limits](super::allowance).
    pub(in crate::kv) fn may_exceed_budget(&self) -> bool {
        self.steps() > FEW_STEPS
    }

    /// Whether the operation may give an existing key a TTL or a lease.
    pub(in crate::kv) fn sets_expiry(&self) -> bool {
        let sets = |step: &StepOf<B>| matches!(step, StepOf::Expire { .. });
        matches!(self, Self::Transact(transaction) if transaction.all_steps().any(sets))
    }

    /// Whether there is a state in which the operation adds to the store's contents.
    pub(in crate::kv) fn may_grow(&self) -> bool {
        let may_grow = |step: &StepOf<B>| match step {
            StepOf::Get { .. }
            | StepOf::Range { .. }
            | StepOf::Delete { .. }
            | StepOf::DeleteRange { .. }
            | StepOf::Expire { .. }
            | StepOf::Renew { .. }
            | StepOf::Revoke { .. } => false,
            StepOf::Put { .. }
            | StepOf::Append { .. }
            | StepOf::Add { .. }
            | StepOf::Grant { .. }
            | StepOf::Overwrite { .. }
            | StepOf::AddDecimal { .. }
            | StepOf::Copy { .. }
            | StepOf::Rename { .. } => true,
        };
        match self {
            Self::Get { .. } | Self::Delete { .. } | Self::ChangeUsers(_) => false,
            Self::Put { .. } | Self::Append { .. } | Self::Cas { .. } => true,
            Self::Transact(transaction) => transaction.all_steps().any(may_grow),
        }
    }
}
