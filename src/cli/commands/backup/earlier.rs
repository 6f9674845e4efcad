//! Saves an earlier moment of a running cluster, by a replay of its [past](super::past).

use std::ops::ControlFlow;
use std::path::Path;

use super::BackupFile;
use super::past::Past;
use crate::cli::error::Failure;
use crate::kv::Kv;
use crate::machine::StateMachine;
use crate::raft::Index;
use crate::replay::{History, dated};
use crate::storage::{UnixMs, write_backup};

/// The first entry to leave out of a backup.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Before {
    Index(Index),
    Time(u64),
}

/// Writes the state before a point to a new file or a pipe. A failure leaves no file.
pub(super) fn save(past: &Past, file: &Path, before: Before) -> Result<BackupFile, Failure> {
    let index = match before {
        Before::Index(index) => index,
        Before::Time(unix_ms) => first_at(past, UnixMs(unix_ms))?,
    };
    // A mistyped index must not include the entry that it was meant to leave out.
    if !(2..=past.last + 1).contains(&index) {
        return Err(Failure::Input(format!(
            "--before-index can be 2 to {}. Give a log index, as kvcli undo and the audit log show \
             it, not a revision",
            past.last + 1
        )));
    }

    let mut replay = past.replay_towards(index - 1)?;
    replay.run(index - 1, |_, _| ControlFlow::Continue(())).map_err(|error| past.explain(error))?;
    let store = &replay.state;
    let info = write_backup(file, past.identity(), replay.meta.clone(), |out| {
        Kv::write_snapshot(&store.snapshot(), out)
    })?;
    Ok(BackupFile {
        file: file.display().to_string(),
        revision: index - 1 + store.index_offset(),
        bytes: info.bytes,
        node: past.last_node(),
    })
}

/// The first entry at or after `time`, by the cluster's clock.
fn first_at(past: &Past, time: UnixMs) -> Result<Index, Failure> {
    let earlier = past.base_written_before(time)?;
    let base = past.base_from(earlier)?.unwrap_or(earlier);
    dated::search(past, base, time)?.first_entry().map_err(|problem| {
        Failure::no(format!(
            "the cluster's past was not saved: {problem}. Give --before-index, or restore keys \
             from a backup"
        ))
    })
}
