//! The numbers that let a Redis, etcd or administrative command take effect only once.

use super::command::SessionId;

/// The session and the sequence numbers by which retries of a command are detected.
#[derive(Clone, Copy, Debug, serde::Serialize, serde::Deserialize)]
pub struct SessionSeq {
    pub session: SessionId,
    pub seq: u64,
    pub lowest_unanswered: u64,
}
