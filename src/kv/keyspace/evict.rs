//! Chooses keys to evict, and evicts them.
//!
//! A write is executed first, and then makes room for what it has added. If that is impossible, the
//! write is refused, and its rollback restores the evicted keys too.
//!
//! Each victim is the best of a few keys, which are drawn by rank with a generator that is seeded
//! from the state. All replicas therefore choose the same keys, whatever the shape of their trees.
//!
//! Only keys of the [share](Share) that is full are evicted. If several policies apply in it, the
//! one whose databases take the most memory goes first.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::hint;

use super::Keyspace;
use super::eviction::{Eviction, Order, Scope};
use super::shares::Share;
use crate::kv::data::digest::mix;
use crate::kv::data::key::MapKey;
use crate::kv::data::stamp::Until;
use crate::kv::data::value::Value;
use crate::kv::history::feed::{Effect, Notices};
use crate::kv::policy::budget;
use crate::kv::policy::quota::{ceiling, least_overhead};
use crate::kv::store::Store;
use crate::machine::At;
use crate::resp::binary::Reader;

/// How many keys are drawn for one victim.
const DRAWS: usize = 10;
/// A step evicts this many keys, plus as many as its write may need, up to [`MAX_VICTIMS`]. Further
/// steps follow as commands of the leader.
const MIN_VICTIMS: u64 = 1024;
const MAX_VICTIMS: u64 = 8192;

/// A key with its database.
type Name = (u8, MapKey);

/// A key in its database, with its value if that was found on the way.
type Drawn<'a> = (&'a Store, MapKey, Option<&'a Value>);

/// Ranks the sampled keys: eviction removes the first key with the lowest score. The derived order
/// compares `frequency` before `moment`, so the order of the fields matters.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
struct Score {
    /// How often the key is used; 0 unless the order is LFU.
    frequency: u64,
    /// The revision of the key's last use, or its expiry time if the order is by TTL.
    moment: u64,
}

/// The write that needs room.
pub(in crate::kv) struct Write {
    usage_before: u64,
    /// A write never evicts its own keys: it would report a lock as taken that nobody holds.
    keys: BTreeSet<Name>,
    seed: u64,
}

impl Write {
    /// `notices` are the encoded notices of the write.
    pub fn new(usage_before: u64, notices: &[u8]) -> Self {
        let changes = Notices(Reader(notices)).filter(|notice| {
            matches!(notice.effect, Effect::Set | Effect::Changed(..) | Effect::Ttl)
        });
        let keys = changes.map(|notice| (notice.database, MapKey::new(notice.name)));
        Self {
            usage_before,
            keys: keys.collect(),
            // Not the index: a long script is logged at a later one than it was evaluated at.
            seed: usage_before,
        }
    }

    /// A step of the leader. If it draws only leased keys, the state stays the same, so the next
    /// step needs the index to draw others.
    pub fn step(usage_before: u64, at: At) -> Self {
        Self { usage_before, keys: BTreeSet::new(), seed: at.index }
    }
}

/// The databases that one policy covers.
#[derive(Clone, Copy)]
struct Group {
    /// One bit for each database.
    databases: u16,
    scope: Scope,
    order: Order,
    /// How many keys the policy has evicted so far.
    evicted: u64,
}

impl Group {
    /// The groups whose keys may be evicted to make room in a share, in order.
    fn all_in(keyspace: &Keyspace, share: Share) -> Vec<Self> {
        let group = |databases: u16, eviction: &Eviction| {
            let (scope, order) = eviction.policy().rule()?;
            Some(Self { databases, scope, order, evicted: eviction.evicted })
        };

        let mut groups = Vec::new();
        let mut others = u16::MAX;
        for (database, eviction) in &keyspace.settings {
            others ^= 1 << database;
            if keyspace.share_of(*database) == share {
                groups.extend(group(1 << database, eviction));
            }
        }
        if share == Share::Shared {
            groups.extend(group(others, &keyspace.eviction));
        }

        groups.sort_by_key(|group| Reverse(group.stores(keyspace).map(Store::usage).sum::<u64>()));
        groups
    }

    fn has(self, database: u8) -> bool {
        self.databases >> database & 1 == 1
    }

    fn stores(self, keyspace: &Keyspace) -> impl Iterator<Item = &Store> {
        keyspace.all().filter(move |store| self.has(store.database()))
    }
}

