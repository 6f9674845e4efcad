//! `kvnode recover`: forces a one-node cluster from a surviving node's data directory.

use std::fmt::Write as _;
use std::io::{self, BufRead};
use std::path::{Path, PathBuf};

use super::exit::{Done, Exit, failed, of_offline};
use super::output::{note_root_owner, say, warn_of_quarantine};
use super::stop_point::{StopPoint, describe_cut};
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::node::offline;
use crate::raft::{LoggedConfiguration, Member, NodeId};
use crate::storage::{StorageError, Survivor, archive, finish_recovery, interrupted_recovery};

pub(super) fn recover(
    folders: &[PathBuf],
    address: Option<String>,
    yes: bool,
    stop: &StopPoint,
) -> Done {
    for folder in folders {
        if finish(folder, || yes || is_confirmed())? {
            return Ok(Exit::Stopped);
        }
    }

    let (folder, mut survivor) = choose(folders)?;
    let address = offline::address_of(&survivor, address.as_deref()).map_err(of_offline)?;
    let stop = stop.index(folder).map_err(|failure| with_archive_hint(folder, failure))?;
    let last_index = survivor.last().index;
    if let Some(index) = stop {
        survivor
            .stop_before(index)
            .map_err(failed)
            .map_err(|failure| with_archive_hint(folder, failure))?;
    }

    let store = Kv::of_identity(&survivor.identity().machine);
    let state = store.map(|empty| offline::state_of(&survivor, empty));
    let state = state.transpose().map_err(of_offline)?;

    say(&describe(folder, &survivor, &address, last_index));
    if let Some(index) = stop {
        say(&describe_cut(folder, index, last_index));
    }
    if !yes && !is_confirmed() {
        return Err(not_confirmed());
    }

    let done = match &state {
        Some(state) => survivor
            .recover(&address, |out| Kv::write_snapshot(state, out))
            .map(|done| (done.aside, done.folder)),
        None => survivor.recover_unexecuted(&address),
    };
    let (aside, new) = done.map_err(failed)?;

    let next = if state.is_some() {
        "start it with its --id and --data; then each other node, empty, with --join"
    } else {
        "start the program that ran on it; then each other node, empty, with Config::join in place \
         of Config::members"
    };
    say(&format!(
        "{}: node {} alone, directory {new:032x}, with the state up to entry {}\nthe old files are \
         in {}\nnext: {next}\n",
        folder.display(),
        survivor.identity().node,
        survivor.last().index,
        aside.display(),
    ));
    note_root_owner(folder);
    Ok(Exit::Stopped)
}

fn with_archive_hint(folder: &Path, (exit, mut message): (Exit, String)) -> (Exit, String) {
    if let Some(archive) = archive::location(folder) {
        let archive = archive.display();
        message +=
            &format!(". For an earlier point, use the log archive: kvnode restore {archive}");
    }
    (exit, message)
}

/// Reads all directories and returns the most up-to-date one. An unusable directory is an error and
/// is not skipped, because it may hold writes that the others lack.
fn choose(named: &[PathBuf]) -> Result<(&Path, Survivor), (Exit, String)> {
    let mut folders = Vec::<&Path>::new();
    let mut survivors = Vec::new();
    for folder in named {
        // A directory that is named twice would wait for its own lock.
        let real = folder.canonicalize().ok();
        if folders.iter().any(|seen| seen.canonicalize().ok() == real) {
            continue;
        }
        let survivor = Survivor::find_abridged(folder, 0).map_err(refused)?;
        warn_of_quarantine(folder, survivor.quarantined());
        folders.push(folder);
        survivors.push(survivor);
    }

    let best = Survivor::choose(&survivors).map_err(failed)?;
    if survivors.len() > 1 {
        for (folder, survivor) in folders.iter().zip(&survivors) {
            let folder = folder.display();
            let node = survivor.identity().node;
            let last = survivor.last();
            say(&format!(
                "survivor   {folder}: node {node}, last entry term {}, index {}\n",
                last.term, last.index
            ));
        }
        say(&format!("chosen     {}\n", folders[best].display()));
    }
    Ok((folders[best], survivors.swap_remove(best)))
}

/// Finishes an interrupted recovery, and returns whether there was one. Asks for confirmation
/// again, because the node may have run on its old directory since.
fn finish(folder: &Path, confirm: impl FnOnce() -> bool) -> Result<bool, (Exit, String)> {
    if let Some(complete) = interrupted_recovery(folder).map_err(failed)? {
        describe_interrupted(folder, &complete)?;
        if !confirm() {
            return Err(not_confirmed());
        }
    }
    // A recovery inside the directory needs no second answer: any start would have finished it.
    let finished = finish_recovery(folder).map_err(failed)?;
    if finished {
        let folder = folder.display();
        say(&format!("{folder}: finished a recovery that was interrupted\n"));
    }
    Ok(finished)
}

