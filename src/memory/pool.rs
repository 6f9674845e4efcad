//! Counts the memory that clients hold, and refuses a claim above its owner's share.
//!
//! One rule divides a pool among users, and the spare memory among pools: an owner gets at most
//! half of what the other owners leave, so no owner can lock the others out. A node without users
//! cannot tell its clients apart, so those clients share the whole pool.
//!
//! A pool that is within its limit admits one *oversized* claim, which fits only the pool's
//! maximum. Otherwise a node with a full store would always refuse the largest legal requests.

use std::collections::BTreeMap;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering::Relaxed};
use std::sync::{Arc, Weak};

use parking_lot::Mutex;

use super::{Plan, Purpose};
use crate::users::UserId;

/// [`Pool::claim_unless_short`] does not count a request of up to this many bytes.
pub(crate) const SHORT: usize = 1 << 10;

/// The memory of one node, which its pools share.
#[derive(Debug, Default)]
pub(crate) struct Memory {
    plan: Plan,
    store: AtomicU64,
    /// The resident bytes at the last measurement, less `borrowed`. With that part included, a
    /// pool would lower its own limit by borrowing.
    unborrowed: AtomicU64,
    /// What all pools hold beyond their guaranteed parts.
    borrowed: AtomicUsize,
    pools: Mutex<Vec<Weak<Mutex<Usage>>>>,
}

/// An amount of memory, or a number of slots. Clones share it.
#[derive(Clone, Debug)]
pub struct Pool(Arc<Mutex<Usage>>);

#[derive(Debug, Default)]
struct Usage {
    purpose: Option<Purpose>,
    maximum: usize,
    max_claims: usize,
    /// The node that the pool borrows from, and the part that it need not borrow.
    node: Option<(Arc<Memory>, usize)>,
    used: usize,
    claims: usize,
    by_user: BTreeMap<UserId, usize>,
    /// The user and the amount of the oversized claim. The limit ignores that amount, or one
    /// large request would keep out all small ones.
    oversized: Option<(Option<UserId>, usize)>,
}

/// A part of a [`Pool`]. Dropping it gives the part back.
#[derive(Debug)]
pub struct Claim {
    pool: Pool,
    user: Option<UserId>,
    is_oversized: bool,
    /// Changes only under the pool's lock.
    amount: AtomicUsize,
}

/// There is no room for a request.
pub(crate) struct Full;

/// A row of the metrics, in bytes.
#[cfg(feature = "cli")]
pub(crate) struct PoolUsage {
    pub name: &'static str,
    pub used: usize,
    pub limit: usize,
}

impl Memory {
    pub fn new(plan: Plan) -> Arc<Self> {
        Arc::new(Self { plan, ..Self::default() })
    }

    pub fn plan(&self) -> Plan {
        self.plan
    }

    /// Records the size of the state machine. A larger store lowers the limits, but ends no claim.
    pub fn note_store(&self, bytes: u64) {
        self.store.store(bytes, Relaxed);
    }

    /// Records the resident bytes of the process. The pools cannot borrow what a copy of the store
    /// or fragmentation has taken.
    pub fn note_resident(&self, bytes: u64) {
        let borrowed = self.borrowed.load(Relaxed) as u64;
        self.unborrowed.store(bytes.saturating_sub(borrowed), Relaxed);
    }

    fn spare(&self) -> usize {
        let free = self.plan.free(self.unborrowed.load(Relaxed));
        self.plan.spare(self.store.load(Relaxed)).min(free)
    }

    /// What the pools hold together, and the parts that they are guaranteed.
    pub fn held_and_guaranteed(&self) -> (u64, u64) {
        let add = |(held, guaranteed): (u64, u64), pool: Arc<Mutex<Usage>>| {
            let usage = pool.lock();
            let own = usage.node.as_ref().map_or(0, |(_, own)| *own);
            (held + usage.used as u64, guaranteed + own as u64)
        };
        self.pools().into_iter().fold((0, 0), add)
    }

