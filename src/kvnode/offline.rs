//! The offline commands: `inspect`, `backup`, `restore` and `recover`.
//!
//! The first argument alone selects them. Each reads only those settings that it has options for.

mod backup;
mod inspect;

use std::fmt::{self, Display};
use std::path::{Path, PathBuf};

use clap::{CommandFactory, FromArgMatches, Parser};

use super::entries::Selection;
use super::exit::{Exit, Failure, failed};
use super::recover::{self, RecoverArgs};
use super::restore::{self, RestoreArgs};
use super::settings;
use super::stop_point::StopPoint;
use crate::storage::{Pipe, SnapshotInfo};
use crate::util::input::quote;

/// Work on data directories without running a node.
#[derive(Parser)]
#[command(name = "kvnode", version, about, disable_help_subcommand = true)]
pub(super) enum Command {
    /// Show the contents of a data directory, verify all checksums, and list log entries that this
    /// version cannot execute. Read-only. If a node is running, the log's tail may look incomplete.
    ///
    /// Also verifies a backup file, or a --backup-dir, for which it shows the points to which the
    /// log archive can restore.
    ///
    /// Exit codes: 0 intact, 1 I/O error, 2 no such directory, 4 damaged, not a data directory, or
    /// holds a command that cannot be executed.
    #[command(verbatim_doc_comment)]
    Inspect {
        /// A data directory, a backup directory or a backup file; - reads a backup from standard
        /// input.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        #[command(flatten)]
        selection: Selection,
    },
    /// Write the state of a data directory to a file: its newest snapshot and all log entries after
    /// it. Reports up to which entry the state is known to be committed. A node may run on the
    /// directory. From a damaged directory, what can be read is saved, and the exit code is 1. A
    /// point before the start of the log is taken from the node's log archive.
    Backup {
        /// A data directory, or a backup directory with its log archive.
        #[arg(value_name = "DIR")]
        dir: PathBuf,
        /// The backup file, which must not exist yet; a pipe; or - for standard output.
        file: PathBuf,
        #[command(flatten)]
        stop: StopPoint,
    },
    /// Create the data directory of a new cluster's node from a backup. Restore every node from the
    /// same file, or from the same directory and point, before starting any of them.
    Restore(RestoreArgs),
    /// Force a one-node cluster from a surviving node's data directory, after permanent quorum
    /// loss. Writes that only the lost nodes had are lost. With --before-index or --before-time, it
    /// also gets past an entry that kills the nodes.
    ///
    /// It asks the other members, and refuses if they serve, have a majority, or have a newer log.
    /// Then it shows its plan and asks for confirmation. A repetition changes nothing.
    ///
    /// The new cluster keeps the name but gets a new identity, so it and the old nodes refuse each
    /// other. The old files are kept in DIR/before-recover.
    ///
    /// Exit codes: 0 done, 1 refused, not confirmed or I/O error, 2 no such directory, 3 directory
    /// in use, 4 damaged or not a data directory. Unless it is 0, nothing has changed.
    #[command(verbatim_doc_comment)]
    Recover(Box<RecoverArgs>),
}

impl Command {
    /// Parses the process's arguments if they start with an offline command.
    pub fn from_args() -> Option<Result<Self, String>> {
        let word = std::env::args_os().nth(1)?;
        let name = Self::command().find_subcommand(&word)?.get_name().to_string();
        let parse = |command: clap::Command| {
            let parsed = command.try_get_matches().and_then(|all| Self::from_arg_matches(&all));
            parsed.unwrap_or_else(|error| quote::for_clap(error).exit())
        };
        Some(settings::for_subcommand(Self::command(), &name).map(parse))
    }
}

pub(super) fn run(command: Result<Command, String>) -> Exit {
    let done = match command {
        Ok(Command::Inspect { dir, selection }) => inspect::run(&dir, &selection),
        Ok(Command::Backup { dir, file, stop }) => backup::run(&dir, &file, &stop),
        Ok(Command::Restore(args)) => restore::run(&args),
        Ok(Command::Recover(args)) => recover::run(*args),
        Err(message) => Err(Failure::usage(message)),
    };
    done.unwrap_or_else(|Failure { exit, message }| {
        eprintln!("kvnode: {}", quote::for_process(&message));
        exit
    })
}

/// Whether the path names a single backup, as a file or a stream. Only a directory has a log to
/// replay.
pub(super) fn is_one_backup(path: &Path) -> Result<bool, Failure> {
    Ok(Pipe::source(path).map_err(failed)?.is_some() || path.is_file())
}

/// The usage error for a command that must read a log, when the operator has named a backup file.
pub(super) fn has_no_log(file: &Path) -> Failure {
    let advice = "Name the directory of the scheduled backups, which has the log archive";
    Failure::usage(format!("{} is a file, and holds no log. {advice}", file.display()))
}

/// Displays a snapshot in one line.
pub(super) struct Described<'a>(pub &'a SnapshotInfo);

impl Display for Described<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let SnapshotInfo { meta, bytes, .. } = self.0;
        let (index, term) = (meta.last.index, meta.last.term);
        let voters = meta.configuration.configuration.voters();
        let voters: Vec<_> = voters.map(|voter| voter.id.to_string()).collect();
        let voters = voters.join(", ");
        write!(f, "snapshot up to entry {index} of term {term}, {bytes} bytes, members {voters}")
    }
}
