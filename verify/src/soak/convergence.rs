//! The final convergence check: all nodes hold the same state, by their status and on disk.

use std::collections::BTreeSet;
use std::path::Path;
use std::sync::Arc;

use raftkv::kv::{Kv, Limits};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Index, Payload};
use raftkv::storage::{Identity, Options, ReadOnlyDisk, RealDisk, Storage, inspect};
use raftkv::wire::client::Status;

/// The index up to which all nodes have applied the log, if they have converged.
pub fn applied_index(statuses: &[Status], nodes: usize) -> Option<Index> {
    let reached: BTreeSet<_> =
        statuses.iter().map(|status| (status.applied, status.commit, status.last_index)).collect();
    let (applied, commit, last) = *reached.first()?;
    let converged = statuses.len() == nodes && reached.len() == 1;
    (converged && applied == commit && commit == last).then_some(applied)
}

/// Computes the digest of the state at `index`, including sessions, from the data directory of a
/// stopped node. Returns `None` if its log ends earlier: a node may apply committed entries before
/// its own disk has synced them.
pub fn digest(dir: &Path, index: Index) -> Result<Option<u64>, String> {
    let with_path = |error: &dyn ToString| format!("{}: {}", dir.display(), error.to_string());
    let inspection =
        inspect(Arc::new(ReadOnlyDisk::new(dir))).map_err(|error| with_path(&error))?;
    if let Some(damage) = inspection.damage.first() {
        return Err(with_path(damage));
    }
    let identity: Identity = inspection.identity;
    let disk = RealDisk::open(dir).map_err(|error| with_path(&error))?;
    let opened = Storage::open(Arc::new(disk), &identity, Options::default());
    let (storage, recovered) = opened.map_err(|error| with_path(&error))?;
    let last = recovered.entries.last().map_or(recovered.base, |entry| entry.id);
    if last.index < index {
        return Ok(None);
    }
    let mut machine = Kv::new(Limits::default());
    if let Some(info) = &recovered.snapshot {
        let file = storage.snapshots().open(info.meta.last);
        let mut file = file.map_err(|error| with_path(&error))?;
        machine = machine.restore(&mut file).map_err(|error| with_path(&error))?;
        if info.meta.last.index > index {
            return Err(with_path(&"its snapshot is newer than the entry to compare"));
        }
    }
    for entry in recovered.entries.iter().filter(|e| e.id.index <= index) {
        if let Payload::Command(command) = &entry.payload {
            let at = At { index: entry.id.index, time_ms: entry.time_ms };
            machine.apply(at, command);
        }
    }
    Ok(Some(machine.digest()))
}
