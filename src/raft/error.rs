//! Why a proposal, read or membership change is refused.

use super::configuration::{MAX_CONFIGURATION_WEIGHT, MAX_VOTERS};
use super::types::{Index, NodeId};

/// Why a command was not appended. It will not be applied.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ProposeError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// Too much is uncommitted, or leadership is being transferred.
    #[error("too many proposals are in flight")]
    Busy,
}

/// Why a read was not accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// Too many reads wait to be confirmed.
    #[error("too many reads are in flight")]
    Busy,
}

/// Why a membership change was refused. Nothing was changed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ChangeError {
    /// This node is not the leader.
    #[error("this node is not the leader")]
    NotLeader,
    /// The leader has not committed in its term, is transferring leadership, or is bootstrapping.
    #[error("the leader cannot change members at this moment: try again")]
    Busy,
    /// This leader would lose its vote: another node takes over first, and makes the change.
    #[error("transferring leadership to node {to}, which makes the change: try again")]
    HandingOver {
        /// The transfer target.
        to: NodeId,
    },
    /// Another change is not done yet.
    #[error(
        "a membership change is in progress since entry {index}; `kvcli member list` shows what \
         it waits for"
    )]
    UnderWay {
        /// The index of the configuration in effect.
        index: Index,
        /// Whether it is a joint one.
        joint: bool,
    },
    /// The id belongs to a member.
    #[error(
        "node {id} is a member already, at {address}; to replace its data directory use `member \
         replace {id}=HOST:PORT`"
    )]
    AlreadyMember {
        /// The member.
        id: NodeId,
        /// Its address.
        address: String,
    },
    /// No member has this id.
    #[error("node {0} is not a member")]
    NotMember(NodeId),
    /// No voter would remain.
    #[error("node {0} is the only voter: add another one first")]
    LastVoter(NodeId),
    /// More voters than a cluster may have.
    #[error("a cluster has at most {MAX_VOTERS} voters: others can only be learners (--learner)")]
    TooManyVoters,
    /// The configuration would not fit into the header of a snapshot.
    #[error("the addresses are too long: {weight} of {MAX_CONFIGURATION_WEIGHT} bytes")]
    TooLarge {
        /// The size of the largest configuration that the change requires.
        weight: usize,
    },
    /// Two members would have one address.
    #[error(
        "{address} is the address of node {by}: choose another, or move that node first. If two \
         members have swapped addresses, use member move --force"
    )]
    AddressTaken {
        /// The address.
        address: String,
        /// The member that has it.
        by: NodeId,
    },
    /// The data directory at a member's new address is not the member's.
    #[error(
        "at {address} node {id} has a different data directory: to replace the old one use \
         `member replace {id}={address}`"
    )]
    OtherDirectory {
        /// The member.
        id: NodeId,
        /// The new address.
        address: String,
    },
    /// The member to be replaced still responds.
    #[error(
        "node {id} is still running at {address} (heard {heard_ms} ms ago), and another node \
         claims its id at {new_address}: stop one of the two. If one is stopped already, ask \
         again in a second"
    )]
    StillAlive {
        /// The member.
        id: NodeId,
        /// The existing member's address.
        address: String,
        /// Milliseconds since its last response.
        heard_ms: u64,
        /// The replacement's address.
        new_address: String,
    },
    /// No majority of the new voters is reachable.
    #[error(
        "only {live} of the {voters} resulting voters are reachable, so the cluster would stop: \
         start the others, or remove the unreachable ones first"
    )]
    NoLiveMajority {
        /// How many voters there would be.
        voters: usize,
        /// How many of them answer the leader.
        live: usize,
    },
}
