//! Gets a read index to confirm logins. Unlike a query, this does not wait for the state machine.

use super::Replica;
use crate::raft::{DecidedReads, Index, ReadId, RoleName};

/// An index that covers every entry that was committed before it was requested.
#[derive(Clone, Copy, Debug)]
pub(crate) struct LoginIndex {
    pub index: Index,
    /// The ticket of the call that requested the index.
    pub ticket: u64,
}

/// The one request that may be in flight.
#[derive(Clone, Copy, Debug)]
pub(super) enum IndexRequest {
    Idle,
    Sent { id: ReadId, ticket: u64 },
    Answered(LoginIndex),
}

impl IndexRequest {
    pub fn note(&mut self, reads: &DecidedReads) {
        let Self::Sent { id, ticket } = *self else {
            return;
        };
        if let Some(&(_, index)) = reads.ready.iter().find(|(ready, _)| *ready == id) {
            *self = Self::Answered(LoginIndex { index, ticket });
        } else if reads.failed.contains(&id) {
            *self = Self::Idle;
        }
    }
}

impl<W> Replica<W> {
    /// Takes the answer to an earlier call, or requests a read index unless one is in flight.
    pub(crate) fn poll_login_index(&mut self, ticket: u64) -> Option<LoginIndex> {
        match self.index_request {
            IndexRequest::Answered(answer) => {
                self.index_request = IndexRequest::Idle;
                return Some(answer);
            }
            IndexRequest::Idle if !self.is_forking() && !self.awaits_own_version() => {
                let id = self.reads.fresh_id();
                let sent = match self.raft.role() {
                    RoleName::Leader => self.raft.read(id),
                    _ => self.raft.read_at_follower(id),
                };
                if sent.is_ok() {
                    self.index_request = IndexRequest::Sent { id, ticket };
                }
            }
            IndexRequest::Idle | IndexRequest::Sent { .. } => {}
        }
        None
    }
}
