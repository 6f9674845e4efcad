//! Identifiers, terms, indexes and the persistent term and vote.

use std::fmt;

use serde::{Deserialize, Serialize};

/// Names a node of the cluster. Zero is not a valid id.
pub type NodeId = u64;

/// The random id that a data directory gets when it is created.
pub type DirectoryId = u128;

/// The identity that counts toward a quorum: a node and the data directory with its votes and log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct MemberId {
    /// The node.
    pub id: NodeId,
    /// Its data directory.
    pub dir: DirectoryId,
}

impl MemberId {
    /// A member whose directory id equals its node id; see
    /// [`Configuration::of_voters`](super::Configuration::of_voters).
    pub fn plain(id: NodeId) -> Self {
        Self { id, dir: id.into() }
    }
}

impl fmt::Display for MemberId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let short = (self.dir >> 96) as u32;
        write!(f, "node {} (directory {short:08x})", self.id)
    }
}

/// An election term (paper 5.1). Zero is the term before the first election.
pub type Term = u64;

/// A position in the log. The first entry has index 1; zero stands for "before the log".
pub type Index = u64;

/// Identifies one entry: two logs that hold the same id are equal up to it (paper 5.3).
///
/// The order is the one of "at least as up-to-date" (paper 5.4.1): term first, then index.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize,
)]
pub struct EntryId {
    /// The term of the leader that created the entry.
    pub term: Term,
    /// The entry's place in the log.
    pub index: Index,
}

impl EntryId {
    /// The position before the first entry.
    pub const ZERO: Self = Self { term: 0, index: 0 };
}

impl fmt::Display for EntryId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}@{}", self.index, self.term)
    }
}

/// What must survive a crash besides the log (paper figure 2, "persistent state").
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct HardState {
    /// The latest term this node has seen.
    pub term: Term,
    /// The vote in that term. It does not extend to the same node with another data directory.
    pub vote: Option<MemberId>,
}

/// The number of a write that the core hands out; later writes have higher numbers.
/// [`Raft::durable`](super::Raft::durable) reports that a write is done.
pub type WriteId = u64;

/// Identifies a linearizable read; chosen by the caller and never used twice.
pub type ReadId = u64;

/// A node's role, as shown in logs and status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum RoleName {
    /// Follows a leader, or waits for one.
    Follower,
    /// Asks whether an election could be won, without disturbing anybody (thesis 9.6).
    PreCandidate,
    /// Asks for votes (paper 5.2).
    Candidate,
    /// Leads its term.
    Leader,
}

impl fmt::Display for RoleName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            RoleName::Follower => "follower",
            RoleName::PreCandidate => "pre-candidate",
            RoleName::Candidate => "candidate",
            RoleName::Leader => "leader",
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_member_is_shown_with_the_first_digits_of_its_directory_id() {
        let member = MemberId { id: 3, dir: 0x0123_abcd_1111_2222_3333_4444_5555_6666 };

        assert_eq!(member.to_string(), "node 3 (directory 0123abcd)");
    }
}
