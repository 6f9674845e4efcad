//! Membership messages: lists, changes and reports.

use serde::{Deserialize, Serialize};

use crate::raft::{DirectoryId, Index, LoggedConfiguration, MemberRole, NodeId, Term};

/// Begins the refusal of a change whose node accepts no connection.
pub(crate) const NO_ANSWER: &str = "no answer from ";

/// The member list that servers send to clients for routing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberList {
    /// The index of the committed configuration that the list is made of. Of two lists of one
    /// lineage the one with the greater index is the newer one.
    pub index: Index,
    /// The lineage of the cluster: a random number that was drawn when it was founded. Lists of
    /// another lineage are of another cluster, even if it has the same name.
    pub lineage: u64,
    /// The members: their ids and their addresses. None while clients must not use them.
    pub members: Vec<(NodeId, String)>,
}

/// A membership change that an operator asks for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum ChangeRequest {
    /// Adds a node.
    Add {
        /// The id of the new node.
        id: NodeId,
        /// Its address, as `host:port`.
        address: String,
        /// [`MemberRole::Voter`] or [`MemberRole::Joining`]: it votes as soon as it has caught up;
        /// [`MemberRole::Learner`]: it does not.
        role: MemberRole,
    },
    /// Makes a learner a voter once it has caught up.
    Promote(NodeId),
    /// Makes a voter a learner.
    Demote(NodeId),
    /// Removes a member.
    Remove(NodeId),
    /// A node with another data directory takes the place of a member.
    Replace {
        /// The member.
        id: NodeId,
        /// Where the new node is reached; `None`: where the old one was.
        address: Option<String>,
    },
    /// Changes a member's address.
    Move {
        /// The member.
        id: NodeId,
        /// The new address, as `host:port`.
        address: String,
    },
}

/// A node's request to join.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// The id of the node.
    pub id: NodeId,
    /// The random id of its data directory.
    pub dir: DirectoryId,
    /// Its address, as `host:port`.
    pub address: String,
    /// The role for a new id. A rejoining node gets its former role.
    pub role: MemberRole,
    /// Rejoin only: refuse if the id was removed. Adding it again takes an operator.
    pub only_back: bool,
}

/// A node's view of the membership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MembersReport {
    /// The node that reports.
    pub id: NodeId,
    /// The leader that it follows or, if it leads, itself.
    pub leader: Option<NodeId>,
    /// Its term.
    pub term: Term,
    /// The highest index that it knows to be committed.
    pub commit: Index,
    /// The last index of its log.
    pub last_index: Index,
    /// The active configuration, committed or not.
    pub configuration: LoggedConfiguration,
    /// The index of the newest committed configuration.
    pub committed: Index,
    /// What the change in progress is waiting for.
    pub blocker: Option<String>,
    /// The progress of the other members. Empty except at the leader.
    pub members: Vec<MemberReport>,
}

/// A member's replication progress, as the leader sees it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemberReport {
    /// The member.
    pub id: NodeId,
    /// The data directory that the leader replicates to.
    pub dir: Option<DirectoryId>,
    /// The member's log is on its disk up to here.
    pub matched: Index,
    /// Milliseconds since the member last answered, or since this leader was elected.
    pub silent_ms: u64,
    /// The snapshot that it is being sent: how many bytes have arrived, of how many.
    pub snapshot: Option<(u64, u64)>,
    /// The catch-up round of a future voter; also `None` while the leader pauses a slow one.
    pub round: Option<u32>,
    /// Whether it was removed and is only being notified.
    pub is_departing: bool,
}
