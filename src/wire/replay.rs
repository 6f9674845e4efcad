//! The requests with which `kvcli` reads a node's snapshots and committed entries, to replay them.
//!
//! They travel in [`Ask::Replay`](super::client::Ask::Replay), which nodes of cluster version 10
//! know. Indexes are those of the log, not revisions.

use serde::{Deserialize, Serialize};

use crate::raft::Index;

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) struct Request {
    /// Whether to read the node's log archive instead of its data directory.
    pub is_archived: bool,
    pub what: What,
}

#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub(crate) enum What {
    /// The reply is a [`Catalog`].
    Catalog,
    /// The answer is a piece of the snapshot's file.
    Snapshot { index: Index, offset: u64 },
    /// The reply is a list of consecutive entries, which is empty if `from` is gone. The answer is
    /// "busy" if the node may get that entry soon.
    Entries { from: Index },
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Catalog {
    pub cluster: String,
    pub machine: String,
    /// The node's commit index.
    pub commit: Index,
    /// The last index of each snapshot, and the Unix time at which it was written.
    pub snapshots: Vec<(Index, u64)>,
}
