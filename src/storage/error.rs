//! Storage errors, each with advice for the operator.

use std::io;
use std::path::{Path, PathBuf};

use crate::raft::EntryId;

/// Why a data directory cannot be opened, or why a write did not become durable.
#[derive(Debug, thiserror::Error)]
pub enum StorageError {
    /// Another process has the directory open.
    #[error(
        "the data directory {} is in use: another kvnode{} runs on it. Stop that one first, or \
         give this node a directory of its own",
        dir.display(), owner.as_ref().map(|pid| format!(" (process {pid})")).unwrap_or_default()
    )]
    Locked {
        /// The path of the data directory.
        dir: PathBuf,
        /// The id of the process that has the directory open, as the lock file names it.
        owner: Option<String>,
    },
    /// The directory is intact, but belongs to something else or has a format that this version
    /// cannot read.
    #[error("the data directory {} cannot be used: {problem}. {advice}", dir.display())]
    WrongDirectory {
        /// The path of the data directory.
        dir: PathBuf,
        /// What does not fit: the value that was found and the value that was wanted.
        problem: String,
        /// What the operator can do about a directory that does not fit.
        advice: &'static str,
    },
    /// A file or directory cannot be used for a backup or for restoring one.
    #[error("{} cannot be used: {problem}. {advice}", path.display())]
    Unusable {
        /// The path of the file or directory.
        path: PathBuf,
        /// What is wrong with the file or directory.
        problem: String,
        /// What the operator can do about the unusable file or directory.
        advice: &'static str,
    },
    /// A file no longer holds what was made durable in it, and no crash explains that. Nothing has
    /// been changed.
    #[error(
        "{}. Nothing has been changed. {advice}",
        describe_damage(path, *offset, problem)
    )]
    Damaged {
        /// The path of the damaged file.
        path: PathBuf,
        /// Where the damage is, in bytes from the start of the file.
        offset: u64,
        /// What is wrong at that place.
        problem: String,
        /// What the operator can do about the damage.
        advice: &'static str,
    },
    /// The snapshot's file does not exist. Perhaps it was removed because there are newer
    /// snapshots.
    #[error("there is no snapshot of entry {last}: {} does not exist (any more)", path.display())]
    NoSnapshot {
        /// The path of the file that is missing.
        path: PathBuf,
        /// The last entry that the missing snapshot covers.
        last: EntryId,
    },
    /// A snapshot is not needed, because the node has a snapshot with the same last entry or a
    /// later one.
    #[error("a snapshot of entry {last} is not needed: the node has one of entry {newest}")]
    Superseded {
        /// The last entry that the unneeded snapshot covers.
        last: EntryId,
        /// The last entry of the newest snapshot that the node has.
        newest: EntryId,
    },
    /// A snapshot from another node could not be received: its bytes are not those of the announced
    /// snapshot, or another transfer has replaced this one. The bytes are discarded.
    #[error("the snapshot of entry {last} from another node is refused: {problem}")]
    Transfer {
        /// The last entry that the refused snapshot covers.
        last: EntryId,
        /// Why the transfer failed.
        problem: String,
    },
    /// A snapshot cannot be completed because an earlier write to its file failed.
    #[error("{} cannot be completed: an earlier write to it failed", path.display())]
    SnapshotBroken {
        /// The path of the incomplete file.
        path: PathBuf,
    },
    /// The operating system refused an operation on a file or directory.
    #[error("cannot {operation} {}: {source}. {}", path.display(), io_advice(source.kind()))]
    Io {
        /// The path of the file or directory on which the operation failed.
        path: PathBuf,
        /// The operation that failed, in words that follow "cannot", such as "write to".
        operation: &'static str,
        /// The error that the operating system returned.
        source: io::Error,
    },
    /// There is no space for the next record of the log. Nothing of the log has been touched, so
    /// the same write can be tried again when there is space.
    #[error(
        "there is no space for the log: cannot {operation} {}: {source}. {}",
        path.display(), space_advice(source.kind())
    )]
    NoSpace {
        /// The path of the file that cannot grow.
        path: PathBuf,
        /// The operation that failed, in words that follow "cannot".
        operation: &'static str,
        /// The error that the operating system returned.
        source: io::Error,
    },
    /// An earlier write failed, so the disk's contents are unknown until the directory is reopened.
    #[error("the node has stopped writing because an earlier write failed ({reason}). Restart it")]
    Stopped {
        /// The error of the write that failed.
        reason: String,
    },
}

impl StorageError {
    /// Whether the file or directory does not exist.
    pub(crate) fn is_not_found(&self) -> bool {
        matches!(self, StorageError::Io { source, .. } if source.kind() == io::ErrorKind::NotFound)
    }

    /// The same error, as [`NoSpace`](Self::NoSpace) if a file could not be made or made longer for
    /// lack of space. Only for operations on space that no record uses yet: what such an operation
    /// has left in the file is overwritten before a record relies on it.
    ///
    /// A failed sync stays what it is, whatever its reason: see assumption 4 in `disk/mod.rs`.
    pub(super) fn or_no_space(self) -> Self {
        match self {
            StorageError::Io {
                path,
                operation: operation @ (CREATE | WRITE | ALLOCATE),
                source,
            } if is_lack_of_space(source.kind()) => {
                StorageError::NoSpace { path, operation, source }
            }
            other => other,
        }
    }

