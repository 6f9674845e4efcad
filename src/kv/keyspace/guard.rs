//! Keeps a native or etcd write within the quota: it evicts keys for the write, or undoes it.

use super::Keyspace;
use super::evict::{self, Write};
use crate::kv::policy::budget;
use crate::kv::policy::limits::Limits;
use crate::kv::store::Store;
use crate::machine::At;

/// The state before one write to database 0.
pub(in crate::kv) struct Guard {
    /// `None` if the write cannot exceed the quota.
    quota: Option<u64>,
    usage_before: u64,
    /// Database 0, if the write may have to be undone. A copy makes the write copy tree nodes, so
    /// the guard itself makes one only near the quota.
    pub saved: Option<Store>,
}

/// A write has grown the store beyond its quota.
pub(in crate::kv) struct Full {
    pub usage: u64,
    pub quota: u64,
}

impl Guard {
    /// `growth` returns an upper bound on what the write adds to the usage; `None` if it adds
    /// nothing.
    pub fn new(
        keyspace: &Keyspace,
        quota: Option<u64>,
        growth: impl FnOnce() -> Option<u64>,
    ) -> Self {
        let usage_before = keyspace.usage();
        let quota = quota.filter(|quota| growth().is_some_and(|it| usage_before + it > *quota));
        Self {
            quota,
            usage_before,
            saved: quota.map(|_| keyspace.first.clone()),
        }
    }

    /// Checks the executed write against the quota, and evicts keys if the policy allows it. After
    /// an error nothing was evicted, and the caller must [undo](Self::undo) the write.
    pub fn fit(&self, keyspace: &mut Keyspace, at: At, limits: &Limits) -> Result<(), Full> {
        let Some((quota, before)) = self.quota.zip(self.saved.as_ref()) else {
            return Ok(());
        };
        let (usage, has_grown) = (
            keyspace.usage(),
            keyspace.first.contents() > before.contents(),
        );
        if usage <= quota || !has_grown || self.make_room(keyspace, at, quota, limits) {
            return Ok(());
        }
        Err(Full { usage, quota })
    }

    fn make_room(&self, keyspace: &mut Keyspace, at: At, quota: u64, limits: &Limits) -> bool {
        if !keyspace.eviction.is_on() {
            return false;
        }
        let write = Write::new(self.usage_before, &keyspace.first.notices);
        let saved = (keyspace.others.clone(), keyspace.eviction.clone());
        let may_stay = evict::make_room(keyspace, at, quota, &write) && budget::check().is_ok();
        if !may_stay {
            (keyspace.others, keyspace.eviction) = saved;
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
