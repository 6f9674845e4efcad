//! The two phases of a run. The first checks safety under faults. In the second, most faults end
//! and the cluster must make progress within a bounded time.

use super::trace::trace;
use super::{Event, World};
use crate::sim::node::address;
use crate::sim::{Failure, Time, check};
use raftkv::raft::{Member, MemberRole, NodeId, Raft, RoleName};

/// The time allowed to elect a leader after the fault phase. It covers several election rounds with
/// a slow disk and a lossy link, but not election timeouts that are twenty times too long (5 s).
const ELECTION_LIMIT: Time = 4_000_000;
/// The same if a disk in the quorum stays slow. Without a spare node, each round waits about one
/// election timeout for that disk's vote, so rounds often fail, occasionally eight in a row.
const SLOW_DISK_ELECTION_LIMIT: Time = 8_000_000;
/// The further time allowed until every client has had [`REQUIRED_REPLIES`] replies to operations
/// begun after the fault phase.
const PROGRESS_LIMIT: Time = 30_000_000;
/// The further time allowed until all requests have ended and all nodes have converged.
const CONVERGENCE_LIMIT: Time = 20_000_000;
/// The replies that each client must get to show that the cluster is available.
const REQUIRED_REPLIES: u64 = 3;

impl World {
    /// Runs both phases.
    pub fn run(&mut self) -> Result<(), Failure> {
        trace!(self, "{:#?}", self.plan);
        self.start_all()?;
        for c in 0..self.clients.len() {
            (0..self.plan.concurrency).for_each(|_| self.think(c));
        }
        self.start_watchers();
        if self.plan.is_etcd {
            self.start_etcd_watchers();
        }
        for (fault, mean) in self.plan.faults.clone() {
            let first = self.random.exponential(mean);
            self.queue.add(first, Event::Fault(fault, mean));
        }
        while self.now < self.plan.fault_phase {
            self.next()?;
        }
        self.heal();
        let to_lead = match self.slow_node {
            Some(_) => SLOW_DISK_ELECTION_LIMIT,
            None => ELECTION_LIMIT,
        };
        self.until(to_lead, "leader", Self::has_leader)?;
        self.stats.led_after_us = self.now - self.healed_at;
        self.until(PROGRESS_LIMIT, "progress", Self::has_progressed)?;
        self.until_handed_over()?;
        self.until_settled()
    }

    /// Stops the workload, waits for the cluster to converge, and checks the clients' history.
    pub(crate) fn until_settled(&mut self) -> Result<(), Failure> {
        self.closing = true;
        let limit = CONVERGENCE_LIMIT + self.replay_time() + self.log_read_time();
        self.until(limit, "convergence", Self::has_settled)?;
        let caught_up = self.live_nodes.iter().find(|n| self.has_caught_up(**n));
        let node = &self.nodes[*caught_up.expect("a quorum has caught up")];
        let running = node.running.as_ref().expect("the node has caught up");
        let now_ms = running.shared.with_raft(Raft::time_ms);
        let machine = running.state();
        if self.plan.is_etcd {
            return self.check_etcd(&machine, now_ms);
        }
        check::history(self, &machine, now_ms)
    }

    /// The time that an empty node needs for the log, in plans that send one entry at a time.
    fn replay_time(&self) -> Time {
        let (plan, network) = (&self.plan, &self.plan.network);
        if plan.max_append_bytes > 1 || plan.max_inflight_messages > 1 {
            return 0;
        }
        let round_trip = 2 * (network.min_delay + network.mean_delay);
        self.checks.last().index * (round_trip + plan.sync)
    }

    /// The time that the leader needs to read what the live nodes lack, in plans that read one
    /// entry at a time. Its disk serves one read after another, however many appends are in flight.
    fn log_read_time(&self) -> Time {
        if self.plan.max_append_bytes > 1 {
            return 0;
        }
        let lacks = |n: &usize| {
            let running = self.nodes[*n].running.as_ref();
            let has = running.map_or(0, |it| it.shared.with_raft(Raft::last).index);
            self.checks.last().index.saturating_sub(has)
        };
        self.live_nodes.iter().map(lacks).sum::<u64>() * self.plan.sync
    }

    /// Whether a client may begin another operation.
    pub(crate) fn may_begin(&self, c: usize) -> bool {
        if self.closing {
            return false;
        }
        let room = self.stats.operations < self.plan.max_operations;
        room || (!self.in_fault_phase && self.clients[c].done < REQUIRED_REPLIES)
    }

