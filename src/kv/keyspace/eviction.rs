//! The eviction settings of cluster version 6, and how recently and how often keys were used.
//!
//! A key's stamp tells when it was last written. Reads are not logged, so they become known only
//! through the [samples](super::read_sample) that the leader logs.

use std::sync::Arc;

use super::read_sample::ReadSample;
use crate::kv::Revision;
use crate::kv::data::digest::Digest;
use crate::kv::data::tree::{Journaled, Tree};
use crate::kv::history::feed::{Effect, Notice};

/// What the [`Use`] of a key counts against the quota.
const USE_BYTES: u64 = 32;
/// The counts of uses are halved this often, so that LFU forgets keys that were popular once.
const HALF_LIFE_MS: u64 = 600_000;

/// Which keys may be evicted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Scope {
    /// All keys without a lease.
    AllKeys,
    /// Keys with a TTL.
    Volatile,
}

/// Which keys are evicted first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Order {
    Lru,
    Lfu,
    Random,
    Ttl,
}

/// Snapshots and the gauge `eviction_policy` hold the index of a row.
const POLICIES: [(&str, Option<(Scope, Order)>); 8] = [
    ("noeviction", None),
    ("allkeys-lru", Some((Scope::AllKeys, Order::Lru))),
    ("allkeys-lfu", Some((Scope::AllKeys, Order::Lfu))),
    ("allkeys-random", Some((Scope::AllKeys, Order::Random))),
    ("volatile-lru", Some((Scope::Volatile, Order::Lru))),
    ("volatile-lfu", Some((Scope::Volatile, Order::Lfu))),
    ("volatile-random", Some((Scope::Volatile, Order::Random))),
    ("volatile-ttl", Some((Scope::Volatile, Order::Ttl))),
];

/// A value of `maxmemory-policy`. The default is `noeviction`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Policy(u8);

impl Policy {
    /// The status gauge that reports the eviction policy. Gauges are integers, so the gauge holds
    /// the policy's [number](Self::number).
    pub(crate) const GAUGE: &str = "eviction_policy";

    /// The error lists the names.
    pub(crate) fn named(name: &[u8]) -> Result<Self, String> {
        let names = POLICIES.map(|(name, _)| name);
        let has_name = |known: &&str| name.eq_ignore_ascii_case(known.as_bytes());
        let policy = names.iter().position(has_name).map(|index| Self(index as u8));
        policy.ok_or_else(|| format!("must be one of the following: {}", names.join(", ")))
    }

    pub(crate) fn from_number(number: u64) -> Option<Self> {
        (number < POLICIES.len() as u64).then_some(Self(number as u8))
    }

    /// The policy that a node's gauge names. A node without the gauge evicts nothing.
    pub(crate) fn from_gauge(gauge: Option<u64>) -> Self {
        gauge.and_then(Self::from_number).unwrap_or_default()
    }

    pub(crate) fn number(self) -> u64 {
        self.0.into()
    }

    pub(crate) fn name(self) -> &'static str {
        POLICIES[usize::from(self.0)].0
    }

    /// Which keys the policy evicts, and in which order; `None` for `noeviction`.
    pub(crate) fn rule(self) -> Option<(Scope, Order)> {
        POLICIES[usize::from(self.0)].1
    }

    pub(crate) fn is_lfu(self) -> bool {
        matches!(self.rule(), Some((_, Order::Lfu)))
    }

    fn needs_reads(self) -> bool {
        matches!(self.rule(), Some((_, Order::Lru | Order::Lfu)))
    }
}

#[derive(Clone, Copy, Default)]
struct Use {
    /// The revision at which the last use became known.
    revision: Revision,
    /// The number of uses, as of the half-life period `period`.
    count: u32,
    period: u32,
}

impl Use {
    fn count_in(self, period: u32) -> u32 {
        let halvings = period.saturating_sub(self.period);
        self.count.checked_shr(halvings).unwrap_or(0)
    }
}

/// A clone takes O(1).
#[derive(Clone, Default)]
pub(in crate::kv) struct Eviction {
    policy: Policy,
    /// A database's own quota. For the cluster, `CONFIG SET maxmemory` sets this in the place of
    /// the quota.
    pub maxmemory: Option<u64>,
    /// How many keys were ever evicted.
    pub evicted: u64,
    /// Cluster time in units of [`HALF_LIFE_MS`].
    period: u32,
    /// By the hash of an existing key and its database. A collision only misjudges a key.
    uses: Journaled<u64, Use>,
    /// Not replicated. `None` unless the policy needs reads.
    pub sample: Option<Arc<ReadSample>>,
}

fn hash_of(database: u8, key: &[u8]) -> u64 {
    Digest::of(&[&[database], key])
}

/// What [`Eviction::roll_back`] needs besides the journal.
pub(super) struct Savepoint {
    policy: Policy,
    maxmemory: Option<u64>,
    evicted: u64,
    period: u32,
    sample: Option<Arc<ReadSample>>,
}

impl Eviction {
    pub(super) fn save(&mut self) -> Savepoint {
        // Without `..`, so that a new field cannot be forgotten.
        let Self { policy, maxmemory, evicted, period, uses, sample } = self;
        uses.save();
        Savepoint {
            policy: *policy,
            maxmemory: *maxmemory,
            evicted: *evicted,
            period: *period,
            sample: sample.clone(),
        }
    }

