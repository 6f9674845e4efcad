//! `kvnode inspect`: verifies and describes a data directory, a backup directory or a backup file.

use std::collections::BTreeMap;
use std::fmt::{self, Write as _};
use std::io;
use std::path::Path;
use std::sync::Arc;

use super::{Described, has_no_log, is_one_backup};
use crate::kv::{Kv, Records};
use crate::kvnode::entries::{self, Log, Selection};
use crate::kvnode::exit::{Done, Exit, failed};
use crate::kvnode::lineages::Lineages;
use crate::kvnode::output::say;
use crate::kvnode::stop_point::StopPoint;
use crate::machine::StateMachine;
use crate::storage::{
    ApplyMark, CommandValidator, Identity, InspectedCommand, Inspection, ReadOnlyDisk, StoredState,
    UnixMs, inspect_with, open_verified, origin_of, quarantine_of, read_preface,
};
use crate::util::plural::counted;

/// Maximum number of invalid commands shown.
const MAX_COMMANDS: usize = 20;

/// Maximum bytes shown of each.
const MAX_SHOWN_BYTES: usize = 64;

pub(super) fn run(path: &Path, selection: &Selection) -> Done {
    if selection.is_given() {
        return list_entries(path, selection);
    }
    if is_one_backup(path)? {
        return inspect_backup(path);
    }
    match Lineages::open(path) {
        Some(lineages) => lineages.inspect(),
        None => inspect_data(path),
    }
}

/// Lists entries of a backup directory's log archive, or of a data directory's log.
fn list_entries(path: &Path, selection: &Selection) -> Done {
    if is_one_backup(path)? {
        return Err(has_no_log(path));
    }
    if let Some(lineages) = Lineages::open(path) {
        let archived = lineages.choose(&StopPoint::default())?;
        return entries::list(&Log::Archived(&archived), selection);
    }

    // Damage is reported last, so that the readable entries are still listed.
    let mut stored = StoredState::open(Arc::new(ReadOnlyDisk::new(path)), 0).map_err(failed)?;
    let exit = entries::list(&Log::Node(path, &stored), selection)?;
    stored.check_log().map_err(failed)?;
    Ok(exit)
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
        if let Some(store) = Kv::of_identity(read_preface(machine, state)?.0) {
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

    describe_files(inspection, out)?;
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

fn describe_files(inspection: &Inspection, out: &mut String) -> fmt::Result {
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
    Ok(())
}

/// Describes what an operator needs to choose a directory for `recover` or `backup`. Read errors
/// are left out, because the inspection already lists them as damage.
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
    // A node refuses to start from a log with a command that it cannot execute.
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

fn describe_command(command: &InspectedCommand, out: &mut String) -> fmt::Result {
    let InspectedCommand { id, bytes, reason } = command;
    let shown = bytes[..bytes.len().min(MAX_SHOWN_BYTES)].escape_ascii();
    let more = if bytes.len() > MAX_SHOWN_BYTES { "..." } else { "" };
    let index = id.index;
    let term = id.term;
    let len = bytes.len();
    writeln!(
        out,
        "entry      {index} of term {term} cannot be executed: {reason}. Its {len} bytes are \
         \"{shown}\"{more}"
    )
}
