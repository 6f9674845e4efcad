//! Builds a node's shared state and tasks from what storage has recovered.

use std::sync::Arc;
use std::time::Instant;

use super::logged_users;
use crate::machine::StateMachine;
use crate::node::apply_loop::applier::Applier;
use crate::node::apply_loop::state::Machine;
use crate::node::apply_loop::validation;
use crate::node::config::Config;
use crate::node::disk::files::Files;
use crate::node::disk::io_worker::{IoWorker, stored_as};
use crate::node::disk::log_writer::LogWriter;
use crate::node::disk::scrubber::Scrubber;
use crate::node::lineage::Lineage;
use crate::node::replica::Replica;
use crate::node::replica::cluster_version::ClusterVersion;
use crate::node::shared::{Environment, Shared};
use crate::node::snapshot::writer::Snapshotter;
use crate::node::ticker::Ticker;
use crate::node::watch::Watcher;
use crate::node::{NodeError, StartError, store};
use crate::raft::{self, MemberId, Raft, SnapshotMeta};
use crate::storage::{Recovered, SnapshotInfo, Snapshots, Storage};

/// An assembled node that is not running yet.
pub struct Parts<S: StateMachine> {
    /// The state that the tasks share.
    pub shared: Arc<Shared<S>>,
    /// Carries out `Task::Replicate`.
    pub replicator: LogWriter,
    /// Carries out `Task::Io`.
    pub io_worker: IoWorker,
    /// Carries out `Task::TakeSnapshot`.
    pub snapshotter: Snapshotter<S>,
    /// Carries out `Task::Watch`.
    pub watcher: Watcher<S>,
    /// Carries out `Task::Tick`.
    pub ticker: Ticker,
    /// Carries out `Task::Scrub`.
    pub scrubber: Scrubber,
}

/// Builds a node from the recovered log and the newest snapshot. The data directory's id comes from
/// `storage`, and `now` is the start time.
///
/// # Errors
/// [`StartError`] if the machine rejects a logged command or the snapshot. The disk is unchanged.
pub fn assemble<S: StateMachine>(
    config: Config,
    core: raft::Config,
    machine: S,
    (storage, recovered): (Storage, Recovered),
    env: Environment,
    now: Instant,
) -> Result<Parts<S>, StartError> {
    let config = config.finite();
    let gate = machine.gate();
    validation::in_log(&*gate, &config.data, &recovered.entries)?;
    let lineage = Lineage::of(&storage)?;
    let files = Files::of(&storage)?;
    let identity = machine.identity();

    // These passes find commands of which a part would be lost in decoding. The store loses none,
    // and its log can be long, so they leave it out.
    let to_check = if store::of(&machine).is_some() { &[] } else { &recovered.entries[..] };
    let versions = to_check.iter().map(|entry| validation::required_version::<S>(&gate, entry));
    let cluster_version = versions.max().unwrap_or(1);
    let snapshot = recovered.snapshot.as_ref();
    let (machine, meta) = restore_newest(machine, &files.snapshots, snapshot, cluster_version)?;
    let cluster_version = cluster_version.max(machine.level());
    validation::in_log(
        |command| S::check_command(command, cluster_version),
        &config.data,
        to_check,
    )?;

    let applier = Applier::after(meta);
    let log = &recovered.entries;
    let unapplied = &log[log.partition_point(|entry| entry.id.index <= applier.last().index)..];
    let users = logged_users::after(&machine, unapplied, storage.old_entries())?;
    let logged = unapplied.last().map(|entry| (entry.id, users));

    let snapshot = recovered.snapshot.clone().map(stored_as);
    let core = raft::Config { dir: storage.own_dir(), max_version: machine.newest_level(), ..core };
    let mut raft = Raft::restore_abridged(core, recovered.hard_state, snapshot, recovered.entries);
    for (&id, &dir) in storage.peers()?.known() {
        raft.founder_met(MemberId { id, dir });
    }
    raft.campaign_if_alone(0);
    log::info!(
        "node {} of cluster \"{}\" starts in term {} with a log up to {}",
        config.id,
        config.cluster,
        raft.term(),
        raft.last().index
    );

    let mut replica = Replica::new(raft, config.max_waiting, config.snapshot_log_bytes)
        .with_cluster_version(ClusterVersion::of(&machine))
        .with_machine(&machine);
    lineage.note_index_offset(0, machine.index_offset());
    replica.awaits_fork = lineage.pending_fork(&machine, &files.snapshots).is_some();

    let machine = Machine::new(machine, applier);
    let ticker = Ticker::new(&config.timing, now);
    let scrubber = Scrubber::new(storage.scrub(), config.scrub);
    let shared = Shared::new(config, identity, replica, machine, files, lineage, env);
    if let Some(configuration) = shared.files.removed_at() {
        shared.lifecycle.note_removal(configuration);
    }
    if let Some((last, users)) = logged {
        shared.known_users.set_logged(last, users);
    }

    Ok(Parts {
        shared: Arc::new(shared),
        replicator: LogWriter::new(storage),
        io_worker: IoWorker::default(),
        snapshotter: Snapshotter::new(),
        watcher: Watcher::new(),
        ticker,
        scrubber,
    })
}

/// Restores the machine from `snapshot`, if there is one. The log reaches `cluster_version`.
fn restore_newest<'a, S: StateMachine>(
    machine: S,
    files: &Snapshots,
    snapshot: Option<&'a SnapshotInfo>,
    cluster_version: u32,
) -> Result<(S, Option<&'a SnapshotMeta>), StartError> {
    let Some(SnapshotInfo { meta, .. }) = snapshot else {
        return Ok((machine, None));
    };
    let restored =
        machine.restore_stored(&mut files.open(meta.last)?, cluster_version).map_err(|error| {
            let reason = error.to_string();
            StartError::Restore(NodeError::Restore { index: meta.last.index, reason })
        })?;
    Ok((restored, Some(meta)))
}
