//! The offline commands: `inspect`, `backup`, `restore` and `recover`.
//!
//! The first argument alone selects them. Each reads only those settings that it has options for.

use std::collections::BTreeMap;
use std::fmt::{self, Display, Write as _};
use std::io;
use std::ops::ControlFlow;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use clap::{CommandFactory, FromArgMatches, Parser};

use super::archived::Archived;
use super::entries::{self, Log, Selection};
use super::exit::{Done, Exit, Failure, failed};
use super::lineages::Lineages;
use super::output::{say, warn_of_quarantine};
use super::recover::{self, RecoverArgs};
use super::restore::{self, RestoreArgs};
use super::settings;
use super::stop_point::{StopPoint, describe_cut};
use crate::input::quote;
use crate::kv::{Kv, Records};
use crate::machine::StateMachine;
use crate::node::offline;
use crate::plural::counted;
use crate::raft::{Index, Payload};
use crate::storage::{ApplyMark, PARTIAL, Pipe, StoredState, names_stream, open_verified};
use crate::storage::{CommandValidator, InspectedCommand, Inspection, ReadOnlyDisk, SnapshotInfo};
use crate::storage::{Identity, QuarantineCause, UnixMs};
use crate::storage::{
    back_up, check_target, inspect_with, origin_of, quarantine_of, write_backup_for,
};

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
        Ok(Command::Inspect { dir, selection }) => run_inspect(&dir, &selection),
        Ok(Command::Backup { dir, file, stop }) => run_backup(&dir, &file, &stop),
        Ok(Command::Restore(args)) => restore::run(&args),
        Ok(Command::Recover(args)) => recover::run(*args),
        Err(message) => Err(Failure::usage(message)),
    };
    done.unwrap_or_else(|Failure { exit, message }| {
        eprintln!("kvnode: {}", quote::for_process(&message));
        exit
    })
}

fn run_inspect(path: &Path, selection: &Selection) -> Done {
    if is_one_backup(path)? {
        return if selection.is_given() { Err(has_no_log(path)) } else { inspect_backup(path) };
    }
    match (Lineages::open(path), selection.is_given()) {
        (Some(lineages), true) => {
            let archived = lineages.choose(&StopPoint::default())?;
            entries::list(&Log::Archived(&archived), selection)
        }
        (Some(lineages), false) => lineages.inspect(),
        (None, true) => {
            let mut stored =
                StoredState::open(Arc::new(ReadOnlyDisk::new(path)), 0).map_err(failed)?;
            let done = entries::list(&Log::Node(path, &stored), selection)?;
            stored.check_log().map(|()| done).map_err(failed)
        }
        (None, false) => inspect_data(path),
    }
}

pub(super) fn is_one_backup(path: &Path) -> Result<bool, Failure> {
    Ok(Pipe::source(path).map_err(failed)?.is_some() || path.is_file())
}

pub(super) fn has_no_log(file: &Path) -> Failure {
    let advice = "Name the directory of the scheduled backups, which has the log archive";
    Failure::usage(format!("{} is a file, and holds no log. {advice}", file.display()))
}

fn inspect_backup(file: &Path) -> Done {
    let text = open_verified(file, |identity, state| {
        let Identity { cluster, machine, .. } = identity;
        let info = Described(state.info());
        let written = UnixMs(state.info().created_ms);
        let mut text = format!(
            "backup     of cluster {cluster:?}: {info}\nmachine    {machine}\n\
             written    {written}\n"
        );
        if let Some(store) = Kv::of_identity(machine.trim_start_matches(PARTIAL)) {
            text += &describe_keys(state, &store)?;
        }
        Ok(text)
    });
    let text = text.map_err(failed)?;
    say(&(text + "sound: all checksums hold\n"));
    Ok(Exit::Stopped)
}

/// Counts the keys of each database, without loading the state.
fn describe_keys(state: &mut dyn io::Read, store: &Kv) -> io::Result<String> {
    let mut counts = BTreeMap::from([(0, 0_u64)]);
    for record in Records::new(state, store.limits())? {
        *counts.entry(record?.database).or_default() += 1;
    }
    let line = |(database, count)| format!("keys       {count} in database {database}\n");
    Ok(counts.into_iter().map(line).collect())
}

fn inspect_data(dir: &Path) -> Done {
    let disk = Arc::new(ReadOnlyDisk::new(dir));
    let inspection = inspect_with(disk.clone(), validator).map_err(failed)?;
    let mut text = String::new();
    describe(&inspection, &disk, &mut text).expect("writing into a string does not fail");
    say(&text);
    if inspection.damage.is_empty() && inspection.inadmissible.is_empty() {
        Ok(Exit::Stopped)
    } else {
        Ok(Exit::DataDir)
    }
}

/// The command validator for the state machine with this identity. For any machine but the
/// key/value store, every command passes.
fn validator(machine: &str) -> CommandValidator {
    match Kv::of_identity(machine) {
        Some(store) => {
            let gate = store.gate();
            Box::new(move |command| gate(command))
        }
        None => Box::new(|_| Ok(())),
    }
}

