//! Why a node fails to start, or stops.

use super::apply_loop::validation::{InadmissibleFromLeader, InadmissibleInLog};
use crate::net::NetError;
use crate::raft::{Fault, Index, NodeId};
use crate::storage::StorageError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The settings contradict each other.
    #[error("the settings cannot work: {0}")]
    Config(String),
    /// The data folder cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node cannot listen, or not reach its peers' addresses.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The state machine cannot take over the snapshot in the data folder.
    #[error(transparent)]
    Restore(NodeError),
    /// The log in the data folder holds a command that the state machine cannot execute.
    #[error(transparent)]
    Inadmissible(#[from] InadmissibleInLog),
    /// The system refused a thread.
    #[error("cannot start a thread: {0}")]
    Thread(std::io::Error),
}

/// Why a node that was running stopped without being told to.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The disk failed. It is not known any more what the disk holds; a restart reads it.
    #[error(transparent)]
    Storage(StorageError),
    /// A snapshot is whole, but the state machine cannot take it over.
    #[error(
        "the state of the snapshot up to {index} cannot be taken over: {reason}. Do all nodes run \
         the same version?"
    )]
    Restore {
        /// The last index that the snapshot stands for.
        index: Index,
        /// What is wrong with the snapshot.
        reason: String,
    },
    /// A leader has sent a command that the state machine cannot execute. It was not written.
    #[error(transparent)]
    Inadmissible(InadmissibleFromLeader),
    /// A [`Fault`]: proof that the promises of the cluster are broken.
    #[error(transparent)]
    Fault(Fault),
    /// Another folder has taken the place of this node's.
    #[error(
        "another data folder has taken the place of this one: since entry {index} of the cluster's \
         log, node {id} is the one at {address}. This folder counts for nothing any more: move it \
         away; to let this machine in again, start it on an empty folder with another --id and \
         --join"
    )]
    Replaced {
        /// The id of both.
        id: NodeId,
        /// Where the other one is reached.
        address: String,
        /// The index of the configuration that has the other one.
        index: Index,
    },
    /// The event loop failed.
    #[error(transparent)]
    Net(NetError),
    /// A thread of the node panicked, which is a bug.
    #[error("the thread \"{0}\" panicked; the lines above say where and why. This is a bug")]
    Panicked(&'static str),
}
