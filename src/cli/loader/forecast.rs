//! Predicts what a load would do: how many keys it overwrites, and whether it fits the quota.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::mem;

use super::staging::leftovers;
use super::{BATCH_BYTES, BATCH_JOBS, Key};
use crate::cli::error::Failure;
use crate::cli::output::format::size;
use crate::client::{Clerk, Error, transaction};
use crate::kv::collection::Collection;
use crate::kv::keyspace::eviction::{Policy, Scope};
use crate::kv::{
    DEADLINE_OVERHEAD, KEY_OVERHEAD, Life, Limits, OVER_QUOTA, SHORT_KEY_OVERHEAD, SHORT_VALUE,
    Transaction, name_overhead, string_overhead,
};
use crate::resp::Value;
use crate::users::DATABASES;
use crate::wire::client::Status;
use crate::wire::replica::gauge;

/// How many keys are remembered, so that a repeated one counts once.
const MAX_REMEMBERED: usize = 1 << 22;

/// The leader's current status; `None` if the user may not read it.
///
/// # Errors
/// If the cluster is unavailable.
pub fn leader_status(clerk: &Clerk) -> Result<Option<Status>, Error> {
    // This finds the leader, which publishes its gauges before it answers a later request.
    match clerk.transact(Transaction::default()) {
        Ok(_) | Err(Error::No { .. } | Error::Denied { .. } | Error::NoSpace { .. }) => {}
        Err(error) => return Err(error),
    }
    let server = clerk.leader().or_else(|| clerk.servers().pop());
    Ok(server.and_then(|server| clerk.status_of(&server).ok()))
}

/// The memory quotas and their usage.
#[derive(Clone, Copy)]
pub struct Capacity {
    /// The most bytes that one database may take; `None` if some have no limit.
    pub quota: Option<u64>,
    /// The quotas that an import or a restore must fit, each checked separately. Element N is set
    /// if database N has its own quota. The last element covers all databases without a quota.
    shares: [Option<Share>; DATABASES as usize + 1],
    /// The policy of each database that evicts within the shared quota, and an upper bound on its
    /// evictable bytes. The status counts evictable keys, but not their sizes.
    caches: [Option<(Policy, u64)>; DATABASES as usize],
}

impl Capacity {
    /// Reads the quotas from a node's status. `None` if there is no quota.
    pub fn of(status: &Status) -> Option<Self> {
        let mut shares = [None; _];
        let mut shared = u16::MAX;
        let mut caches = [None; _];

        for database in status.databases() {
            let number = usize::from(database.number);
            if database.quota.is_some() {
                shares[number] = Share::of(&status.for_database(database.number), 1 << number);
                shared ^= 1 << number;
            } else {
                let policy = database.policy.and_then(Policy::from_number).filter(evicts);
                caches[number] = policy
                    .map(|policy| (policy, database.used * database.evictable_percent.min(1)));
            }
        }

        let shared = Share::of(&status.for_shared_quota(), shared);
        shares[usize::from(DATABASES)] = shared;
        let largest = shares.iter().flatten().map(|share| share.quota).max()?;
        let quota = shared.map(|_| largest);
        Some(Self { quota, shares, caches })
    }

    /// Whether so many bytes fit, whichever databases they go to.
    pub fn has_room_for(&self, bytes: u64) -> bool {
        self.shares.iter().flatten().all(|share| share.has_room_for(bytes))
    }

