//! Self-repair: sets a damaged data directory aside, so that the node can rejoin with a new one.

use std::path::Path;
use std::sync::Arc;

use super::data_dir::{self, Opened};
use crate::machine::StateMachine;
use crate::node::Config;
use crate::node::membership::rejoin_check::check_rejoin;
use crate::raft::Configuration;
use crate::storage::{DamagedDir, Disk, Identity, StorageError};

type OpenedDisk = Result<Arc<dyn Disk>, StorageError>;

/// Opens the data directory, after a self-repair if it is damaged.
pub(super) fn open(
    config: &Config,
    machine: &impl StateMachine,
    mut open_disk: impl FnMut(&Path) -> OpenedDisk,
) -> Result<Opened, StorageError> {
    let mut open = || data_dir::open(config, &open_disk(&config.data)?, machine);
    match open() {
        // A custom disk may keep its files outside the file system.
        Err(error @ StorageError::Damaged { .. }) if config.data.is_dir() => {
            set_aside(config, &machine.identity(), error)?;
            open()
        }
        opened => opened,
    }
}

/// Adapts a function that cannot open the disk a second time, as a self-repair requires.
pub(crate) fn opening_once(
    open_disk: impl FnOnce(&Path) -> OpenedDisk,
) -> impl FnMut(&Path) -> OpenedDisk {
    let mut unused = Some(open_disk);
    move |path: &Path| match unused.take() {
        Some(open_disk) => open_disk(path),
        None => Err(StorageError::Unusable {
            path: path.into(),
            problem: "it was damaged, and its files have been set aside".into(),
            advice: "Start the node again: it is then rebuilt from the other nodes",
        }),
    }
}

/// Sets the directory aside if the other nodes can rebuild this replica. `error` is why the node
/// did not start. A failure changes nothing, unless it is in the renaming itself.
fn set_aside(config: &Config, machine: &str, mut error: StorageError) -> Result<(), StorageError> {
    let identity =
        Identity { cluster: config.cluster.clone(), node: config.id, machine: machine.to_string() };
    let damaged = match DamagedDir::find(&config.data, &identity) {
        Ok(Some(damaged)) => damaged,
        Err(failure @ StorageError::Io { .. }) => return Err(failure),
        // A custom disk may still hold the lock, or keep other files at this path.
        _ => return Err(error),
    };

    let founders = Configuration::founding(config.members.clone());
    let damaged = damaged.with_founders(founders);
    let verdict = if config.rejoins {
        check_rejoin(config, &damaged)
    } else {
        Err("--no-rejoin is given (Config::rejoins is false)".into())
    };
    if let Err(why) = verdict {
        if let StorageError::Damaged { problem, .. } = &mut error {
            *problem += &format!(". It was not set aside: {why}");
        }
        return Err(error);
    }

    let done = damaged.set_aside()?;
    let kept = match &done.snapshot {
        Some(info) => format!("the snapshot up to entry {}", info.meta.last.index),
        None => "nothing".into(),
    };
    log::warn!(
        "the damaged data directory is set aside as {}; node {} keeps {kept} and rejoins with \
         directory id {:08x}. `kvnode inspect` shows what was wrong",
        done.aside.display(),
        config.id,
        (done.dir >> 96) as u32,
    );
    Ok(())
}
