//! How a node tells which history and which state it has.

#[cfg(any(test, feature = "unstable"))]
pub mod gauge;
#[cfg(not(any(test, feature = "unstable")))]
pub(crate) mod gauge;
pub(crate) mod release;

use super::client::Status;
use crate::raft::Index;

impl Status {
    /// The value of one of the [`gauges`](Self::gauges).
    pub fn gauge(&self, name: &str) -> Option<u64> {
        let found = self.gauges.iter().find(|(gauge_name, _)| gauge_name == name);
        found.map(|(_, value)| *value)
    }

    /// The [`members`](Self::members) to which clients may be sent.
    pub(crate) fn routes(&self) -> &[(crate::raft::NodeId, String)] {
        if self.gauge(gauge::UNCONFIRMED).is_some() { &[] } else { &self.members }
    }

    /// 0 unless the cluster was restored or recovered. An import moves only the index offset.
    pub(crate) fn fork_offset(&self) -> u64 {
        let offset = self.gauge(gauge::FORK_OFFSET).or(self.gauge(gauge::INDEX_OFFSET));
        offset.unwrap_or(0)
    }

    /// The keys in all 16 databases.
    #[cfg(feature = "cli")]
    pub(crate) fn keys(&self) -> Option<u64> {
        self.of_all_databases(gauge::KEYS)
    }

    /// The sum of a gauge of database 0, and of those that other databases have as `dbN_NAME`.
    #[cfg(feature = "cli")]
    pub(crate) fn of_all_databases(&self, name: &str) -> Option<u64> {
        let others = (1..16).filter_map(|number| self.gauge(&format!("db{number}_{name}")));
        Some(others.fold(self.gauge(name)?, u64::saturating_add))
    }
}

/// A replica's state digest at its last checkpoint.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct StateDigest {
    /// The cluster's lineage, shortened. Digests of different lineages cannot be compared.
    pub lineage: u64,
    /// The revision of the checkpoint.
    pub index: Index,
    /// The first 52 bits of the SHA-256 of the state.
    pub digest: u64,
}

impl StateDigest {
    /// The digest in a status; `None` if the node has hashed no checkpoint since it started.
    pub fn of(status: &Status) -> Option<Self> {
        Some(Self {
            lineage: status.gauge(gauge::LINEAGE)?,
            index: status.gauge(gauge::VERIFY_INDEX).filter(|index| *index > 0)?,
            digest: status.gauge(gauge::VERIFY_DIGEST)?,
        })
    }
}

/// An origin in words that follow "node 1".
pub(crate) fn describe_origin(checksum: u32) -> String {
    match checksum {
        0 => "started empty".to_string(),
        _ => format!("was restored from backup {checksum:08x}"),
    }
}