    fn pools(&self) -> Vec<Arc<Mutex<Usage>>> {
        self.pools.lock().iter().filter_map(Weak::upgrade).collect()
    }

    pub fn pool(self: &Arc<Self>, purpose: Purpose) -> Pool {
        let pool = Pool::of(purpose);
        self.adopt(&pool);
        pool
    }

    /// Applies this node's plan to a pool from [`Pool::of`], for owners that start before the node.
    pub fn adopt(self: &Arc<Self>, pool: &Pool) {
        self.pools.lock().push(Arc::downgrade(&pool.0));
        let usage = &mut *pool.0.lock();
        if let (Some(purpose), None) = (usage.purpose, &usage.node) {
            usage.maximum = self.plan.maximum(purpose);
            usage.node = Some((self.clone(), self.plan.guaranteed(purpose)));
            self.borrowed.fetch_add(usage.borrowed(), Relaxed);
        }
    }

    /// The pools that the node has, summed by purpose.
    #[cfg(feature = "cli")]
    pub fn usage(&self) -> Vec<PoolUsage> {
        let pools = self.pools();
        let row = |(purpose, name)| {
            let all = pools.iter().map(|pool| pool.lock());
            let (used, limit) = all
                .filter(|usage| usage.purpose == Some(purpose))
                .map(|usage| (usage.used, usage.limit()))
                .reduce(|sum, next| (sum.0 + next.0, sum.1.saturating_add(next.1)))?;
            Some(PoolUsage { name, used, limit })
        };
        Purpose::ALL.into_iter().filter_map(row).collect()
    }
}

impl Usage {
    fn borrowed(&self) -> usize {
        self.node.as_ref().map_or(0, |(_, guaranteed)| self.used.saturating_sub(*guaranteed))
    }

    fn limit(&self) -> usize {
        let Some((node, guaranteed)) = &self.node else {
            return self.maximum;
        };
        let of_others = node.borrowed.load(Relaxed) - self.borrowed();
        (guaranteed + node.spare().saturating_sub(of_others) / 2).min(self.maximum)
    }

    /// The pool's usage with `more`, plus what the user must leave free for the others.
    fn needed(&self, user: Option<UserId>, more: usize) -> usize {
        let left_free = user.map_or(0, |user| self.by_user.get(&user).unwrap_or(&0) + more);
        self.used + more + left_free
    }

    fn has_room(&self, user: Option<UserId>, more: usize) -> bool {
        let ignored = match self.oversized {
            Some((owner, amount)) if owner.is_some() && owner == user => 2 * amount,
            Some((_, amount)) => amount,
            None => 0,
        };

        let needed = self.needed(user, more);
        // Most claims need no borrowing, and `limit` adds up the whole plan.
        let is_guaranteed = self.node.as_ref().is_some_and(|(_, guaranteed)| needed <= *guaranteed);
        more == 0 || needed <= self.maximum && (is_guaranteed || needed - ignored <= self.limit())
    }

    fn allows_oversized(&self, user: Option<UserId>, amount: usize) -> bool {
        let is_legal = self.needed(user, amount) <= self.maximum;
        is_legal && self.oversized.is_none() && self.used <= self.limit()
    }

    fn resize(&mut self, claim: &Claim, amount: usize) {
        let before = claim.amount.swap(amount, Relaxed);
        let borrowed = self.borrowed();
        self.used = self.used - before + amount;
        if claim.is_oversized {
            self.oversized = Some((claim.user, amount));
        }

        if let Some((node, _)) = &self.node
            && self.borrowed() != borrowed
        {
            // If the pool has shrunk, the difference wraps around, so adding it subtracts.
            node.borrowed.fetch_add(self.borrowed().wrapping_sub(borrowed), Relaxed);
        }

        if let Some(user) = claim.user {
            match self.by_user.get(&user).unwrap_or(&0) - before + amount {
                0 => self.by_user.remove(&user),
                own => self.by_user.insert(user, own),
            };
        }
    }

