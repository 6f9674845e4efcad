//! Key TTLs, leases and hashes with field TTLs, ordered by expiry.
//!
//! Times are truncated to milliseconds. So a TTL of *n* ms expires only when more than *n* have
//! passed. Keys and fields end in [TTL time](crate::kv::keyspace::outages). Leases end in cluster
//! time, and so is every `now_ms` and every result here.
//!
//! An expired key stays stored until a logged command deletes it, so that all replicas delete it
//! at the same revision. Finding expired entries costs time in proportion to their number.

use std::sync::Arc;

use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::api::transaction::Failure;
use crate::kv::data::digest::Digest;
use crate::kv::data::key::{Key, MapKey};
use crate::kv::data::stamp::Until;
use crate::kv::data::tree::{Builder, Journaled, Tree};
use crate::kv::policy::quota::DEADLINE_OVERHEAD;
use crate::kv::store::deadline::Deadline;
use crate::users::UserId;

/// A lease, and the keys that end with it.
#[derive(Clone, Debug)]
pub(in crate::kv) struct Lease {
    /// The granted TTL, in milliseconds.
    pub ttl_ms: u64,
    /// When it expires.
    pub ends_ms: u64,
    pub keys: Tree<Key, ()>,
    /// The user who granted it, or [`Lease::IMPORTED`]; 0 if it has no owner.
    pub owner: UserId,
    /// The revision that created it. That is its id, unless a client has chosen one.
    pub granted: Revision,
}

impl Lease {
    /// Marks a lease imported from etcd, which does not record who granted it.
    pub const IMPORTED: UserId = UserId::MAX;
}

/// An expired key or lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::kv) enum Due {
    Key(MapKey),
    Lease(LeaseId),
}

/// Invariants: each lease is in `leases_by_end` once, under its `ends_ms`. A key is in
/// `keys_by_end` if its stamp has a time, and with its lease if its stamp has a lease, and nowhere
/// else.
#[derive(Clone, Default)]
pub(in crate::kv) struct Deadlines {
    /// A long key shares its memory with the map's, here and in the other indexes.
    keys_by_end: Journaled<Deadline, ()>,
    /// Each lease is in an `Arc`, so that changing one copies no other one while a snapshot shares
    /// the map.
    leases: Tree<LeaseId, Arc<Lease>>,
    leases_by_end: Tree<(u64, LeaseId), ()>,
    /// Each hash with field TTLs, under the earliest of them.
    hashes_by_end: Journaled<Deadline, ()>,
    leased_keys: usize,
    index_bytes: u64,
    /// The sum of the times in `keys_by_end`.
    end_sum: u128,
    /// TTL time minus cluster time.
    pub outages_ms: u64,
}

/// What [`Deadlines::roll_back`] needs besides the journals.
pub(in crate::kv) struct Savepoint {
    leases: Tree<LeaseId, Arc<Lease>>,
    leases_by_end: Tree<(u64, LeaseId), ()>,
    leased_keys: usize,
    index_bytes: u64,
    end_sum: u128,
}

impl Deadlines {
    pub fn save(&mut self) -> Savepoint {
        // Without `..`, so that a new field cannot be forgotten.
        let Self {
            keys_by_end,
            leases,
            leases_by_end,
            hashes_by_end,
            leased_keys,
            index_bytes,
            end_sum,
            outages_ms: _,
        } = self;

        keys_by_end.save();
        hashes_by_end.save();
        Savepoint {
            leases: leases.clone(),
            leases_by_end: leases_by_end.clone(),
            leased_keys: *leased_keys,
            index_bytes: *index_bytes,
            end_sum: *end_sum,
        }
    }

    pub fn commit(&mut self) {
        self.keys_by_end.commit();
        self.hashes_by_end.commit();
    }

    pub fn roll_back(&mut self, saved: Savepoint) {
        self.keys_by_end.roll_back();
        self.hashes_by_end.roll_back();
        Savepoint {
            leases: self.leases,
            leases_by_end: self.leases_by_end,
            leased_keys: self.leased_keys,
            index_bytes: self.index_bytes,
            end_sum: self.end_sum,
        } = saved;
    }

