//! Why a node fails to start, or stops.

use super::apply_loop::validation::{InadmissibleFromLeader, InadmissibleInLog};
use crate::net::NetError;
use crate::raft::{Fault, Index, NodeId};
use crate::storage::StorageError;

/// Why a node did not start.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum StartError {
    /// The settings are invalid.
    #[error("invalid settings: {0}")]
    Config(String),
    /// The data directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The node cannot listen, or not reach its peers' addresses.
    #[error(transparent)]
    Net(#[from] NetError),
    /// The state machine cannot restore the snapshot in the data directory.
    #[error(transparent)]
    Restore(NodeError),
    /// The log in the data directory holds a command that the state machine cannot execute.
    #[error(transparent)]
    Inadmissible(#[from] InadmissibleInLog),
    /// A thread could not be spawned.
    #[error(
        "cannot start a thread: {0}. Allow a node 64 threads and processes (ulimit -u, TasksMax of \
         systemd, or a container's limit on pids)"
    )]
    Thread(std::io::Error),
}

/// Why a running node stopped by itself.
#[derive(Debug, thiserror::Error)]
pub enum NodeError {
    /// The disk failed. Its contents are unknown until a restart reads them.
    #[error(transparent)]
    Storage(StorageError),
    /// A snapshot is intact, but the state machine cannot restore it.
    #[error(
        "cannot restore the snapshot up to {index}: {reason}. Do all nodes run the same version?"
    )]
    Restore {
        /// The last index that the snapshot covers.
        index: Index,
        /// What is wrong with the snapshot.
        reason: String,
    },
    /// A leader has sent a command that the state machine cannot execute. It was not written.
    #[error(transparent)]
    Inadmissible(InadmissibleFromLeader),
    /// The core found a violated Raft invariant.
    #[error(transparent)]
    Fault(Fault),
    /// Another data directory has replaced this one as a member.
    #[error(
        "another data directory has replaced this one: since entry {index} of the cluster's log, \
         node {id} is at {address}. Move this directory away. To add this machine again, start it \
         on an empty directory with another --id and --join"
    )]
    Replaced {
        /// The node id.
        id: NodeId,
        /// The replacement's address.
        address: String,
        /// The index of the configuration that has the replacement.
        index: Index,
    },
    /// The event loop failed.
    #[error(transparent)]
    Net(NetError),
    /// A thread of the node panicked, which is a bug.
    #[error("the thread \"{0}\" panicked; the lines above say where and why. This is a bug")]
    Panicked(&'static str),
}
