//! The size of the watch history: the administrator's setting, and the memory that it may borrow.

use std::sync::LazyLock;

use bytes::Bytes;

use super::Kv;
use crate::kv::api::command::Reply;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::history::retention::Spare;
use crate::kv::policy::cluster_version;
use crate::memory::replicated;
use crate::users::Principal;

/// The sizes that an administrator can give the history. A smaller one has probably lost its unit.
const MIN_HISTORY: u64 = 1 << 20;
const MAX_HISTORY: u64 = 4 << 30;
/// The history may take this fraction of the smallest member's memory.
const HISTORY_SHARE: u64 = 8;
/// Stands for the unused quota of a cluster whose memory is unknown.
const UNKNOWN_SPARE: u64 = 256 << 20;

pub(super) static RELEASE: LazyLock<Bytes> =
    LazyLock::new(|| Maintenance::ReleaseHistory.by_node());

impl Kv {
    pub(super) fn set_history_size(&mut self, principal: Principal, bytes: Option<u64>) -> Reply {
        let memory = self.quota().and_then(|quota| quota.memory);
        let quota = self.base_quota(&self.limits_with(bytes));
        let Some(etcd) = &mut self.etcd else {
            return Reply::NotYet;
        };
        if let Err(why) = self.users.allow_all(principal) {
            return Reply::Denied(why);
        }

        let max_bytes =
            memory.map_or(MAX_HISTORY, |memory| MAX_HISTORY.min(memory / HISTORY_SHARE));
        let max_bytes = max_bytes.max(self.default_history_bytes as u64);
        if let Some(bytes) = bytes.filter(|bytes| !(MIN_HISTORY..=max_bytes).contains(bytes)) {
            return Reply::Refused(format!(
                "the history cannot have {bytes} bytes; choose from {MIN_HISTORY} to {max_bytes}. \
                 It may take an eighth of the smallest node's memory, and at most 4 GiB"
            ));
        }

        // A larger history lowers the automatic quota.
        let result = self.keyspace.change_settings(|keyspace| {
            keyspace.set_base_quota(quota);
            Ok(())
        });
        if let Err(why) = result {
            return Reply::Refused(why);
        }

        etcd.history_bytes = bytes;
        self.limits = self.limits_with(bytes);
        self.size_history(0);
        self.keyspace.db0.trim(&self.limits);
        self.empty_transaction()
    }

    /// Lets the history grow or shrink before a command of this many bytes.
    pub(super) fn size_history(&mut self, command_bytes: usize) {
        if self.version >= cluster_version::V7_DATABASES {
            let size = self.limits.history_bytes;
            let spare = self.spare_for_history();
            let history = &mut self.keyspace.db0.details_mut().history;
            history.tick(self.last.time_ms, size, spare, command_bytes);
        }
    }

    /// Applies a command whose changes [add to the history's credit](crate::kv::history::credit).
    pub(super) fn with_history_credit(&mut self, apply: impl FnOnce(&mut Self) -> Reply) -> Reply {
        self.keyspace.db0.set_adds_credit(true);
        let reply = apply(self);
        self.keyspace.db0.set_adds_credit(false);
        reply
    }

    /// Notes a write of a native or an etcd client.
    pub(super) fn extend_history(&mut self) {
        if self.version >= cluster_version::V7_DATABASES {
            self.keyspace.db0.details_mut().history.extend_retention();
        }
    }

    /// The memory that the history may borrow; `None` if the history has an explicit size.
    fn spare_for_history(&self) -> Option<Spare> {
        let is_default = self.default_history_bytes as u64 == replicated::HISTORY;
        if !is_default || self.etcd?.history_bytes.is_some() {
            return None;
        }

        let quota = self.quota()?;
        // A raised quota does not mean that there is more memory.
        let unused = quota.automatic(&self.limits, self.version);
        // The history must not borrow what caches have evicted for lack of memory.
        let unused = unused.into_iter().chain(self.eviction_threshold()).min();
        let unused =
            unused.map_or(UNKNOWN_SPARE, |bytes| bytes.saturating_sub(self.keyspace.usage()));

        let most = quota.memory.map_or(0, replicated::borrowed_history);
        Some(Spare {
            replicated: most.min(unused) as usize,
            total: usize::try_from(unused).unwrap_or(usize::MAX / 2),
        })
    }

    pub(super) fn add_history_gauges(&self, gauges: &mut Vec<(&'static str, u64)>) {
        let size = self.limits.history_bytes;
        let details = self.keyspace.db0.details();
        let limit = details.map_or(size, |details| details.history.max_limit(size));
        gauges.push(("history_limit_bytes", limit as u64));
        if let Some(retention) = details.and_then(|details| details.history.retention.as_ref()) {
            let age_ms = self.last.time_ms - retention.forgotten_ms;
            gauges.push(("history_age_seconds", age_ms / 1000));
        }
    }
}
