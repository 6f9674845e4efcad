//! Recovery, backup and restore of a data directory, without a quorum.
//!
//! `kvnode` does the same for the store. `docs/operate/embedded.md` has the procedures.
//!
//! ```no_run
//! use raftkv::node::offline::{self, Options};
//! # let machine = raftkv::kv::Kv::new(Default::default());
//!
//! // `machine` is the empty state machine that the program passes to `Node::start`.
//! offline::back_up("data/3", "last.backup", machine, &Options::default())?;
//! # Ok::<(), offline::Error>(())
//! ```

use std::collections::BTreeMap;
use std::io::{self, Write};
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::Arc;

use super::apply_loop::validation;
use super::recovery_check::{Subject, Survey};
use super::{Config, parse_members, store};
use crate::machine::StateMachine;
use crate::raft::{Configuration, Index, NodeId};
use crate::replay::{Replay, ReplayError};
use crate::storage::{self, Identity, Quarantined, ReadOnlyDisk, SnapshotInfo};
use crate::storage::{StorageError, StoredState, Survivor};
use crate::tls::Credentials;

/// The settings of [`recover`] and [`back_up`].
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct Options {
    /// Leaves out the log entry with this index and all later ones.
    pub before_index: Option<Index>,
    /// The advertised `host:port` of a recovered node. By default it is taken from the log.
    pub address: Option<String>,
    /// Uses a directory that may lack acknowledged writes, instead of failing with
    /// [`Error::Incomplete`]. [`recover`] still refuses a damaged log: restore a backup of it.
    /// A diverged directory is always refused.
    pub allows_incomplete: bool,
    /// The node's [`Config::tls`], with which [`recover`] asks the other members. Without it, one
    /// that runs may refuse to answer, which prevents the recovery.
    pub tls: Option<Arc<Credentials>>,
    /// The node's [`Config::reach`].
    pub reach: BTreeMap<NodeId, String>,
    /// Makes [`recover`] ask no other member, for a rehearsal on a copy of the directory.
    pub is_forced: bool,
}

/// Why a recovery, a backup or a restore failed.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum Error {
    /// A file or directory cannot be used.
    #[error(transparent)]
    Storage(#[from] StorageError),
    /// The settings are invalid, or the directory belongs to another state machine.
    #[error("{0}")]
    Config(String),
    /// The state machine cannot restore the snapshot.
    #[error("cannot load the snapshot: {0}. Use the version of the program that wrote it")]
    Snapshot(io::Error),
    /// The state machine cannot restore the state that it would write.
    #[error(
        "no node could start from this state, because {0}. Correct that type in the program, and \
         repeat the call"
    )]
    Unreadable(io::Error),
    /// The state machine cannot execute a logged command.
    #[error(
        "entry {index} cannot be executed: {reason}. Use the version of the program that wrote it, \
         or leave out this entry and all later ones with --before-index {index} \
         (Options::before_index)"
    )]
    #[non_exhaustive]
    Entry {
        /// The log index of the command.
        index: Index,
        /// Why the state machine refuses the command.
        reason: String,
    },
    /// The directory is damaged or quarantined.
    #[error(
        "the data directory may lack acknowledged writes: {0}. Use that of another node, or set \
         Options::allows_incomplete"
    )]
    Incomplete(String),
    /// Another member's answer shows that a recovery would lose writes or split the cluster.
    #[error("nothing was changed: {0}. For a rehearsal on a copy, set Options::is_forced")]
    Refused(String),
}

impl Error {
    pub(crate) fn of_replay(error: ReplayError<StorageError>) -> Self {
        match error {
            ReplayError::Source(error) => Self::Storage(error),
            ReplayError::Snapshot(error) => Self::Snapshot(error),
            ReplayError::Entry(index, reason) => Self::Entry { index, reason },
            ReplayError::Missing(index) => Self::Incomplete(format!("entry {index} is missing")),
        }
    }
}