    /// Indexes all keys with a TTL at once. They must be in ascending order of their names.
    pub fn restore_keys(&mut self, mut keys: Vec<(u64, Key)>) {
        // The sort is stable, so it need not read any name.
        keys.sort_by_key(|(end, _)| *end);
        let mut index = Builder::new();
        for (end, key) in keys {
            self.index_bytes += DEADLINE_OVERHEAD + key.len() as u64;
            self.end_sum += u128::from(end);
            index.push(Deadline::new(end, &key.convert()), ());
        }
        self.keys_by_end = index.finish().into();
    }

    /// Makes the indexes share a key that has moved to new memory, or move their own copy.
    pub fn share_key(&mut self, key: &MapKey, until: Until, field_end: Option<u64>) {
        let share = |index: &mut Journaled<Deadline, ()>, end| {
            if matches!(key, MapKey::Shared(_)) {
                index.remove(&Deadline::new(end, key));
                index.insert(Deadline::new(end, key), ());
            }
        };

        match until {
            Until::Deleted => {}
            Until::Time(end) => share(&mut self.keys_by_end, end),
            Until::Lease(id) => {
                if let key @ Key::Shared(_) = key.convert()
                    && let Some(lease) = self.leases.get_mut(&id).map(Arc::make_mut)
                {
                    lease.keys.remove(&key);
                    lease.keys.insert(key, ());
                }
            }
        }
        if let Some(end) = field_end {
            share(&mut self.hashes_by_end, end);
        }
    }

    /// [Reallocates](Tree::reallocate) a leaf of the index of TTLs. Returns the rank of the next
    /// leaf, if there is one.
    pub fn reallocate(&mut self, rank: usize) -> Option<usize> {
        let mut visit = |deadline: &mut Deadline, value: Option<&mut ()>| {
            // A separator may be the last user of a key's former memory.
            if value.is_none() {
                deadline.reallocate();
            }
        };
        let next = self.keys_by_end.tree_mut().reallocate(rank, &mut visit);
        (next < self.keys_by_end.len()).then_some(next)
    }

    /// The same leases, without any key.
    pub fn without_keys(&self) -> Self {
        let mut leases = self.leases.clone();
        if self.leased_keys > 0 {
            let mut emptied = Builder::new();
            for (id, lease) in self.leases_from(0) {
                emptied.push(id, Arc::new(Lease { keys: Tree::default(), ..*lease }));
            }
            leases = emptied.finish();
        }
        let leases_by_end = self.leases_by_end.clone();
        Self { leases, leases_by_end, outages_ms: self.outages_ms, ..Self::default() }
    }

    pub fn ttl_time(&self, now_ms: u64) -> u64 {
        now_ms.saturating_add(self.outages_ms)
    }

    /// The earliest time at which something has expired.
    pub fn first(&self) -> Option<u64> {
        let firsts = [self.keys_by_end.nth(0), self.hashes_by_end.nth(0)].into_iter().flatten();
        let key = firsts.filter_map(|(deadline, ())| deadline.end().checked_add(1)).min();
        let lease = self.leases_by_end.nth(0).and_then(|((end, _), ())| end.checked_add(1));
        key.map(|due| due.saturating_sub(self.outages_ms)).into_iter().chain(lease).min()
    }

    /// The hash with the field that has expired first at `now_ms`.
    pub fn due_hash(&self, now_ms: u64) -> Option<MapKey> {
        self.due_hashes(now_ms).next()
    }

    /// Updates the index for a key whose earliest field deadline changes.
    #[inline]
    pub fn fields_moved(&mut self, key: &MapKey, from: Option<u64>, to: Option<u64>) {
        if from == to {
            return;
        }

        let bytes = DEADLINE_OVERHEAD + key.len() as u64;
        if let Some(end) = from {
            self.hashes_by_end.remove(&Deadline::new(end, key));
            self.index_bytes -= bytes;
        }
        if let Some(end) = to {
            self.hashes_by_end.insert(Deadline::new(end, key), ());
            self.index_bytes += bytes;
        }
    }

    /// The key or lease that has expired first at `now_ms`; of equals, the lease.
    pub fn due(&self, now_ms: u64) -> Option<Due> {
        let first_key = self.keys_by_end.nth(0).map(|(deadline, ())| deadline.end());
        match self.leases_by_end.nth(0) {
            Some((&(end, id), ())) if first_key.is_none_or(|key| self.ttl_time(end) <= key) => {
                (end < now_ms).then_some(Due::Lease(id))
            }
            _ => self.due_key_first(now_ms),
        }
    }

