//! Runs a test from several seeds, and prints the command that replays a failure.

use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

use raftkv_verify::course::Arena;
use raftkv_verify::sim::Trace;
use raftkv_verify::sim::lab::{Lab, Setup};

/// An unoptimised build runs each test in its [short](Lab::short) form, from one seed.
const IS_SHORT: bool = cfg!(debug_assertions);
const SEEDS: u64 = if IS_SHORT { 1 } else { 5 };

/// A scenario and the size of its cluster.
#[derive(Clone, Copy)]
pub struct Test {
    pub servers: usize,
    pub clients: usize,
    pub body: fn(&mut Lab),
}

impl Test {
    /// Runs the test from each seed.
    pub fn run(self, name: &str) {
        if let Some(seed) = number("RAFTKV_LAB_SEED") {
            self.from(seed, Trace::Print);
            return;
        }
        for seed in all() {
            let run = || self.from(seed, Trace::Off);
            if let Err(panic) = catch_unwind(AssertUnwindSafe(run)) {
                let profile = if IS_SHORT { "dev" } else { "verify" };
                eprintln!(
                    "seed {seed} failed; to replay: RAFTKV_LAB_SEED={seed} cargo test \
                     --profile {profile} -p raftkv-verify --test virtual {name} -- --nocapture"
                );
                resume_unwind(panic);
            }
        }
    }

    /// Runs the test from one seed, and returns the hash of its trace.
    pub fn from(self, seed: u64, trace: Trace) -> u64 {
        let start = if IS_SHORT { Lab::short } else { Lab::new };
        let mut lab = start(Setup { seed, servers: self.servers, clients: self.clients, trace });
        (self.body)(&mut lab);
        lab.check_end();
        lab.trace_hash()
    }
}

/// The seeds from which each test runs.
pub fn all() -> impl Iterator<Item = u64> {
    1..=number("RAFTKV_LAB_SEEDS").unwrap_or(SEEDS)
}

fn number(name: &str) -> Option<u64> {
    Some(std::env::var(name).ok()?.parse().expect("a number"))
}