    /// Fails if the load does not fit. Returns a warning instead if keys would be evicted for it,
    /// or if it fits only in the end.
    pub fn check(&self, effect: &Effect) -> Result<Option<String>, Failure> {
        let mut warnings = Vec::new();
        for share in self.shares.iter().flatten() {
            let all = (0..).zip(&effect.changes);
            let own = all.filter(|(number, _)| share.databases >> number & 1 == 1);

            let mut added = 0;
            let mut freed = 0;
            let mut peak = 0;
            let mut evictable = 0;
            let mut cache_policy = None;
            for (number, change) in own {
                added += change.added;
                freed += change.freed;
                peak += change.peak;
                if let Some((policy, present)) = self.caches[number] {
                    let added = match policy.rule() {
                        Some((Scope::Volatile, _)) => change.added_with_ttl,
                        _ => change.added,
                    };
                    evictable += present.saturating_sub(change.freed) + added;
                    cache_policy.get_or_insert(policy);
                }
            }

            let growth = added.saturating_sub(freed);
            let policy = cache_policy
                .filter(|_| share.has_room_for(growth.saturating_sub(evictable)))
                .unwrap_or(share.policy);
            warnings.extend(Share { policy, ..*share }.check(growth, peak.min(effect.peak))?);
        }
        Ok((!warnings.is_empty()).then(|| warnings.join("\n")))
    }
}

fn evicts(policy: &Policy) -> bool {
    *policy != Policy::default()
}

/// One quota and its usage, in bytes.
#[derive(Clone, Copy)]
struct Share {
    /// A bit for each database that it covers.
    databases: u16,
    used: u64,
    quota: u64,
    policy: Policy,
}

impl Share {
    fn of(status: &Status, databases: u16) -> Option<Self> {
        Some(Self {
            databases,
            used: status.gauge(gauge::USED_BYTES)?,
            quota: status.gauge(gauge::QUOTA_BYTES).filter(|quota| *quota > 0)?,
            policy: Policy::from_gauge(status.gauge(Policy::GAUGE)),
        })
    }

    fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.quota.saturating_sub(self.used)
    }

    fn check(&self, growth: u64, peak: u64) -> Result<Option<String>, Failure> {
        let (place, option) = match (self.databases, self.databases.trailing_zeros()) {
            (u16::MAX, _) => Default::default(),
            (one, number) if one.is_power_of_two() => {
                (format!(" in database {number}"), format!(" --db {number}"))
            }
            _ => (" in the databases without a quota".into(), String::new()),
        };

        if self.has_room_for(growth) {
            return Ok((!self.has_room_for(peak)).then(|| {
                format!(
                    "warning: the keys fit the quota of {}{place}, but writing them may exceed it, \
                     for example while a large collection is built beside its old value. Raise the \
                     quota above {} to be safe",
                    size(self.quota),
                    size(self.used + peak)
                )
            }));
        }

        let needed = size(self.used + growth);
        let used = size(self.used);
        let growth = size(growth);
        let quota = size(self.quota);
        let sizes = format!(
            "the keys would add {growth} to the {used} in use{place}, and the quota is {quota}"
        );
        if evicts(&self.policy) {
            let policy = self.policy.name();
            return Ok(Some(format!(
                "warning: {sizes}. The policy {policy} will evict keys, possibly new ones. Writing \
                 stops if it finds none to evict"
            )));
        }
        Err(Failure::no(format!(
            "{OVER_QUOTA}: {sizes}. Nothing was written. Raise the quota above {needed} \
             (kvcli{option} quota), or delete keys. Import and restore can also select fewer, \
             with --prefix"
        )))
    }
}

/// Predicts how an import or a restore changes memory usage, so that [`Capacity::check`] can refuse
/// the load before its first write. Without read permission, the client cannot look up existing
/// keys. The prediction is then zero, and the check refuses nothing.
#[derive(Clone, Copy, Debug, Default)]
pub struct Effect {
    /// The keys that exist already.
    pub overwritten: Option<u64>,
    /// The most bytes by which the usage may have grown during the load.
    peak: u64,
    /// By database.
    changes: [Change; DATABASES as usize],
}

/// The bytes that a load adds and frees, and the most by which the usage grows on the way.
#[derive(Clone, Copy, Debug, Default)]
struct Change {
    added: u64,
    added_with_ttl: u64,
    freed: u64,
    peak: u64,
}

impl Change {
    fn replace(&mut self, old_bytes: u64, new: Footprint) {
        self.added += new.bytes;
        self.added_with_ttl += if new.has_ttl { new.bytes } else { 0 };
        self.freed += old_bytes;
        let kept = if new.is_staged { old_bytes } else { 0 };
        self.peak = self.peak.max((self.added + kept).saturating_sub(self.freed));
    }
}

