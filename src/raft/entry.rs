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
    /// Cluster time in milliseconds: the total time for which leaders have led. It is monotonic and
    /// independent of wall clocks, so all replicas expire the same sessions.
    pub time_ms: u64,
    /// What the entry does when it is applied.
    pub payload: Payload,
}

impl Entry {
    /// The size counted against byte limits: the payload plus a fixed overhead.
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
    /// The no-op with which a new leader commits entries of earlier terms (paper 5.4.2). A leader
    /// may also log one later, to test its disk.
    Empty,
    /// A command of the state machine, opaque to consensus.
    Command(#[serde(with = "super::log::arena")] Bytes),
    /// The members from this entry on (thesis 4.1). The state machine does not see it.
    Configuration(Box<Configuration>),
}

/// One write for the disk. Writes are applied in the order of their ids, each one whole.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Write {
    /// This write's number.
    pub id: WriteId,
    /// The term and vote, if changed. Persist them before the entries, so that the log is never
    /// ahead of the term.
    pub hard_state: Option<HardState>,
    /// Consecutive entries. If they start within the log, they must replace its suffix atomically.
    pub entries: Vec<Entry>,
    /// Set when a durable snapshot replaced the log, which restarts after this entry.
    pub restart: Option<EntryId>,
}

/// Describes a snapshot of all entries through `last` (paper 7).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotMeta {
    /// The last entry whose effect the snapshot holds.
    pub last: EntryId,
    /// The cluster time of the entry `last`, in milliseconds.
    pub time_ms: u64,
    /// The configuration as of `last`, which is always committed.
    pub configuration: LoggedConfiguration,
}

impl SnapshotMeta {
    /// Makes the snapshot end with the next entry.
    pub(crate) fn extend_to(&mut self, entry: &crate::raft::Entry) {
        self.last = entry.id;
        self.time_ms = entry.time_ms;
        if let crate::raft::Payload::Configuration(members) = &entry.payload {
            let configuration = (**members).clone();
            self.configuration = LoggedConfiguration { index: entry.id.index, configuration };
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_byte_of_a_command_or_an_address_adds_one_to_the_weight() {
        let command = |text: &str| Payload::Command(text.to_owned().into());
        let members = |address: &str| {
            Payload::Configuration(Box::new(Configuration::founding([(1, address.to_owned())])))
        };
        let weight = |payload| Entry { id: EntryId::ZERO, time_ms: 0, payload }.weight();

        assert_eq!(weight(command("abc")), weight(Payload::Empty) + 3);
        assert_eq!(weight(members("host:7000")), weight(members("host:7")) + 3);
    }
}
