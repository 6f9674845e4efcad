//! Exit codes, which `--help` documents, and the errors that lead to each.

use std::io;
use std::process::ExitCode;

use crate::node::{StartError, offline};
use crate::storage::StorageError;

#[derive(Clone, Copy, Debug)]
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

/// Why the program ends: its exit code, and the message for standard error.
#[derive(Debug)]
pub(super) struct Failure {
    pub exit: Exit,
    pub message: String,
}

impl Failure {
    pub fn new(exit: Exit, message: impl Into<String>) -> Self {
        Self { exit, message: message.into() }
    }

    /// A mistake in the options.
    pub fn usage(message: impl Into<String>) -> Self {
        Self::new(Exit::Usage, message)
    }
}

pub(super) type Done = Result<Exit, Failure>;

pub(super) fn explain(error: StartError) -> Failure {
    let exit = match &error {
        StartError::Config(_) => Exit::Usage,
        StartError::Net(_) => Exit::Listen,
        StartError::Storage(error) => of_storage(error),
        StartError::Thread(_) => Exit::Failed,
        StartError::Restore(_) | StartError::Inadmissible(_) => Exit::DataDir,
    };
    Failure::new(exit, error.to_string())
}

pub(super) fn of_offline(error: offline::Error) -> Failure {
    match error {
        offline::Error::Storage(error) => failed(error),
        offline::Error::Config(message) => Failure::usage(message),
        offline::Error::Refused(why) => Failure::new(
            Exit::Failed,
            format!("nothing was changed: {why}. For a rehearsal on a copy, give --force"),
        ),
        other => Failure::new(Exit::DataDir, other.to_string()),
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

pub(super) fn failed(error: StorageError) -> Failure {
    match &error {
        StorageError::Io { path, source, .. } if source.kind() == io::ErrorKind::NotFound => {
            let (exit, what) = if path.file_name().is_some_and(|name| name == "identity") {
                (Exit::DataDir, ": this is not a complete data directory")
            } else {
                (Exit::Usage, "")
            };
            Failure::new(exit, format!("there is no {}{what}", path.display()))
        }
        // These come from a pipe, for which the advice to restart the node is wrong.
        StorageError::Io { path, operation, source }
            if matches!(source.kind(), io::ErrorKind::BrokenPipe | io::ErrorKind::Other) =>
        {
            Failure::new(Exit::Failed, format!("cannot {operation} {}: {source}", path.display()))
        }
        _ => Failure::new(of_storage(&error), error.to_string()),
    }
}