    /// A key or else a lease that has expired at `now_ms`.
    pub fn due_key_first(&self, now_ms: u64) -> Option<Due> {
        self.due_key(now_ms).or_else(|| self.due_lease(now_ms))
    }

    /// The lease that has expired first at `now_ms`.
    pub fn due_lease(&self, now_ms: u64) -> Option<Due> {
        let ((end, id), ()) = self.leases_by_end.nth(0)?;
        (*end < now_ms).then_some(Due::Lease(*id))
    }

    /// The key that has expired first at `now_ms`.
    pub fn due_key(&self, now_ms: u64) -> Option<Due> {
        let (first, ()) = self.keys_by_end.nth(0)?;
        (first.end() < self.ttl_time(now_ms)).then(|| Due::Key(first.key()))
    }

    /// Whether more than `count` keys, or more than `count` leases, have expired at `now_ms`.
    pub fn are_more_due(&self, count: usize, now_ms: u64) -> bool {
        let lease = self.leases_by_end.nth(count).map(|((end, _), ())| *end);
        self.are_more_keys_due(count, now_ms) || lease.is_some_and(|end| end < now_ms)
    }

    /// Whether more than `count` keys have expired at `now_ms`.
    pub fn are_more_keys_due(&self, count: usize, now_ms: u64) -> bool {
        let now_ms = self.ttl_time(now_ms);
        self.keys_by_end.nth(count).is_some_and(|(deadline, ())| deadline.end() < now_ms)
    }

    /// The hashes with fields that have expired at `now_ms`.
    pub fn due_hashes(&self, now_ms: u64) -> impl Iterator<Item = MapKey> {
        let now_ms = self.ttl_time(now_ms);
        let all = (0..).map_while(|rank| self.hashes_by_end.nth(rank));
        all.map_while(move |(deadline, ())| (deadline.end() < now_ms).then(|| deadline.key()))
    }

    /// What the keys with a TTL or a lease add to the store's usage.
    pub fn index_bytes(&self) -> u64 {
        self.index_bytes
    }

    /// Updates the indexes for a key whose expiry changes.
    pub fn moved(&mut self, key: &MapKey, from: Until, to: Until) {
        if from == to {
            return;
        }

        let bytes = DEADLINE_OVERHEAD + key.len() as u64;
        self.index_bytes += bytes * u64::from(to != Until::Deleted);
        self.index_bytes -= bytes * u64::from(from != Until::Deleted);
        let end = |until| {
            if let Until::Time(end) = until { u128::from(end) } else { 0 }
        };
        self.end_sum = self.end_sum + end(to) - end(from);
        self.leased_keys += usize::from(matches!(to, Until::Lease(_)));
        self.leased_keys -= usize::from(matches!(from, Until::Lease(_)));

        match from {
            Until::Deleted => {}
            Until::Time(end) => drop(self.keys_by_end.remove(&Deadline::new(end, key))),
            // The lease is gone if its end is what removes the key.
            Until::Lease(id) => {
                if let Some(lease) = self.leases.get_mut(&id) {
                    Arc::make_mut(lease).keys.remove(&key[..]);
                }
            }
        }
        match to {
            Until::Deleted => {}
            Until::Time(end) => self.keys_by_end.insert(Deadline::new(end, key), ()),
            Until::Lease(id) => {
                let lease = self.leases.get_mut(&id);
                let lease = lease.expect("a key gets a lease only if there is room in it");
                Arc::make_mut(lease).keys.insert(key.convert(), ());
            }
        }
    }

    /// Checks that a key can get this lease, which may have `max_keys` keys.
    pub fn check_room(&self, id: LeaseId, key: &[u8], max_keys: usize) -> Result<(), Failure> {
        let lease = self.leases.get(&id).ok_or(Failure::NoLease(id))?;
        if lease.keys.len() < max_keys || lease.keys.get(key).is_some() {
            Ok(())
        } else {
            Err(Failure::LeaseFull(id))
        }
    }

    pub fn grant(&mut self, id: LeaseId, ttl_ms: u64, ends_ms: u64) {
        self.grant_as(id, id, ttl_ms, ends_ms);
    }

    /// As [`grant`](Self::grant), for a lease whose id need not be the revision `granted`.
    pub fn grant_as(&mut self, id: LeaseId, granted: Revision, ttl_ms: u64, ends_ms: u64) {
        let keys = Tree::default();
        let lease = Lease { ttl_ms, ends_ms, keys, owner: 0, granted };
        self.leases.insert(id, Arc::new(lease));
        self.leases_by_end.insert((ends_ms, id), ());
    }

