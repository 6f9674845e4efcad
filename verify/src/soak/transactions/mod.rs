//! Transaction workloads: bank transfers, a shared counter, watches and leases.
//!
//! The [single-key checker](super::judge) does not model these operations. The clients use separate
//! keys and record observations for their own checker ([`judge`]): the total balance is constant,
//! increments return unique values, each watcher sees each put once and in order, and a leased key
//! lasts as long as its lease.

mod clients;
mod judge;

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

pub use clients::Clients;
pub use judge::judge;
use raftkv::kv::Revision;

/// The file of observations in the output directory.
pub const NOTES: &str = "transactions.jsonl";

/// What a client observed in one operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// The client's number.
    pub client: usize,
    /// When the operation started and completed, in microseconds since the start of the run.
    pub called_us: u64,
    pub returned_us: u64,
    /// The result of the operation.
    pub fact: Fact,
}

/// The result of an operation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// An atomic read of all balances.
    Balances(Vec<i64>),
    /// A transfer succeeded.
    Moved,
    /// An increment returned this value.
    Counted(i64),
    /// An increment with an unknown outcome.
    MaybeCounted,
    /// The value was written atomically to this key and to [`LATEST`].
    Put { key: String, value: String, revision: Revision },
    /// A put with an unknown outcome.
    MaybePut { value: String },
    /// A watcher saw all changes of a revision.
    Saw { revision: Revision, changes: Vec<Seen> },
    /// Whether a leased key existed. The lease is guaranteed to last until `until_us`.
    Leased { until_us: u64, is_there: bool },
    /// An invalid reply, which fails the run.
    Wrong(String),
}

/// A change that a watcher saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub key: String,
    pub value: String,
    pub version: u64,
}

/// The prefix of the watched keys.
const WATCHED: &str = "watched/";
/// Every watched put writes this key and one other.
const LATEST: &str = "watched/latest";

/// How much later than guaranteed a lease may expire, in microseconds. Lease time does not advance
/// without a leader, and a renewal with an unknown outcome may take effect late.
const MAX_EXPIRY_DELAY_US: u64 = 40_000_000;

/// Writes the observations to the output directory.
///
/// # Errors
/// An I/O error.
pub fn write(dir: &Path, notes: &[Note]) -> io::Result<()> {
    let mut lines = Vec::new();
    for note in notes {
        serde_json::to_writer(&mut lines, note)?;
        lines.write_all(b"\n")?;
    }
    fs::write(dir.join(NOTES), lines)
}

/// Reads the observations of an earlier run. `None` if it has not recorded any.
///
/// # Errors
/// An I/O error, or an invalid line.
pub fn read(dir: &Path) -> io::Result<Option<Vec<Note>>> {
    let text = match fs::read_to_string(dir.join(NOTES)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let notes = text.lines().map(serde_json::from_str);
    Ok(Some(notes.collect::<Result<_, _>>()?))
}

/// Counts the successful operations for the report.
pub fn summary(notes: &[Note]) -> String {
    let count =
        |is_match: fn(&Fact) -> bool| notes.iter().filter(|note| is_match(&note.fact)).count();
    format!(
        "{} transfers, {} increments, {} watched puts, {} watch events, {} reads of leased keys",
        count(|fact| matches!(fact, Fact::Moved)),
        count(|fact| matches!(fact, Fact::Counted(_))),
        count(|fact| matches!(fact, Fact::Put { .. })),
        count(|fact| matches!(fact, Fact::Saw { .. })),
        count(|fact| matches!(fact, Fact::Leased { .. })),
    )
}
