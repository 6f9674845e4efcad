//! Divides the cluster's quota among the databases. Settings of databases need cluster version 7.
//!
//! A database with its own quota has that much reserved. The other databases share the rest, and so
//! do the function libraries. A write is checked against each share that it makes larger.
//!
//! A database with its own quota or policy is outside the cluster's eviction policy.
//!
//! From cluster version 8, the [division](super::division) sets each share's limit.

use super::Keyspace;
use super::eviction::{Eviction, Policy, Scope};
use crate::kv::api::maintenance::Quota;
use crate::kv::policy::quota::{self, OVER_QUOTA, ceiling};
use crate::kv::store::Store;

/// The databases that one limit covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::kv) enum Share {
    /// All databases without a quota of their own.
    Shared,
    Own(u8),
}

impl Keyspace {
    /// The settings and the recorded uses that apply to a database.
    #[inline]
    pub fn eviction_of(&self, database: u8) -> &Eviction {
        self.settings.get(&database).unwrap_or(&self.eviction)
    }

    pub fn eviction_of_mut(&mut self, database: u8) -> &mut Eviction {
        self.settings.get_mut(&database).unwrap_or(&mut self.eviction)
    }

    /// Those of the cluster, then those of single databases.
    pub fn evictions(&self) -> impl Iterator<Item = &Eviction> {
        [&self.eviction].into_iter().chain(self.settings.values())
    }

    pub fn evictions_mut(&mut self) -> impl Iterator<Item = &mut Eviction> {
        [&mut self.eviction].into_iter().chain(self.settings.values_mut())
    }

    /// Each database that has a quota, with that quota.
    pub(super) fn own_quotas(&self) -> impl Iterator<Item = (u8, u64)> {
        let settings = self.settings.iter();
        settings.filter_map(|(database, eviction)| Some((*database, eviction.maxmemory?)))
    }

    /// The sum of the databases' quotas.
    pub fn reserved(&self) -> u64 {
        self.own_quotas().fold(0, |sum, (_, quota)| sum.saturating_add(quota))
    }

    pub fn share_of(&self, database: u8) -> Share {
        match self.settings.get(&database).and_then(|eviction| eviction.maxmemory) {
            Some(_) => Share::Own(database),
            None => Share::Shared,
        }
    }

    pub fn shares(&self) -> impl Iterator<Item = Share> {
        let own = self.own_quotas().map(|(database, _)| Share::Own(database));
        [Share::Shared].into_iter().chain(own)
    }

    pub fn stores_in(&self, share: Share) -> impl Iterator<Item = &Store> {
        self.all().filter(move |store| self.share_of(store.database()) == share)
    }

    /// The bytes of one database that count against a quota.
    pub fn usage_of(&self, database: u8) -> u64 {
        let uses = self.settings.get(&database).map_or(0, Eviction::usage);
        self.database(database).map_or(0, Store::usage) + uses
    }

    pub fn usage_in(&self, share: Share) -> u64 {
        self.measure(share, Self::usage, Self::usage_of)
    }

    /// See [`Store::contents`].
    pub fn contents_in(&self, share: Share) -> u64 {
        let of = |all: &Self, database| all.database(database).map_or(0, Store::contents);
        self.measure(share, Self::contents, of)
    }

    #[inline]
    fn measure(
        &self,
        share: Share,
        total: impl Fn(&Self) -> u64,
        of: impl Fn(&Self, u8) -> u64,
    ) -> u64 {
        match share {
            Share::Own(database) => of(self, database),
            Share::Shared => {
                let own = self.own_quotas().map(|(database, _)| of(self, database));
                total(self) - own.sum::<u64>()
            }
        }
    }

    /// How many bytes a share may take, if the cluster has this quota.
    pub fn quota_of(&self, share: Share, cluster: Option<u64>) -> Option<u64> {
        let Some(division) = &self.division else {
            return self.quota_before_v8(share, cluster);
        };
        if let Share::Own(database) = share {
            return Some(division.limit(database, self.eviction_of(database).maxmemory?));
        }

        let own_bytes = self.own_quotas().map(|(database, quota)| {
            let limit = division.limit(database, quota);
            if self.usage_of(database) <= ceiling(limit) {
                return limit;
            }
            // The limit was lowered below the usage, and that memory is not free yet.
            limit.max(self.needed_by(Share::Own(database)))
        });
        Some(own_bytes.fold(cluster?, u64::saturating_sub))
    }

    /// Whether a write that is exempt from the quota has raised a share's usage too far.
    pub fn exceeds_ceiling(&self, share: Share, quota: u64, usage_before: u64) -> bool {
        self.division.is_some() && self.usage_in(share) > ceiling(quota).max(usage_before)
    }

    /// How many bytes the recorded uses of a database's keys may add.
    pub fn room_for_uses(&self, database: u8) -> u64 {
        let share = self.share_of(database);
        match self.quota_of(share, self.divided_quota()) {
            Some(quota) if self.division.is_some() => {
                ceiling(quota).saturating_sub(self.usage_in(share))
            }
            _ => u64::MAX,
        }
    }