fn describe_interrupted(folder: &Path, complete: &Path) -> Result<(), (Exit, String)> {
    let last = Survivor::find(complete).map_err(failed)?.last();
    say(&format!(
        "a recovery was interrupted before {} was renamed to {}. It forces a one-node cluster \
         with the state up to entry {} of term {}. If the node has run since then, do not \
         continue: its later writes are not included\n",
        complete.display(),
        folder.display(),
        last.index,
        last.term
    ));
    Ok(())
}

fn not_confirmed() -> (Exit, String) {
    let message = "not confirmed, so nothing has been changed";
    (Exit::Failed, message.into())
}

/// Adds advice for a damaged directory, which cannot be recovered: what it lacks is unknown.
fn refused(error: StorageError) -> (Exit, String) {
    let damaged = matches!(error, StorageError::Damaged { .. });
    let (exit, message) = failed(error);
    if damaged {
        let advice = "To recover, choose another survivor's directory. If there is none, save \
                what is readable (kvnode backup) and create a new cluster from it (kvnode \
                restore)";
        (exit, format!("{message}. {advice}"))
    } else {
        (exit, message)
    }
}

/// The plan that the operator has to confirm. `end` is the last index in the directory.
fn describe(folder: &Path, survivor: &Survivor, address: &str, end: u64) -> String {
    let identity = survivor.identity();
    let last = survivor.last();
    let id = identity.node;

    let mut text = String::new();
    let mut line = |name: &str, value: String| {
        writeln!(text, "{name:<10} {value}").expect("writing into a string does not fail");
    };
    line("node", format!("{id} of cluster {:?}", identity.cluster));
    line("members", members(survivor.members().as_ref(), id));
    line("log", format!("up to entry {} of term {}", last.index, last.term));

    let certain = survivor.snapshot().map_or(0, |info| info.meta.last.index);
    line(
        "committed",
        match certain {
            0 => "unknown: there is no snapshot".into(),
            index => format!("up to entry {index}, the end of the snapshot"),
        },
    );
    if last.index > certain {
        let message = format!(
            "the entries {} to {} are kept, whether or not they were acknowledged",
            certain + 1,
            last.index
        );
        line("included", message);
    }

    let message = format!(
        "what the lost nodes acknowledged after entry {end}; this directory cannot tell how much \
         that is"
    );
    line("lost", message);
    let message = format!(
        "a cluster of node {id} alone, at {address}, in {}. Nodes of the old cluster that come \
         back are refused",
        folder.display()
    );
    line("result", message);
    text
}

/// The last known members.
fn members(known: Option<&LoggedConfiguration>, id: NodeId) -> String {
    let Some(known) = known else {
        return "not known: none are in the log".into();
    };
    let name = |member: &Member| {
        if member.id == id { format!("{} (this one)", member.id) } else { member.id.to_string() }
    };
    let names: Vec<String> = known.configuration.contacts().map(name).collect();
    names.join(", ")
}

/// Prompts for confirmation. End of input means no.
fn is_confirmed() -> bool {
    eprint!("Type yes to continue: ");
    let mut line = String::new();
    let read = io::stdin().lock().read_line(&mut line);
    read.is_ok() && line.trim() == "yes"
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::sync::Arc;

    use super::*;
    use crate::kv::Limits;
    use crate::raft::{Entry, EntryId, HardState, Payload, Write};
    use crate::storage::{Identity, Options, RealDisk, Storage};

    /// A data directory with one entry.
    fn make(folder: &Path) {
        let identity = Identity {
            cluster: "raftkv".into(),
            node: 3,
            machine: Kv::new(Limits::default()).identity(),
        };
        let disk = Arc::new(RealDisk::open(folder).unwrap());
        let (mut storage, _) = Storage::open(disk, &identity, Options::default()).unwrap();
        let entry =
            Entry { id: EntryId { term: 1, index: 1 }, time_ms: 0, payload: Payload::Empty };
        let write = Write {
            id: 1,
            hard_state: Some(HardState { term: 1, vote: None }),
            restart: None,
            entries: vec![entry],
        };
        storage.write(&write).unwrap();
    }

    /// The node may have gone on for weeks with the directory that the recovery was made from.
    #[test]
    fn an_interrupted_recovery_is_finished_only_after_confirmation() {
        let above = tempfile::TempDir::new().unwrap();
        let folder = above.path().join("3");
        assert_eq!(finish(&folder, || true).map_err(|error| error.1), Ok(false));
        make(&above.path().join("3.recovered"));
        let (_, message) = finish(&folder, || false).unwrap_err();
        assert!(message.contains("nothing has been changed"), "{message}");
        assert!(!fs::exists(&folder).unwrap());
        assert_eq!(finish(&folder, || true).map_err(|error| error.1), Ok(true));
        assert!(fs::exists(&folder).unwrap());
    }
}
