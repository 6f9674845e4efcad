//! Reads the memory usage of single databases from the gauges of a status.

use super::client::Status;
use super::replica::gauge::{EVICTABLE_PERCENT, EVICTED_KEYS, KEYS, QUOTA_BYTES, USED_BYTES};

/// The number of the eviction policy.
const POLICY: &str = "eviction_policy";
/// The usage and the quota of the databases without a quota of their own. A node reports them only
/// while some database has one.
pub(crate) const SHARED_USED_BYTES: &str = "shared_used_bytes";
pub(crate) const SHARED_QUOTA_BYTES: &str = "shared_quota_bytes";
/// A database's quota as it was set. A node reports it only while a lower one is in force.
#[cfg(feature = "cli")]
pub(crate) const CONFIGURED_QUOTA_BYTES: &str = "configured_quota_bytes";

/// A database that has keys or settings.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct DatabaseUsage {
    pub number: u8,
    pub keys: u64,
    pub used: u64,
    /// `None` if it has no quota of its own.
    pub quota: Option<u64>,
    /// The number of its own eviction policy; `None` if that of the cluster applies.
    pub policy: Option<u64>,
    /// The keys that its own policy has evicted.
    pub evicted: u64,
    pub evictable_percent: u64,
}

/// Whether [`Status::databases`] or [`Status::for_database`] is the way to read this gauge.
#[cfg(feature = "cli")]
pub(crate) fn is_database_gauge(name: &str) -> bool {
    let rest = name.strip_prefix("db").and_then(|suffix| suffix.split_once('_'));
    let names =
        [USED_BYTES, QUOTA_BYTES, CONFIGURED_QUOTA_BYTES, POLICY, EVICTED_KEYS, EVICTABLE_PERCENT];
    rest.is_some_and(|(_, name)| names.contains(&name))
        || [SHARED_USED_BYTES, SHARED_QUOTA_BYTES].contains(&name)
}

impl Status {
    /// Empty while only database 0 is in use, and below cluster version 7.
    #[cfg(feature = "cli")]
    pub(crate) fn databases(&self) -> Vec<DatabaseUsage> {
        (0..16).filter_map(|number| self.database(number)).collect()
    }

    pub(crate) fn database(&self, number: u8) -> Option<DatabaseUsage> {
        let gauge = |name: &str| self.gauge(&format!("db{number}_{name}"));
        let used = gauge(USED_BYTES)?;
        let keys = if number == 0 { self.gauge(KEYS) } else { gauge(KEYS) };
        Some(DatabaseUsage {
            number,
            keys: keys.unwrap_or(0),
            used,
            quota: gauge(QUOTA_BYTES),
            policy: gauge(POLICY),
            evicted: gauge(EVICTED_KEYS).unwrap_or(0),
            evictable_percent: gauge(EVICTABLE_PERCENT).unwrap_or(0),
        })
    }

    /// The status in which the gauges of the quota are those of the databases without their own.
    pub(crate) fn for_shared_quota(&self) -> Self {
        let mut status = self.clone();
        status.replace(USED_BYTES, self.gauge(SHARED_USED_BYTES));
        // 0 would mean that there is no quota.
        let quota = self.gauge(SHARED_QUOTA_BYTES).map(|bytes| bytes.max(1));
        status.replace(QUOTA_BYTES, quota);
        status
    }

    /// The status in which the gauges of the quota and of eviction are those that apply to the
    /// writes to one database.
    pub(crate) fn for_database(&self, number: u8) -> Self {
        let mut status = self.for_shared_quota();
        let Some(own) = self.database(number).filter(|usage| usage.policy.is_some()) else {
            return status;
        };

        status.replace(POLICY, own.policy);
        status.replace(EVICTED_KEYS, Some(own.evicted));
        if own.quota.is_some() {
            status.replace(USED_BYTES, Some(own.used));
            status.replace(QUOTA_BYTES, own.quota);
            status.replace(EVICTABLE_PERCENT, Some(own.evictable_percent));
        }
        status
    }

    fn replace(&mut self, name: &str, value: Option<u64>) {
        let gauge = self.gauges.iter_mut().find(|(found, _)| found == name);
        if let Some(((_, old), new)) = gauge.zip(value) {
            *old = new;
        }
    }
}