    /// Whether a node leads in the highest term of any live member. The leader need not have
    /// committed yet: lagging followers can delay its first commit beyond the election limit.
    fn has_leader(&self) -> bool {
        // A node whose disk hangs counts only while it leads: as a candidate, it cannot store its
        // new term, so the others never learn of it.
        let hanging = self.hanging.iter().filter(|n| self.leads(**n));
        // The members ignore the term of a removed node.
        let members = self.checks.members.newest();
        let is_member = |n: &&usize| {
            members.is_none_or(|(_, members)| members.contact(**n as NodeId + 1).is_some())
        };
        let running = self.live_nodes.iter().filter(is_member).chain(hanging);
        let running = running.filter_map(|n| self.nodes[*n].running.as_ref());
        let state = |raft: &Raft| (raft.term(), raft.role() == RoleName::Leader);
        let states = running.map(|running| running.shared.with_raft(state));
        states.max().is_some_and(|(_, leads)| leads)
    }

    fn until(
        &mut self,
        most: Time,
        what: &str,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let start = self.now;
        while !holds(self) {
            if self.now > start + most {
                return Err(Failure::new(
                    "a healthy quorum makes progress",
                    format!("no {what} within {} s: {}", most / 1_000_000, self.state()),
                ));
            }
            self.next()?;
        }
        Ok(())
    }

    pub(crate) fn has_progressed(&self) -> bool {
        self.clients.iter().all(|client| client.done >= REQUIRED_REPLIES)
    }

    /// Whether a node has applied every committed entry, and its log holds no others.
    pub(crate) fn has_caught_up(&self, n: usize) -> bool {
        let last = self.checks.last().index;
        let running = self.nodes[n].running.as_ref();
        running.is_some_and(|running| {
            let ends = |raft: &Raft| (raft.applied_index(), raft.last().index);
            running.shared.with_raft(ends) == (last, last)
        })
    }

    /// Whether all requests have ended, all watchers are up to date, and all live members have
    /// joined and caught up. Until a configuration is logged, the nodes in `must_progress` must
    /// catch up.
    fn has_settled(&self) -> bool {
        let caught_up = self.live_nodes.iter().filter(|n| self.has_caught_up(**n));
        let enough = caught_up.count() >= self.min_caught_up();
        let is_right = match self.checks.members.newest() {
            None => self.must_progress.iter().all(|n| self.has_caught_up(*n)),
            Some((_, members)) => {
                let right = |n: &usize| match members.contact(*n as NodeId + 1) {
                    None => true,
                    Some(member) => self.has_joined(*n, member) && self.has_caught_up(*n),
                };
                !members.is_joint() && self.live_nodes.iter().all(right)
            }
        };
        let is_idle = self.clients.iter().all(|client| client.is_idle());
        enough && is_right && is_idle && self.watchers_caught_up() && self.etcd_watchers_caught_up()
    }

    fn min_caught_up(&self) -> usize {
        match self.checks.members.newest() {
            None => self.plan.quorum(),
            Some(_) => 1,
        }
    }

    /// Whether the node is a voter or a learner with its current data directory.
    fn has_joined(&self, n: usize, member: &Member) -> bool {
        member.dir == self.nodes[n].dir && member.role != MemberRole::Joining
    }

    /// Describes every node and client, for the message of a liveness failure.
    pub(crate) fn state(&self) -> String {
        let nodes = self.nodes.iter().enumerate().map(|(n, node)| {
            let in_core = if self.must_progress.contains(&n) { "required" } else { "optional" };
            match &node.running {
                None => format!("{} ({in_core}) is down", address(n)),
                Some(running) => running.shared.with_raft(|raft| {
                    format!(
                        "{} ({in_core}) {} in term {}, log {}, commit {}, applied {}, members {} \
                         of entry {}",
                        address(n),
                        raft.role(),
                        raft.term(),
                        raft.last(),
                        raft.commit(),
                        raft.applied_index(),
                        raft.configuration().configuration,
                        raft.configuration().index
                    )
                }),
            }
        });
        let clients = self.clients.iter().enumerate();
        let clients = clients.map(|(c, client)| format!("client {c} had {} replies", client.done));
        nodes.chain(clients).collect::<Vec<_>>().join("; ")
    }
}
