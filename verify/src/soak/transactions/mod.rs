//! Transaction workloads: bank transfers, a shared counter, watches and leases.
//!
//! The checker of the [single keys](super::judge) knows none of that. So these clients use keys of
//! their own, and note facts that have rules of their own ([`judge`]): the accounts always hold the
//! same together, no two additions give the same sum, each watcher sees each put once and in order,
//! and a key stays exactly as long as its lease.

mod clients;
mod judge;

use std::fs;
use std::io::{self, Write};
use std::path::Path;

use serde::{Deserialize, Serialize};

pub use clients::Team;
pub use judge::judge;
use raftkv::kv::Revision;

/// The name of the file with the notes, in the directory of a run.
pub const NOTES: &str = "transactions.jsonl";

/// What one client has learned from one question.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Note {
    /// Whose it is.
    pub client: usize,
    /// When the client asked, and when it had its answer: microseconds since the start of the run.
    pub called_us: u64,
    pub returned_us: u64,
    /// What it knows since.
    pub fact: Fact,
}

/// What a client can learn.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// What all accounts had at one moment.
    Balances(Vec<i64>),
    /// Money went from one account to another.
    Moved,
    /// One was added to the counter, which gave this sum.
    Counted(i64),
    /// One was added to the counter, or not.
    MaybeCounted,
    /// The value was put under this key and under [`LATEST`], at one moment.
    Put {
        key: String,
        value: String,
        revision: Revision,
    },
    /// The value was put, or not.
    MaybePut { value: String },
    /// A watcher saw all changes of a revision.
    Saw {
        revision: Revision,
        changes: Vec<Seen>,
    },
    /// Whether a key was there that has a lease. Its holder knows that the lease lasts at least
    /// until this moment, and does not renew it any more after that.
    Leased { until_us: u64, is_there: bool },
    /// What no client may be told, whatever goes wrong.
    Wrong(String),
}

/// A change that a watcher saw.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Seen {
    pub key: String,
    pub value: String,
    pub version: u64,
}

/// How the keys begin that are watched.
const WATCHED: &str = "watched/";
/// The key that every watched put changes, besides another one.
const LATEST: &str = "watched/latest";

/// How much later than its holder knows a lease may end, in microseconds. Its time stands still
/// while nobody leads, and a renewal of unknown end may have come late.
const LATE_US: u64 = 40_000_000;

/// Writes the notes into the directory of a run.
///
/// # Errors
/// What the system says.
pub fn write(folder: &Path, notes: &[Note]) -> io::Result<()> {
    let mut lines = Vec::new();
    for note in notes {
        serde_json::to_writer(&mut lines, note)?;
        lines.write_all(b"\n")?;
    }
    fs::write(folder.join(NOTES), lines)
}

/// Reads the notes of a run back. There are none of an upgrade, in which such clients have no part.
///
/// # Errors
/// What the system says; or why a line is no note.
pub fn read(folder: &Path) -> io::Result<Option<Vec<Note>>> {
    let text = match fs::read_to_string(folder.join(NOTES)) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(None),
        text => text?,
    };
    let notes = text.lines().map(serde_json::from_str);
    Ok(Some(notes.collect::<Result<_, _>>()?))
}

/// How often each thing succeeded, for the report.
pub fn summary(notes: &[Note]) -> String {
    let count = |fits: fn(&Fact) -> bool| notes.iter().filter(|note| fits(&note.fact)).count();
    format!(
        "{} transfers, {} additions, {} puts, which watchers saw {} times, {} looks at keys with a \
         lease",
        count(|fact| matches!(fact, Fact::Moved)),
        count(|fact| matches!(fact, Fact::Counted(_))),
        count(|fact| matches!(fact, Fact::Put { .. })),
        count(|fact| matches!(fact, Fact::Saw { .. })),
        count(|fact| matches!(fact, Fact::Leased { .. })),
    )
}
