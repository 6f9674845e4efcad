//! The replicated state that the [maintenance commands](crate::kv::Maintenance) change.

use crate::kv::api::numbers::Revision;
use crate::kv::policy::quota::QuotaState;

/// The state that cluster versions 3 and 4 add.
#[derive(Clone, Copy, Debug, Default)]
pub(in crate::kv) struct MaintenanceState {
    /// Revision minus log index; 0 until the first fork or import.
    pub offset: u64,
    /// The part of the offset that [imports](crate::kv::etcd::import) have added since the last
    /// fork.
    pub imported: u64,
    /// The cluster time of the last checkpoint, or of the raise to cluster version 3.
    pub checkpoint_ms: u64,
    /// `None` below cluster version 4.
    pub quota: Option<QuotaState>,
    /// The usage above which caches evict, if a shortage of memory has set one. Never 0.
    pub eviction_threshold: Option<u64>,
}

impl MaintenanceState {
    /// The offset right after the last fork; 0 if there was none.
    pub fn offset_of_forks(self) -> u64 {
        self.offset - self.imported
    }

    /// For a state at this revision, a log index from which no import has changed the offset.
    pub fn settled_index(self, revision: Revision) -> u64 {
        match self.imported {
            0 => 0,
            _ => revision - self.offset,
        }
    }
}
