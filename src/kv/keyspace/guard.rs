//! Keeps a native or etcd write within the quota: it evicts keys for the write, or undoes it.

use super::Keyspace;
use super::evict::{self, Write};
use super::shares::Share;
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::kv::store::Store;
use crate::machine::At;

/// The state before one write to database 0.
pub(in crate::kv) struct Guard {
    share: Share,
    /// The share's quota; `None` if the write cannot exceed the quota.
    quota: Option<u64>,
    usage_before: u64,
    /// Database 0, if the write may have to be undone. A copy makes the write copy tree nodes, so
    /// the guard itself makes one only near the quota.
    pub saved: Option<Store>,
}

impl Guard {
    /// `growth` returns an upper bound on what the write adds to the usage; `None` if it adds
    /// nothing.
    pub fn new(
        keyspace: &Keyspace,
        cluster_quota: Option<u64>,
        growth: impl FnOnce() -> Option<u64>,
    ) -> Self {
        let share = keyspace.share_of(0);
        let usage_before = keyspace.usage_in(share);
        let quota = keyspace.quota_of(share, cluster_quota);
        let quota = quota.filter(|quota| growth().is_some_and(|it| usage_before + it > *quota));
        Self {
            share,
            quota,
            usage_before,
            saved: quota.map(|_| keyspace.first.clone()),
        }
    }

    /// Checks the executed write against the quota, and evicts keys if the policy allows it. The
    /// error is a refusal: nothing was evicted, and the caller must [undo](Self::undo) the write.
    pub fn fit(&self, keyspace: &mut Keyspace, at: At, limits: &Limits) -> Result<(), String> {
        let Some((quota, before)) = self.quota.zip(self.saved.as_ref()) else {
            return Ok(());
        };
        let (usage, has_grown) = (
            keyspace.usage_in(self.share),
            keyspace.first.contents() > before.contents(),
        );
        if usage <= quota || !has_grown || self.make_room(keyspace, at, quota, limits) {
            return Ok(());
        }
        Err(keyspace.refusal(self.share, usage, quota))
    }

    fn make_room(&self, keyspace: &mut Keyspace, at: At, quota: u64, limits: &Limits) -> bool {
        if !keyspace.may_evict_in(self.share) {
            return false;
        }
        let write = Write::new(self.usage_before, &keyspace.first.notices);
        let saved = (
            keyspace.others.clone(),
            keyspace.eviction.clone(),
            keyspace.settings.clone(),
        );
        let may_stay =
            evict::make_room(keyspace, at, (self.share, quota), &write) && budget::check().is_ok();
        if !may_stay {
            (keyspace.others, keyspace.eviction, keyspace.settings) = saved;
        }
        keyspace.first.trim(limits);
        may_stay
    }

    /// Restores database 0, if it was saved.
    pub fn undo(&mut self, keyspace: &mut Keyspace) {
        if let Some(before) = self.saved.take() {
            keyspace.first = before;
        }
    }
}
