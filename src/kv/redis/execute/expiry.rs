//! The overdue keys and hash fields that a Redis write deletes.
//!
//! The leader logs its expiry commands one at a time, so clients could create keys faster than
//! those commands delete them. Each write therefore deletes overdue keys first.
//!
//! During a mass expiry, that would slow every client. So from cluster version 8, a request that
//! finds a backlog runs first, and then frees twice the memory that it has added. The amount
//! follows from the state, so it is the same for a script and for its logged effects.

use super::Executor;
use crate::kv::policy::cluster_version::{V7_DATABASES, V8_ISOLATION};
use crate::kv::policy::quota::margin;
use crate::kv::redis::context::Overdue;
use crate::kv::store::{EXPIRED_AT_ONCE, Store};

/// A write first deletes up to this many keys, plus more for a larger request. More overdue keys
/// in one database are a backlog.
const FEW: usize = 32;
/// The most keys that a request deletes from a database, besides two for each TTL that it adds.
const MOST: usize = 2 * EXPIRED_AT_ONCE;
/// With fewer bytes left, even a small quota counts as nearly used up.
const MIN_ROOM: u64 = 1 << 20;

/// The size of the store before a request that has found a backlog.
pub(super) struct Pace {
    /// The databases with a backlog, one bit each.
    databases: u16,
    usage: u64,
    expiring_keys: usize,
}

impl Executor<'_> {
    /// Deletes a limited number of overdue keys. Call before the jobs, and pass the result to
    /// [`keep_pace`](Self::keep_pace) after them.
    #[must_use]
    pub(super) fn expire(&mut self, is_evaluated: bool) -> Option<Pace> {
        let deferred = self.deferred_databases();
        // A script and its effects must delete the same keys, although their sizes differ.
        let count = if is_evaluated { MOST } else { MOST.min(FEW + self.cx.source.len() / 4) };
        if self.cx.version >= V7_DATABASES {
            // A lease may be renewed between a script's evaluation and its log entry.
            self.cx.keyspace.expire_keys(self.cx.at, !deferred, count, self.cx.limits);
        } else {
            self.cx.keyspace.expire(self.cx.at, MOST, self.cx.limits);
        }

        self.take_notices();
        self.on_overdue(Overdue::IsMissing);
        (deferred != 0).then(|| Pace {
            databases: deferred,
            usage: self.cx.usage(),
            expiring_keys: self.expiring_keys(),
        })
    }

    pub(super) fn keep_pace(&mut self, before: Option<Pace>) {
        let Some(before) = before else {
            return;
        };

        let growth = self.cx.usage().saturating_sub(before.usage);
        let target = before.usage.saturating_sub(growth);
        let most = MOST + 2 * self.expiring_keys().saturating_sub(before.expiring_keys);

        let mut deleted = 0;
        while deleted < most && self.cx.usage() > target {
            // The steps grow, because each is a separate change of a hash with expired fields.
            let count = (1 + deleted / 2).min(most - deleted);
            self.cx.keyspace.expire_keys(self.cx.at, before.databases, count, self.cx.limits);
            deleted += count;
        }
        self.take_notices();
    }

    /// The databases that have a backlog and are well below their quota, one bit each. Near the
    /// quota, overdue keys could get a write refused, or live keys evicted.
    fn deferred_databases(&self) -> u16 {
        if self.cx.version < V8_ISOLATION {
            return 0;
        }

        let keyspace = &*self.cx.keyspace;
        let has_room = |number: &u8| {
            let limit = self.cx.usage_and_quota(keyspace.share_of(*number));
            limit.is_none_or(|(usage, quota)| usage + margin(quota).max(MIN_ROOM) <= quota)
        };

        let behind = keyspace.all().filter(|store| store.has_more_overdue(FEW, self.cx.at));
        let numbers = behind.map(Store::database).filter(has_room);
        numbers.fold(0, |all, number| all | 1 << number)
    }

    fn expiring_keys(&self) -> usize {
        let details = self.cx.keyspace.all().filter_map(Store::details);
        details.map(|details| details.deadlines.keys()).sum()
    }
}
