//! The tasks of a node as steps, for a caller that brings its own threads, clock and network: the
//! simulator, above all. Other programs start a node with [`Node::start`](super::Node::start).
//!
//! [`assemble`] puts a node together from what was found on its disk. From then on the caller takes
//! a step of a task whenever [`Surroundings::wake`] names the task, and another one as long as a
//! step returns that there is more to do. The [`Ticker`] and the [`Scrubber`] return when their
//! next steps are due. Nothing
//! happens between steps. The steps of one task must be taken one after the other; those of
//! different tasks may be taken in any order, and from any thread.
//!
//! Access is decided in steps too. A login is [`Hub::confirm`] and then [`Hub::identify`]; each
//! request passes [`Hub::authorize`]. After these, and again after ticks, the caller sends the
//! [`LeaderRead`] of [`Hub::begin_confirmation`], if there is one, and passes its answer to
//! [`Hub::finish_confirmation`]. A machine that wraps another has to forward `users`,
//! `users_after`, `revision_query`, `revision_in` and `index_offset`.

use std::sync::Arc;
use std::time::Instant;

use super::apply_loop::Machine;
use super::apply_loop::applier::Executor;
use super::apply_loop::validation;
use super::config::Config;
use super::disk::files::Files;
use super::disk::io_worker::stored_as;
use super::replica::Replica;
use super::replica::cluster_version::Levels;
use super::{NodeError, StartError};
use crate::machine::StateMachine;
use crate::raft::{self, Entry, EntryId, Payload, Raft, SnapshotMeta};
use crate::storage::{Recovered, SnapshotInfo, Snapshots, Storage};
use crate::users::Users;

pub use super::apply_loop::applier::restore;
pub use super::auth::access::Authorized;
pub use super::auth::confirmation::{LeaderRead, Stale};
pub use super::disk::io_worker::Courier;
pub use super::disk::log_writer::Replicator;
pub use super::disk::scrubber::Scrubber;
pub use super::history::Verifier;
pub use super::membership::change::Tell;
pub use super::membership::rejoin_check::{Asking, Verdict};
pub use super::nudge::{Task, Wake};
pub use super::outcome::Waiter;
pub use super::peers::handshake::Greeter;
pub use super::peers::handshake_rules::{
    Estranged, Given, Judged, Learned, Own, View, founding_digest, judge, learn, let_in,
};
pub use super::peers::registry::{Acquainted, Greeted, Register, Registrar, Written};
pub use super::rpc_loop::intake::Intake;
pub use super::rpc_loop::{snapshot, transfer};
pub use super::runtime::clock::Clock;
pub use super::shared::{Hub, Surroundings};
pub use super::snapshot::writer::Taker;
pub use super::ticker::Ticker;
pub use super::watch::Watcher;
pub use crate::net::Patience;

/// The parts of a node that does not run yet.
pub struct Parts<S: StateMachine> {
    /// The state that the tasks share, and the signals by which they wake each other.
    pub hub: Arc<Hub<S>>,
    /// Carries out [`Task::Replicate`].
    pub replicator: Replicator,
    /// Carries out [`Task::Carry`].
    pub courier: Courier,
    /// Carries out [`Task::TakeSnapshot`].
    pub taker: Taker<S>,
    /// Carries out [`Task::Watch`].
    pub watcher: Watcher<S>,
    /// Carries out [`Task::Tick`].
    pub ticker: Ticker,
    /// Carries out [`Task::Scrub`].
    pub scrubber: Scrubber,
}

/// Puts a node together: the core with the settings `core` and the log that was found, and the
/// machine with the state of the newest snapshot, if there is one. The core counts with the folder
/// that `storage` has. `now` is the moment of the start.
///
/// # Errors
/// [`StartError`] if the log holds a command that the machine cannot execute, or the machine cannot
/// take over the snapshot. Nothing on disk was changed.
pub fn assemble<S: StateMachine>(
    config: Config,
    core: raft::Config,
    machine: S,
    (storage, recovered): (Storage, Recovered),
    surroundings: Surroundings,
    now: Instant,
) -> Result<Parts<S>, StartError> {
    validation::in_log(&machine.gate(), &config.data, &recovered.entries)?;
    let files = Files::of(&storage)?;
    let identity = machine.identity();
    let (machine, meta) = revive(machine, &files.snapshots, recovered.snapshot.as_ref())?;
    let executor = Executor::behind(meta);
    let logged = logged_users(&machine, executor.last(), &recovered.entries);
    let snapshot = recovered.snapshot.clone().map(stored_as);
    let core = raft::Config {
        folder: storage.own_folder(),
        level: machine.newest_level(),
        has_older_founders: storage.is_older(),
        ..core
    };
    let raft = Raft::restore(core, recovered.hard_state, snapshot, recovered.entries);
    log::info!(
        "node {} of cluster \"{}\" starts in term {} with a log up to {}",
        config.id,
        config.cluster,
        raft.term(),
        raft.last().index
    );
    let replica = Replica::new(raft, config.max_waiting, config.snapshot_log_bytes)
        .with_levels(Levels::of(&machine).with_older_founders(storage.is_older()));
    files.history.note_index_offset(machine.index_offset());
    let machine = Machine::new(machine, executor);
    let ticker = Ticker::new(&config.timing, now);
    let scrubber = Scrubber::new(storage.scrub(), config.scrub);
    let hub = Hub::new(config, identity, replica, machine, files, surroundings);
    if let Some((last, users)) = logged {
        hub.known_users.set_logged(last, users);
    }
    let awaits_fork = hub.with_machine(|machine| hub.pending_fork(machine).is_some());
    hub.replica().awaits_fork = awaits_fork;
    Ok(Parts {
        hub: Arc::new(hub),
        replicator: Replicator::new(storage),
        courier: Courier::default(),
        taker: Taker::new(),
        watcher: Watcher::new(),
        ticker,
        scrubber,
    })
}

/// The last entry after `applied`, and the users that the log leads to; `None` if there is none.
fn logged_users<S: StateMachine>(
    machine: &S,
    applied: EntryId,
    log: &[Entry],
) -> Option<(EntryId, Users)> {
    let unapplied = &log[log.partition_point(|entry| entry.id.index <= applied.index)..];
    let mut commands = unapplied.iter().filter_map(|entry| match &entry.payload {
        Payload::Command(command) => Some((entry.id.index, command)),
        _ => None,
    });
    Some((unapplied.last()?.id, machine.users_after(&mut commands)))
}

/// Restores the machine from `snapshot`, and returns it with the snapshot's meta data; without a
/// snapshot, returns the machine as it is.
fn revive<'a, S: StateMachine>(
    machine: S,
    files: &Snapshots,
    snapshot: Option<&'a SnapshotInfo>,
) -> Result<(S, Option<&'a SnapshotMeta>), StartError> {
    let Some(SnapshotInfo { meta, .. }) = snapshot else {
        return Ok((machine, None));
    };
    match restore(&machine, files, meta) {
        Ok(restored) => Ok((restored, Some(meta))),
        Err(NodeError::Storage(error)) => Err(error.into()),
        Err(error) => Err(StartError::Restore(error)),
    }
}
