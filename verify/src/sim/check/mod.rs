//! The checks of a run: what must be true of the nodes after every event, and of the clients'
//! history at the end.

pub(crate) mod after_step;
mod cluster;
mod decisions;
pub(crate) mod durable;
mod exactly_once;
mod expiry;
mod linear;
mod members;
mod model;
mod promises;
pub(crate) mod quota;
mod reads;
pub(crate) mod redis;
mod replay;
pub(crate) mod script_coverage;

pub(super) use cluster::{Checks, RENEWS_EARLY};
pub(super) use decisions::{Directories, NodeView, member};
pub(super) use model::MAX_LATE_MS;
pub(super) use promises::Promises;
pub(super) use reads::PendingReads;
pub(super) use replay::Replay;

use super::Failure;
use super::client::history::Record;
use super::world::World;
use raftkv::kv::{Kv, Limits};

/// The cluster version from which a watch resumes anywhere if its keys have not changed.
pub const RESUMES_QUIET: u32 = 7;
pub const CANCELED_FOR_OWN_EVENT: &str = "a watch ends only if it has lost an event";

/// Checks that the clients' history is linearizable, key by key, without using a log.
pub fn seen(records: &[Record]) -> Result<(), Failure> {
    linear::check(records, None)
}

/// Checks the clients' replies and clocks against the log, which holds for every workload.
pub(super) fn replies(world: &World) -> Result<Replay, Failure> {
    let (checks, records) = (&world.checks, &world.history);
    let replay = Replay::of(checks, records, &world.plan.limits)?;
    expiry::check(checks, records, &replay, world.plan.fastest_clock())?;
    replay.answers(checks, records)?;
    Ok(replay)
}

/// Checks the clients' history at the end of a run. `machine` has applied the whole log, and
/// `now_ms` is its node's cluster time.
pub(super) fn history(world: &World, machine: &Kv, now_ms: u64) -> Result<(), Failure> {
    let (checks, records, limits) = (&world.checks, &world.history, &world.plan.limits);
    let replay = replies(world)?;
    redis::check(checks, records, &replay, machine)?;
    model::sums(records)?;
    let keeps_all = limits.history_bytes == Limits::default().history_bytes;
    model::watches(&replay.model, &world.watchers, keeps_all)?;
    let since = world.checks.raised_to(RESUMES_QUIET);
    model::skips(&replay.model, &world.watchers, since)?;
    model::state(&replay.model, machine, now_ms)?;
    exactly_once::check(records, machine, &replay)?;
    linear::check(records, Some(&replay))
}
