//! etcd's lease requests. These are the store's own leases, with TTLs in seconds.

use bytes::Bytes;

use super::execute::{Executor, details};
use super::lease_ids;
use super::response::{Outcome, Refusal};
use crate::kv::api::numbers::LeaseId;
use crate::kv::data::stamp::FIRST_CHOSEN_LEASE;
use crate::kv::history::Now;
use crate::kv::policy::authorize::Authorizer;
use crate::kv::policy::budget;
use crate::kv::store::Store;
use crate::users::{Range, Right};

/// The shortest and the longest TTL, as in etcd with its default election timeout.
const MIN_TTL_S: i64 = 2;
const MAX_TTL_S: i64 = 9_000_000_000;

/// The memory of an item in a list, besides a key's name.
const ITEM: usize = 32;

/// Rounds up, because a native lease may have less than a second, and 0 means that it has ended.
fn seconds(ms: u64) -> i64 {
    ms.div_ceil(1000).cast_signed()
}

impl Executor<'_> {
    /// The lease with this id, if the principal may use it.
    fn own_lease(self, store: &Store, id: i64) -> Result<LeaseId, Refusal> {
        let id = lease_ids::find(&details(store).deadlines, id).ok_or(Refusal::LeaseNotFound)?;
        self.authorize(store, |authorizer| authorizer.lease(id).is_ok()).map(|()| id)
    }

    fn authorize(self, store: &Store, allows: impl Fn(&Authorizer) -> bool) -> Result<(), Refusal> {
        let authorizer = Authorizer { users: self.users, principal: self.principal, store };
        let is_allowed = self.users.allow_all(self.principal).is_ok() || allows(&authorizer);
        if !is_allowed {
            return Err(Refusal::PermissionDenied);
        }
        Ok(())
    }

    /// As [`own_lease`](Self::own_lease), but a lease from before a fork counts as ended.
    fn current_lease(self, store: &Store, id: i64) -> Result<LeaseId, Refusal> {
        let id = self.own_lease(store, id)?;
        if details(store).check_current(id).is_err() {
            return Err(Refusal::LeaseNotFound);
        }
        Ok(id)
    }

    /// The lease with this id, if `key` can be attached to it.
    pub(super) fn lease_for(self, store: &Store, id: i64, key: &[u8]) -> Result<LeaseId, Refusal> {
        let lease = self.current_lease(store, id)?;
        self.authorize(store, |authorizer| authorizer.attach(lease).is_ok())?;
        let max_keys = details(store).max_lease_keys();
        match details(store).check_room(lease, key) {
            Ok(()) => Ok(lease),
            Err(_) => Err(Refusal::Exceeded(format!(
                "lease {id:x} has {max_keys} keys, which is the limit; grant another lease"
            ))),
        }
    }

    pub fn grant(self, store: &mut Store, id: i64, ttl_s: i64) -> Result<Outcome, Refusal> {
        if ttl_s > MAX_TTL_S {
            return Err(Refusal::LeaseTtlTooLarge);
        }

        let at = self.at;
        let deadlines = &mut store.details_mut().deadlines;
        let is_free = |id: &LeaseId| lease_ids::find(deadlines, id.cast_signed()).is_none();
        let lease = match id {
            // A client may have chosen the revision as its id.
            0 => (0..1 << 10)
                .map(|block| block * FIRST_CHOSEN_LEASE + at.index)
                .find(is_free)
                .ok_or(Refusal::LeaseExists)?,
            _ if !is_free(&id.cast_unsigned()) => return Err(Refusal::LeaseExists),
            _ => lease_ids::chosen(id).ok_or_else(|| {
                let why = "the 2^53 lowest lease ids are reserved; choose another, or pass 0";
                Refusal::Exceeded(why.into())
            })?,
        };

        let ttl_s = ttl_s.max(MIN_TTL_S);
        let ttl_ms = ttl_s.cast_unsigned() * 1000;
        deadlines.grant_as(lease, at.index, ttl_ms, at.time_ms.saturating_add(ttl_ms));
        deadlines.set_owner(lease, self.principal.user().unwrap_or(0));
        let id = lease_ids::external(lease);
        Ok(Outcome::Granted { id, ttl_s })
    }

    pub fn revoke(self, store: &mut Store, id: i64) -> Result<Outcome, Refusal> {
        let id = self.own_lease(store, id)?;
        let lease = details(store).deadlines.lease(id);
        for (key, ()) in lease.iter().flat_map(|lease| lease.keys.iter()) {
            self.allow(Right::Write, Range::one(key))?;
        }

        let ended = store.end_lease(self.at, id, Now::Deleted);
        store.trim(self.limits);
        ended.map(|_| Outcome::Done).or(Err(Refusal::LeaseNotFound))
    }

    /// The ids may come from several clients, so one that fails does not fail the others.
    pub fn renew(self, store: &mut Store, ids: &[i64]) -> Outcome {
        let mut renew = |id| {
            let id = self.current_lease(store, id).ok()?;
            store.details_mut().deadlines.renew(id, self.at.time_ms).ok()
        };
        Outcome::Renewed(ids.iter().map(|id| renew(*id).map_or(0, seconds)).collect())
    }

    pub(super) fn time_to_live(
        self,
        store: &Store,
        id: i64,
        with_keys: bool,
    ) -> Result<Outcome, Refusal> {
        let deadlines = &details(store).deadlines;
        let lease = lease_ids::find(deadlines, id).and_then(|id| deadlines.lease(id));

        let mut keys = Vec::new();
        for (key, ()) in lease.iter().filter(|_| with_keys).flat_map(|lease| lease.keys.iter()) {
            self.allow(Right::Read, Range::one(key))?;
            budget::allocate(ITEM + key.len());
            budget::check()?;
            keys.push(Bytes::copy_from_slice(key));
        }

        let left_ms = lease.map(|lease| lease.ends_ms.saturating_sub(self.at.time_ms));
        Ok(Outcome::TimeToLive {
            left_s: left_ms.map_or(-1, |ms| (ms / 1000).cast_signed()),
            granted_s: lease.map_or(0, |lease| seconds(lease.ttl_ms)),
            keys,
        })
    }

    pub(super) fn leases(self, store: &Store) -> Result<Outcome, Refusal> {
        let deadlines = &details(store).deadlines;
        budget::allocate(ITEM * deadlines.leases());
        budget::check()?;
        let ids = deadlines.leases_from(0).map(|(id, _)| lease_ids::external(id));
        Ok(Outcome::Leases(ids.collect()))
    }
}