/// Whether a share is above its quota, and has a key that a policy can evict.
pub(in crate::kv) fn is_due(keyspace: &Keyspace, cluster_quota: Option<u64>) -> bool {
    keyspace.shares().any(|share| {
        let quota = keyspace.quota_of(share, cluster_quota);
        quota.is_some_and(|quota| keyspace.usage_in(share) > quota)
            && keyspace.stores_in(share).any(|store| evictable_by_policy(keyspace, store) > 0)
    })
}

/// The percentage of these databases' keys that their policies can evict. Each database counts by
/// its size, since a cache may have few large keys.
pub(in crate::kv) fn evictable_percent<'a>(
    keyspace: &Keyspace,
    stores: impl IntoIterator<Item = &'a Store>,
) -> u64 {
    let mut bytes = 0;
    let mut weighted = 0;
    for store in stores.into_iter().filter(|store| store.len() > 0) {
        let percent = (100 * evictable_by_policy(keyspace, store)).div_ceil(store.len()) as u64;
        bytes += store.usage();
        weighted += percent * store.usage();
    }
    weighted.div_ceil(bytes.max(1))
}

/// The usage of a share that eviction cannot free. The sizes of the evictable keys are unknown, so
/// each counts with the mean of its database.
pub(super) fn unevictable_bytes(keyspace: &Keyspace, share: Share) -> u64 {
    let evictable = keyspace.stores_in(share).map(|store| {
        let keys = evictable_by_policy(keyspace, store) as u128;
        let usage = u128::from(keyspace.usage_of(store.database()));
        (usage * keys / store.len().max(1) as u128) as u64
    });
    keyspace.usage_in(share) - evictable.sum::<u64>()
}

fn evictable_by_policy(keyspace: &Keyspace, store: &Store) -> usize {
    let rule = keyspace.eviction_of(store.database()).policy().rule();
    rule.map_or(0, |(scope, _)| evictable(store, scope))
}

/// Evicts keys until a share is within its quota, or the step has reached its limit. Returns
/// whether the write may stay.
pub(in crate::kv) fn make_room(
    keyspace: &mut Keyspace,
    at: At,
    share: Share,
    quota: u64,
    write: &Write,
) -> bool {
    let growth = keyspace.usage_in(share).saturating_sub(write.usage_before);
    if !keyspace.may_evict_in(share) || growth > quota {
        return false;
    }

    let min_key_bytes = least_overhead(keyspace.db0.version);
    let mut tries = MAX_VICTIMS.min(MIN_VICTIMS + growth / min_key_bytes);
    let mut candidates_left = 0;
    for group in Group::all_in(keyspace, share) {
        let mut chooser =
            Chooser { group, spared: &write.keys, random: mix(mix(write.seed) ^ group.evicted) };
        let mut candidates = chooser.count(keyspace);
        while tries > 0 && candidates > 0 && keyspace.usage_in(share) > quota {
            tries -= 1;
            if let Some((database, key)) = chooser.choose(keyspace) {
                keyspace.database_mut(database).evict(at, &key);
                let eviction = keyspace.eviction_of_mut(database);
                eviction.forget(database, &key);
                eviction.evicted = eviction.evicted.saturating_add(1);
                candidates -= 1;
            }
        }
        candidates_left += candidates;
    }

    // The leader's steps evict the rest. The sizes of the remaining keys are unknown, so each
    // counts with the minimum size. The margin keeps large writes from outrunning the steps.
    let excess = keyspace.usage_in(share).saturating_sub(quota);
    let can_wait =
        excess <= candidates_left as u64 * min_key_bytes && write.usage_before <= ceiling(quota);
    can_wait || keyspace.usage_in(share) <= quota.max(write.usage_before)
}

/// How many keys of a database are in the scope.
fn evictable(store: &Store, scope: Scope) -> usize {
    store.details().map_or(0, |details| match scope {
        Scope::AllKeys => store.len() - details.deadlines.leased_keys(),
        Scope::Volatile => details.deadlines.keys(),
    })
}

struct Chooser<'a> {
    group: Group,
    spared: &'a BTreeSet<Name>,
    random: u64,
}

