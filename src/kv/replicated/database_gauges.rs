//! The gauges of the 16 databases. Their names are `dbN_` and the name of the store's own gauge.

use std::sync::LazyLock;

use super::Kv;
use crate::kv::keyspace::evict::evictable_percent;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::keyspace::shares::Share;
use crate::kv::policy::cluster_version;
use crate::kv::store::Store;
use crate::users::DATABASES;

struct Names {
    keys: String,
    expiring_keys: String,
    mean_ttl_ms: String,
    used_bytes: String,
    evictable_percent: String,
    quota_bytes: String,
    configured_quota_bytes: String,
    policy: String,
    evicted_keys: String,
}

fn names(database: u8) -> &'static Names {
    static NAMES: LazyLock<[Names; DATABASES as usize]> = LazyLock::new(|| {
        std::array::from_fn(|database| {
            let name = |name: &str| format!("db{database}_{name}");
            Names {
                keys: name("keys"),
                expiring_keys: name("expiring_keys"),
                mean_ttl_ms: name("mean_ttl_ms"),
                used_bytes: name("used_bytes"),
                evictable_percent: name("evictable_percent"),
                quota_bytes: name("quota_bytes"),
                configured_quota_bytes: name("configured_quota_bytes"),
                policy: name(Policy::GAUGE),
                evicted_keys: name("evicted_keys"),
            }
        })
    });
    &NAMES[usize::from(database)]
}

impl Kv {
    /// Adds the gauges of scripts, of eviction, and of the databases in use.
    pub(super) fn add_database_gauges(&self, gauges: &mut Vec<(&'static str, u64)>) {
        let limit_ms = self.local.script_time_limit.map_or(0, |limit| limit.as_millis() as u64);
        gauges.push(("script_time_limit_ms", limit_ms));
        if self.version < cluster_version::V5_REDIS {
            // Alerts need these metrics at every cluster version.
            return gauges.extend([("evicted_keys", 0), ("evictable_percent", 0)]);
        }

        let keyspace = &self.keyspace;
        let shared = keyspace.stores_in(Share::Shared);
        gauges.extend([
            ("scripts", self.redis.scripts.len() as u64),
            (Policy::GAUGE, keyspace.eviction.policy().number()),
            ("evicted_keys", keyspace.eviction.evicted),
            ("evictable_percent", evictable_percent(keyspace, shared)),
        ]);

        let mut has_several = !keyspace.settings.is_empty();
        for (number, store) in keyspace.others().iter().filter(|(_, store)| store.len() > 0) {
            let with_ttl = store.details().map_or(0, |details| details.deadlines.keys());
            gauges.push((&names(*number).keys, store.len() as u64));
            gauges.push((&names(*number).expiring_keys, with_ttl as u64));
            has_several = true;
        }
        if has_several && self.version >= cluster_version::V7_DATABASES {
            self.add_usage_gauges(gauges);
        }
    }

    fn add_usage_gauges(&self, gauges: &mut Vec<(&'static str, u64)>) {
        let keyspace = &self.keyspace;
        if keyspace.reserved() > 0 {
            gauges.push(("shared_used_bytes", keyspace.usage_in(Share::Shared)));
            let quota = keyspace.quota_of(Share::Shared, self.quota_bytes());
            gauges.extend(quota.map(|bytes| ("shared_quota_bytes", bytes)));
        }

        for number in 0..DATABASES {
            let store = keyspace.database(number);
            let settings = keyspace.settings.get(&number);
            if store.map_or(0, Store::len) == 0 && settings.is_none() {
                continue;
            }

            let names = names(number);
            let evictable = evictable_percent(keyspace, store);
            gauges.push((&names.used_bytes, keyspace.usage_of(number)));
            gauges.push((&names.evictable_percent, evictable));
            if let Some(settings) = settings {
                let limit = keyspace.quota_of(Share::Own(number), None);
                gauges.extend(limit.map(|bytes| (&*names.quota_bytes, bytes.max(1))));
                let lowered = settings.maxmemory.filter(|bytes| Some(*bytes) > limit);
                gauges.extend(lowered.map(|bytes| (&*names.configured_quota_bytes, bytes)));
                gauges.push((&names.policy, settings.policy().number()));
                gauges.push((&names.evicted_keys, settings.evicted));
            }
        }
    }

    /// The expired keys, the last write, and each database's mean TTL at the last command.
    pub(super) fn database_counters(&self) -> Vec<(&'static str, u64)> {
        if self.version < cluster_version::V5_REDIS {
            return Vec::new();
        }
        let ttls = self.keyspace.all().filter_map(|store| {
            let name = match store.database() {
                0 => "mean_ttl_ms",
                number => &names(number).mean_ttl_ms,
            };
            let mean_end_ms = store.details()?.deadlines.mean_end()?;
            Some((name, mean_end_ms.saturating_sub(self.last.time_ms)))
        });

        ttls.chain([
            ("expired_keys", self.keyspace.activity.expired_keys),
            ("last_write", self.keyspace.activity.last_write),
        ])
        .collect()
    }
}
