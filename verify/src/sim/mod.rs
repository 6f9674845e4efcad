//! Deterministic simulation of a whole cluster: one thread, virtual time, one seed.
//!
//! The simulator runs production code: the node's tasks ([`steps`](raftkv::node::steps)), the
//! store, the wire encoding and the client's [`Dispatcher`](raftkv::client::Dispatcher). It
//! replaces threads, sockets, clocks and disks, and takes each step of a task at a random virtual
//! time.
//!
//! `world` is the event loop. It drives `node`, `network`, `client` and `membership`, injects
//! `faults` and runs `check`. `scenarios` holds the scripted runs. See
//! `docs/internals/simulator.md` for usage and limits.

mod check;
mod client;
mod etcd;
mod faults;
pub(crate) mod hooks;
mod membership;
mod network;
mod node;
pub(crate) mod redis;
mod scenarios;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use check::script_coverage::ScriptCoverage;
pub use check::seen;
pub use client::history::{Action, End, Record};
pub use redis::{LOCK_TTL_MS, Op as RedisOp, Variant};
pub use scenarios::{lab, moments, moves};
pub use world::Stats;
pub use world::trace::Trace;

pub(crate) use world::random::Random;

use scenarios::{forks, overload};
use world::World;

/// Virtual time in microseconds since the start of the run.
pub type Time = u64;

/// What to run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Determines every random choice of the run.
    pub seed: u64,
    /// Where the trace goes.
    pub trace: Trace,
    /// The kind of run.
    pub scenario: Scenario,
}

/// The kind of run.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scenario {
    /// Random faults, drawn from the seed.
    #[default]
    Drawn,
    /// Frequent membership changes.
    Members,
    /// An operator restores and recovers the cluster, with mistakes, and users change.
    Forks,
    /// Clients send more than links, disks and memory can handle.
    Overload,
    /// Random faults, with clients of the etcd API.
    Etcd,
}

/// The result of a run.
#[derive(Clone, Debug)]
pub struct Report {
    /// The seed of the run.
    pub seed: u64,
    /// The first check that failed.
    pub failure: Option<Failure>,
    /// Event counters.
    pub stats: Stats,
    /// How often each kind of event occurred, in the scenarios that count their own.
    pub occurred: BTreeMap<&'static str, u64>,
    /// The hash of the trace, with [`Trace::Hash`].
    pub trace_hash: u64,
}

/// A failed check.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check}: {detail}")]
pub struct Failure {
    /// The name of the check, which states the expected property.
    pub check: &'static str,
    /// What was observed instead.
    pub detail: String,
}

impl Failure {
    fn new(check: &'static str, detail: impl fmt::Display) -> Self {
        Self { check, detail: world::trace::shortened(&detail.to_string()).into_owned() }
    }
}

/// Runs one seed to its end, or to the first failed check. A panic in the product or in the
/// simulator also counts as a failure.
pub fn run(options: Options) -> Report {
    match options.scenario {
        Scenario::Forks => return forks::run(options),
        Scenario::Overload => return overload::run(options),
        Scenario::Drawn | Scenario::Members | Scenario::Etcd => {}
    }
    let mut world = World::new(options);
    let failure = caught(|| world.run()).err();
    if let Some(failure) = &failure {
        world::trace::trace!(world, "FAILED: {failure}");
    }
    Report {
        seed: options.seed,
        failure,
        trace_hash: world.tracer.hash(),
        stats: world.stats(),
        occurred: world.etcd.occurred,
    }
}

/// Calls `run`, and turns a panic into a failure.
fn caught<T>(run: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let result = catch_unwind(AssertUnwindSafe(run));
    result.unwrap_or_else(|panic| Err(Failure::new("no panic", panic_message(&*panic))))
}

fn panic_message(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "panic without a message".to_string())
}
