#![doc = include_str!("README.md")]

mod cluster_time;
mod common;
mod compat;
mod config;
pub mod configuration;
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
    EntryId, FolderId, HardState, Index, MemberId, NodeId, ReadId, RoleName, Term, WriteId,
};

// Names from earlier releases.
#[doc(hidden)]
pub use {
    Capacity as Room, ChunkRequest as PartRequest, Configuration as Membership,
    MembershipUpdate as News, PendingWork as Left, SnapshotChunk as Part, compat::membership,
};

pub(crate) use extension::Extension;
pub(crate) use log::on_disk::{LogRead, OnDisk};

#[cfg(test)]
pub(crate) mod tests;
