//! A simulated cluster with scripted faults. The test partitions, crashes and starts servers,
//! submits commands and advances virtual time.
//!
//! Everything else comes from the simulator: the production code on simulated disks, the clients,
//! and the checks of all nodes after each event. A failed check panics with its message, as does a
//! test that exceeds the course's time limit.
//!
//! The network behaves as the course's network does ([`network`]). The procedures of the course,
//! which run in virtual time as well as on threads, are in `verify/src/course`.

mod clients;
pub mod distances;
mod disturbances;
mod network;
mod servers;
mod snapshots;
mod submissions;
mod wall_clocks;

use std::time::Duration;

pub use clients::Call;
pub use servers::{Numbering, Submitted};
pub use snapshots::Every;
pub use submissions::{Ended, Ticket};

pub(crate) use network::is_request;
pub(in crate::sim) use network::{NetworkRules, kind_of};
pub(crate) use snapshots::FRAME;
pub(in crate::sim) use submissions::{DirectRequests, TEST_CLIENT};

use crate::sim::world::World;
use crate::sim::world::plan::{Plan, max_version};
use crate::sim::world::random::Random;
use crate::sim::{Options, Stats, Time, Trace};
use raftkv::raft::Index;

/// The course's time limit for one test, in virtual time.
const TIME_LIMIT: Duration = Duration::from_secs(120);

/// The course's nominal election timeout, which its tests use as a unit of waiting.
pub const T: Duration = Duration::from_millis(1000);

/// The initial setup of a test.
#[derive(Clone, Copy, Debug)]
pub struct Setup {
    /// Determines all random choices.
    pub seed: u64,
    /// How many servers there are, all of them up and connected.
    pub servers: usize,
    /// The number of clients. They run only the test's operations.
    pub clients: usize,
    /// Where the trace goes.
    pub trace: Trace,
}

/// A scripted cluster. Servers and clients are each numbered from 0.
pub struct Lab {
    world: World,
    /// Each server's side of the partition. Servers on the same side reach each other.
    sides: Vec<u64>,
    pub(crate) numbering: Numbering,
    every: Option<Every>,
    /// Each server's applied index when it was last checked for a due snapshot.
    looked: Vec<Index>,
    /// Random procedures take the course's number of rounds divided by this.
    pub(crate) rounds_divisor: u64,
}

impl Lab {
    /// Starts a cluster.
    pub fn new(setup: Setup) -> Self {
        Self::far_apart(setup, Vec::new(), 250)
    }

    /// Starts a cluster with less load, for unoptimised builds: scenarios run a third of their
    /// rounds, and a client's request takes 20 ms to arrive.
    pub fn short(setup: Setup) -> Self {
        let mut delays = vec![Vec::new(); setup.servers];
        delays.resize(setup.servers + setup.clients, vec![20_000; setup.servers]);
        Self { rounds_divisor: 3, ..Self::far_apart(setup, delays, 250) }
    }

    /// Starts a cluster with a matrix of one-way delays between endpoints, and with this minimum
    /// election timeout.
    fn far_apart(setup: Setup, delays: Vec<Vec<Time>>, election_ms: u64) -> Self {
        let mut plan = Plan::calm(setup.servers, setup.clients);
        plan.election_ms = election_ms;
        Self::of(setup, plan, delays)
    }

    /// Starts a cluster that reaches the newest cluster version, and whose clients' requests also
    /// arrive as late duplicates.
    pub fn with_duplicates(setup: Setup) -> Self {
        let mut plan = Plan::calm(setup.servers, setup.clients);
        plan.max_version = max_version();
        plan.repeat = 0.6;
        Self::of(setup, plan, Vec::new())
    }

    fn of(setup: Setup, plan: Plan, delays: Vec<Vec<Time>>) -> Self {
        let mut lab = Self::unstarted(setup, plan, delays);
        (0..setup.servers).for_each(|n| lab.boot(n));
        lab
    }

    fn unstarted(setup: Setup, plan: Plan, delays: Vec<Vec<Time>>) -> Self {
        let options = Options { seed: setup.seed, trace: setup.trace, ..Options::default() };
        let mut world = World::of(options, plan, Random::new(setup.seed));
        // The script supplies all faults and operations.
        world.in_fault_phase = false;
        world.closing = true;
        let mut rules = NetworkRules::reliable();
        rules.delays = delays;
        world.network.rules = Some(rules);
        Self {
            world,
            sides: vec![0; setup.servers],
            numbering: Numbering::default(),
            every: None,
            rounds_divisor: 1,
            looked: vec![0; setup.servers],
        }
    }

    /// Virtual time since the start.
    pub fn now(&self) -> Time {
        self.world.now
    }

    /// The virtual time that is `time` from now.
    pub fn after(&self, time: Duration) -> Time {
        self.world.now + micros(time)
    }

    /// The event counters so far.
    pub fn stats(&self) -> Stats {
        self.world.stats()
    }

    /// The hash of the trace so far, with [`Trace::Hash`].
    pub fn trace_hash(&self) -> u64 {
        self.world.tracer.hash()
    }

    /// Runs until `holds` is true, for at most `limit`. Returns whether it is.
    pub fn run_until(&mut self, limit: Duration, mut holds: impl FnMut(&mut Self) -> bool) -> bool {
        let end = self.after(limit);
        while !holds(self) {
            if self.world.queue.next_at().is_none_or(|at| at > end) {
                self.run_to(end);
                return holds(self);
            }
            self.next();
        }
        true
    }

    /// Runs until the virtual time `end`.
    pub fn run_to(&mut self, end: Time) {
        while self.world.queue.next_at().is_some_and(|at| at <= end) {
            self.next();
        }
        self.world.now = self.world.now.max(end);
    }

    fn next(&mut self) {
        if let Err(failure) = self.world.next() {
            panic!("{failure}");
        }
        self.take_snapshots();
        let took = self.world.now;
        assert!(took <= micros(TIME_LIMIT), "the test takes more than {TIME_LIMIT:?}");
    }

    /// A random number below `bound`.
    pub fn below(&mut self, bound: u64) -> u64 {
        self.world.random.below(bound)
    }

    /// Switches between the course's unreliable and reliable networks.
    pub fn set_unreliable(&mut self, unreliable: bool) {
        self.rules().unreliable = unreliable;
    }

    /// Sets whether two thirds of the replies are delayed by up to 2.2 seconds.
    pub fn set_long_reordering(&mut self, long_reordering: bool) {
        self.rules().long_reordering = long_reordering;
    }

    /// Sets whether a client's call to an unreachable server takes up to 7 s to fail, instead of
    /// 100 ms.
    pub fn set_long_delays(&mut self, long_delays: bool) {
        self.rules().long_delays = long_delays;
    }

    fn rules(&mut self) -> &mut NetworkRules {
        let rules = self.world.network.rules.as_mut();
        rules.expect("a lab's network has rules")
    }
}

fn micros(time: Duration) -> Time {
    time.as_micros() as Time
}
