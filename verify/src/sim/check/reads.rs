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

    /// Fails if the node has answered a read before it applied the read's commit index. Requests
    /// other than reads pass. `answered_at` is the node's applied index, or `None` for a refusal.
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