/// What a key counts against the quota, as [`Forecast::add`] takes it.
#[derive(Clone, Copy)]
pub struct Footprint {
    pub bytes: u64,
    has_ttl: bool,
    /// Whether the value may be built under a staging key, beside the old one.
    is_staged: bool,
}

impl Footprint {
    pub fn of_string(key: &Key, value_bytes: usize, life: Life) -> Self {
        let is_short = value_bytes <= SHORT_VALUE;
        let of_key = if is_short { SHORT_KEY_OVERHEAD } else { KEY_OVERHEAD };
        let of_name = name_overhead(key.name.len(), is_short);
        Self::new(key, value_bytes, of_key + of_name + string_overhead(value_bytes), life)
    }

    fn new(key: &Key, value_bytes: usize, overhead: u64, life: Life) -> Self {
        let size = (key.name.len() + value_bytes) as u64;
        let has_ttl = matches!(life, Life::For(_));
        Self {
            bytes: size + overhead + ttl_bytes(key, has_ttl),
            has_ttl,
            is_staged: value_bytes > Limits::default().max_value_bytes,
        }
    }

    pub fn of_collection(key: &Key, collection: &Collection, life: Life) -> Self {
        Self {
            is_staged: collection.size() > BATCH_BYTES,
            ..Self::new(key, collection.size(), KEY_OVERHEAD + collection.overhead(), life)
        }
    }
}

/// What a TTL counts against the quota. `MEMORY USAGE` leaves it out.
fn ttl_bytes(key: &Key, has_ttl: bool) -> u64 {
    if has_ttl { key.name.len() as u64 + DEADLINE_OVERHEAD } else { 0 }
}

/// Compares the keys of a load with those in the cluster, in batches. Writes nothing.
pub struct Forecast<'a> {
    clerk: &'a Clerk,
    /// The hashes of the keys so far.
    seen: HashSet<u64>,
    batch: Vec<(Key, Footprint)>,
    batch_bytes: usize,
    overwritten: u64,
    total: Change,
    changes: [Change; DATABASES as usize],
    is_known: bool,
    /// Whether the load leaves existing keys as they are.
    pub keeps_existing: bool,
    /// Whether a key that the user may not write is an error.
    pub checks_rights: bool,
}

impl<'a> Forecast<'a> {
    pub fn new(clerk: &'a Clerk) -> Self {
        Self {
            clerk,
            seen: HashSet::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            overwritten: 0,
            total: Change::default(),
            changes: Default::default(),
            is_known: true,
            keeps_existing: false,
            checks_rights: false,
        }
    }

    pub fn add(&mut self, key: Key, footprint: Footprint) -> Result<(), Failure> {
        let hash = self.seen.hasher().hash_one((key.database, &key.name));
        if !(self.is_known || self.checks_rights) || self.seen.contains(&hash) {
            return Ok(());
        }
        if self.seen.len() < MAX_REMEMBERED {
            self.seen.insert(hash);
        }

        self.batch_bytes += key.name.len();
        self.batch.push((key, footprint));
        if self.batch.len() == BATCH_JOBS || self.batch_bytes >= BATCH_BYTES {
            self.look_up()?;
        }
        Ok(())
    }

    pub fn finish(mut self) -> Result<Effect, Failure> {
        self.look_up()?;
        let effect = Effect {
            overwritten: Some(self.overwritten),
            peak: self.total.peak,
            changes: self.changes,
        };
        Ok(if self.is_known { effect } else { Effect::default() })
    }

    fn replace(&mut self, key: &Key, old_bytes: u64, new: Footprint) {
        self.total.replace(old_bytes, new);
        if let Some(change) = self.changes.get_mut(usize::from(key.database)) {
            change.replace(old_bytes, new);
        }
    }

    /// Counts the staging keys that a killed import or restore has left for `key` as freed, because
    /// the loader deletes them first. Otherwise a repetition near the quota would be refused.
    fn free_leftovers(&mut self, key: &Key) -> Result<(), Error> {
        for (name, bytes) in leftovers(self.clerk, key)? {
            let key = Key { name, ..*key };
            let nothing = Footprint { bytes: 0, has_ttl: false, is_staged: false };
            self.replace(&key, bytes + ttl_bytes(&key, true), nothing);
        }
        Ok(())
    }