/// Prints what a backup holds, on standard error if standard output has the backup itself.
fn report(file: &Path, text: &str) {
    if names_stream(file, io::stdout()) {
        eprint!("{text}");
    } else {
        say(text);
    }
}

fn run_backup(dir: &Path, file: &Path, stop: &StopPoint) -> Done {
    check_target(file).map_err(failed)?;
    if let Some(lineages) = Lineages::open(dir) {
        return back_up_archived(&lineages.choose(stop)?, file, stop);
    }

    let mut stored = offline::read(dir).map_err(failed)?;
    warn_of_quarantine(dir, stored.quarantined());
    let last_index = stored.last().index;
    let cut = stop.index(&Log::Node(dir, &stored)).and_then(|index| {
        let stopped = index.map(|index| stored.stop_before(index));
        stopped.transpose().map(|_| index).map_err(failed)
    });
    let stop = match cut {
        Ok(index) => index,
        Err(Failure { exit, message }) => {
            drop(stored);
            // The log archive may still have a point that the node's own log does not.
            let archived = Lineages::of_node(dir).ok_or(Failure::new(exit, message.clone()))?;
            let done = back_up_archived(&archived, file, stop);
            return done.map_err(|Failure { exit, message: archive_message }| {
                let mut lines = vec![message, archive_message];
                lines.extend(Lineages::beside_node(dir, stop));
                Failure::new(exit, lines.join("\nkvnode: "))
            });
        }
    };

    let may_copy = stored.snapshot().is_some() && stop.is_none();
    let give_up = |stored: &StoredState, reason: String| {
        if !may_copy {
            return Err(Failure::new(Exit::DataDir, reason));
        }
        let done = copy_snapshot(dir, file)?;
        let mut has_commands = false;
        let read = stored.for_each(stored.base().index, |entry| {
            has_commands = matches!(entry.payload, Payload::Command(_));
            if has_commands { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
        });
        read.map_err(failed)?;
        if has_commands {
            let text = format!("the writes after the snapshot are left out: {reason}");
            return Err(Failure::new(Exit::Failed, text));
        }
        Ok(done)
    };

    let Some(empty) = Kv::of_identity(&stored.identity().machine) else {
        return give_up(
            &stored,
            format!(
                "this kvnode cannot execute the log of {:?}. For a complete backup, use kvcli backup, \
             or call raftkv::node::offline::back_up in your program (docs/operate/embedded.md)",
                stored.identity().machine
            ),
        );
    };
    let info = match offline::write_backup(&stored, dir, file, empty) {
        Ok(info) => info,
        Err(offline::Error::Storage(error)) => return Err(failed(error)),
        Err(error) => return give_up(&stored, error.to_string()),
    };

    let last = stored.last().index;
    let committed = stored.committed();
    report(file, &format!("{}: {}\n", file.display(), Described(&info)));
    if let Some(index) = stop {
        report(file, &describe_cut(&Log::Node(dir, &stored), index, last_index));
    }
    report(file, &format!("known to be committed: up to entry {committed}\n"));
    if committed < last {
        report(
            file,
            &format!(
                "also included: entries {} to {last}. The last of them may be writes that were never \
                 acknowledged: only a clean stop records how far the log is committed\n",
                committed + 1
            ),
        );
    }

    for damage in stored.damage() {
        eprintln!("kvnode: warning: {damage}");
    }
    let has_lost_writes = stored.quarantined().is_some_and(|found| {
        !matches!(found.cause, QuarantineCause::SecondCluster | QuarantineCause::Conflict)
    });
    // The state before a stop point does not depend on what follows it.
    if stop.is_none() && (has_lost_writes || !stored.damage().is_empty()) {
        return Err(incomplete(last));
    }
    Ok(Exit::Stopped)
}

/// The end of a backup that holds only what a damaged directory has left.
fn incomplete(last: Index) -> Failure {
    let text = format!(
        "the backup is written, but ends at entry {last} and may lack acknowledged writes. Restore \
         it only if no other node and no log archive has more"
    );
    Failure::new(Exit::Failed, text)
}

fn back_up_archived(archived: &Archived, file: &Path, stop: &StopPoint) -> Done {
    let replayed = archived.replay(stop)?;
    let write = |out: &mut dyn io::Write| Kv::write_snapshot(&replayed.state.snapshot(), out);
    let (source, identity) = (replayed.base.path.parent(), &replayed.base.identity);
    let info = write_backup_for(source, file, identity, replayed.meta, write).map_err(failed)?;
    report(file, &format!("{}: {}\n{}", file.display(), Described(&info), replayed.report));
    Ok(Exit::Stopped)
}

/// Backs up a directory whose log this version cannot execute.
fn copy_snapshot(dir: &Path, file: &Path) -> Done {
    let backup = back_up(dir, file).map_err(failed)?;
    for error in &backup.passed_over {
        eprintln!("kvnode: a newer snapshot was skipped: {error}");
    }
    let info = Described(&backup.info);
    report(file, &format!("{}: {info}\n", file.display()));
    if !backup.passed_over.is_empty() {
        return Err(incomplete(backup.info.meta.last.index));
    }
    Ok(Exit::Stopped)
}

/// Maximum number of invalid commands shown.
const MAX_COMMANDS: usize = 20;

/// Maximum bytes shown of each.
const SHOWN: usize = 64;

fn describe_command(command: &InspectedCommand, out: &mut String) -> fmt::Result {
    let InspectedCommand { id, bytes, reason } = command;
    let shown = bytes[..bytes.len().min(SHOWN)].escape_ascii();
    let more = if bytes.len() > SHOWN { "..." } else { "" };
    let index = id.index;
    let term = id.term;
    let len = bytes.len();
    writeln!(
        out,
        "entry      {index} of term {term} cannot be executed: {reason}. Its {len} bytes are \
         \"{shown}\"{more}"
    )
}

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

fn describe(inspection: &Inspection, disk: &Arc<ReadOnlyDisk>, out: &mut String) -> fmt::Result {
    let identity = &inspection.identity;
    let node = identity.node;
    let cluster = &identity.cluster;
    writeln!(out, "node       {node} of cluster {cluster:?}")?;
    writeln!(out, "folder     {:032x}", inspection.dir)?;
    writeln!(out, "machine    {}", identity.machine)?;
    match inspection.hard_state.map(|state| (state.term, state.vote)) {
        None => writeln!(out, "term       not readable")?,
        Some((term, None)) => writeln!(out, "term       {term}, no vote")?,
        Some((term, Some(vote))) => {
            let id = vote.id;
            writeln!(out, "term       {term}, vote for node {id}")?;
        }
    }

    for segment in &inspection.segments {
        let entries = match &segment.entries {
            None => "no entries".into(),
            Some(range) => format!("entries {} to {}", range.start(), range.end()),
        };
        let name = &segment.name;
        let bytes = segment.bytes;
        let records = segment.records;
        let used = segment.record_bytes;
        writeln!(
            out,
            "log        {name}: {entries} in {records} records, {used} of {bytes} bytes used"
        )?;
    }
    for found in &inspection.snapshots {
        let name = &found.name;
        match &found.info {
            Some(info) => writeln!(out, "snapshot   {name}: {}", Described(info))?,
            None => writeln!(out, "snapshot   {name}: damaged")?,
        }
    }
    for name in &inspection.unused {
        writeln!(out, "unused     {name}")?;
    }

    describe_history(inspection, disk, out)?;
    describe_start(inspection, out)?;
    for command in inspection.inadmissible.iter().take(MAX_COMMANDS) {
        describe_command(command, out)?;
    }
    if Kv::of_identity(&identity.machine).is_none() {
        writeln!(out, "note       kvnode cannot check the commands of this state machine")?;
    }

    for note in &inspection.notes {
        writeln!(out, "note       {note}")?;
    }
    for damage in &inspection.damage {
        writeln!(out, "damage     {damage}")?;
    }

    match (inspection.damage.len(), inspection.inadmissible.len()) {
        (0, 0) => writeln!(out, "sound: all checksums hold"),
        (0, count) => {
            let commands = counted(count, "command", "commands");
            writeln!(out, "unusable: all checksums hold, but {commands} cannot be executed")
        }
        (1, _) => writeln!(out, "damaged: see above"),
        (count, _) => writeln!(out, "damaged in {count} places: see above"),
    }
}

/// Describes what decides between survivors. Errors are left out, because the inspection has them.
fn describe_history(
    inspection: &Inspection,
    disk: &Arc<ReadOnlyDisk>,
    out: &mut String,
) -> fmt::Result {
    if let Ok(Some(origin)) = origin_of(disk.clone()) {
        let checksum = origin.checksum;
        let index = origin.index;
        writeln!(out, "origin     {checksum:08x}, restored or recovered at entry {index}")?;
    }
    if let Ok(Some(quarantined)) = quarantine_of(disk.clone()) {
        writeln!(out, "quarantine {quarantined}")?;
    }

    if let Some(mark) = ApplyMark::left_in(disk.clone()).filter(|mark| mark.deaths > 0) {
        let (index, term) = (mark.suspect.index, mark.suspect.term);
        writeln!(
            out,
            "applying   entry {index} of term {term} was begun and not finished; attempts: {}",
            mark.deaths
        )?;
    }

    // A directory on which no node starts may still be the best one to recover or back up.
    let readable = || StoredState::read(disk.clone(), 0).ok().map(|stored| stored.last());
    if let Some(last) = inspection.start.map(|(_, last)| last).or_else(readable) {
        writeln!(out, "last entry term {}, index {}", last.term, last.index)?;
    }
    Ok(())
}

/// Describes the snapshot and log that a node would start from.
fn describe_start(inspection: &Inspection, out: &mut String) -> fmt::Result {
    let start = inspection.start;
    match start.filter(|_| inspection.inadmissible.is_empty()) {
        Some((base, last)) if base.index > 0 => {
            let (base, last) = (base.index, last.index);
            writeln!(out, "start      from the snapshot up to {base}, the log up to {last}")
        }
        Some((_, last)) => writeln!(out, "start      from the log up to {}", last.index),
        None => writeln!(out, "start      the node would not start"),
    }
}
