//! A parsed command line.

use super::request::{BackupCommand, Command, Format, Request};
use crate::cli::commands::backup::args::RestoreArgs;
use crate::cli::commands::{history, quota, show, tls};
use crate::cli::migrate::{export, import};
use crate::kv::LeaseId;

/// Any command of kvcli. [`Command`] is a released exhaustive enum and cannot grow, so later
/// commands are variants here.
pub enum Action {
    Command(Command),
    Count,
    Select(u8),
    Verify,
    Quota(quota::Args),
    History(history::Args),
    Show(show::Args),
    Export(export::Args),
    Import(import::Args),
    Restore(RestoreArgs),
    Tls(tls::Args),
}

impl From<Command> for Action {
    fn from(command: Command) -> Self {
        Self::Command(command)
    }
}

/// Which database a command line asks for.
#[derive(Clone, Copy)]
pub enum Target {
    /// The session's, if the command works on keys.
    Selected,
    /// That of the command's `--db`.
    Named(u8),
    /// All, because the command of this name moves keys in bulk and has no `--db`.
    All(&'static str),
}

/// A command with the options that are not specific to it.
pub struct Invocation {
    pub action: Action,
    pub target: Target,
    /// `None`: the session's format.
    pub format: Option<Format>,
    /// Both readings of each lease ID that is written as `etcdctl` prints one: decimal,
    /// hexadecimal.
    pub padded_leases: Vec<(LeaseId, LeaseId)>,
    /// The words that an error must not quote whole.
    pub long_words: Vec<Vec<u8>>,
}

impl From<Request> for Invocation {
    fn from(request: Request) -> Self {
        let target = match request.command {
            Command::Backup(BackupCommand::Restore { .. }) => Target::All("restore"),
            _ => Target::Selected,
        };
        Self {
            action: Action::Command(request.command),
            target,
            format: request.format,
            padded_leases: Vec::new(),
            long_words: Vec::new(),
        }
    }
}

impl Invocation {
    pub fn command(&self) -> Option<&Command> {
        match &self.action {
            Action::Command(command) => Some(command),
            _ => None,
        }
    }

    /// Whether it runs without a cluster.
    pub fn is_local(&self) -> bool {
        matches!(self.action, Action::Tls(_) | Action::Command(Command::Help(_) | Command::Tls(_)))
    }

    /// Whether it may use a connection that a node reserves for administrators.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self.action,
            Action::Verify | Action::Quota(_) | Action::History(_) | Action::Restore(_)
        ) || matches!(
            self.command(),
            Some(
                Command::Status { .. }
                    | Command::Top
                    | Command::Doctor
                    | Command::Transfer { .. }
                    | Command::Snapshot { .. }
                    | Command::Backup(_)
                    | Command::Members
                    | Command::ChangeMembers { .. }
                    | Command::User(_)
            )
        )
    }
}