/// Rewrites a stopped node's data directory so that the node is the only voter of a new cluster.
/// A cluster that has permanently lost its majority cannot commit that membership change itself.
/// Returns the index of the last log entry in the recovered state.
///
/// It refuses if the other members serve, have a majority, or have a newer log. Those that do not
/// answer count as lost: writes that only they had are lost, and if they come back, they form a
/// separate cluster. So call this on an operator's order, never at each start. The old files are
/// kept in `DIR/before-recover`. After a crash, repeat the call; a repetition changes nothing else.
///
/// # Errors
/// Any [`Error`]. The directory is unchanged, or a repetition finishes the recovery.
pub fn recover<S: StateMachine>(
    data: impl AsRef<Path>,
    machine: S,
    options: &Options,
) -> Result<Index, Error> {
    let was_interrupted = storage::finish_recovery(data.as_ref())?;
    let mut survivor = Survivor::find(data.as_ref())?;
    check_machine(survivor.identity(), &machine)?;

    if was_interrupted {
        return Ok(survivor.last().index);
    }

    check_complete(&[], survivor.quarantined(), options)?;
    let address = address_of(&survivor, options.address.as_deref())?;
    if !survivor.is_recovered(&address, options.before_index) {
        check_members(&survey(&survivor, options))?;
        if let Some(index) = options.before_index {
            survivor.stop_before(index)?;
        }
        let state = Checked::of(replay(&survivor, machine)?.state)?;
        survivor.recover(&address, |out| state.write(out))?;
    }
    Ok(survivor.last().index)
}

/// Asks the other members of a survivor whose log is not cut yet.
pub(crate) fn survey(survivor: &Survivor, options: &Options) -> Survey {
    let Some(logged) = survivor.members() else {
        return Survey::default();
    };
    let subject = Subject {
        cluster: &survivor.identity().cluster,
        id: survivor.identity().node,
        members: &logged.configuration,
        last: survivor.last(),
        committed: survivor.committed(),
        stop: options.before_index,
        can_vote: survivor.can_vote(),
    };
    Survey::of(&subject, options)
}

pub(crate) fn check_members(survey: &Survey) -> Result<(), Error> {
    survey.objection().map_or(Ok(()), |why| Err(Error::Refused(why)))
}

/// Writes every command in a data directory to a new backup file, whether or not the node runs.
/// Returns the index of the last entry in the backup.
///
/// # Errors
/// Any [`Error`]. No file is left.
pub fn back_up<S: StateMachine>(
    data: impl AsRef<Path>,
    file: impl AsRef<Path>,
    machine: S,
    options: &Options,
) -> Result<Index, Error> {
    storage::check_target(file.as_ref())?;
    let mut stored = read(data.as_ref())?;
    check_machine(stored.identity(), &machine)?;
    check_complete(stored.damage(), stored.quarantined(), options)?;

    if let Some(index) = options.before_index {
        stored.stop_before(index)?;
    }
    let written = write_backup(&stored, data.as_ref(), file.as_ref(), machine)?;
    Ok(written.meta.last.index)
}

/// Creates the data directory of a new cluster's founder from a backup. Restore every node of
/// [`Config::members`] from the same file before starting any. Returns the backup's last index.
///
/// # Errors
/// [`Error::Config`] if `config` is invalid or its members lack this node. [`Error::Storage`] if
/// [`Config::data`] is not empty, the backup is damaged, or a file cannot be read or written.
pub fn restore(file: impl AsRef<Path>, config: &Config) -> Result<Index, Error> {
    let id = config.id;
    if !config.members.contains_key(&id) {
        return Err(Error::Config(format!(
            "Config::members lacks node {id}: list all founders of the restored cluster there"
        )));
    }
    config.raft(0).map_err(|error| Error::Config(error.to_string()))?;

    let founders = Configuration::founding(config.members.clone());
    let restored = storage::restore(file.as_ref(), &config.data, &config.cluster, id, founders)?;
    Ok(restored.meta.last.index)
}

fn check_machine(found: &Identity, machine: &impl StateMachine) -> Result<(), Error> {
    let given = machine.identity();
    if found.machine == given {
        return Ok(());
    }
    Err(Error::Config(format!(
        "the data directory holds {:?}, not {given:?}: pass the state machine that ran on it",
        found.machine
    )))
}

