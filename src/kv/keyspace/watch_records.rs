//! The changes that `WATCH` must notice although no stamp shows them: deletions and new TTLs.

use super::removals::Removals;
use super::unstamped::{Kind, Unstamped};
use crate::kv::Revision;
use crate::kv::history::feed::Notice;

#[derive(Clone, Default)]
pub(in crate::kv) struct WatchRecords {
    /// Unchanged from the raise to cluster version 7, for a `WATCH` that began before it.
    pub removals: Removals,
    /// `None` below cluster version 7.
    pub unstamped: Option<Unstamped>,
}

impl WatchRecords {
    pub(super) fn add(&mut self, kind: Kind, notice: &Notice) {
        match &mut self.unstamped {
            Some(unstamped) => unstamped.add((notice.database, kind), notice.name, notice.revision),
            None => self.removals.add(notice.database, notice.name, notice.revision),
        }
    }

    /// Whether a key may have been deleted after `revision`, or if it `exists`, given another TTL.
    pub fn has_since(&self, database: u8, key: &[u8], exists: bool, revision: Revision) -> bool {
        let kind = if exists { Kind::Ttl } else { Kind::Deletion };
        let is_recorded = |unstamped: &Unstamped| {
            unstamped.has_since((database, kind), key, revision)
                || unstamped.has_since((database, Kind::Swap), b"", revision)
        };

        self.removals.has_since(database, key, revision)
            || self.unstamped.as_ref().is_some_and(is_recorded)
    }

    /// An upper bound on their bytes in a snapshot.
    pub fn size(&self) -> usize {
        self.removals.size() + self.unstamped.as_ref().map_or(0, Unstamped::size)
    }
}
