//! Node metadata: identity, term and vote, and whether the node counts towards quorums.
//!
//! This module keeps six small files. Each is replaced or changed as a whole, so that a crash
//! leaves the old contents or the new ones:
//!
//! | file | what it keeps | specified in |
//! | --- | --- | --- |
//! | `identity` | which cluster, node and state machine the directory belongs to | [`identity`] |
//! | `vote` | the node's term, and the candidate that the node voted for in that term | [`vote`] |
//! | `peers` | the directories of the other nodes, and whether this node's own directory is admitted | [`peers`] |
//! | `members` | the members of the cluster and their addresses; decides nothing | [`members`] |
//! | `origin` | the state that a restore or a recovery started the directory with | [`origin`] |
//! | `quarantine` | why the node must not use the directory any more | [`quarantine`] |
//!
//! # Invariants
//!
//! 1. A node never votes twice in a term. Its term and vote are durable before the vote is sent,
//!    and a node whose vote file cannot be read does not start.
//! 2. A directory belongs to one node permanently. The other files in the directory, except
//!    snapshots, name this node as well.
//! 3. Two directories of the same node never both count towards a majority.

pub(super) mod identity;
pub(super) mod members;
pub(super) mod origin;
pub(super) mod owner;
pub(super) mod peers;
pub(super) mod quarantine;
pub(super) mod vote;

pub use members::AddressBook;
pub use origin::Origin;
pub use owner::Identity;
pub use peers::{Peers, WitnessFacts, may_witness, welcomes_needed};
pub use quarantine::{Quarantine, QuarantineCause, Quarantined};
