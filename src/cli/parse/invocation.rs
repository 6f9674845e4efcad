//! A parsed command line.

use super::request::{Command, Format};
use crate::kv::LeaseId;

/// Which database a command line asks for.
#[derive(Clone, Copy)]
#[cfg_attr(test, derive(Debug, PartialEq))]
pub enum Target {
    /// The session's, if the command works on keys.
    Selected,
    /// That of the command's `--db`.
    Named(u8),
    /// All, because the command of this name moves keys in bulk and has no `--db`.
    All(&'static str),
}

/// A command with the options that are not specific to it.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub struct Invocation {
    pub command: Command,
    pub target: Target,
    /// `None`: the session's format.
    pub format: Option<Format>,
    /// Both readings of each lease ID that is written as `etcdctl` prints one: decimal,
    /// hexadecimal.
    pub padded_leases: Vec<(LeaseId, LeaseId)>,
    /// The words that an error must not quote whole.
    pub long_words: Vec<Vec<u8>>,
}

impl Invocation {
    /// Whether it runs without a cluster.
    pub fn is_local(&self) -> bool {
        matches!(self.command, Command::Help(_) | Command::Tls(_))
    }

    /// Whether it may use a connection that a node reserves for administrators.
    pub fn is_administrative(&self) -> bool {
        matches!(
            self.command,
            Command::Verify
                | Command::Quota(_)
                | Command::Du(_)
                | Command::History(_)
                | Command::Restore(_)
                | Command::Undo(_)
                | Command::Status { .. }
                | Command::Top { .. }
                | Command::Doctor
                | Command::Transfer { .. }
                | Command::Snapshot { .. }
                | Command::Backup { .. }
                | Command::Members
                | Command::ChangeMembers { .. }
                | Command::User(_)
        )
    }
}