impl Chooser<'_> {
    /// How many keys can be chosen.
    fn count(&self, keyspace: &Keyspace) -> usize {
        let all = self.group.stores(keyspace).map(|store| evictable(store, self.group.scope));
        let is_in_scope = |(database, key): &&Name| {
            let store = keyspace.database(*database).filter(|_| self.group.has(*database));
            store.is_some_and(|store| {
                self.score(keyspace, &(store, key.clone(), None), None).is_some()
            })
        };
        all.sum::<usize>() - self.spared.iter().filter(is_in_scope).count()
    }

    /// Draws keys, and returns the best victim among them; `None` if none of them can be evicted.
    fn choose(&mut self, keyspace: &Keyspace) -> Option<Name> {
        let mut drawn = Vec::with_capacity(DRAWS);
        if self.group.order == Order::Ttl {
            // The index of deadlines has the best key of each database in front.
            let stores = self.group.stores(keyspace);
            drawn.extend(stores.filter_map(|store| self.nth(store, 0)));
        }
        drawn.extend((0..DRAWS).filter_map(|_| self.draw(keyspace)));

        // Loading all keys and values first lets their cache misses overlap.
        let load = |(_, key, value): &Drawn| {
            key.load_into_cache() ^ value.map_or(0, Value::load_into_cache)
        };
        hint::black_box(drawn.iter().map(load).fold(0, |all, loaded| all ^ loaded));

        let name = |(store, key, _): &Drawn| (store.database(), key.clone());
        let others = drawn.iter().filter(|candidate| !self.spared.contains(&name(candidate)));

        let mut victim = None;
        let mut best = None;
        for candidate in others {
            if let Some(score) = self.score(keyspace, candidate, best)
                && best.is_none_or(|best| score < best)
            {
                victim = Some(candidate);
                best = Some(score);
            }
        }
        victim.map(name)
    }

    /// Draws uniformly from the keys of the group, or from those with a TTL.
    fn draw<'k>(&mut self, keyspace: &'k Keyspace) -> Option<Drawn<'k>> {
        self.random = self.random.wrapping_add(1);
        let len = |store: &Store| match self.group.scope {
            Scope::AllKeys => store.len(),
            Scope::Volatile => evictable(store, self.group.scope),
        };

        let total: usize = self.group.stores(keyspace).map(len).sum();
        let mut rank = mix(self.random).checked_rem(total as u64)? as usize;
        for store in self.group.stores(keyspace) {
            match rank.checked_sub(len(store)) {
                Some(rest) => rank = rest,
                None => return self.nth(store, rank),
            }
        }
        None
    }

    fn nth<'k>(&self, store: &'k Store, rank: usize) -> Option<Drawn<'k>> {
        budget::search(store.len(), 0);
        Some(match self.group.scope {
            Scope::AllKeys => {
                let (key, value) = store.map().nth(rank)?;
                (store, key, Some(value))
            }
            Scope::Volatile => (store, store.details()?.deadlines.nth_key(rank)?, None),
        })
    }

    /// Rates a key as a victim. `None` if the key is not in the scope, or evidently cannot beat the
    /// `best` score so far.
    fn score(
        &self,
        keyspace: &Keyspace,
        (store, key, value): &Drawn,
        best: Option<Score>,
    ) -> Option<Score> {
        let database = store.database();
        let details = store.details()?;
        let eviction = keyspace.eviction_of(database);

        // A replay must exceed the budget exactly when the first execution did, so the search is
        // charged even if the value is known.
        budget::search(store.len(), key.len());
        // After a fork, only this form of the stamp is the same on all replicas.
        let stamp = details.stamp(value.or_else(|| store.map().get(key))?);
        let expires_ms = match (stamp.until, self.group.scope) {
            (Until::Lease(_), _) | (Until::Deleted, Scope::Volatile) => return None,
            (Until::Deleted, Scope::AllKeys) => u64::MAX,
            (Until::Time(expires_ms), _) => expires_ms,
        };

        let last_use = || stamp.modified.max(eviction.last_use(database, key));
        Some(match self.group.order {
            // A read can only raise the score, so this saves hashing the key and looking it up.
            Order::Lru if best.is_some_and(|best| stamp.modified >= best.moment) => return None,
            Order::Lru => Score { frequency: 0, moment: last_use() },
            Order::Lfu => {
                Score { frequency: eviction.frequency(database, key).into(), moment: last_use() }
            }
            Order::Random => Score { frequency: 0, moment: 0 },
            Order::Ttl => Score { frequency: 0, moment: expires_ms },
        })
    }
}