    /// `SETRANGE` with an empty string needs the right to write, but changes and creates nothing.
    fn check_rights(&self) -> Result<(), Error> {
        let jobs = self.batch.iter().map(|(key, _)| {
            let words = vec!["setrange".into(), key.name.clone(), "0".into(), "".into()];
            transaction(key.database, [words])
        });

        let results = self.clerk.redis(jobs.collect())?;
        let mut errors = results.into_iter().filter_map(Result::err);
        errors.find(|error| matches!(error, Error::Denied { .. })).map_or(Ok(()), Err)
    }

    fn look_up(&mut self) -> Result<(), Failure> {
        if self.checks_rights {
            self.check_rights()?;
        }

        let batch = mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let jobs = batch.iter().map(|(key, _)| {
            let usage = vec!["memory".into(), "usage".into(), key.name.clone()];
            transaction(key.database, [usage, vec!["pttl".into(), key.name.clone()]])
        });
        let results = match self.clerk.redis(jobs.collect()) {
            Err(Error::Denied { .. }) => {
                self.is_known = false;
                return Ok(());
            }
            results => results?,
        };

        for ((key, footprint), replies) in batch.into_iter().zip(results) {
            let is_kept =
                self.keeps_existing && matches!(replies.as_deref(), Ok([Value::Int(_), _]));
            if footprint.is_staged && !is_kept {
                self.free_leftovers(&key)?;
            }

            match replies.as_deref() {
                Ok(_) if is_kept => self.overwritten += 1,
                Ok([Value::Int(bytes), Value::Int(ttl)]) => {
                    self.overwritten += 1;
                    self.replace(
                        &key,
                        bytes.unsigned_abs() + ttl_bytes(&key, *ttl >= 0),
                        footprint,
                    );
                }
                Ok(_) => self.replace(&key, 0, footprint),
                Err(Error::Denied { .. }) => self.is_known = false,
                // The load will skip a key that the cluster refuses.
                Err(_) => {}
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cli::loader::tests::{key, run, store};
    use crate::wire::codec;

    #[test]
    fn the_staging_key_of_a_killed_load_counts_as_freed() {
        let clerk = store("SET k~load-0000000c v EX 3600");
        let mut forecast = Forecast::new(&clerk);
        let large = Footprint::of_string(&key("k"), 1 << 30, Life::UntilDeleted);
        forecast.add(key("k"), large).unwrap();
        assert!(forecast.finish().unwrap().changes[0].freed > 0);
    }

    /// Database 1 has 30 bytes left of its own quota, and the others share 100. Database 2 evicts
    /// within those.
    fn capacity(policy: &str, evictable_percent: u64) -> Capacity {
        let policies = [1, 2].map(|number| format!("db{number}_{}", Policy::GAUGE));
        let gauges = [
            ("used_bytes", 870),
            ("quota_bytes", 1000),
            ("shared_used_bytes", 700),
            ("shared_quota_bytes", 800),
            ("db1_used_bytes", 170),
            ("db1_quota_bytes", 200),
            (&policies[0], Policy::default().number()),
            ("db2_used_bytes", 50),
            ("db2_evictable_percent", evictable_percent),
            (&policies[1], Policy::named(policy.as_bytes()).unwrap().number()),
        ];
        // Only the gauges matter, so every other field is zero.
        let mut status: Status = codec::decode_prefix(&[0; 256]).unwrap();
        status.gauges = gauges.map(|(name, value)| (name.into(), value)).into();
        Capacity::of(&status).unwrap()
    }

    /// Judges a load that adds these bytes to the databases 0, 1 and 2.
    fn verdict(capacity: Capacity, added: [u64; 3], life: Life) -> &'static str {
        let mut effect = Effect::default();
        for (change, bytes) in effect.changes.iter_mut().zip(added) {
            change.replace(0, Footprint { bytes, ..Footprint::of_string(&key("k"), 0, life) });
            effect.peak += bytes;
        }
        match capacity.check(&effect) {
            Ok(None) => "fits",
            Ok(Some(_)) => "warned",
            Err(_) => "refused",
        }
    }

    #[test]
    fn a_load_must_fit_each_quota_to_the_byte_unless_keys_can_be_evicted() {
        let strict = capacity("noeviction", 0);
        assert!(strict.has_room_for(30) && !strict.has_room_for(31));
        let cache = capacity("allkeys-lru", 100);
        let volatile = capacity("volatile-lru", 0);
        for (capacity, added, expected) in [
            (strict, [60, 30, 40], "fits"),
            (strict, [60, 0, 41], "refused"),
            (strict, [0, 31, 0], "refused"),
            (cache, [150, 0, 999], "warned"),
            (cache, [151, 0, 0], "refused"),
            (cache, [0, 31, 0], "refused"),
            (volatile, [0, 0, 101], "refused"),
        ] {
            assert_eq!(verdict(capacity, added, Life::UntilDeleted), expected, "{added:?}");
        }
        assert_eq!(verdict(volatile, [0, 0, 101], Life::For(1)), "warned");
    }

    #[test]
    fn a_staged_value_counts_beside_the_one_that_it_replaces() {
        let most = Limits::default().max_value_bytes;
        for (len, copies) in [(most, 0), (most + 1, 1)] {
            let new = Footprint::of_string(&key("k"), len, Life::UntilDeleted);
            let mut change = Change::default();
            change.replace(new.bytes, new);
            assert_eq!(change.peak, copies * new.bytes);
        }
    }

    #[test]
    fn a_key_is_predicted_to_take_what_the_store_charges_for_it() {
        let clerk = store("");
        for len in [SHORT_VALUE, SHORT_VALUE + 1, 4095, 4096] {
            run(&clerk, &format!("SET k {} PX 9", "v".repeat(len)));
            let new = Footprint::of_string(&key("k"), len, Life::For(9));
            for keeps_existing in [false, true] {
                let mut forecast = Forecast::new(&clerk);
                forecast.keeps_existing = keeps_existing;
                for database in [0, 0, 1] {
                    forecast.add(Key { database, ..key("k") }, new).unwrap();
                }
                let effect = forecast.finish().unwrap();
                let [replaced, created, ..] = effect.changes;
                assert_eq!(effect.overwritten, Some(1));
                assert_eq!(replaced.added, replaced.freed);
                assert_eq!(replaced.added, if keeps_existing { 0 } else { created.added });
            }
        }
    }

    #[test]
    fn a_load_that_fits_in_the_end_is_warned_of_only_if_its_peak_exceeds_the_quota() {
        // The peaks of the databases need not coincide, so that of the whole load limits their sum.
        for (peaks, whole, is_warned) in
            [([60, 40], 101, false), ([60, 41], 100, false), ([60, 41], 101, true)]
        {
            let mut effect = Effect { peak: whole, ..Effect::default() };
            [effect.changes[0].peak, effect.changes[2].peak] = peaks;
            let warning = capacity("noeviction", 0).check(&effect).unwrap();
            assert_eq!(warning.is_some(), is_warned, "{peaks:?}, {whole}");
        }
    }

    #[test]
    fn a_staging_key_counts_as_freed_only_if_its_key_will_be_staged_again() {
        for (exists, len, is_freed) in
            [(false, 1 << 30, true), (false, 1, false), (true, 1 << 30, false)]
        {
            let clerk = store("SET k~load-0000000c v EX 3600");
            run(&clerk, if exists { "SET k v" } else { "" });
            let mut forecast = Forecast::new(&clerk);
            forecast.keeps_existing = true;
            let new = Footprint::of_string(&key("k"), len, Life::UntilDeleted);
            forecast.add(key("k"), new).unwrap();
            assert_eq!(
                forecast.finish().unwrap().changes[0].freed > 0,
                is_freed,
                "{exists}, {len}"
            );
        }
    }
}
