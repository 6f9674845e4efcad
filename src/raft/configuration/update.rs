//! Membership information that the core reports to its caller.

use super::{LoggedConfiguration, Member};
use crate::raft::types::{DirectoryId, Index, NodeId};

/// A peer and its address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The node.
    pub id: NodeId,
    /// The data directory that messages are for; `None` if the configuration has none for the node.
    pub dir: Option<DirectoryId>,
    /// `host:port`.
    pub address: String,
}

/// A membership change that the caller must act on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MembershipUpdate {
    /// The peers to connect to; see [`Raft::contacts`](crate::raft::Raft::contacts).
    pub contacts: Vec<Contact>,
    /// The latest committed configuration, which may be advertised to clients.
    pub committed: LoggedConfiguration,
}

/// The leader's view of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The member.
    pub id: NodeId,
    /// The data directory being replicated to.
    pub dir: Option<DirectoryId>,
    /// The last index known to be durable on the member.
    pub matched: Index,
    /// Milliseconds since its last response, counted at most from this leader's election.
    pub silent_ms: u64,
    /// The catch-up round of a joining member; `None` while paused for being too slow.
    pub round: Option<u32>,
    /// The highest cluster version that it supports, once reported to this leader.
    pub max_version: Option<u32>,
    /// Whether it was removed, and receives the log only to learn that.
    pub is_departing: bool,
}

/// The membership state as of the last [`MembershipUpdate`].
#[derive(Debug)]
pub(crate) struct Reported {
    /// The version of the configurations, and the index of the newest of them.
    pub version: u64,
    pub index: Index,
    /// The index of the newest committed one.
    pub committed: Index,
    /// Whether a committed configuration had this node with this data directory, since it started.
    pub was_member: bool,
    pub is_removed: bool,
    /// Whether contacts have changed without another configuration.
    pub contacts_changed: bool,
}

impl Reported {
    /// The state at startup, which makes the first output report the contacts.
    pub fn nothing() -> Self {
        Self {
            version: 0,
            index: 0,
            committed: 0,
            was_member: false,
            is_removed: false,
            contacts_changed: true,
        }
    }
}

impl From<&Member> for Contact {
    fn from(member: &Member) -> Self {
        Self { id: member.id, dir: member.dir, address: member.address.clone() }
    }
}