    fn add(&mut self, pool: &Pool, user: Option<UserId>, amount: usize) -> Claim {
        let claim =
            Claim { pool: pool.clone(), user, is_oversized: false, amount: AtomicUsize::new(0) };
        self.claims += 1;
        self.resize(&claim, amount);
        claim
    }
}

impl Pool {
    /// A pool outside the plan: one of slots, or of one connection's part of another pool.
    pub fn fixed(maximum: usize) -> Self {
        Self(Arc::new(Mutex::new(Usage { maximum, max_claims: usize::MAX, ..Usage::default() })))
    }

    /// Until a node [adopts](Memory::adopt) it, only its default maximum limits the pool.
    pub(crate) fn of(purpose: Purpose) -> Self {
        let pool = Self::fixed(Plan::default().maximum(purpose));
        pool.0.lock().purpose = Some(purpose);
        pool
    }

    /// Also limits the number of claims, for requests that cost more than their bytes.
    #[cfg(any(test, feature = "cli"))]
    #[must_use]
    pub fn with_max_claims(self, count: usize) -> Self {
        self.0.lock().max_claims = count;
        self
    }

    pub fn used(&self) -> usize {
        self.0.lock().used
    }

    #[cfg(any(test, feature = "cli"))]
    pub fn claims(&self) -> usize {
        self.0.lock().claims
    }

    pub fn maximum(&self) -> usize {
        self.0.lock().maximum
    }

    #[cfg(test)]
    pub fn set_maximum(&self, maximum: usize) {
        self.0.lock().maximum = maximum;
    }

    /// The most that the pool can hold beside the store and the other pools, as they are now.
    pub fn limit(&self) -> usize {
        self.0.lock().limit()
    }

    /// Whether the pool holds more than its limit, which [`charge`](Self::charge) allows.
    pub fn is_exceeded(&self) -> bool {
        let usage = self.0.lock();
        usage.used > usage.limit()
    }

    /// Claims `amount` for no particular user; `None` if there is no room.
    pub fn claim(&self, amount: usize) -> Option<Claim> {
        self.claim_for(None, amount)
    }

    /// Claims `amount` for `user`; `None` if there is no room in the pool or in the user's share.
    pub fn claim_for(&self, user: Option<UserId>, amount: usize) -> Option<Claim> {
        let mut usage = self.0.lock();
        let is_oversized = !usage.has_room(user, amount);
        if usage.claims >= usage.max_claims || is_oversized && !usage.allows_oversized(user, amount)
        {
            return None;
        }

        let mut claim = usage.add(self, user, amount);
        if is_oversized {
            claim.is_oversized = true;
            usage.oversized = Some((user, amount));
        }
        Some(claim)
    }

    /// Short requests are not counted, so that long ones cannot keep them out. A limit on their
    /// number must bound them.
    pub(crate) fn claim_unless_short(&self, bytes: usize) -> Result<Option<Claim>, Full> {
        match bytes {
            ..=SHORT => Ok(None),
            _ => self.claim(bytes).map(Some).ok_or(Full),
        }
    }

    /// Counts memory that is taken already. The caller must act on an exceeded pool.
    pub fn charge(&self, amount: usize) -> Claim {
        self.0.lock().add(self, None, amount)
    }
}

impl Claim {
    pub fn amount(&self) -> usize {
        self.amount.load(Relaxed)
    }

    /// Returns false, and changes nothing, if the user would have more than its share.
    #[must_use]
    pub fn grow(&mut self, more: usize) -> bool {
        let mut usage = self.pool.0.lock();
        if self.is_oversized && more > 0 {
            // The limit ignores an oversized claim, which could otherwise grow to the maximum.
            self.is_oversized = false;
            usage.oversized = None;
        }

        let fits = usage.has_room(self.user, more);
        if fits {
            usage.resize(self, self.amount() + more);
        }
        fits
    }

    /// Never refused, like [`Pool::charge`].
    pub fn resize(&self, amount: usize) {
        self.pool.0.lock().resize(self, amount);
    }

