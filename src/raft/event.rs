//! Events for the operator's log, and the faults that stop a node.

use std::fmt;

use super::configuration::LoggedConfiguration;
use super::types::{Index, NodeId, RoleName, Term};

/// A change of role, term or leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Event {
    /// The role after the change.
    pub role: RoleName,
    /// The term after the change.
    pub term: Term,
    /// The leader after the change, as far as this node knows; this node itself if it leads.
    pub leader: Option<NodeId>,
    /// The cause of the change.
    pub reason: Reason,
}

/// Why a role, a term or a leader changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reason {
    /// No leader was heard before the election timer ran out.
    NoLeaderHeard,
    /// The leader's address refused a connection.
    LeaderUnreachable,
    /// A quorum would vote for this node, or it is the only voter.
    PreVoteWon,
    /// A quorum voted for this node.
    VotesWon,
    /// A quorum would not vote, or did not vote, for this node.
    VotesLost,
    /// Votes or pre-votes were still undecided when the election timer ran out again.
    VotesMissing,
    /// A message came from a node of a higher term.
    HigherTerm {
        /// The node that sent the message.
        from: NodeId,
    },
    /// A message from the leader arrived.
    LeaderHeard,
    /// No quorum of voters has responded to this leader for an election timeout (thesis 6.2).
    QuorumSilent,
    /// The leader asked this node to take over (thesis 3.10).
    AskedToLead,
    /// A committed membership change has taken this leader's vote (thesis 4.2.2).
    VoteTaken,
}

impl fmt::Display for Reason {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Reason::NoLeaderHeard => f.write_str("no leader heard for an election timeout"),
            Reason::LeaderUnreachable => f.write_str("the leader's address refuses connections"),
            Reason::PreVoteWon => f.write_str("a quorum would vote for this node"),
            Reason::VotesWon => f.write_str("a quorum voted for this node"),
            Reason::VotesLost => f.write_str("a quorum refused its vote"),
            Reason::VotesMissing => f.write_str("no quorum answered the candidate in time"),
            Reason::HigherTerm { from } => write!(f, "node {from} is in a higher term"),
            Reason::LeaderHeard => f.write_str("the leader of the term was heard"),
            Reason::QuorumSilent => f.write_str("no quorum answered for an election timeout"),
            Reason::VoteTaken => f.write_str("a membership change removed this leader's vote"),
            Reason::AskedToLead => f.write_str("the leader asked this node to take over"),
        }
    }
}

impl fmt::Display for Event {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in term {}", self.role, self.term)?;
        match self.leader {
            Some(leader) if self.role == RoleName::Follower => write!(f, " of node {leader}")?,
            _ => {}
        }
        write!(f, ": {}", self.reason)
    }
}

/// A membership event observed by this node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConfigurationEvent {
    /// A message came for another data directory of this node. Reported once for each sender.
    WrongDirectory {
        /// Who sent it.
        from: NodeId,
    },
    /// A new configuration took effect, from an entry or a snapshot.
    InForce(LoggedConfiguration),
    /// Log truncation restored this earlier configuration.
    TakenBack(LoggedConfiguration),
    /// The configuration at this index is committed.
    Committed(Index),
    /// A joining member needs another catch-up round.
    Round {
        /// The member.
        id: NodeId,
        /// The round that begins.
        round: u32,
        /// How many entries it lacks.
        behind: u64,
    },
    /// A joining member is failing to catch up. The leader retries later.
    TooSlow {
        /// The member.
        id: NodeId,
    },
    /// A committed configuration no longer includes this node and data directory.
    Removed,
    /// This leader is about to lose its vote and is transferring leadership.
    HandingOver {
        /// The transfer target.
        to: NodeId,
    },
}

impl fmt::Display for ConfigurationEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            ConfigurationEvent::WrongDirectory { from } => write!(
                f,
                "node {from} addresses another data directory of this node: ignoring its \
                 messages"
            ),
            ConfigurationEvent::InForce(LoggedConfiguration { index, configuration }) => {
                write!(f, "since entry {index} the members are {configuration}")
            }
            ConfigurationEvent::TakenBack(LoggedConfiguration { index, configuration }) => write!(
                f,
                "a membership change was rolled back to entry {index}: the members are \
                 {configuration}"
            ),
            ConfigurationEvent::Committed(index) => {
                write!(f, "the members of entry {index} are committed")
            }
            ConfigurationEvent::Round { id, round, behind } => {
                write!(f, "node {id} is catching up: round {round}, {behind} entries behind")
            }
            ConfigurationEvent::TooSlow { id } => {
                write!(f, "node {id} is too slow to become a voter; retrying later")
            }
            ConfigurationEvent::Removed => f.write_str("this node was removed from the cluster"),
            ConfigurationEvent::HandingOver { to } => write!(
                f,
                "transferring leadership to node {to}, because this node is losing its vote"
            ),
        }
    }
}

/// A safety violation, caused by a disk or a faulty node. The node must stop to limit the damage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Fault {
    /// This node's log lacks entries that it has acknowledged.
    #[error(
        "this node acknowledged the log up to {acknowledged} but holds it up to {last} only: its \
         data directory is an older copy, or its disk lost writes that it had reported as synced. \
         Start the node again while a majority of the others runs: it is then rebuilt from them"
    )]
    AcknowledgedEntriesLost {
        /// The heartbeat's commit index, which never exceeds what this node acknowledged.
        acknowledged: Index,
        /// The last index of this node's log.
        last: Index,
    },
    /// The leader's log contradicts an entry that is committed here.
    #[error(
        "the leader, node {leader}, has another entry at index {index}, which is committed here: \
         a node of this cluster has lost or changed its log. Compare the data directories before \
         any node is started again"
    )]
    CommittedEntryContradicted {
        /// The node that leads the current term.
        leader: NodeId,
        /// The index of the committed entry.
        index: Index,
    },
    /// Two nodes lead the same term.
    #[error(
        "nodes {known} and {other} both lead term {term}: a node has voted twice, as it would if \
         it lost its data directory and came back under the same id"
    )]
    TwoLeaders {
        /// The leader that this node knew.
        known: NodeId,
        /// The other node that acts as the leader of the term.
        other: NodeId,
        /// The term that both lead.
        term: Term,
    },
}
