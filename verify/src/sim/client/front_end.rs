//! Lets a simulated client act as one node's front end, so that faults test the
//! [forwarding policy](ForwardingPolicy). The client sends requests to that node's leader, extends
//! their deadlines while a leader exists, and drops a request whose sender has disconnected.

use std::collections::BTreeMap;
use std::time::Duration;

use raftkv::client::{CallError, Step};
use raftkv::testkit::{Delay, ForwardingPolicy};

use super::Client;
use crate::sim::Time;
use crate::sim::node::address;
use crate::sim::world::World;

/// The age from which an attempt at a former leader is abandoned.
const OVERDUE: Time = 20_000;
/// One of this many operations has a client that leaves as soon as the operation is late.
const IMPATIENT: usize = 4;

pub(super) struct FrontEnd {
    host: usize,
    policy: ForwardingPolicy,
    /// When each attempt was sent. Ended ones are dropped at the next look at the leader.
    sent: BTreeMap<u64, Time>,
}

impl FrontEnd {
    pub fn at(host: usize) -> Self {
        Self { host, policy: ForwardingPolicy::default(), sent: BTreeMap::new() }
    }
}

impl Client {
    /// When a retry, a deadline or a look at the leader is due.
    pub(super) fn due(&self) -> Option<Duration> {
        let read = self.front_end.as_ref().map(|it| it.policy.due(&self.dispatcher));
        let read = read.filter(|at| *at < Duration::MAX);
        read.into_iter().chain(self.dispatcher.due()).min()
    }
}

impl World {
    /// The address of the leader that a front end's node hears.
    pub(super) fn leader_of_host(&self, c: usize) -> Option<String> {
        let host = self.clients[c].front_end.as_ref()?.host;
        let shared = &self.nodes[host].running.as_ref()?.shared;
        let leader = shared.with_raft(|raft| raft.leader().filter(|_| raft.hears_leader()))?;
        Some(address(leader as usize - 1))
    }

    pub(super) fn note_attempt(&mut self, c: usize, attempt: u64) {
        if let Some(front_end) = &mut self.clients[c].front_end {
            front_end.sent.insert(attempt, self.now);
        }
    }

    pub(super) fn next_step(&mut self, c: usize) -> Option<Step<usize>> {
        let (now, has_faults, client) = (self.time(), self.in_fault_phase, &mut self.clients[c]);
        let Some(front_end) = &client.front_end else {
            return client.dispatcher.step();
        };
        let has_left = |record: &usize, _: Delay| has_faults && record.is_multiple_of(IMPATIENT);
        front_end.policy.step(|| now, &mut client.dispatcher, has_left)
    }

    /// Looks up the leader if that is due, and abandons the overdue attempts at other nodes.
    pub(super) fn follow_leader(&mut self, c: usize) {
        let (now, leader) = (self.time(), self.leader_of_host(c));
        let client = &mut self.clients[c];
        let front_end = client.front_end.as_mut();
        let Some(front_end) = front_end.filter(|it| it.policy.due(&client.dispatcher) <= now)
        else {
            return;
        };
        let own = address(front_end.host);
        let former = front_end.policy.follow(now, &mut client.dispatcher, leader, |it| it == own);
        front_end.sent.retain(|id, _| client.attempts.contains_key(id));
        let is_lost = |(id, sent): &(&u64, &Time)| {
            **sent + OVERDUE <= self.now && former.contains(&client.attempts[*id].0.server)
        };
        let lost: Vec<u64> = front_end.sent.iter().filter(is_lost).map(|it| *it.0).collect();
        for attempt in lost {
            let why = "another node leads".into();
            self.handle_answer(c, attempt, Err(CallError::Lost(why)));
        }
    }
}
