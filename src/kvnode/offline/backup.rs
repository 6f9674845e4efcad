//! `kvnode backup`: writes a backup file from a data directory or a backup directory.
//!
//! Normally the log is executed on top of the snapshot. There are two fallbacks: the node's log
//! archive, for a stop point that its log does not have; and a plain copy of the snapshot, for a
//! log that this program cannot execute.

use std::io;
use std::ops::ControlFlow;
use std::path::Path;

use super::Described;
use crate::kv::Kv;
use crate::kvnode::archived::Archived;
use crate::kvnode::entries::Log;
use crate::kvnode::exit::{Done, Exit, Failure, failed};
use crate::kvnode::lineages::Lineages;
use crate::kvnode::output::{say, warn_of_quarantine};
use crate::kvnode::stop_point::{StopPoint, describe_cut};
use crate::machine::StateMachine;
use crate::node::offline;
use crate::raft::{Index, Payload};
use crate::storage::{
    QuarantineCause, StoredState, back_up, check_target, names_stream, write_backup_for,
};

pub(super) fn run(dir: &Path, file: &Path, stop: &StopPoint) -> Done {
    check_target(file).map_err(failed)?;
    if let Some(lineages) = Lineages::open(dir) {
        return back_up_archived(&lineages.choose(stop)?, file, stop);
    }

    let mut stored = offline::read(dir).map_err(failed)?;
    warn_of_quarantine(dir, stored.quarantined());
    let last_before_cut = stored.last().index;
    let cut = match cut_at_stop_point(&mut stored, dir, stop) {
        Ok(cut) => cut,
        Err(failure) => {
            drop(stored);
            return fall_back_to_archive(dir, file, stop, failure);
        }
    };

    let Some(empty) = Kv::of_identity(&stored.identity().machine) else {
        let reason = format!(
            "this kvnode cannot execute the log of {:?}. For a complete backup, use kvcli backup, \
             or call raftkv::node::offline::back_up in your program (docs/operate/embedded.md)",
            stored.identity().machine
        );
        return fall_back_to_snapshot(&stored, dir, file, cut, reason);
    };
    let info = match offline::write_backup(&stored, dir, file, empty) {
        Ok(info) => info,
        Err(offline::Error::Storage(error)) => return Err(failed(error)),
        Err(error) => return fall_back_to_snapshot(&stored, dir, file, cut, error.to_string()),
    };

    report(file, &format!("{}: {}\n", file.display(), Described(&info)));
    if let Some(index) = cut {
        report(file, &describe_cut(&Log::Node(dir, &stored), index, last_before_cut));
    }
    report_commit(file, &stored);
    for damage in stored.damage() {
        eprintln!("kvnode: warning: {damage}");
    }

    // The state before a stop point does not depend on what follows it.
    if cut.is_none() && may_lack_writes(&stored) {
        return Err(incomplete(stored.last().index));
    }
    Ok(Exit::Stopped)
}

/// Leaves the entries from the stop point on out of the state. Returns the index of the first such
/// entry, or `None` without a stop point.
fn cut_at_stop_point(
    stored: &mut StoredState,
    dir: &Path,
    stop: &StopPoint,
) -> Result<Option<Index>, Failure> {
    let cut = stop.index(&Log::Node(dir, stored))?;
    if let Some(index) = cut {
        stored.stop_before(index).map_err(failed)?;
    }
    Ok(cut)
}

/// Whether the directory may have lost writes that its node acknowledged.
fn may_lack_writes(stored: &StoredState) -> bool {
    // These two causes concern the node's cluster. Its own log is whole.
    let has_lost_writes = stored.quarantined().is_some_and(|found| {
        !matches!(found.cause, QuarantineCause::SecondCluster | QuarantineCause::Conflict)
    });
    has_lost_writes || !stored.damage().is_empty()
}

/// Looks for the stop point in the node's log archive, after its log has failed to provide it. If
/// the archive fails too, the result has both messages and the first exit code.
fn fall_back_to_archive(dir: &Path, file: &Path, stop: &StopPoint, in_log: Failure) -> Done {
    let Some(archived) = Lineages::of_node(dir) else {
        return Err(in_log);
    };
    back_up_archived(&archived, file, stop).map_err(|in_archive| {
        let mut lines = vec![in_log.message, in_archive.message];
        lines.extend(Lineages::beside_node(dir, stop));
        Failure::new(in_log.exit, lines.join("\nkvnode: "))
    })
}

fn back_up_archived(archived: &Archived, file: &Path, stop: &StopPoint) -> Done {
    let replayed = archived.replay(stop)?;
    let write = |out: &mut dyn io::Write| Kv::write_snapshot(&replayed.state.snapshot(), out);
    let (source, identity) = (replayed.base.path.parent(), &replayed.base.identity);
    let info = write_backup_for(source, file, identity, replayed.meta, write).map_err(failed)?;
    report(file, &format!("{}: {}\n{}", file.display(), Described(&info), replayed.report));
    Ok(Exit::Stopped)
}

/// Copies the snapshot, because the log cannot be executed for this `reason`. Succeeds only if the
/// copy lacks no write.
fn fall_back_to_snapshot(
    stored: &StoredState,
    dir: &Path,
    file: &Path,
    cut: Option<Index>,
    reason: String,
) -> Done {
    // The newest snapshot may include the entries that a stop point is meant to leave out.
    if stored.snapshot().is_none() || cut.is_some() {
        return Err(Failure::new(Exit::DataDir, reason));
    }

    let backup = back_up(dir, file).map_err(failed)?;
    for error in &backup.passed_over {
        eprintln!("kvnode: a newer snapshot was skipped: {error}");
    }
    report(file, &format!("{}: {}\n", file.display(), Described(&backup.info)));
    if !backup.passed_over.is_empty() {
        return Err(incomplete(backup.info.meta.last.index));
    }

    if has_commands_after_snapshot(stored)? {
        let text = format!("the writes after the snapshot are left out: {reason}");
        return Err(Failure::new(Exit::Failed, text));
    }
    Ok(Exit::Stopped)
}

fn has_commands_after_snapshot(stored: &StoredState) -> Result<bool, Failure> {
    let mut has_commands = false;
    let read = stored.for_each(stored.base().index, |entry| {
        has_commands = matches!(entry.payload, Payload::Command(_));
        if has_commands { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    });
    read.map_err(failed)?;
    Ok(has_commands)
}

/// Prints what a backup holds, on standard error if standard output has the backup itself.
fn report(file: &Path, text: &str) {
    if names_stream(file, io::stdout()) {
        eprint!("{text}");
    } else {
        say(text);
    }
}

/// Reports which of the backup's entries are known to be committed.
fn report_commit(file: &Path, stored: &StoredState) {
    let last = stored.last().index;
    let committed = stored.committed();
    report(file, &format!("known to be committed: up to entry {committed}\n"));
    if committed < last {
        let text = format!(
            "also included: entries {} to {last}. The last of them may be writes that were never \
             acknowledged: only a clean stop records how far the log is committed\n",
            committed + 1
        );
        report(file, &text);
    }
}

/// The failure for a backup that holds only what a damaged directory has left.
fn incomplete(last: Index) -> Failure {
    let text = format!(
        "the backup is written, but ends at entry {last} and may lack acknowledged writes. Restore \
         it only if no other node and no log archive has more"
    );
    Failure::new(Exit::Failed, text)
}
