//! A cluster with a Unix clock, whose servers' wall clocks a test controls.

use std::sync::Arc;
use std::sync::atomic::Ordering;

use bytes::Bytes;
use raftkv::kv::{Command, Kv, Reply};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Payload, Raft, RoleName};
use raftkv::testkit::RedisRequest;
use raftkv::testkit::resp::Resp;

use super::{Ended, Lab, Setup, T};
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

    /// Executes a Redis command in database 0 through the log, at the leader itself. Unlike a
    /// client's, it waits for no offset and is not retried, so the cluster must have a leader.
    pub fn redis(&mut self, words: &[&str]) -> Resp {
        let session = match self.numbering.session {
            Some(session) => session,
            None => match self.execute_at_leader(Command::OpenSession.to_bytes()) {
                Reply::Opened(session) => *self.numbering.session.insert(session),
                other => panic!("no session: {other:?}"),
            },
        };
        self.numbering.last_seq += 1;
        let request = RedisRequest::new(0, words).expect("the store knows the command");
        let reply = self.execute_at_leader(request.command(session, self.numbering.last_seq));
        let encoded = RedisRequest::reply(&reply).unwrap_or_else(|| panic!("{words:?}: {reply:?}"));
        Resp::read(&mut &encoded[..]).expect("a valid reply")
    }

    fn execute_at_leader(&mut self, command: Bytes) -> Reply {
        let led_term = |raft: &Raft| (raft.role() == RoleName::Leader).then(|| raft.term());
        let leader =
            (0..self.servers()).max_by_key(|server| self.with_raft(*server, led_term).flatten());
        let ticket =
            leader.and_then(|server| self.submit(server, command)).expect("a leader").ticket;
        self.run_until(T, |lab| lab.ended(ticket).is_some());
        match self.ended(ticket) {
            Some(Ended::Reply(reply)) => reply.clone(),
            other => panic!("the leader does not execute a command: {other:?}"),
        }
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
