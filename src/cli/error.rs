//! How a command ends: outcomes, failures and exit codes.

use std::io::{self, Write};

use super::output::escape;
use crate::client::{Cause, Error, Kind};
use crate::storage::StorageError;
use crate::util::input::quote;
use crate::util::plural::counted;

/// The exit codes of kvcli.
pub mod exit {
    /// The command was executed, and the answer was not "no".
    pub const DONE: u8 = 0;
    /// A negative result: a missing key, a failed comparison or an exceeded limit.
    pub const NO: u8 = 1;
    /// The command or an option is wrong; nothing was sent.
    pub const USAGE: u8 = 2;
    /// Not executed: no connection, leader, quorum or capacity.
    pub const UNAVAILABLE: u8 = 3;
    /// A write may or may not have been executed, or only in part, or its answer is incomplete.
    pub const UNKNOWN: u8 = 4;
    /// Cancelled by Ctrl-C before execution. Shells report SIGINT with the same code.
    pub const INTERRUPTED: u8 = 130;
}

/// The result of a command, besides the answer that was written.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Outcome {
    /// The exit code if this was the only command.
    pub code: u8,
    /// A message for standard error, where scripts cannot mistake it for a result.
    pub note: Option<String>,
    /// Whether kvcli is to end after this command.
    pub leave: bool,
}

/// A syntax error, with advice on how to fix it.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct UsageError(pub String);

/// Why a command failed.
#[derive(Debug, thiserror::Error)]
pub enum Failure {
    #[error(transparent)]
    Usage(#[from] UsageError),
    /// An input file cannot be read, or a program cannot be started.
    #[error("{0}")]
    Input(String),
    /// Reading commands from standard input failed, so some may not have run.
    #[error("cannot read input: {0}")]
    Unreadable(io::Error),
    /// The cluster did not execute the command, or it is not known whether it did.
    #[error("{}", explained(.0))]
    Client(#[from] Error),
    /// A command of several steps failed at one of them, and exits with the code of that step.
    #[error("{done}: {}", explained(.error))]
    Partly { done: String, error: Error },
    /// A failure with its own exit code, such as a lock timeout or a stalled membership change.
    #[error("{message}")]
    Unfinished { message: String, code: u8 },
    /// Ctrl-C came between two requests of the command.
    #[error("cancelled")]
    Interrupted,
    /// The answer cannot be written to standard output.
    #[error("cannot write output: {0}")]
    Output(#[from] io::Error),
}

impl Failure {
    /// A failure that exits with [`exit::NO`].
    pub fn no(message: impl Into<String>) -> Self {
        Failure::Unfinished { message: message.into(), code: exit::NO }
    }

    /// A failure that exits with [`exit::UNAVAILABLE`].
    pub fn unavailable(message: impl Into<String>) -> Self {
        Failure::Unfinished { message: message.into(), code: exit::UNAVAILABLE }
    }

    /// A failure that exits with [`exit::UNKNOWN`].
    pub fn unknown(message: impl Into<String>) -> Self {
        Failure::Unfinished { message: message.into(), code: exit::UNKNOWN }
    }

    /// The exit code of kvcli for this failure.
    pub fn code(&self) -> u8 {
        match self {
            Failure::Usage(_) | Failure::Input(_) | Failure::Unreadable(_) => exit::USAGE,
            Failure::Client(Error::Cancelled { maybe_executed: false }) | Failure::Interrupted => {
                exit::INTERRUPTED
            }
            Failure::Unfinished { code, .. } => *code,
            Failure::Client(error) | Failure::Partly { error, .. } => match error.kind() {
                Kind::No => exit::NO,
                Kind::Usage => exit::USAGE,
                Kind::Refused | Kind::Unavailable => exit::UNAVAILABLE,
                Kind::Unknown => exit::UNKNOWN,
            },
            // A closed pipe is no error: its reader has read enough, as in `kvcli scan | head`.
            Failure::Output(error) if error.kind() == io::ErrorKind::BrokenPipe => exit::DONE,
            // The command was executed, but its answer could not be written.
            Failure::Output(_) => exit::UNKNOWN,
        }
    }

    /// The name of the exit code, as json output has it.
    pub fn kind(&self) -> &'static str {
        match self.code() {
            exit::DONE => "done",
            exit::NO => "no",
            exit::USAGE => "usage",
            exit::UNAVAILABLE => "unavailable",
            exit::INTERRUPTED => "interrupted",
            _ => "unknown",
        }
    }

    /// The failure of a bulk write that has `written` this many keys. A refusal keeps exit code 1.
    pub fn after_keys(written: u64, done: String, error: Error) -> Self {
        if written == 0 || error.kind() == Kind::No {
            Failure::Partly { done, error }
        } else {
            error.after(done).into()
        }
    }

    /// As [`after_keys`](Self::after_keys), with the usual words. `verb` is a participle.
    pub fn after_writing(written: u64, verb: &str, error: Error) -> Self {
        let keys = counted(written, "key was", "keys were");
        Self::after_keys(written, format!("{keys} {verb} before the error"), error)
    }

    /// The failure of a command that had `done` something before, so that "not executed" is false.
    pub fn after(self, done: &str) -> Self {
        match self {
            Failure::Client(error) => error.after(done).into(),
            _ => Failure::unknown(format!("{done}: {self}")),
        }
    }

    /// Whether the commands after the failed one must not, or cannot, be executed.
    pub fn is_final(&self) -> bool {
        if let Failure::Client(Error::Incomplete { cause, .. }) = self {
            return matches!(**cause, Error::Cancelled { .. });
        }
        matches!(
            self,
            Failure::Output(_)
                | Failure::Unreadable(_)
                | Failure::Interrupted
                | Failure::Unfinished { code: exit::INTERRUPTED, .. }
                | Failure::Client(Error::Cancelled { .. })
                | Failure::Partly { error: Error::Cancelled { .. }, .. }
        )
    }
}

/// Adds how to log in. The server's text cannot say it: clients compare that text.
pub(super) fn explained(error: &Error) -> String {
    if matches!(error.refusal(), Some(Cause::LoginRequired)) {
        format!("{error} (hint: start kvcli with --user NAME, or set RAFTKV_USER)")
    } else {
        error.to_string()
    }
}

impl From<StorageError> for Failure {
    fn from(error: StorageError) -> Self {
        Failure::Input(describe_file_error(&error))
    }
}

/// Describes a local file error without the usual advice, which is meant for a node's operator.
pub(crate) fn describe_file_error(error: &StorageError) -> String {
    match error {
        StorageError::Io { path, operation, source } => {
            format!("cannot {operation} {}: {source}", path.display())
        }
        _ => error.to_string(),
    }
}

/// As [`write_line`], to the standard error of the process.
pub(crate) fn tell(text: &str) {
    write_line(&mut io::stderr(), text);
}

pub(crate) fn warn(text: &str) {
    tell(&format!("kvcli: warning: {text}"));
}

/// Writes one line to standard error, with long arguments cut and control characters escaped. A
/// failure is ignored: there is no other place to report it.
pub(crate) fn write_line(errors: &mut dyn Write, text: &str) {
    write_whole_line(errors, &quote::for_process(text));
}

/// As [`write_line`], without cutting arguments.
pub(crate) fn write_whole_line(errors: &mut dyn Write, text: &str) {
    let _ = writeln!(errors, "{}", escape::message(text));
}
