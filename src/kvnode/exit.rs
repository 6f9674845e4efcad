//! Exit codes, which `--help` documents, and the errors that lead to each.

use std::io;
use std::process::ExitCode;

use crate::node::{StartError, offline};
use crate::storage::StorageError;

#[derive(Clone, Copy)]
pub(super) enum Exit {
    Stopped = 0,
    Failed = 1,
    Usage = 2,
    Locked = 3,
    DataDir = 4,
    Listen = 5,
}

impl From<Exit> for ExitCode {
    fn from(exit: Exit) -> Self {
        ExitCode::from(exit as u8)
    }
}

pub(super) type Done = Result<Exit, (Exit, String)>;

pub(super) fn explain(error: StartError) -> (Exit, String) {
    let exit = match &error {
        StartError::Config(_) => Exit::Usage,
        StartError::Net(_) => Exit::Listen,
        StartError::Storage(error) => of_storage(error),
        StartError::Thread(_) => Exit::Failed,
        StartError::Restore(_) | StartError::Inadmissible(_) => Exit::DataDir,
    };
    (exit, error.to_string())
}

pub(super) fn of_offline(error: offline::Error) -> (Exit, String) {
    match error {
        offline::Error::Storage(error) => failed(error),
        offline::Error::Config(message) => (Exit::Usage, message),
        refused @ offline::Error::Refused(_) => (Exit::Failed, refused.to_string()),
        other => (Exit::DataDir, other.to_string()),
    }
}

pub(super) fn of_storage(error: &StorageError) -> Exit {
    match error {
        StorageError::Locked { .. } => Exit::Locked,
        StorageError::Io { .. } => Exit::Failed,
        StorageError::Unusable { .. } => Exit::Usage,
        _ => Exit::DataDir,
    }
}

pub(super) fn failed(error: StorageError) -> (Exit, String) {
    match &error {
        StorageError::Io { path, source, .. } if source.kind() == io::ErrorKind::NotFound => {
            let (exit, what) = if path.file_name().is_some_and(|name| name == "identity") {
                (Exit::DataDir, ": this is not a complete data directory")
            } else {
                (Exit::Usage, "")
            };
            (exit, format!("there is no {}{what}", path.display()))
        }
        // These come from a pipe, for which the advice to restart the node is wrong.
        StorageError::Io { path, operation, source }
            if matches!(source.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::Other) =>
        {
            (Exit::Failed, format!("cannot {operation} {}: {source}", path.display()))
        }
        _ => (of_storage(&error), error.to_string()),
    }
}
