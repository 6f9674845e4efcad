//! The usage above which caches evict although they are below their quotas.
//!
//! Data can take more memory than the quota counts, and an explicit quota can exceed the memory.
//! The leader then lowers this threshold. Unlike a lower quota, it refuses no write and takes no
//! room from a database without a policy. Changing a number here needs a new cluster version.

use std::sync::LazyLock;

use bytes::Bytes;

use super::Kv;
use crate::kv::api::command::Reply;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::keyspace::evict::{self, Write, evictable_percent};
use crate::kv::keyspace::shares::Share;
use crate::kv::policy::cluster_version;
use crate::machine::{At, Caches};

/// The commands that raise and lower the threshold.
static COMMANDS: LazyLock<[Bytes; 2]> =
    LazyLock::new(|| [false, true].map(|lower| Maintenance::EvictionThreshold { lower }.by_node()));

/// A share whose policy can evict keys, and by how many bytes it exceeds its floor.
struct Cache {
    share: Share,
    surplus: u64,
}

impl Kv {
    pub(super) fn eviction_threshold(&self) -> Option<u64> {
        self.maintenance?.eviction_threshold
    }

    pub(super) fn move_eviction_threshold(&mut self, lower: bool) -> Reply {
        let current = self.eviction_threshold();
        let next = if lower {
            let usage = self.keyspace.usage();
            let surplus: u64 = self.shrinkable_caches().map(|cache| cache.surplus).sum();
            let lowered = usage - surplus.min(usage / 8);
            Some(lowered.min(current.unwrap_or(u64::MAX)).max(1))
        } else {
            let quota = self.quota_bytes().or(self.quota().and_then(|quota| quota.memory));
            let raised = current.map(|threshold| threshold.saturating_add(threshold.div_ceil(16)));
            raised.filter(|threshold| *threshold < quota.unwrap_or(0))
        };

        if let Some(state) = &mut self.maintenance {
            state.eviction_threshold = next;
        }
        Reply::Done
    }

    /// The shortage may have another cause, so every cache has a floor: half of its quota. A small
    /// reservation cannot be the cause, and is kept whole.
    fn shrinkable_caches(&self) -> impl Iterator<Item = Cache> {
        let keyspace = &self.keyspace;
        let shares = keyspace.shares().filter(move |share| keyspace.may_evict_in(*share));
        shares.filter_map(move |share| {
            let automatic = self.quota()?.automatic(&self.limits, self.version)?;
            let half = keyspace.quota_of(share, self.quota_bytes())?.min(automatic) / 2;
            let floor = match share {
                Share::Shared => half,
                Share::Own(_) => half.max(automatic / 8),
            };
            let surplus = keyspace.usage_in(share).saturating_sub(floor);
            (surplus > 0 && evictable_percent(keyspace, keyspace.stores_in(share)) > 0)
                .then_some(Cache { share, surplus })
        })
    }

    /// Picks the cache that evicts next while the store is above the threshold, and the usage at
    /// which that cache stops. Databases without a quota go first, because nothing is reserved for
    /// them.
    pub(super) fn cache_above_threshold(&self) -> Option<(Share, u64)> {
        let threshold = self.eviction_threshold()?;
        let excess = self.keyspace.usage().checked_sub(threshold);
        // A little extra room saves a logged step after every write.
        let excess = excess.filter(|excess| *excess > 0)? + threshold / 1024;

        let caches = self.shrinkable_caches();
        let cache = caches.max_by_key(|cache| (cache.share == Share::Shared, cache.surplus))?;
        let usage = self.keyspace.usage_in(cache.share);
        Some((cache.share, usage - excess.min(cache.surplus).min(usage / 2)))
    }

    pub(super) fn evict_to_threshold(&mut self, at: At) {
        if let Some((share, target)) = self.cache_above_threshold() {
            // The excess counts as the step's growth, so that steps keep up with fast writers.
            let step = Write::step(target, at);
            evict::make_room(&mut self.keyspace, at, share, target, &step);
            self.keyspace.db0.trim(&self.limits);
        }
    }

    pub(super) fn caches(&self) -> Caches {
        let threshold = self.eviction_threshold();
        let [raise, lower] = &*COMMANDS;
        Caches {
            threshold,
            quota: threshold.and_then(|_| self.quota_bytes()),
            is_evicting: threshold
                .is_some_and(|threshold| self.keyspace.usage() / 33 > threshold / 32),
            can_shrink: self.version >= cluster_version::V8_ISOLATION
                && self.shrinkable_caches().next().is_some(),
            raise,
            lower,
        }
    }
}
