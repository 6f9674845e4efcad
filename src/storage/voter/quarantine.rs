//! The file `quarantine`: the node has learnt that it must not vote or serve from this directory.
//!
//! All checksums of such a directory hold, and the peer that revealed the problem may be down at
//! the next start. Without the file, the node would then vote and serve again.
//!
//! The file is text: the name of a [`QuarantineCause`] on the first line, then the evidence, for
//! the operator. A first line that names no cause counts as `diverged`, which trusts the least.

use std::fmt;

use crate::storage::disk::DataDir;
use crate::storage::error::{QUARANTINED, StorageError};

pub(in crate::storage) const NAME: &str = "quarantine";

/// Why a data directory is quarantined.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum QuarantineCause {
    /// The directory lacks entries that the node acknowledged: it is an older copy of itself.
    RolledBack,
    /// The node's state differs from that of a majority. Its snapshots may be wrong, too.
    Diverged,
    /// The node founded a second cluster on an empty directory, while it is a member of a larger
    /// one.
    SecondCluster,
    /// The node's committed log contradicts that of other nodes. Each side may hold acknowledged
    /// writes that the other lacks.
    Conflict,
}

impl QuarantineCause {
    fn name(self) -> &'static str {
        match self {
            Self::RolledBack => "rolled-back",
            Self::Diverged => "diverged",
            Self::SecondCluster => "second-cluster",
            Self::Conflict => "conflict",
        }
    }
}

/// What the file `quarantine` says.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Quarantined {
    /// Why the directory is quarantined.
    pub cause: QuarantineCause,
    /// What revealed the problem, for the operator.
    pub evidence: String,
}

impl fmt::Display for Quarantined {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}: {}", self.cause.name(), self.evidence)
    }
}

/// Quarantines the data directory of a running node. Any thread may use it.
#[derive(Clone)]
pub struct Quarantine(pub(in crate::storage) DataDir);

impl Quarantine {
    /// Writes the file durably, and returns the error with which the directory is refused from now
    /// on. A failure to write is logged: the node has to stop either way.
    pub fn impose(&self, cause: QuarantineCause, evidence: &str) -> StorageError {
        let text = format!("{}\n{evidence}\n", cause.name());
        if let Err(error) = self.0.create(NAME, |file| file.write(text.as_bytes(), 0)) {
            log::error!(
                "the quarantine was not recorded, so do not start a node on this data directory \
                 again: {error}"
            );
        }
        refusal(&self.0, cause, evidence)
    }
}

/// The cause and the evidence; `None` if the directory is not quarantined.
pub(in crate::storage) fn read(dir: &DataDir) -> Result<Option<Quarantined>, StorageError> {
    use QuarantineCause::{Conflict, Diverged, RolledBack, SecondCluster};
    Ok(dir.read_if_present(NAME)?.map(|bytes| {
        let text = String::from_utf8_lossy(&bytes);
        let (name, evidence) = text.split_once('\n').unwrap_or((&text, ""));
        let mut causes = [RolledBack, SecondCluster, Conflict].into_iter();
        let cause = causes.find(|cause| cause.name() == name.trim());
        Quarantined { cause: cause.unwrap_or(Diverged), evidence: evidence.trim().to_string() }
    }))
}

/// Refuses a quarantined directory.
pub(in crate::storage) fn check(dir: &DataDir) -> Result<(), StorageError> {
    match read(dir)? {
        Some(Quarantined { cause, evidence }) => Err(refusal(dir, cause, &evidence)),
        None => Ok(()),
    }
}

/// Refuses to copy the state of a diverged replica. Returns any other quarantine: that state is one
/// that a cluster had.
pub(in crate::storage) fn check_not_diverged(dir: &DataDir) -> Result<(), StorageError> {
    match read(dir)? {
        Some(found) if found.cause == QuarantineCause::Diverged => {
            Err(StorageError::WrongDirectory {
                dir: dir.path().to_path_buf(),
                problem: format!("{QUARANTINED} (diverged): {}", found.evidence),
                advice: "Its data may be wrong: use another node's directory or a backup. If \
                         there is neither, copy the directory and delete the file `quarantine` in \
                         the copy",
            })
        }
        _ => Ok(()),
    }
}

fn refusal(dir: &DataDir, cause: QuarantineCause, evidence: &str) -> StorageError {
    let problem = format!("{QUARANTINED} ({}): {evidence}", cause.name());
    match cause {
        // Not reported as damage, which is repaired automatically: the second cluster may have
        // acknowledged writes, and only the operator knows which cluster is wanted.
        QuarantineCause::SecondCluster => StorageError::WrongDirectory {
            dir: dir.path().to_path_buf(),
            problem,
            advice: "Move the directory away, and start the node with --join and the address of \
                     that node in place of --cluster. Writes that clients made here remain only \
                     in this directory (kvnode backup). If the other cluster is obsolete, stop its \
                     nodes and delete the file `quarantine` instead",
        },
        QuarantineCause::Conflict => StorageError::WrongDirectory {
            dir: dir.path().to_path_buf(),
            problem,
            advice: "A data directory of this cluster was replaced by an older copy. This one may \
                     hold acknowledged writes that the others lack: save them with kvnode backup. \
                     Then move the directory away, and start the node with --join and the address \
                     of another node in place of --cluster",
        },
        QuarantineCause::RolledBack | QuarantineCause::Diverged => StorageError::Damaged {
            path: dir.path().to_path_buf(),
            offset: 0,
            problem,
            advice: "The node no longer votes or serves from this directory. When it starts while \
                a majority of the others runs, it is rebuilt from them. If the quorum is lost, \
                use kvnode recover on another node's directory",
        },
    }
}
