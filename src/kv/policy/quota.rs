//! The memory quota of cluster version 4.
//!
//! Usage is computed from the contents alone, never from the allocator, so all replicas refuse the
//! same write. Command results depend on the numbers here: changing one needs a new cluster
//! version.

use serde::{Deserialize, Serialize};

use crate::kv::api::maintenance::Quota;
use crate::kv::policy::cluster_version;
use crate::kv::policy::limits::Limits;
pub(crate) use crate::machine::OVER_QUOTA;
use crate::memory::replicated;

/// The memory that a key takes besides its name and value, in bytes.
pub(crate) const KEY_OVERHEAD: u64 = 96;
/// From cluster version 7, what a key takes instead if its value is a string of at most
/// [`SHORT_VALUE`] bytes. Such a value fits into the tree's leaf with its stamp, unless that has a
/// TTL, which is charged besides.
pub(crate) const SHORT_KEY_OVERHEAD: u64 = 48;
pub(crate) const SHORT_VALUE: usize = 6;
/// What a key's entry in the index of TTLs or of a lease takes besides the name.
pub(crate) const DEADLINE_OVERHEAD: u64 = 48;
/// What a lease takes besides its keys.
pub(in crate::kv) const LEASE_OVERHEAD: u64 = 256;
/// From cluster version 8, what a value takes besides its bytes unless it is a single allocation.
pub(in crate::kv) const VALUE_OVERHEAD: u64 = 256;
/// From this length on, a string has the [`VALUE_OVERHEAD`].
const LARGE_STRING: usize = 4096;
/// See [`name_overhead`].
const SHORT_NAME: usize = 70;
const LONG_NAME_OVERHEAD: u64 = 32;

/// What a key with a short value adds to the usage, besides its name and value.
pub(in crate::kv) fn least_overhead(version: u32) -> u64 {
    match version {
        ..cluster_version::V7_DATABASES => KEY_OVERHEAD,
        _ => SHORT_KEY_OVERHEAD,
    }
}

/// What cluster version 8 adds to the [`SHORT_KEY_OVERHEAD`] if the name is too long for the tree's
/// leaf. The [`KEY_OVERHEAD`] covers that allocation.
pub(crate) fn name_overhead(len: usize, has_short_value: bool) -> u64 {
    if has_short_value && len > SHORT_NAME { LONG_NAME_OVERHEAD } else { 0 }
}

/// What cluster version 8 charges for a string besides its length.
pub(crate) fn string_overhead(len: usize) -> u64 {
    if len < LARGE_STRING { 0 } else { VALUE_OVERHEAD }
}

/// The smallest quota that people can set. A smaller number has probably lost its unit.
pub(crate) const MIN_QUOTA: u64 = 1 << 16;

/// The state that cluster version 4 adds.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::kv) struct QuotaState {
    pub setting: Quota,
    /// The smallest member's memory limit; `None` if no member has one.
    pub memory: Option<u64>,
}

impl QuotaState {
    /// The quota in force, in bytes.
    pub fn bytes(&self, limits: &Limits, version: u32) -> Option<u64> {
        match self.setting {
            Quota::Automatic => self.automatic(limits, version),
            Quota::Bytes(bytes) => Some(bytes),
            Quota::Unlimited => None,
        }
    }

    pub fn automatic(&self, limits: &Limits, version: u32) -> Option<u64> {
        let memory = self.memory?;
        let history = limits.history_bytes as u64;
        Some(match version {
            ..cluster_version::V7_DATABASES => replicated::quota_before_v7(memory, history),
            _ => replicated::quota(memory, history),
        })
    }

    /// The bytes of replies that all sessions may keep, if the quota lowers that limit. The limit
    /// follows the automatic quota of cluster version 6. Half of the larger quota, on top of a full
    /// store, would not fit into the memory.
    pub fn reply_bytes(&self, limits: &Limits) -> Option<u64> {
        let min_bytes = limits.max_session_reply_bytes.saturating_mul(2);
        Some((self.bytes(limits, cluster_version::V6_BUDGET)? / 2).max(min_bytes))
    }
}

pub(in crate::kv) fn refusal(needed: u64, quota: u64) -> String {
    format!(
        "{OVER_QUOTA}: the store would take {needed} bytes, and the quota is {quota}. Delete keys, \
         or raise it (kvcli quota)"
    )
}

/// How far the usage may exceed the quota: for the pending entries of consumers that drain a full
/// store, and halfway through a transaction or a script that frees memory afterwards. From cluster
/// version 8, it also bounds TTLs and the recorded uses of keys.
pub(in crate::kv) fn margin(quota: u64) -> u64 {
    quota / 8
}

/// A quota with its [`margin`].
pub(in crate::kv) fn ceiling(quota: u64) -> u64 {
    quota.saturating_add(margin(quota))
}

/// The least quota whose [`ceiling`] covers this usage.
pub(in crate::kv) fn quota_for(usage: u64) -> u64 {
    usage - usage / 9
}
