//! Keeps a native or etcd write within the quota: it evicts keys for the write, or undoes it.

use super::Keyspace;
use super::evict::{self, Write};
use super::savepoint::Savepoint;
use super::shares::Share;
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::machine::At;

/// The state before one write to database 0. End it with [`finish`](Self::finish).
pub(in crate::kv) struct Guard {
    share: Share,
    /// The share's quota; `None` if the write cannot exceed the quota.
    quota: Option<u64>,
    usage_before: u64,
    contents_before: u64,
    /// `None` if the write need not be undone. Boxed, because every write moves the guard.
    saved: Option<Box<Savepoint>>,
}

impl Guard {
    /// `growth` returns an upper bound on what the write adds to the usage; `None` if it adds
    /// nothing.
    pub fn new(
        keyspace: &mut Keyspace,
        cluster_quota: Option<u64>,
        growth: impl FnOnce() -> Option<u64>,
    ) -> Self {
        let share = keyspace.share_of(0);
        let usage_before = keyspace.usage_in(share);
        let quota = keyspace.quota_of(share, cluster_quota);
        let quota =
            quota.filter(|quota| growth().is_some_and(|bytes| usage_before + bytes > *quota));

        Self {
            share,
            quota,
            usage_before,
            contents_before: keyspace.db0.contents(),
            saved: quota.map(|_| Box::new(keyspace.save())),
        }
    }

    /// Starts a savepoint for a write that may exceed its budget of work or memory. `new` starts
    /// one only near the quota, and without a savepoint a refused write would keep its changes.
    pub fn save(&mut self, keyspace: &mut Keyspace) {
        self.saved.get_or_insert_with(|| Box::new(keyspace.save()));
    }

    pub fn is_saved(&self) -> bool {
        self.saved.is_some()
    }

    /// Checks the executed write against the quota, and evicts keys if the policy allows it. The
    /// error is a refusal, and the write must then be undone.
    pub fn fit(&self, keyspace: &mut Keyspace, at: At, limits: &Limits) -> Result<(), String> {
        let usage = keyspace.usage_in(self.share);
        let has_grown = keyspace.db0.contents() > self.contents_before
            || self.quota.is_some_and(|quota| {
                keyspace.exceeds_ceiling(self.share, quota, self.usage_before)
            });
        let Some(quota) = self.quota.filter(|quota| usage > *quota && has_grown) else {
            return Ok(());
        };

        let refusal = |keyspace: &Keyspace| Err(keyspace.refusal(self.share, usage, quota));
        if !keyspace.may_evict_in(self.share) {
            return refusal(keyspace);
        }
        let write = Write::new(self.usage_before, &keyspace.db0.notices);
        if !evict::make_room(keyspace, at, self.share, quota, &write) || budget::check().is_err() {
            return refusal(keyspace);
        }

        keyspace.db0.trim(limits);
        Ok(())
    }

    pub fn finish(self, keyspace: &mut Keyspace, is_undone: bool) {
        match self.saved {
            Some(saved) if is_undone => keyspace.roll_back(*saved),
            Some(saved) => keyspace.commit(*saved),
            None => {}
        }
    }
}
