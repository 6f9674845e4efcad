//! How the replicas of an embedded state take part in the comparison of digests.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::client::Status;

/// The gauge by which a node shows that it compares an embedded state.
pub const GAUGE: &str = "embedded";

/// How an embedded node begins its refusal of the store's requests.
pub const REFUSAL: &str = "this cluster replicates";

/// A command that closes this unused session id makes the replicas hash their state at its index.
pub const CHECKPOINT_SESSION: u64 = 0;

/// The first write of a checkpoint that yields a [`Summary`] instead of bytes to hash. Empty writes
/// follow while the state is hashed, so that the node can pause or cancel the work.
pub const SUMMARY_MARK: &[u8] = b"raftkv: summary of an embedded state";

const LAYOUT_GAUGE: &str = "verify_layout_";

/// The result of hashing an embedded state.
#[derive(Debug, Serialize, Deserialize)]
pub struct Summary {
    pub digest: u64,
    pub layout: Layout,
}

/// What a digest depends on besides the data: a hash of the field names for each position at which
/// a state has structs, and how its sequences are hashed. Empty for the store.
///
/// A position is the hashed name of a field or variant, so the program bounds their number.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct Layout(pub BTreeMap<u32, u32>);

impl Layout {
    pub fn of(status: &Status) -> Self {
        let entries = status.gauges.iter().filter_map(|(name, fields)| {
            let position = name.strip_prefix(LAYOUT_GAUGE)?.parse::<u32>().ok()?;
            Some((position, u32::try_from(*fields).ok()?))
        });
        Self(entries.collect())
    }

    pub fn gauges(&self) -> Vec<(String, u64)> {
        let entries = self.0.iter();
        let gauges = entries
            .map(|(position, fields)| (format!("{LAYOUT_GAUGE}{position}"), u64::from(*fields)));
        gauges.collect()
    }

    /// Whether unequal digests prove unequal data. They do not if a struct has other fields, as
    /// during an upgrade. A position that one side lacks, as in an empty map, is a matter of data.
    pub fn is_comparable(&self, other: &Self) -> bool {
        let mut entries = self.0.iter();
        entries
            .all(|(position, fields)| other.0.get(position).is_none_or(|theirs| theirs == fields))
    }
}
