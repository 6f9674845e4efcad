//! A cluster with a Unix clock, whose servers' wall clocks a test controls.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use raftkv::kv::Kv;
use raftkv::machine::{At, StateMachine};
use raftkv::raft::Payload;

use super::{Lab, Setup, T};
use crate::sim::node::clock;
use crate::sim::world::plan::{Plan, max_version};

impl Lab {
    /// Starts a cluster of the newest version, and returns once it has a Unix clock.
    pub fn with_wall_clocks(setup: Setup) -> Self {
        let mut plan = Plan::calm(setup.servers, setup.clients);
        plan.max_version = max_version();
        let mut lab = Self::unstarted(setup, plan, Vec::new());
        for server in 0..setup.servers {
            lab.world.nodes[server].wall_clock_error_ms = Some(Arc::default());
            lab.boot(server);
        }

        // The servers have no front ends, so they only correct a clock that is already there.
        lab.run_to(lab.after(3 * T));
        let too_low = clock::unix_ms() as i64 - 60_000;
        let command = Kv::set_unix_clock(too_low, false).expect("the store has a clock");
        (0..setup.servers)
            .find_map(|server| lab.submit(server, command.clone()))
            .expect("a leader");
        lab.run_to(lab.after(2 * T));
        lab
    }

    /// Sets how far a server's wall clock is ahead of the true time.
    pub fn set_wall_clock(&mut self, server: usize, error_ms: i64) {
        let clock = self.world.nodes[server].wall_clock_error_ms.as_ref();
        clock.expect("the lab has wall clocks").store(error_ms, Ordering::Relaxed);
    }

    /// Checks that each server, whatever snapshots it has started from, has the state that the
    /// committed log gives from its beginning.
    pub fn check_states_equal_replay(&self) {
        for server in 0..self.servers() {
            let state = self.machine(server);
            let mut replayed = Kv::new(self.world.plan.limits.clone());
            for committed in &self.world.checks.canonical[..state.last().index as usize] {
                let entry = &committed.entry;
                if let Payload::Command(command) = &entry.payload {
                    replayed.apply(At { index: entry.id.index, time_ms: entry.time_ms }, command);
                }
            }
            assert_eq!(state.digest(), replayed.digest(), "server {server} differs from a replay");
        }
    }
}