    /// Adapts the advice to a running node, which repairs damage itself.
    pub(super) fn while_running(mut self) -> Self {
        if let StorageError::Damaged { advice, .. } = &mut self {
            *advice = SCRUB_ADVICE;
        }
        self
    }

    /// Adapts the error to startup, where a full disk is not retried.
    pub(super) fn at_start(self) -> Self {
        match self {
            StorageError::NoSpace { path, operation, source } => {
                StorageError::Io { path, operation, source }
            }
            other => other,
        }
    }
}

/// The operations that need space, as [`StorageError::Io`] names them.
pub(super) const CREATE: &str = "create";
pub(super) const WRITE: &str = "write to";
pub(super) const ALLOCATE: &str = "allocate space in";

fn is_lack_of_space(kind: io::ErrorKind) -> bool {
    use io::ErrorKind::{FileTooLarge, QuotaExceeded, StorageFull};
    matches!(kind, StorageFull | QuotaExceeded | FileTooLarge)
}

/// What the operator can do about a full disk for the log, while the node runs.
fn space_advice(kind: io::ErrorKind) -> &'static str {
    match kind {
        io::ErrorKind::FileTooLarge => {
            "Raise the limit (prlimit --fsize): writes then resume automatically"
        }
        _ => "Free disk space: writes then resume automatically",
    }
}

impl StorageError {
    /// The damage and its location, without advice; `None` for other errors.
    pub fn damage(&self) -> Option<String> {
        let Self::Damaged { path, offset, problem, .. } = self else {
            return None;
        };
        Some(describe_damage(path, *offset, problem))
    }
}

fn describe_damage(path: &Path, offset: u64, problem: &str) -> String {
    let path = path.display();
    // A quarantine is repaired like damage, but has no position in a file.
    if problem.starts_with(QUARANTINED) {
        return format!("the data directory {path} cannot be used: {problem}");
    }
    format!("{path} is damaged at offset {offset}: {problem}")
}

/// What the operator can do about an error of the operating system.
fn io_advice(kind: io::ErrorKind) -> &'static str {
    use io::ErrorKind::{
        AlreadyExists, FileTooLarge, NotADirectory, PermissionDenied, QuotaExceeded,
        ReadOnlyFilesystem, StorageFull,
    };
    match kind {
        AlreadyExists | NotADirectory => "A file is in the way: choose another directory",
        PermissionDenied | ReadOnlyFilesystem => {
            "Give this process write permission, or choose another directory"
        }
        StorageFull | QuotaExceeded => {
            "Free disk space, and start the node again if it has stopped: nothing that it \
             acknowledged is lost"
        }
        FileTooLarge => {
            "Raise the limit (ulimit -f) and start the node again: nothing that it acknowledged \
             is lost"
        }
        _ => "Look for the cause in the operating system's log, then start the node again",
    }
}

/// Advice for a damaged log, shown only if automatic self-repair is impossible.
pub(super) const LOG_ADVICE: &str = "The node does not start with it, because it could vote and \
    answer without entries that it has acknowledged. Check the disk, and start the node again \
    once the other nodes have a quorum: it is then rebuilt from them. If the quorum is lost, \
    restore the directory from a copy that was made since the node last ran, or force a new \
    cluster from an intact node (kvnode recover)";

pub(super) const SCRUB_ADVICE: &str = "The node keeps running: its state is in memory, and it \
    takes snapshots of that until nothing depends on the damaged file. Check the disk";

pub(super) const VOTE_ADVICE: &str = "The node must not vote, because it may have voted in its \
    current term already: a second vote in one term can elect two leaders. Do not delete the \
    file. Check the disk, and start the node again once the other nodes have a quorum: it is then \
    rebuilt from them. If the quorum is lost, restore the directory from a copy that was made \
    since the node last ran, or force a new cluster from an intact node (kvnode recover)";

pub(super) const SNAPSHOT_ADVICE: &str = "Check the disk. The node uses the snapshot before it, if \
    the log reaches back to that one";

/// Advice for a log that continues no valid snapshot.
pub(super) const NO_START_ADVICE: &str = "The node does not start with it, because a part of what \
    it has acknowledged could not be recovered. Check the disk, and start the node again once the \
    other nodes have a quorum: it is then rebuilt from them. If the quorum is lost, copy the file \
    from another node that has it, restore the directory from a copy that was made since the node \
    last ran, or force a new cluster from an intact node (kvnode recover)";

/// How the problem in an error about a quarantine begins.
pub(super) const QUARANTINED: &str = "it is quarantined";

/// Damage in a segment: bytes that no crash can be the cause of.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Damage {
    pub(super) offset: usize,
    pub(super) problem: String,
}

/// Adds the path and the failed operation to an I/O error.
pub(super) fn at(
    path: &Path,
    operation: &'static str,
) -> impl FnOnce(io::Error) -> StorageError + use<> {
    let path = path.to_path_buf();
    move |source| StorageError::Io { path, operation, source }
}
