//! The owner of a data directory, as its files record it.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::raft::NodeId;

/// What a data directory belongs to. This is decided when the directory is made, and never changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Identity {
    /// The name of the cluster that the node is a member of.
    pub cluster: String,
    /// The id of the node, which no other node of the cluster has.
    pub node: NodeId,
    /// The identity of the state machine, which nodes of one cluster must have in common
    /// ([`StateMachine::identity`](crate::machine::StateMachine::identity)).
    pub machine: String,
}

/// The owner of a directory. Every file except snapshots repeats the owner, so that a file which
/// was copied from another directory is noticed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(in crate::storage) struct DirOwner {
    /// The name of the cluster that the directory's node is a member of.
    pub(in crate::storage) cluster: String,
    /// The id of the directory's node.
    pub(in crate::storage) node: NodeId,
    /// A random number, drawn when the directory was made, by which other nodes recognise the
    /// directory.
    pub(in crate::storage) dir: u128,
}

impl DirOwner {
    /// Whether this is a directory of that node; it may run another state machine.
    pub(super) fn is_of(&self, wanted: &Identity) -> bool {
        self.cluster == wanted.cluster && self.node == wanted.node
    }
}

impl fmt::Display for DirOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { cluster, node, dir } = self;
        let short = (dir >> 96) as u32;
        write!(f, "node {node} of cluster {cluster:?} (directory {short:08x})")
    }
}
