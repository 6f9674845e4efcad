//! Simulates the leader's `evaluate` thread. Simulated time passes between running a batch of
//! scripts and logging their effects. Without that delay, no write, election or membership change
//! could occur in between, and effects computed from a stale state would go untested.

use super::Step;
use crate::sim::Time;
use crate::sim::world::World;
use crate::sim::world::trace::trace;

/// A delay beyond the time for which the leader holds back other writes during an evaluation.
const STALL: Time = 4_000_000;

impl World {
    /// Begins an evaluation round if scripts are waiting and none is in progress.
    pub(super) fn begin_evaluation(&mut self, n: usize) {
        let running = self.running(n);
        if running.evaluated.is_some() {
            return;
        }
        running.evaluated = running.shared.begin_evaluation();
        if running.evaluated.is_none() {
            return;
        }
        let took = match self.random.below(500) {
            0 if self.in_fault_phase => STALL,
            1..200 if self.in_fault_phase => self.random.exponential(200_000),
            _ => 5 + self.random.exponential(2000),
        };
        trace!(self, "node {} evaluates scripts for {took} us", n + 1);
        self.note_round(n);
        self.later(n, took, Step::Evaluate);
    }

    pub(super) fn finish_evaluation(&mut self, n: usize) {
        let running = self.running(n);
        let evaluated = running.evaluated.take().expect("a round is in progress");
        running.shared.finish_evaluation(evaluated);
        self.begin_evaluation(n);
    }
}
