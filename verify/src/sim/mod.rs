//! Deterministic simulation of a whole cluster: one thread, virtual time, one seed.
//!
//! The simulator runs production code: the node's tasks ([`steps`](raftkv::node::steps)), the
//! store, the wire encoding and the client's [`Dispatcher`](raftkv::client::Dispatcher). It
//! replaces threads, sockets, clocks and disks, and takes each step of a task at a random virtual
//! time.
//!
//! `world` is the event loop. It drives `node`, `network`, `client` and `membership`, injects
//! `faults` and runs `check`. `forks`, `overload`, `moments` and `lab` are scripted scenarios.
//! See `docs/simulator.md` for usage and limits.

mod check;
mod client;
mod faults;
mod forks;
pub mod lab;
mod membership;
pub mod moments;
mod network;
mod node;
mod overload;
pub(crate) mod redis;
mod world;

use std::collections::BTreeMap;
use std::fmt;
use std::panic::{AssertUnwindSafe, catch_unwind};

pub use check::seen;
pub use client::history::{Action, End, Record};
pub use redis::Op as RedisOp;
pub use world::Stats;
pub use world::trace::Trace;

pub(crate) use world::random::Random;

use world::World;

/// Virtual time in microseconds since the start of the run.
pub type Time = u64;

/// What to run.
#[derive(Clone, Copy, Debug, Default)]
pub struct Options {
    /// Everything that happens follows from this.
    pub seed: u64,
    /// What to do with the trace.
    pub trace: Trace,
    /// What kind of run it is.
    pub scenario: Scenario,
}

/// What kind of run it is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Scenario {
    /// The seed decides.
    #[default]
    Drawn,
    /// Members change all the time.
    Members,
    /// An operator restores and recovers the cluster, with mistakes, and users change.
    Forks,
    /// Clients offer more than links, disks and memory can take.
    Overload,
}

/// How a run went.
#[derive(Clone, Debug)]
pub struct Report {
    /// What was run.
    pub seed: u64,
    /// What did not hold.
    pub failure: Option<Failure>,
    /// What happened, in numbers.
    pub stats: Stats,
    /// How often each kind of event of [`Scenario::Forks`] or [`Scenario::Overload`] occurred.
    pub occurred: BTreeMap<&'static str, u64>,
    /// The hash of the trace, where [`Trace::Hash`] was asked for.
    pub trace_hash: u64,
}

/// A promise that was broken.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{check}: {sentence}")]
pub struct Failure {
    /// Which checker says so.
    pub check: &'static str,
    /// What it saw.
    pub sentence: String,
}

impl Failure {
    fn new(check: &'static str, sentence: impl fmt::Display) -> Self {
        Self {
            check,
            sentence: world::trace::shortened(&sentence.to_string()).into_owned(),
        }
    }
}

/// Runs one seed to its end, or to the first promise that is broken. A panic anywhere in the
/// product or in the simulator counts as one.
pub fn run(options: Options) -> Report {
    match options.scenario {
        Scenario::Forks => return forks::run(options),
        Scenario::Overload => return overload::run(options),
        Scenario::Drawn | Scenario::Members => {}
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
        occurred: BTreeMap::new(),
    }
}

/// What a run comes to, where a panic is a broken promise, too.
fn caught<T>(run: impl FnOnce() -> Result<T, Failure>) -> Result<T, Failure> {
    let result = catch_unwind(AssertUnwindSafe(run));
    result.unwrap_or_else(|panic| Err(Failure::new("an invariant", sentence_of(&*panic))))
}

fn sentence_of(panic: &(dyn std::any::Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(|text| text.to_string());
    let text = text.or_else(|| panic.downcast_ref::<String>().cloned());
    text.unwrap_or_else(|| "a panic without a sentence".to_string())
}
