//! The limits of cluster version 5, which are frozen. The [budget](crate::kv::policy::budget)
//! replaces them from version 6, so new commands use none of this.
//!
//! Where a command's result differs between the versions, it asks [`Context::is_v5_or_older`].

use super::context::{Context, Outcome, Stop};
use crate::kv::collection::Collection;
use crate::kv::policy::cluster_version;

/// How many elements a unit may process.
pub(super) const MAX_ELEMENTS: u64 = 20_000_000;
/// Once a request has processed this many, its remaining commands are left for another.
pub(super) const FULL_ELEMENTS: u64 = 200_000;
/// Notices have no limit. A request that has more bytes of them drops them all.
pub(super) const MAX_NOTICES: usize = 64 << 20;

impl Context<'_> {
    /// Whether a command must do and reply exactly what it did in 0.3.0.
    pub fn is_v5_or_older(&self) -> bool {
        self.version < cluster_version::V6_BUDGET
    }

    /// Counts elements, or 64 bytes as one.
    pub fn charge_v5(&self, elements: usize) -> Outcome<()> {
        let error =
            || format!("ERR the work exceeds {MAX_ELEMENTS} elements; process fewer at once");
        let left = self.elements_left.get().checked_sub(elements as u64);
        self.elements_left.set(left.ok_or_else(|| Stop::Limit(error()))?);
        Ok(())
    }

    /// As [`charge_v5`](Self::charge_v5), for one pass over a collection.
    pub fn charge_pass_v5(&self, collection: &Collection) -> Outcome<()> {
        self.charge_v5(collection.len() + collection.size() / 64)
    }
}