    /// Below cluster version 8, a share's limit depends on the usage of the others.
    fn quota_before_v8(&self, share: Share, cluster: Option<u64>) -> Option<u64> {
        let Share::Own(database) = share else {
            let cluster = cluster?;
            // A smaller member can lower the automatic quota below the sum. Reserving all of it
            // would then evict every shared key.
            let reserves = self.reserved() <= cluster;
            let own_bytes = self.own_quotas().map(|(database, quota)| {
                self.usage_of(database).max(if reserves { quota } else { 0 })
            });
            return Some(cluster.saturating_sub(own_bytes.sum()));
        };

        let own = self.eviction_of(database).maxmemory?;
        let usage_of_others = self.usage() - self.usage_of(database);
        Some(cluster.map_or(own, |cluster| own.min(cluster.saturating_sub(usage_of_others))))
    }

    /// Whether a policy may evict keys to make room in a share.
    pub fn may_evict_in(&self, share: Share) -> bool {
        let is_shared_cache =
            |eviction: &Eviction| eviction.maxmemory.is_none() && eviction.is_on();
        match share {
            Share::Own(database) => self.eviction_of(database).is_on(),
            Share::Shared => self.eviction.is_on() || self.settings.values().any(is_shared_cache),
        }
    }

    /// The refusal of a write after which a share would take `needed` bytes.
    pub fn refusal(&self, share: Share, needed: u64, quota: u64) -> String {
        match share {
            Share::Own(database)
                if self.division.is_some()
                    && Some(quota) < self.eviction_of(database).maxmemory =>
            {
                format!(
                    "{OVER_QUOTA}: database {database} would take {needed} bytes, and the \
                     cluster's quota leaves it only {quota}. Delete keys, lower the quotas of \
                     other databases, or add memory (kvcli doctor)"
                )
            }
            Share::Own(database) => format!(
                "{OVER_QUOTA}: database {database} would take {needed} bytes, and may take \
                 {quota}. Delete keys, or raise its quota (kvcli --db {database} quota)"
            ),
            Share::Shared if self.reserved() > 0 => format!(
                "{OVER_QUOTA}: the databases without a quota would take {needed} bytes, and the \
                 others leave them {quota}. Delete keys, or change a quota (kvcli quota)"
            ),
            Share::Shared => quota::refusal(needed, quota),
        }
    }

    /// The cluster's quota with which no reservation takes room that is in use.
    fn needed_quota(&self) -> u64 {
        let claims = self.own_quotas().map(|(database, quota)| {
            let rule = self.eviction_of(database).policy().rule();
            match rule {
                Some((Scope::AllKeys, _)) => quota,
                _ => quota.max(self.usage_of(database)),
            }
        });
        claims.fold(self.usage_in(Share::Shared), u64::saturating_add)
    }

    /// Refuses a new quota for the cluster that cannot hold those of the databases.
    pub fn check_cluster_quota(&self, cluster: Option<u64>) -> Result<(), String> {
        match cluster.filter(|_| self.reserved() > 0) {
            Some(cluster) if cluster < self.needed_quota() => Err(format!(
                "a quota of {cluster} bytes is too small: the quotas of single databases and the \
                 keys of the others take {}; lower their quotas, or give a full cache one, first \
                 (kvcli --db N quota)",
                self.needed_quota()
            )),
            _ => Ok(()),
        }
    }

    /// Changes a database's settings; `None` keeps one. After an error nothing has changed.
    pub fn configure(
        &mut self,
        database: u8,
        quota: Option<Quota>,
        policy: Option<Policy>,
        cluster: Option<u64>,
    ) -> Result<(), String> {
        self.change_settings(|changed| changed.set_database(database, quota, policy, cluster))
    }

    fn set_database(
        &mut self,
        database: u8,
        quota: Option<Quota>,
        policy: Option<Policy>,
        cluster: Option<u64>,
    ) -> Result<(), String> {
        if quota == Some(Quota::Automatic) && policy.is_none() {
            self.settings.remove(&database);
            return Ok(());
        }

        // Create no entry in `settings` for a command that changes nothing. A database with an
        // entry stops following the cluster's eviction policy.
        let has_no_quota_to_remove =
            quota == Some(Quota::Unlimited) && !self.settings.contains_key(&database);
        if policy.is_none() && (quota.is_none() || has_no_quota_to_remove) {
            return Ok(());
        }

        let reserved_before = self.reserved();
        let needed_before = self.needed_quota();
        let settings = self.settings.entry(database).or_default();
        match quota {
            Some(Quota::Bytes(bytes)) => settings.maxmemory = Some(bytes),
            Some(Quota::Automatic | Quota::Unlimited) => settings.maxmemory = None,
            None => {}
        }
        if let Some(policy) = policy {
            settings.set_policy(policy);
        }

        let needed = self.needed_quota();
        if let Some(cluster) = cluster.filter(|_| self.reserved() > reserved_before)
            && needed > cluster.max(needed_before)
        {
            return Err(format!(
                "the quotas of single databases and the keys of the others would take {needed} \
                 bytes, and the cluster's quota is {cluster}; choose a smaller quota, give a full \
                 cache a quota first, or raise the cluster's (kvcli quota)"
            ));
        }
        Ok(())
    }
}
