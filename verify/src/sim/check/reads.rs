//! Checks that a node answers a read only after it has applied all entries that were committed when
//! the read arrived. A client's history shows a stale read only if the missed write is to the very
//! key that it reads, which random operations rarely arrange.

use std::collections::BTreeMap;

use crate::sim::Failure;
use crate::sim::node::Waiter;
use raftkv::raft::Index;

/// For each read that waits at a node, the cluster's commit index at its arrival.
#[derive(Default)]
pub(crate) struct PendingReads(BTreeMap<Waiter, Index>);

impl PendingReads {
    pub fn add(&mut self, read: Waiter, committed: Index) {
        self.0.insert(read, committed);
    }

    /// Fails if the node answered a read without having applied every entry that was committed when
    /// the read arrived, because the reply could then miss an acknowledged write. `answered_at` is
    /// the node's applied index at the reply, or `None` for a refusal. Other requests always pass.
    pub fn check(&mut self, request: Waiter, answered_at: Option<Index>) -> Result<(), Failure> {
        match self.0.remove(&request).zip(answered_at) {
            Some((committed, applied)) if applied < committed => Err(Failure::new(
                "a read sees every committed entry",
                format!("client {} read at index {applied}, not {committed}", request.client),
            )),
            _ => Ok(()),
        }
    }
}
