//! Predicts what a load would do: how many keys it overwrites, and whether it fits the quota.

use std::collections::HashSet;
use std::hash::BuildHasher;
use std::mem;

use super::{BATCH_BYTES, BATCH_JOBS, Key};
use crate::cli::error::{Failure, exit};
use crate::cli::output::format::size;
use crate::client::{Clerk, Error, transaction};
use crate::kv::collection::Collection;
use crate::kv::keyspace::eviction::Policy;
use crate::kv::{DEADLINE_OVERHEAD, KEY_OVERHEAD, Life, OVER_QUOTA, Transaction};
use crate::resp::Value;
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

/// The memory quota and its usage, in bytes.
#[derive(Clone, Copy)]
pub struct Capacity {
    used: u64,
    pub quota: u64,
    policy: Policy,
}

impl Capacity {
    /// `None` if there is no quota.
    pub fn of(status: &Status) -> Option<Self> {
        Some(Self {
            used: status.gauge(gauge::USED_BYTES)?,
            quota: status.gauge(gauge::QUOTA_BYTES).filter(|it| *it > 0)?,
            policy: Policy::from_gauge(status.gauge(Policy::GAUGE)),
        })
    }

    pub fn has_room_for(&self, bytes: u64) -> bool {
        bytes <= self.quota.saturating_sub(self.used)
    }

    /// Fails if the load does not fit. Returns a warning instead if keys would be evicted for it,
    /// or if it fits only in the end.
    pub fn check(&self, effect: &Effect) -> Result<Option<String>, Failure> {
        let Some(growth) = effect.growth.filter(|it| !self.has_room_for(*it)) else {
            return Ok((!self.has_room_for(effect.peak)).then(|| {
                format!(
                    "warning: the keys fit the quota of {}, but writing them may exceed it, for \
                     example while a large collection is built beside its old value. Raise the \
                     quota above {} to be safe",
                    size(self.quota),
                    size(self.used + effect.peak)
                )
            }));
        };
        let (needed, used) = (size(self.used + growth), size(self.used));
        let (growth, quota) = (size(growth), size(self.quota));
        let sizes =
            format!("the keys would add {growth} to the {used} in use, and the quota is {quota}");
        if self.policy != Policy::default() {
            let policy = self.policy.name();
            return Ok(Some(format!(
                "warning: {sizes}. The policy {policy} will evict keys, possibly new ones. Writing \
                 stops if it finds none to evict"
            )));
        }
        Err(Failure::Unfinished {
            sentence: format!(
                "{OVER_QUOTA}: {sizes}. Nothing was written. Raise the quota above {needed} \
                 (kvcli quota), delete keys, or select fewer with --prefix"
            ),
            code: exit::NO,
        })
    }
}

/// What a load would do. The options are `None` if the existing keys cannot be looked up: below
/// cluster version 5, or without the right to read them.
#[derive(Clone, Copy, Debug, Default)]
pub struct Effect {
    /// The keys that exist already.
    pub overwritten: Option<u64>,
    /// The bytes by which the usage would grow.
    pub growth: Option<u64>,
    /// The most by which it may have grown during the load; 0 if that is unknown.
    peak: u64,
}

/// What a key counts against the quota, as [`Forecast::add`] takes it.
#[derive(Clone, Copy)]
pub struct Footprint {
    pub bytes: u64,
    /// Whether the value may be built under a staging key, beside the old one.
    is_staged: bool,
}

impl Footprint {
    pub fn of_string(key: &Key, value_bytes: usize, life: Life) -> Self {
        let ttl = ttl_bytes(key, matches!(life, Life::For(_)));
        Self {
            bytes: (key.name.len() + value_bytes) as u64 + KEY_OVERHEAD + ttl,
            is_staged: false,
        }
    }

    pub fn of_collection(key: &Key, collection: &Collection, life: Life) -> Self {
        Self {
            is_staged: collection.size() > BATCH_BYTES,
            ..Self::of_string(key, collection.size(), life)
        }
    }
}

/// What a TTL counts against the quota. `MEMORY USAGE` leaves it out.
fn ttl_bytes(key: &Key, has_ttl: bool) -> u64 {
    match has_ttl {
        true => key.name.len() as u64 + DEADLINE_OVERHEAD,
        false => 0,
    }
}

/// Compares the keys of a load with those in the cluster, in batches. Writes nothing.
pub struct Forecast<'a> {
    clerk: &'a Clerk,
    /// The hashes of the keys so far.
    seen: HashSet<u64>,
    batch: Vec<(Key, Footprint)>,
    batch_bytes: usize,
    overwritten: u64,
    added: u64,
    freed: u64,
    peak: u64,
    is_known: bool,
}

impl<'a> Forecast<'a> {
    pub fn new(clerk: &'a Clerk) -> Self {
        Self {
            clerk,
            seen: HashSet::new(),
            batch: Vec::new(),
            batch_bytes: 0,
            overwritten: 0,
            added: 0,
            freed: 0,
            peak: 0,
            is_known: true,
        }
    }

    pub fn add(&mut self, key: Key, footprint: Footprint) -> Result<(), Failure> {
        let hash = self.seen.hasher().hash_one((key.database, &key.name));
        if !self.is_known || self.seen.contains(&hash) {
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
        let growth = self.added.saturating_sub(self.freed);
        Ok(Effect {
            overwritten: self.is_known.then_some(self.overwritten),
            growth: self.is_known.then_some(growth),
            peak: if self.is_known { self.peak } else { 0 },
        })
    }

    fn replace(&mut self, old_bytes: u64, new: Footprint) {
        self.added += new.bytes;
        self.freed += old_bytes;
        let kept = if new.is_staged { old_bytes } else { 0 };
        self.peak = self
            .peak
            .max((self.added + kept).saturating_sub(self.freed));
    }

    fn look_up(&mut self) -> Result<(), Failure> {
        let batch = mem::take(&mut self.batch);
        self.batch_bytes = 0;
        let jobs = batch.iter().map(|(key, _)| {
            let usage = vec!["memory".into(), "usage".into(), key.name.clone()];
            transaction(key.database, [usage, vec!["pttl".into(), key.name.clone()]])
        });
        let results = match self.clerk.redis(jobs.collect()) {
            Err(Error::No { .. } | Error::Denied { .. }) => {
                self.is_known = false;
                return Ok(());
            }
            results => results?,
        };
        for ((key, footprint), replies) in batch.into_iter().zip(results) {
            match replies.as_deref() {
                Ok([Value::Int(bytes), Value::Int(ttl)]) => {
                    self.overwritten += 1;
                    self.replace(bytes.unsigned_abs() + ttl_bytes(&key, *ttl >= 0), footprint);
                }
                Ok(_) => self.replace(0, footprint),
                Err(Error::Denied { .. }) => self.is_known = false,
                // The load will skip a key that the cluster refuses.
                Err(_) => {}
            }
        }
        Ok(())
    }
}
