//! Role transitions as data, so that no role depends on another.

use crate::raft::event::Reason;

/// A role change that an input calls for. `Role::transition` carries it out.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Transition {
    /// Become a pre-candidate and request pre-votes.
    PreVote(Reason),
    /// Become a candidate in the next term and request votes.
    Campaign {
        reason: Reason,
        /// Whether the previous leader's address refuses connections.
        leader_is_unreachable: bool,
    },
    /// Become the leader of the current term.
    Lead,
    /// Become a follower that knows no leader.
    StepDown(Reason),
}
