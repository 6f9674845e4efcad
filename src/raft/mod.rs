//! The Raft consensus algorithm as a pure state machine: no clock, socket, file or thread, and no
//! randomness beyond a seed. The same inputs always give the same outputs.
//!
//! Use it to run Raft on your own I/O; [`Raft`] has an example. [`node`](crate::node) runs it with
//! storage and networking included.
//!
//! # Inputs and outputs
//! Create a [`Raft`] from a [`Config`] and the stored [`HardState`] and log. Then give it inputs:
//!
//! | event | call |
//! | --- | --- |
//! | time passes | [`Raft::clock_shows`], [`Raft::tick`] |
//! | an [`Envelope`] arrives from a peer | [`Raft::step`] |
//! | a client writes or reads | [`Raft::propose`], [`Raft::read`] |
//! | a [`Write`] is synced to disk | [`Raft::durable`] |
//! | the state machine has applied an [`Entry`] | [`Raft::applied`] |
//! | a snapshot is taken or received | [`Raft::snapshot_taken`], [`Raft::part_stored`], [`Raft::install`] |
//! | an operator changes the members or the leader | [`Raft::change`], [`Raft::transfer`] |
//!
//! After each input, [`Raft::output`] returns the work that fits your [`Capacity`]. The fields of
//! [`Output`] say what to do, in which order. A message that depends on a write is withheld until
//! you report that write durable.
//!
//! # Guarantees
//! Committed entries are the same on every node, and a read sees every write that was acknowledged
//! before it began. `2f + 1` voters tolerate `f` failures.
//!
//! Nodes may crash and restart with their durable state. Messages may be lost, duplicated, delayed
//! and reordered. Clocks affect only liveness. Disks must keep what they have synced, and nodes
//! must follow the protocol; a node that detects otherwise reports a [`Fault`], and must stop.
//!
//! Elections use pre-votes, reads use ReadIndex, and changes of the voters in a [`Configuration`]
//! use joint consensus. There are no lease reads, and a joint configuration cannot be aborted.
//!
//! "Paper" on these pages is "In Search of an Understandable Consensus Algorithm" (extended
//! version), and "thesis" is "Consensus: Bridging Theory and Practice". `src/raft/README.md` in the
//! source explains the algorithm and maps it to the code.

mod cluster_time;
mod common;
mod config;
pub(crate) mod configuration;
mod entry;
mod error;
mod event;
mod extension;
mod follower_reads;
mod founders;
mod leader;
mod log;
mod message;
mod node;
mod outbox;
mod output;
mod role;
mod snapshot;
mod status;
mod types;

pub use config::Config;
pub use configuration::change::{Change, Changed};
pub use configuration::update::{Contact, MemberProgress, MembershipUpdate};
pub use configuration::{Configuration, LoggedConfiguration, Member, MemberRole, VoteResult};
pub use entry::{Entry, Payload, SnapshotMeta, Write};
pub use error::{ChangeError, ProposeError, ReadError};
pub use event::{ConfigurationEvent, Event, Fault, Reason};
pub use log::Removed;
pub use message::{Conflict, Envelope, Message};
pub use node::Raft;
pub use output::{Capacity, DecidedReads, Output, PendingWork};
pub use snapshot::sender::StoredSnapshot;
pub use snapshot::{ChunkRequest, SnapshotChunk};
pub use types::{
    DirectoryId, EntryId, HardState, Index, MemberId, NodeId, ReadId, RoleName, Term, WriteId,
};

pub(crate) use extension::Extension;
pub(crate) use log::on_disk::{LogRead, OnDisk};

#[cfg(test)]
pub(crate) mod tests;
