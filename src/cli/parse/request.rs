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

/// A command of kvcli, checked as far as that is possible without a cluster.
#[cfg_attr(test, derive(Debug, PartialEq))]
pub enum Command {
    /// Read the value of a key.
    Get {
        /// The key to read.
        key: Bytes,
        /// Whether to include the key's metadata.
        meta: bool,
    },
    /// Set the value of a key.
    Put {
        /// The key to set.
        key: Bytes,
        /// The value to set.
        value: Input,
        /// The version that the key must have, 0 if it must be missing; `None`: whatever it is.
        version: Option<u64>,
        /// The TTL or lease.
        life: Life,
    },
    /// Increment an integer value.
    Add {
        /// The key whose value is a number.
        key: Bytes,
        /// The increment, which may be negative.
        amount: i64,
    },
    /// Add to the end of a value.
    Append {
        /// The key whose value grows.
        key: Bytes,
        /// The bytes to add.
        value: Input,
    },
    /// Remove keys, one after the other.
    Delete {
        /// The keys to remove; at least one.
        keys: Vec<Bytes>,
    },
    /// Remove all keys of a range.
    DeleteRange {
        /// The first key of the range, inclusive. Empty: from the first key of all.
        start: Bytes,
        /// The end of the range, exclusive. `None`: to the last key of all.
        end: Option<Bytes>,
    },
    /// Set a value if the present value is the expected one.
    Cas {
        /// The key to set.
        key: Bytes,
        /// The value that must be present; `None`: the key must be missing.
        expected: Option<Bytes>,
        /// The value to set if the present value is the expected one.
        value: Bytes,
    },
    /// Read a range of keys in order.
    Scan(Range),
    /// Show a key of any type.
    Show(show::Args),
    /// Count the keys.
    Count,
    /// Show what fills the memory.
    Du(du::Args),
    /// Choose the database of later commands.
    Select(u8),
    /// Run a transaction.
    Transact(Transaction),
    /// Set or remove a key's TTL.
    Expire {
        /// The key.
        key: Bytes,
        /// The new TTL or lease.
        life: Life,
    },
    /// Show a key's TTL.
    Ttl {
        /// The key.
        key: Bytes,
    },
    /// Manage leases.
    Lease(LeaseCommand),
    /// Watch keys.
    Watch(WatchArgs),
    /// Run a program while holding a lock.
    Hold(LockArgs),
    /// Show the holder of a lock.
    Holder {
        /// The name of the lock.
        name: Bytes,
    },
    /// Ask every node for its status.
    Status {
        /// Show the gauges of each node's state machine, too.
        verbose: bool,
        /// Wait until every member is ready.
        wait: Option<Wait>,
    },
    /// Show live node statistics.
    Top {
        /// Whether to print one report and exit.
        is_once: bool,
    },
    /// Diagnose the cluster.
    Doctor,
    /// Transfer the leadership of the cluster.
    Transfer {
        /// The node that is to lead; `None`: the node whose log is most up to date.
        to: Option<NodeId>,
    },
    /// Have nodes take a snapshot.
    Snapshot {
        /// The node that is to take a snapshot; `None`: all nodes.
        id: Option<NodeId>,
    },
    /// Copy the state of the cluster to a file.
    Backup {
        /// The file to create.
        file: PathBuf,
        /// The source node; `None`: any up-to-date node.
        node: Option<NodeId>,
        /// `None`: the present.
        before: Option<Before>,
    },
    /// Put keys of a backup into the cluster.
    Restore(RestoreArgs),
    /// List the range deletions, or undo the one with this id.
    Undo(Option<(u64, UndoArgs)>),
    /// Write keys to a file.
    Export(export::Args),
    /// Load keys from a file or a server.
    Import(import::Args),
    /// Compare the replicas.
    Verify,
    /// Show or set the memory quota.
    Quota(quota::Args),
    /// Show or set the size of the watch history.
    History(history::Args),
    /// List the members.
    Members,
    /// Change the members, and wait until that is done.
    ChangeMembers {
        /// The change.
        change: ChangeRequest,
        /// Proceed even if the new configuration has no reachable quorum.
        force: bool,
    },
    /// Show or change the users.
    User(UserCommand),
    /// Generate or renew certificates.
    Tls(tls::Args),
    /// Turn latency output on or off.
    Timing(bool),
    /// Set the format of all later answers.
    Output(Format),
    /// Explain the command of this name; `None`: list all commands.
    Help(Option<&'static str>),
    /// Leave kvcli.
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
    /// How many keys of the range to read.
    pub extent: Extent,
    /// Whether to read the keys without their values.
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
    /// Keep a lease alive.
    Keep {
        /// The lease.
        lease: LeaseId,
        /// Whether to renew it only once.
        once: bool,
    },
    /// Revoke a lease and delete its keys.
    Revoke(LeaseId),
    /// Show all leases.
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
    /// The name of the lock.
    pub name: Bytes,
    /// The value that identifies the holder; `None`: host name and process ID.
    pub value: Option<Bytes>,
    /// How long the lock outlives a holder that has died.
    pub ttl: Duration,
    /// How long to wait for the lock.
    pub wait: Duration,
    /// The program and its arguments.
    pub program: Vec<Bytes>,
}

/// A subcommand of `user`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum UserCommand {
    /// List users.
    List,
    /// Add a user.
    Add {
        /// The name.
        name: String,
        /// The permissions.
        grants: Vec<Grant>,
        /// How the user logs in.
        proof: Credential,
    },
    /// Change how a user logs in.
    Password {
        /// The name; `None`: the current user.
        name: Option<String>,
        /// How the user logs in from now on.
        proof: Credential,
    },
    /// Change a user's limits.
    Limit(crate::users::LimitChange),
    /// Another change.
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