    /// Moves a part into a claim of its own.
    pub fn split_off(&mut self, amount: usize) -> Self {
        let mut usage = self.pool.0.lock();
        usage.resize(self, self.amount() - amount);
        usage.add(&self.pool, self.user, amount)
    }
}

impl Drop for Claim {
    fn drop(&mut self) {
        let mut usage = self.pool.0.lock();
        usage.resize(self, 0);
        usage.claims -= 1;
        usage.oversized.take_if(|_| self.is_oversized);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::memory::MIB;

    fn full_node() -> Arc<Memory> {
        let memory = Memory::new(Plan::new(Some(512 * MIB)));
        memory.note_store(u64::MAX);
        memory
    }

    fn fill(pool: &Pool) -> Vec<Claim> {
        std::iter::from_fn(|| pool.claim(64 << 10)).collect()
    }

    #[test]
    fn a_refused_or_finished_request_takes_no_room() {
        let pool = Pool::fixed(10).with_max_claims(2);
        let first = pool.claim(6).unwrap();
        assert!(pool.claim(5).is_none());
        let _second = pool.claim(4).unwrap();
        assert!(pool.claim(0).is_none());
        drop(first);
        assert!(pool.claim(6).is_some());
    }

    #[test]
    fn a_user_gets_half_of_what_the_others_leave() {
        let pool = Pool::fixed(100);
        let mut first = pool.claim_for(Some(1), 50).unwrap();
        assert!(!first.grow(1));
        assert!(pool.claim_for(Some(2), 26).is_none());
        let second = pool.claim_for(Some(2), 25).unwrap();
        drop((first.split_off(20), second));
        assert_eq!((pool.used(), pool.claims()), (30, 1));
        assert!(first.grow(20));
    }

    #[test]
    fn pools_borrow_what_the_store_does_not_use_and_give_it_back() {
        let memory = full_node();
        let [waits, reads] = [Purpose::EtcdWaits, Purpose::Reads].map(|it| memory.pool(it));
        let alone = reads.limit();
        let held = fill(&waits);
        assert!((alone / 3..alone / 3 * 2).contains(&reads.limit()));
        drop(held);
        assert_eq!(reads.limit(), alone);
        memory.note_store(0);
        assert!(alone < reads.maximum() && reads.limit() == reads.maximum());
    }

    #[test]
    fn pools_cannot_borrow_what_a_copy_of_the_store_has_taken() {
        let memory = full_node();
        let pool = memory.pool(Purpose::Reads);
        let limit_at = |percent| {
            memory.note_resident(512 * MIB / 100 * percent);
            pool.limit()
        };
        let (planned, guaranteed) = (limit_at(0), 1 << 20);
        assert_eq!([60, 90, 130].map(limit_at), [planned, guaranteed, planned]);
    }

    #[test]
    fn one_large_request_fits_beside_small_ones_while_other_pools_hold_all_spare_memory() {
        let memory = full_node();
        let _all = memory.pool(Purpose::RedisSubscriptions).charge(64 << 20);
        let pool = memory.pool(Purpose::RedisLargeRequests);
        for user in [None, Some(1)] {
            let claim = |bytes| pool.claim_for(user, bytes);
            let _earlier = claim(100).unwrap();
            let large = claim(30 << 20).expect("the largest request is refused");
            let _later = claim(100).expect("a large request keeps out a small one");
            assert!(claim(2 << 20).is_none(), "two claims are oversized");
            drop(large);
            assert!(!claim(2 << 20).unwrap().grow(1), "an oversized claim grows");
        }
    }

    #[test]
    fn claims_from_before_the_node_count_against_it() {
        let (memory, early) = (full_node(), Pool::of(Purpose::EtcdWaits));
        let (other, held) = (memory.pool(Purpose::Reads), early.claim(20 << 20));
        let alone = other.limit();
        memory.adopt(&early);
        assert!(other.limit() < alone);
        drop(held);
        assert_eq!(other.limit(), alone);
    }
}