    pub(super) fn commit(&mut self) {
        self.uses.commit();
    }

    pub(super) fn roll_back(&mut self, saved: Savepoint) {
        self.uses.roll_back();
        Savepoint {
            policy: self.policy,
            maxmemory: self.maxmemory,
            evicted: self.evicted,
            period: self.period,
            sample: self.sample,
        } = saved;
    }

    pub fn policy(&self) -> Policy {
        self.policy
    }

    #[inline]
    pub fn is_on(&self) -> bool {
        self.policy != Policy::default()
    }

    pub fn set_policy(&mut self, policy: Policy) {
        self.policy = policy;
        if policy.needs_reads() {
            self.sample.get_or_insert_default();
        } else {
            self.forget_all();
            self.sample = None;
        }
    }

    /// The bytes that count against the quota.
    pub fn usage(&self) -> u64 {
        self.uses.len() as u64 * USE_BYTES
    }

    /// The time, in half-lives of the counts of uses.
    pub fn period(&self) -> u32 {
        self.period
    }

    pub fn set_time(&mut self, time_ms: u64) {
        self.period = u32::try_from(time_ms / HALF_LIFE_MS).unwrap_or(u32::MAX);
    }

    /// Offers a read to this node's sample. Changes no replicated state.
    #[inline]
    pub fn note_read(&self, database: u8, key: &[u8]) {
        if let Some(sample) = &self.sample {
            sample.add(database, key);
        }
    }

    /// Records uses of a key, which must exist. Its first record takes its bytes from `room`, or
    /// is left out.
    pub fn add_uses(
        &mut self,
        database: u8,
        key: &[u8],
        revision: Revision,
        count: u32,
        room: &mut u64,
    ) {
        let hash = hash_of(database, key);
        let period = self.period;
        let before = match self.uses.get(&hash) {
            Some(found) => found.count_in(period),
            None if *room < USE_BYTES => return,
            None => {
                *room -= USE_BYTES;
                0
            }
        };

        let count = before.saturating_add(count);
        let updated = Use { revision, count, period };
        self.uses.insert(hash, updated);
    }

    pub fn forget(&mut self, database: u8, key: &[u8]) {
        self.uses.remove(&hash_of(database, key));
    }

    pub fn forget_all(&mut self) {
        *self.uses.tree_mut() = Tree::default();
    }

    /// Follows a change of a key. Only LFU records writes: the stamp has the last, but no count
    /// that decays.
    #[inline]
    pub fn follow(&mut self, notice: &Notice, room: &mut u64) {
        match notice.effect {
            _ if !self.policy.needs_reads() => {}
            Effect::Deleted | Effect::Expired | Effect::Evicted => {
                self.forget(notice.database, notice.name);
            }
            Effect::Set | Effect::Changed(..) if self.policy.is_lfu() => {
                self.add_uses(notice.database, notice.name, notice.revision, 1, room);
            }
            _ => {}
        }
    }

    /// The revision of a key's last recorded use; 0 if there is none.
    pub fn last_use(&self, database: u8, key: &[u8]) -> Revision {
        // Hashing a long key is a cache miss.
        if self.uses.len() == 0 {
            return 0;
        }
        let found = self.uses.get(&hash_of(database, key));
        found.map_or(0, |record| record.revision)
    }

    /// The decayed count of a key's recorded uses.
    pub fn frequency(&self, database: u8, key: &[u8]) -> u32 {
        let found = self.uses.get(&hash_of(database, key));
        found.map_or(0, |record| record.count_in(self.period))
    }

    /// The replicated state, for snapshots and digests.
    pub fn numbers(&self) -> impl Iterator<Item = u64> {
        let head = [
            self.policy.number(),
            self.maxmemory.unwrap_or(0),
            self.evicted,
            self.period.into(),
            self.uses.len() as u64,
        ];
        let uses = self.uses.iter().flat_map(|(hash, record)| {
            let count = u64::from(record.period) << 32 | u64::from(record.count);
            [*hash, record.revision, count]
        });
        head.into_iter().chain(uses)
    }

    /// Decodes a state; `None` unless `next` yields the [`numbers`](Self::numbers) of some state.
    pub fn from_numbers<E>(mut next: impl FnMut() -> Result<u64, E>) -> Result<Option<Self>, E> {
        let policy = Policy::from_number(next()?);
        let maxmemory = next()?;
        let evicted = next()?;
        let Some((policy, period)) = policy.zip(u32::try_from(next()?).ok()) else {
            return Ok(None);
        };

        let mut state = Self {
            maxmemory: (maxmemory > 0).then_some(maxmemory),
            evicted,
            period,
            ..Self::default()
        };
        state.set_policy(policy);

        let mut previous_hash = None;
        for _ in 0..next()? {
            let hash = next()?;
            let revision = next()?;
            let count = next()?;
            if previous_hash.replace(hash) >= Some(hash) || !policy.needs_reads() {
                return Ok(None);
            }
            let record = Use { revision, count: count as u32, period: (count >> 32) as u32 };
            state.uses.insert(hash, record);
        }
        Ok(Some(state))
    }
}
