//! Log entries, and the writes and snapshots that persist them.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::configuration::{Configuration, LoggedConfiguration};
use super::types::{EntryId, HardState, WriteId};

/// One entry of the replicated log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The entry's term and index.
    pub id: EntryId,
    /// Cluster time in milliseconds: how long leaders have led, all added up. It never goes back
    /// along the log, and no wall clock enters it, so every replica expires the same sessions.
    pub time_ms: u64,
    /// What the entry does when it is applied.
    pub payload: Payload,
}

impl Entry {
    /// What the entry weighs against limits on bytes: its payload and a fixed number of bytes for
    /// the rest.
    pub fn weight(&self) -> usize {
        const OVERHEAD: usize = 32;
        match &self.payload {
            Payload::Empty => OVERHEAD,
            Payload::Command(command) => OVERHEAD + command.len(),
            Payload::Configuration(configuration) => OVERHEAD + configuration.weight(),
        }
    }
}

/// What an entry carries.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Payload {
    /// A new leader's first entry, which lets it commit what its predecessors left (paper 5.4.2).
    Empty,
    /// A command of the state machine, opaque to consensus.
    Command(#[serde(with = "super::log::arena")] Bytes),
    /// The members from this entry on (thesis 4.1). The state machine does not see it.
    Configuration(Box<Configuration>),
}

/// One write for the disk. Writes are executed in the order of their ids, each one whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// This write's number.
    pub id: WriteId,
    /// The term and vote, where they changed since the last write. To be made durable before the
    /// entries, so that no log ever holds an entry of a term that the node does not know.
    pub hard_state: Option<HardState>,
    /// Entries with consecutive indexes. The first one's index may lie within the log: then it and
    /// all that follow it are replaced, in one step that a crash cannot split.
    pub entries: Vec<Entry>,
    /// Set when a snapshot from the leader took the place of the whole log: the log begins anew
    /// after this entry, and `entries` follow it. The snapshot itself is durable already.
    pub restart: Option<EntryId>,
}

/// What a snapshot stands for: all entries up to and including `last` (paper section 7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry whose effect the snapshot holds.
    pub last: EntryId,
    /// The cluster time of the entry `last`, in milliseconds.
    pub time_ms: u64,
    /// The members of the cluster as of the entry `last`: never a configuration that is not
    /// committed.
    pub configuration: LoggedConfiguration,
}
