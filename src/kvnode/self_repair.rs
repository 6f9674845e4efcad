//! Self-repair: sets a damaged data directory aside, so that the node can rejoin with a new one.

use super::exit::{Exit, of_storage};
use crate::node::{Config, check_rejoin};
use crate::raft::Configuration;
use crate::storage::{DamagedFolder, Identity, StorageError};

/// Sets the directory aside if the other nodes can rebuild this replica. `error` is why the node
/// did not start. A failure changes nothing, unless it is in the renaming itself.
pub(super) fn set_aside(
    config: &Config,
    machine: &str,
    error: &StorageError,
) -> Result<(), (Exit, String)> {
    let identity = Identity {
        cluster: config.cluster.clone(),
        node: config.id,
        machine: machine.to_string(),
    };
    let stop = |error: StorageError| (of_storage(&error), error.to_string());
    let found = DamagedFolder::find(&config.data, &identity).map_err(stop)?;
    let Some(damaged) = found else {
        return Err((Exit::Folder, error.to_string()));
    };
    let founders = Configuration::founding(config.members.clone());
    let damaged = damaged.with_founders(founders);
    let unchanged = |why: String| {
        let message = format!("{}. It was not set aside: {why}", damaged.problem());
        (Exit::Folder, message)
    };
    if !config.rejoins {
        return Err(unchanged("--no-rejoin is given".into()));
    }
    check_rejoin(config, &damaged).map_err(unchanged)?;
    let done = damaged.set_aside().map_err(stop)?;
    let kept = match &done.snapshot {
        Some(info) => format!("the snapshot up to entry {}", info.meta.last.index),
        None => "nothing".into(),
    };
    log::warn!(
        "the damaged data directory is set aside as {}; node {} keeps {kept} and rejoins with \
         directory id {:08x}. `kvnode inspect` shows what was wrong",
        done.aside.display(),
        config.id,
        (done.folder >> 96) as u32,
    );
    Ok(())
}
