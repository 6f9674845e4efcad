//! The numbers that identify revisions, leases and the commands of a session.

use super::command::SessionId;

/// A point in the store's history: the log index of a change, plus an offset after a restore or a
/// recovery. Revisions are store-wide and never reused.
pub type Revision = u64;

/// The id of a lease: the revision that created it, so ids are never reused. Only an etcd client
/// can choose another id, which is then at least 2⁵³.
pub type LeaseId = u64;

/// The session and the sequence numbers by which retries of a command are detected.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct SessionSeq {
    pub session: SessionId,
    pub seq: u64,
    pub lowest_unanswered: u64,
}
