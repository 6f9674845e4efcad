//! Parsed commands and their arguments.

use std::path::PathBuf;
use std::time::Duration;

use bytes::Bytes;

use crate::cli::commands::backup::args::{RestoreArgs, UndoArgs};
use crate::cli::commands::backup::earlier::Before;
use crate::cli::commands::status::wait::Wait;
use crate::cli::commands::{du, history, quota, show, tls};
use crate::cli::migrate::{export, import};
use crate::kv::{LeaseId, Life, Transaction, Watch};
use crate::raft::NodeId;
use crate::users::{Change, Grant};
use crate::wire::members::ChangeRequest;

/// A command of kvcli, checked as far as that is possible without a cluster. Its `Spec` in the
/// catalog says what it does.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub enum Command {
    Get {
        key: Bytes,
        /// Whether to include the key's metadata.
        meta: bool,
    },
    Put {
        key: Bytes,
        value: Input,
        /// The version that the key must have, 0 if it must be missing; `None`: whatever it is.
        version: Option<u64>,
        life: Life,
    },
    /// `incr`, or `decr` with the amount negated.
    Add {
        key: Bytes,
        amount: i64,
    },
    Append {
        key: Bytes,
        value: Input,
    },
    /// Remove at least one key, one after the other.
    Delete {
        keys: Vec<Bytes>,
    },
    DeleteRange {
        /// The first key of the range, inclusive. Empty: from the first key of all.
        start: Bytes,
        /// The end of the range, exclusive. `None`: to the last key of all.
        end: Option<Bytes>,
    },
    Cas {
        key: Bytes,
        /// The value that must be present; `None`: the key must be missing.
        expected: Option<Bytes>,
        value: Bytes,
    },
    Scan(Range),
    Show(show::Args),
    Count,
    Du(du::Args),
    Select(u8),
    /// `txn`.
    Transact(Transaction),
    /// `expire` and `persist`.
    Expire {
        key: Bytes,
        life: Life,
    },
    Ttl {
        key: Bytes,
    },
    Lease(LeaseCommand),
    Watch(WatchArgs),
    /// `lock` and `elect`.
    Hold(LockArgs),
    Holder {
        name: Bytes,
    },
    Status {
        verbose: bool,
        wait: Option<Wait>,
    },
    Top {
        is_once: bool,
    },
    Doctor,
    /// `None`: to the node whose log is most up to date.
    Transfer {
        to: Option<NodeId>,
    },
    /// `None`: at all nodes.
    Snapshot {
        id: Option<NodeId>,
    },
    Backup {
        file: PathBuf,
        /// The source node; `None`: any up-to-date node.
        node: Option<NodeId>,
        /// `None`: the present.
        before: Option<Before>,
    },
    Restore(RestoreArgs),
    /// List the range deletions, or undo the one with this id.
    Undo(Option<(u64, UndoArgs)>),
    Export(export::Args),
    Import(import::Args),
    Verify,
    Quota(quota::Args),
    History(history::Args),
    /// `member list`.
    Members,
    /// Change the members, and wait until that is done.
    ChangeMembers {
        change: ChangeRequest,
        /// Proceed even if the new configuration has no reachable quorum.
        force: bool,
    },
    User(UserCommand),
    Tls(tls::Args),
    Timing(bool),
    Output(Format),
    /// Explain the command of this name; `None`: list all commands.
    Help(Option<&'static str>),
    Exit,
}

/// Where kvcli takes a value from.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// The value was given as a word of the command.
    Here(Bytes),
    /// The value is the content of this file; `-` is standard input.
    File(PathBuf),
}

/// The range of keys that a scan reads, and how many of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Range {
    /// The first key of the range, inclusive. Empty: from the first key of all.
    pub start: Bytes,
    /// The end of the range, exclusive. `None`: to the last key of all.
    pub end: Option<Bytes>,
    pub extent: Extent,
    pub keys_only: bool,
}

/// How many keys a scan reads at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Extent {
    /// One page for a person at a terminal, otherwise all keys.
    Page,
    /// Up to this many keys, from as many pages as that takes.
    Limit(u64),
    /// All keys of the range, with as many requests as that takes.
    All,
}

/// The format in which kvcli writes answers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, clap::ValueEnum)]
pub enum Format {
    /// Plain values and lines, for scripts
    Raw,
    /// One JSON object per result
    Json,
    /// Human-readable tables and text
    Table,
}

impl Format {
    /// The names of the formats, as users type them.
    pub const NAMES: &'static [&'static str] = &["raw", "json", "table"];

    pub(crate) fn parse(bytes: &[u8]) -> Result<Self, String> {
        match bytes {
            b"raw" => Ok(Self::Raw),
            b"json" => Ok(Self::Json),
            b"table" => Ok(Self::Table),
            _ => Err("the output format must be raw, json or table".into()),
        }
    }
}

/// A subcommand of `lease`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LeaseCommand {
    /// Grant a lease with this TTL.
    Grant(Duration),
    Keep {
        lease: LeaseId,
        once: bool,
    },
    /// Revoke a lease and delete its keys.
    Revoke(LeaseId),
    List,
    /// Show a lease with its keys.
    Show(LeaseId),
}

/// What to watch, and what to do with the changes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct WatchArgs {
    /// The key range and start revision.
    pub watch: Watch,
    /// Whether to emit the current values first.
    pub present: bool,
    /// After how many changes the watch ends.
    pub limit: u64,
    /// The program to run per change, with its arguments; empty to print changes.
    pub program: Vec<Bytes>,
    /// How the program gets a new value.
    pub delivery: Delivery,
}

/// How the program of a watch gets a new value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Delivery {
    StdinAndVariable,
    Stdin,
    None,
}

/// A lock, and the program to run while it is held.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LockArgs {
    pub name: Bytes,
    /// The value that identifies the holder; `None`: host name and process ID.
    pub value: Option<Bytes>,
    /// How long the lock outlives a holder that has died.
    pub ttl: Duration,
    pub wait: Duration,
    /// The program and its arguments.
    pub program: Vec<Bytes>,
}

/// A subcommand of `user`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    List,
    Add {
        name: String,
        grants: Vec<Grant>,
        proof: Credential,
    },
    /// Change how a user logs in.
    Password {
        /// The name; `None`: the current user.
        name: Option<String>,
        proof: Credential,
    },
    Limit(crate::users::LimitChange),
    Change(Change),
}

/// How a user logs in.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Credential {
    /// With a certificate for the user's name.
    Certificate,
    /// With a password: the first line of this file if there is one.
    Password(Option<PathBuf>),
}
