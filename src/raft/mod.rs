#![doc = include_str!("README.md")]

mod cluster_time;
mod common;
mod compat;
mod config;
pub mod configuration;
mod entry;
mod error;
mod event;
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
pub use configuration::update::{Contact, MemberProgress, News};
pub use configuration::{Configuration, LoggedConfiguration, Member, MemberRole, VoteResult};
pub use entry::{Entry, Payload, SnapshotMeta, Write};
pub use error::{ChangeError, ProposeError, ReadError};
pub use event::{ConfigurationEvent, Event, Fault, Reason};
pub use log::Removed;
pub use message::{Conflict, Envelope, Message};
pub use node::Raft;
pub use output::{DecidedReads, Left, Output, Room};
pub use snapshot::sender::StoredSnapshot;
pub use snapshot::{Part, PartRequest};
pub use types::{
    EntryId, FolderId, HardState, Index, MemberId, NodeId, ReadId, RoleName, Term, WriteId,
};

// Names from earlier releases.
#[doc(hidden)]
pub use {Configuration as Membership, compat::membership};

#[cfg(test)]
mod tests;
