//! What others are told of the members: whom to reach, what is committed, how far each is.

use super::{LoggedConfiguration, Member};
use crate::raft::types::{FolderId, Index, NodeId};

/// A node that this one speaks to, and where it is reached.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Contact {
    /// The node.
    pub id: NodeId,
    /// The folder that messages are for; `None` if the configuration has none for the node.
    pub folder: Option<FolderId>,
    /// `host:port`.
    pub address: String,
}

/// The members have changed, as far as a caller has to act on it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct News {
    /// Whom this node speaks to from now on, without itself; see [`Raft::contacts`].
    pub contacts: Vec<Contact>,
    /// The newest committed configuration: what clients may be told.
    pub committed: LoggedConfiguration,
}

/// How far a member is, as its leader knows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberProgress {
    /// The member.
    pub id: NodeId,
    /// The folder that is followed.
    pub folder: Option<FolderId>,
    /// It has the log up to here on its disk, inclusive.
    pub matched: Index,
    /// How long it has not answered, in milliseconds of cluster time, counted from the begin of
    /// this leader's office at the earliest.
    pub silent_ms: u64,
    /// The round in which it catches up, if it is to become a voter. `None` while it is too slow
    /// for that, and at members that are not joining.
    pub round: Option<u32>,
    /// The newest level whose commands it can execute; `None` if it has not told this leader.
    pub level: Option<u32>,
    /// Whether it has left, and is only told so.
    pub is_departing: bool,
}

/// What has been told already.
#[derive(Debug)]
pub(crate) struct Told {
    /// The version of the configurations, and the index of the newest of them.
    pub version: u64,
    pub index: Index,
    /// The index of the newest committed one.
    pub committed: Index,
    /// Whether a committed configuration had this node with this folder, since it started.
    pub was_member: bool,
    pub is_removed: bool,
    /// Whether contacts have changed without another configuration.
    pub contacts_changed: bool,
}

impl Told {
    /// Nothing: the first news says whom to reach.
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
        Self {
            id: member.id,
            folder: member.folder,
            address: member.address.clone(),
        }
    }
}
