//! The permissions that each operation and query needs.
//!
//! They are checked at execution time, so all replicas agree. Reading a key, even in a condition,
//! needs read permission; changing it needs write permission. A range must lie within one grant.
//! Only a lease's owner may use it, so that others cannot revoke it or attach keys. Revoking also
//! needs write permission on all its keys. As in etcd, the keys alone decide about a lease without
//! an owner, which is imported or predates the first user.

use crate::kv::api::command::{OpOf, Query};
use crate::kv::api::numbers::LeaseId;
use crate::kv::api::scan::Scan;
use crate::kv::api::transaction::{Life, StepOf, TransactionOf};
use crate::kv::api::watch::Watch;
use crate::kv::data::stamp::Until;
use crate::kv::policy::budget;
use crate::kv::store::Store;
use crate::kv::store::expiry::Lease;
use crate::users::{Principal, Range, Right, Users, prefix_end};

/// Authorizes the requests of one principal.
pub(in crate::kv) struct Authorizer<'a> {
    pub users: &'a Users,
    pub principal: Principal,
    pub store: &'a Store,
}

/// The error is the reason for the denial.
type Verdict = Result<(), String>;

impl Authorizer<'_> {
    /// Whether the principal has full access.
    fn has_full_access(&self) -> bool {
        self.users.allow_all(self.principal).is_ok()
    }

    fn one(&self, right: Right, key: &[u8]) -> Verdict {
        self.allow(right, Range::one(key))
    }

    fn range(&self, right: Right, start: &[u8], end: Option<&[u8]>) -> Verdict {
        self.allow(right, Range::new(start, end))
    }

    fn allow(&self, right: Right, range: Range<'_>) -> Verdict {
        let database = Some(self.store.database());
        self.users.allow_in(database, self.principal, right, range)
    }

    /// For a request that names no key.
    fn database(&self) -> Verdict {
        self.users.allow_database(self.principal, self.store.database())
    }

    /// Authorizes an operation. `Users::change` authorizes user changes further.
    pub fn op(&self, op: &OpOf<&[u8]>) -> Verdict {
        if self.has_full_access() {
            return Ok(());
        }
        match op {
            OpOf::Get { key } => self.one(Right::Read, key),
            OpOf::Put { key, .. }
            | OpOf::Append { key, .. }
            | OpOf::Delete { key }
            | OpOf::Cas { key, .. } => self.one(Right::Write, key),
            OpOf::Transact(transaction) => self.transaction(transaction),
            OpOf::ChangeUsers(_) => self.users.allow_any(self.principal),
        }
    }

    /// Authorizes a query.
    pub fn query(&self, query: &Query) -> Verdict {
        if self.has_full_access() {
            return Ok(());
        }
        match query {
            Query::Get { key } => self.one(Right::Read, key),
            Query::Scan(Scan { start, end, .. }) => self.range(Right::Read, start, end.as_deref()),
            Query::Transact(transaction) => self.transaction(transaction),
            Query::LeaseKeys { lease, .. } => self.lease_with_keys(*lease, Right::Read, usize::MAX),
            Query::Leases { .. } | Query::Size => self.database(),
            Query::Users => self.users.allow_any(self.principal),
        }
    }

    fn transaction<B: AsRef<[u8]>>(&self, transaction: &TransactionOf<B>) -> Verdict {
        for condition in &transaction.conditions {
            self.one(Right::Read, condition.key.as_ref())?;
        }
        transaction.all_steps().try_for_each(|step| self.step(step))
    }

    fn step<B: AsRef<[u8]>>(&self, step: &StepOf<B>) -> Verdict {
        match step {
            StepOf::Get { key } => self.one(Right::Read, key.as_ref()),
            StepOf::Range { start, end, .. } => {
                self.range(Right::Read, start.as_ref(), end.as_ref().map(B::as_ref))
            }
            StepOf::Put { key, life, .. } | StepOf::Expire { key, life } => {
                if let Life::Lease(lease) = life {
                    self.attach(*lease)?;
                }
                self.one(Right::Write, key.as_ref())
            }
            StepOf::Append { key, .. }
            | StepOf::Add { key, .. }
            | StepOf::Delete { key }
            | StepOf::Overwrite { key, .. }
            | StepOf::AddDecimal { key, .. } => self.one(Right::Write, key.as_ref()),
            StepOf::Copy { from, to } => {
                self.one(Right::Read, from.as_ref())?;
                self.one(Right::Write, to.as_ref())?;
                self.lease_of(from.as_ref())
            }
            StepOf::Rename { from, to } => {
                self.one(Right::Write, from.as_ref())?;
                self.one(Right::Write, to.as_ref())?;
                self.lease_of(from.as_ref())
            }
            StepOf::DeleteRange { start, end } => {
                self.range(Right::Write, start.as_ref(), end.as_ref().map(B::as_ref))
            }
            StepOf::Grant { .. } => self.database(),
            StepOf::Renew { lease } => self.lease(*lease),
            StepOf::Revoke { lease } => {
                self.lease_with_keys(*lease, Right::Write, usize::MAX)?;
                let mut keys =
                    self.store.lease(*lease).into_iter().flat_map(|lease| lease.keys.iter());
                keys.try_for_each(|(key, ())| self.one(Right::Write, key))
            }
        }
    }

    /// A copy inherits its source's lease, so that is checked as of before the transaction. A lease
    /// attached by an earlier step is checked with that step.
    fn lease_of(&self, key: &[u8]) -> Verdict {
        match self.store.until(key) {
            Some(Until::Lease(lease)) => self.attach(lease),
            _ => Ok(()),
        }
    }

    /// Any user may renew a lease that predates the first user, or is imported. The result must not
    /// depend on keys, because early renewals are decided on an older copy of the state.
    pub fn lease(&self, id: LeaseId) -> Verdict {
        self.owner(id, Right::Read, 0)
    }

    /// Whoever attaches a key could keep others from revoking a lease without an owner.
    pub fn attach(&self, id: LeaseId) -> Verdict {
        if self.store.lease(id).is_some_and(|lease| Some(lease.owner) == self.principal.user()) {
            return self.database();
        }
        self.lease_with_keys(id, Right::Write, 1)
    }

    /// Requires the right on all keys of a lease. Below cluster version 8, only the first `count`
    /// keys of an imported lease need it.
    fn lease_with_keys(&self, id: LeaseId, right: Right, count: usize) -> Verdict {
        if !self.users.is_v8_or_newer() {
            return self.owner(id, right, count);
        }

        self.lease(id)?;
        let user = self.users.of(self.principal);
        let Some((Lease { keys, .. }, user)) = self.store.lease(id).zip(user) else {
            return Ok(());
        };

        let grants = self.users.key_grants(user, Some(self.store.database()));
        let mut prefixes = Vec::from_iter(
            grants.filter(|grant| grant.right >= right).map(|grant| &grant.prefix[..]),
        );
        prefixes.sort();

        // Each prefix skips all its keys, so that attaching many keys does not take quadratic time.
        let mut covered = 0;
        for prefix in prefixes {
            budget::search(keys.len(), prefix.len());
            if keys.rank(prefix) <= covered {
                let end = prefix_end(prefix).map_or(keys.len(), |end| keys.rank(&end[..]));
                covered = end.max(covered);
            }
        }

        if covered < keys.len() {
            return Err(format!("user \"{}\" may not {right} all keys of lease {id}", user.name));
        }
        Ok(())
    }

    /// An imported lease needs the right on its first `count` keys. A missing lease passes.
    fn owner(&self, id: LeaseId, right: Right, count: usize) -> Verdict {
        self.database()?;
        let is_allowed = self.store.lease(id).is_none_or(|lease| match lease.owner {
            // The lease has no owner.
            0 => true,
            Lease::IMPORTED => {
                lease.keys.iter().take(count).all(|(key, ())| self.one(right, key).is_ok())
            }
            owner => Some(owner) == self.principal.user(),
        });

        if !is_allowed {
            return Err(format!("lease {id} belongs to another user"));
        }
        Ok(())
    }
}

/// Authorizes a watch.
pub(in crate::kv) fn watch(users: &Users, principal: Principal, watch: &Watch) -> Verdict {
    users.allow(principal, Right::Read, Range::new(&watch.start, watch.end.as_deref()))
}
