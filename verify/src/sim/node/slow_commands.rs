//! Makes commands slow: virtual time passes before they are applied, and ticks answer the renewals
//! of leases meanwhile.

use raftkv::kv::Reply;
use raftkv::machine::StateMachine;

use super::environment::Recorded;
use crate::sim::check::RENEWS_EARLY;
use crate::sim::world::World;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Time};

/// The longest time that a slow command takes. Many leases of the workload are shorter.
const LONGEST: Time = 800_000;
/// The same after the fault phase, where it must stay far below the limits of the liveness checks.
const LONGEST_AFTER_FAULTS: Time = 100_000;
/// How long after the fault phase commands may still be slow.
const EXTENSION: Time = 4_000_000;
/// A run with this many early renewals needs no slow commands after the fault phase.
const ENOUGH_RENEWALS: u64 = 20;

impl World {
    /// Slow commands outlast the faults, under which most runs never raise the cluster version.
    pub(super) fn has_slow_commands(&self) -> bool {
        let is_extended = || {
            self.stats.early_renewals < ENOUGH_RENEWALS
                && self.now < self.plan.fault_phase + EXTENSION
                && !self.has_progressed()
        };
        self.plan.has_slow_commands && (self.in_fault_phase || is_extended())
    }

    /// Whether a client's next operation grants a lease, because no command is slow without one.
    pub(crate) fn draws_first_lease(&mut self) -> bool {
        self.has_slow_commands()
            && self.checks.latest().level() >= RENEWS_EARLY
            && self.random.chance(0.3)
            && self.checks.latest().early_replies().is_none()
    }

    /// Sometimes makes the batch that a node has just taken slow. Returns the additional time.
    pub(super) fn begin_slow_command(&mut self, n: usize) -> Time {
        let is_slow = self.has_slow_commands()
            && self.random.chance(0.2)
            && self.running(n).shared.begin_slow_command();
        if !is_slow {
            return 0;
        }
        self.running(n).runs_slow_command = true;
        let longest = if self.in_fault_phase { LONGEST } else { LONGEST_AFTER_FAULTS };
        let took = self.random.below(longest);
        trace!(self, "node {} applies a command for {took} us", n + 1);
        took
    }

    pub(super) fn end_slow_command(&mut self, n: usize) {
        let running = self.running(n);
        if std::mem::take(&mut running.runs_slow_command) {
            running.shared.end_slow_command();
        }
    }

    /// Whether a client's next operation is a renewal because some node could answer it early.
    pub(crate) fn draws_early_renewal(&mut self) -> bool {
        let mut running = self.nodes.iter().filter_map(|node| node.running.as_ref());
        running.any(|it| it.runs_slow_command) && self.random.chance(0.5)
    }

    /// Compares the early replies of a node's last tick with the committed log.
    pub(super) fn check_early_replies(&mut self, n: usize) -> Result<(), Failure> {
        let shared = self.running(n).shared.clone();
        for (index, reply) in shared.with_machine(Recorded::take_early_replies) {
            trace!(self, "node {} answers entry {index} early", n + 1);
            // The tick itself may have committed the entry.
            self.check_node(n)?;
            self.checks.early_reply(n, index, &reply)?;
            self.stats.early_renewals += u64::from(!matches!(reply, Reply::Opened(_)));
        }
        Ok(())
    }
}