fn check_complete(
    damage: &[String],
    quarantined: Option<&Quarantined>,
    options: &Options,
) -> Result<(), Error> {
    let mut problems = damage.to_vec();
    problems.extend(quarantined.map(|cause| format!("it is quarantined ({cause})")));
    if problems.is_empty() || options.allows_incomplete {
        return Ok(());
    }
    Err(Error::Incomplete(problems.join("; ")))
}

/// Reads a data directory for a backup.
pub(crate) fn read(data: &Path) -> Result<StoredState, StorageError> {
    // A running node soon removes a short log, so only a long one is read a second time.
    const LOG_MEMORY: usize = 128 << 20;
    StoredState::read(Arc::new(ReadOnlyDisk::new(data)), LOG_MEMORY)
}

/// Executes the log of the directory `data`, and writes the resulting state to `file`.
pub(crate) fn write_backup<S: StateMachine>(
    stored: &StoredState,
    data: &Path,
    file: &Path,
    empty: S,
) -> Result<SnapshotInfo, Error> {
    let Replay { state, meta, .. } = replay(stored, empty)?;
    let state = Checked::of(state)?;
    let write = |out: &mut dyn Write| state.write(out);
    Ok(storage::write_backup_for(Some(data), file, stored.identity(), meta, write)?)
}

/// A state that has passed its machine's [trial](StateMachine::snapshot_trial), if there is one.
enum Checked<S: StateMachine> {
    State(S::Snapshot),
    /// The bytes replace the state, so that only one state is in memory during the trial.
    Encoded(Vec<u8>),
}

impl<S: StateMachine> Checked<S> {
    fn of(machine: S) -> Result<Self, Error> {
        let state = machine.snapshot();
        drop(machine);
        let Some(decode) = S::snapshot_trial() else {
            return Ok(Self::State(state));
        };
        let mut bytes = Vec::new();
        S::write_snapshot(&state, &mut bytes).map_err(Error::Unreadable)?;
        let comparison = S::snapshot_comparison(&state);
        drop(state);
        decode(&mut &bytes[..]).map_err(Error::Unreadable)?;
        // The cluster may be lost, and a changed state is better than none.
        if let Some(Err(error)) = comparison.map(|compare| compare(&mut &bytes[..])) {
            log::warn!("the saved state differs from that of the log, because {error}");
        }
        Ok(Self::Encoded(bytes))
    }

    fn write(&self, out: &mut dyn Write) -> io::Result<()> {
        match self {
            Self::State(state) => S::write_snapshot(state, out),
            Self::Encoded(bytes) => out.write_all(bytes),
        }
    }
}

/// The state after a directory's last entry.
pub(crate) fn replay<S: StateMachine>(
    stored: &StoredState,
    empty: S,
) -> Result<Replay<'_, StoredState, S>, Error> {
    let last = stored.last().index;
    let mut cluster_version = 1;
    // This pass finds the cluster version for the checks that decoding loses no data. The store
    // needs no such checks, so its long log is read only once.
    if store::of(&empty).is_none() {
        let gate = empty.gate();
        stored.for_each(stored.base().index, |entry| {
            if entry.id.index > last {
                return ControlFlow::Break(());
            }
            cluster_version = cluster_version.max(validation::required_version::<S>(&gate, entry));
            ControlFlow::Continue(())
        })?;
    }
    Replay::up_to(stored, empty, last, cluster_version).map_err(Error::of_replay)
}

/// The advertised address of a recovered node: the given one, or else the one in its log.
pub(crate) fn address_of(survivor: &Survivor, given: Option<&str>) -> Result<String, Error> {
    const SETTING: &str = "--address (Options::address)";
    let id = survivor.identity().node;
    let address = match given {
        Some(given) => parse_members(&format!("{id}={given}"))
            .map_err(|message| Error::Config(format!("{SETTING}: {message}")))?
            .remove(&id),
        None => survivor
            .members()
            .and_then(|logged| Some(logged.configuration.contact(id)?.address.clone())),
    };
    address.filter(|address| !address.is_empty()).ok_or_else(|| {
        Error::Config(format!("the directory has no address for node {id}: set one with {SETTING}"))
    })
}
