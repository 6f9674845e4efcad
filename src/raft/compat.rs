//! Names from earlier releases. `CHANGELOG.md` lists the methods whose signatures differ.

use std::collections::BTreeSet;

use super::configuration::{Configuration, Member, MemberRole};
use super::node::Raft;
use super::snapshot::sender::StoredSnapshot;
use super::types::NodeId;

/// The name of [`configuration`](super::configuration) before 0.2.0.
pub mod membership {
    pub use crate::raft::{Configuration as Membership, VoteResult};
}

impl Configuration {
    /// A configuration between two sets of voters, in which both majorities must agree. As in
    /// [`of_voters`](Self::of_voters), its members have ids only.
    pub fn joint(
        incoming: impl IntoIterator<Item = NodeId>,
        outgoing: impl IntoIterator<Item = NodeId>,
        learners: impl IntoIterator<Item = NodeId>,
    ) -> Self {
        let incoming = Self::of_voters(incoming);
        let outgoing = Self::of_voters(outgoing);
        let learners = Self::of_voters(learners.into_iter().filter(|id| !incoming.contains(*id)));

        let mut members = incoming.members().to_vec();
        members.extend(
            learners
                .members()
                .iter()
                .map(|member| Member { role: MemberRole::Learner, ..member.clone() }),
        );

        Self::of(incoming.lineage(), members, outgoing.members().to_vec())
    }

    /// Whether the node is a voter or a learner, in either set.
    pub fn contains(&self, id: NodeId) -> bool {
        self.members().iter().chain(self.outgoing()).any(|member| member.id == id)
    }

    /// The number of nodes in both sets, learners included.
    pub fn len(&self) -> usize {
        let members = self.members().iter().chain(self.outgoing());
        members.map(|member| member.id).collect::<BTreeSet<_>>().len()
    }
}

impl Raft {
    /// The [configuration](Self::configuration) in effect, without its log index.
    #[doc(hidden)]
    pub fn membership(&self) -> &Configuration {
        &self.configuration().configuration
    }

    /// The earlier name of [`snapshots_sending`](Self::snapshots_sending).
    #[doc(hidden)]
    pub fn transfers(&self) -> Vec<(NodeId, u64, StoredSnapshot)> {
        self.snapshots_sending()
    }
}