    /// Grants an imported lease. An existing one gets the times, and keeps its keys.
    pub fn import(&mut self, id: LeaseId, granted: Revision, ttl_ms: u64, ends_ms: u64) {
        let Some(lease) = self.leases.get_mut(&id).map(Arc::make_mut) else {
            self.grant_as(id, granted, ttl_ms, ends_ms);
            return self.set_owner(id, Lease::IMPORTED);
        };
        self.leases_by_end.remove(&(lease.ends_ms, id));
        lease.granted = granted;
        lease.ttl_ms = ttl_ms;
        lease.ends_ms = ends_ms;
        self.leases_by_end.insert((ends_ms, id), ());
    }

    pub fn is_imported(&self, id: LeaseId) -> bool {
        self.leases.get(&id).is_some_and(|lease| lease.owner == Lease::IMPORTED)
    }

    /// Makes this user the owner of a lease, if the lease exists. Other users can then neither
    /// renew nor end the lease.
    pub fn set_owner(&mut self, id: LeaseId, owner: UserId) {
        if let Some(lease) = self.leases.get_mut(&id) {
            Arc::make_mut(lease).owner = owner;
        }
    }

    /// Restarts the TTL of a lease, and returns that TTL.
    pub fn renew(&mut self, id: LeaseId, now_ms: u64) -> Result<u64, Failure> {
        let lease = self.leases.get_mut(&id).ok_or(Failure::NoLease(id))?;
        let lease = Arc::make_mut(lease);
        self.leases_by_end.remove(&(lease.ends_ms, id));
        lease.ends_ms = now_ms.saturating_add(lease.ttl_ms);
        self.leases_by_end.insert((lease.ends_ms, id), ());
        Ok(lease.ttl_ms)
    }

    /// Renews every lease.
    pub fn renew_all(&mut self, now_ms: u64) {
        for (id, _) in self.leases.clone().iter() {
            self.renew(*id, now_ms).expect("the lease is listed");
        }
    }

    /// Removes a lease. The caller removes the returned keys in the same command, or they would
    /// name a lease that is gone.
    pub fn end(&mut self, id: LeaseId) -> Result<Tree<Key, ()>, Failure> {
        let (_, lease) = self.leases.remove(&id).ok_or(Failure::NoLease(id))?;
        self.leases_by_end.remove(&(lease.ends_ms, id));
        Ok(lease.keys.clone())
    }

    pub fn lease(&self, id: LeaseId) -> Option<&Lease> {
        self.leases.get(&id).map(|lease| &**lease)
    }

    /// The leases from `first` on, in ascending order of their ids.
    pub fn leases_from(&self, first: LeaseId) -> impl Iterator<Item = (LeaseId, &Lease)> {
        let leases = self.leases.range(&first, None);
        leases.map(|(id, lease)| (*id, &**lease))
    }

    /// How many leases there are.
    pub fn leases(&self) -> usize {
        self.leases.len()
    }

    /// The mean expiry time of the keys with a TTL.
    pub fn mean_end(&self) -> Option<u64> {
        let mean = self.end_sum.checked_div(self.keys_by_end.len() as u128)?;
        Some(u64::try_from(mean).ok()?.saturating_sub(self.outages_ms))
    }

    /// How many keys have a TTL.
    pub fn keys(&self) -> usize {
        self.keys_by_end.len()
    }

    /// The key with a TTL that has this rank in the order of expiry.
    pub fn nth_key(&self, rank: usize) -> Option<MapKey> {
        self.keys_by_end.nth(rank).map(|(deadline, ())| deadline.key())
    }

    /// How many keys have a lease.
    pub fn leased_keys(&self) -> usize {
        self.leased_keys
    }

    /// Adds id, TTL and end of each lease. Its keys are left out: their stamps name the lease, and
    /// are in the digest already.
    pub fn digest(&self, digest: &mut Digest) {
        digest.number(self.leases.len() as u64);
        for (id, lease) in self.leases_from(0) {
            digest.numbers([id, lease.ttl_ms, lease.ends_ms]);
            if lease.owner != 0 {
                digest.number(lease.owner);
            }
            if lease.granted != id {
                digest.number(lease.granted);
            }
        }
    }
}
