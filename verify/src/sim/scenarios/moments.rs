//! Repeats one membership change with a power failure at every possible crash point.
//!
//! A first run counts each node's disk writes and sent messages during the change. The run is then
//! repeated with a power failure just before each of them. The node restarts, the operator retries
//! as `kvcli` does, and the change must complete, under client load and with all checks on.
//!
//! Random runs also crash nodes during changes, but may miss some points.

use std::fmt;

use crate::sim::membership::{MemberRequest, MembershipPacket};
use crate::sim::network::Quality;
use crate::sim::node::{Node, address};
use crate::sim::world::World;
use crate::sim::world::plan::{Plan, Snapshots};
use crate::sim::world::random::Random;
use crate::sim::world::trace::trace;
use crate::sim::{Failure, Options, Record, Time, Trace, caught};
use raftkv::raft::{Member, MemberRole, NodeId};
use raftkv::wire::members::ChangeRequest;

/// The time allowed to log the first configuration, and again to complete the change.
const TIME_LIMIT: Time = 30 * SECOND;
const SECOND: Time = 1_000_000;
/// The interval at which the operator retries a request.
const AGAIN: Time = 300_000;

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// A node that has lost its data directory rejoins with an empty one.
    Replaced,
    /// A new node becomes a voter.
    Added,
    /// The leader is removed.
    Removed,
}

/// A crash point: an action of a node during the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// An operation that changes its disk, counted from 0.
    Operation(u64),
    /// A message that it sends to another node, counted from 0.
    Message(u64),
}

/// A membership change, and the crash that interrupts it.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// The number of founders.
    pub nodes: usize,
    /// What is changed.
    pub changed: Changed,
    /// Determines all random choices.
    pub seed: u64,
    /// The node that crashes (0-based), and its crash point.
    pub crash: Option<(usize, Moment)>,
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, changed) = (self.nodes, self.changed);
        write!(f, "cluster of {nodes}, one member {changed:?}")?;
        match self.crash {
            None => f.write_str(", no crash"),
            Some((n, Moment::Operation(at))) => {
                write!(f, ", node {} crashes before disk operation {at}", n + 1)
            }
            Some((n, Moment::Message(at))) => {
                write!(f, ", node {} crashes before message {at}", n + 1)
            }
        }
    }
}

/// Counts the nodes' disk operations and messages since the change was requested.
pub(in crate::sim) struct CrashCounter {
    /// Each disk's operation count when the change was requested.
    disks: Vec<u64>,
    messages: Vec<u64>,
    /// The crash that has yet to happen.
    crash: Option<(usize, Moment)>,
}

/// One trial for each kind of change and each crash point, in a cluster of `nodes`.
///
/// # Errors
/// The check that failed in a run without a crash.
pub fn trials(nodes: usize, seed: u64) -> Result<Vec<Trial>, Failure> {
    let mut trials = Vec::new();
    for changed in [Changed::Replaced, Changed::Added, Changed::Removed] {
        let trial = Trial { nodes, changed, seed, crash: None };
        trials.extend(trial.at_each_moment()?);
    }
    Ok(trials)
}

impl Trial {
    /// One copy of this trial for each crash point of each node.
    ///
    /// # Errors
    /// The check that failed in the run without a crash.
    pub fn at_each_moment(self) -> Result<Vec<Self>, Failure> {
        let counts = self.play(Trace::Off)?;
        let mut trials = Vec::new();
        for (n, (operations, messages)) in counts.into_iter().enumerate() {
            let operations = (0..operations).map(Moment::Operation);
            let messages = (0..messages).map(Moment::Message);
            for moment in operations.chain(messages) {
                let crash = Some((n, moment));
                trials.push(Self { crash, ..self });
            }
        }
        Ok(trials)
    }

    /// Runs the trial. Returns each node's numbers of disk operations and messages during the
    /// change.
    ///
    /// # Errors
    /// The check that failed.
    pub fn play(self, trace: Trace) -> Result<Vec<(u64, u64)>, Failure> {
        let mut world = self.world(trace);
        caught(|| {
            let made = world.try_change(self)?;
            world.until_settled()?;
            Ok(made)
        })
    }

    /// Runs the trial and a second more. Returns the latency of the slowest operation that began
    /// after the cluster's first reply.
    ///
    /// # Errors
    /// The check that failed.
    pub fn slowest_operation(self) -> Result<Time, Failure> {
        let mut world = self.world(Trace::Off);
        world.try_change(self)?;
        let end = world.now + SECOND;
        while world.now < end {
            world.next()?;
        }
        world.until_settled()?;
        let ended = |record: &Record| record.end.as_ref().map_or(Time::MAX, |(at, _)| *at);
        let first = world.history.iter().map(ended).min();
        let later = world.history.iter().filter(|it| Some(it.called) >= first);
        Ok(later.map(|it| ended(it) - it.called).max().unwrap_or(Time::MAX))
    }

    fn world(self, trace: Trace) -> World {
        let options = Options { seed: self.seed, trace, ..Options::default() };
        let mut world = World::of(options, self.plan(), Random::new(self.seed));
        // The trial's crash is the only fault.
        world.in_fault_phase = false;
        world
    }

    fn plan(self) -> Plan {
        let calm = Plan::calm(self.nodes, 2);
        Plan {
            spare: usize::from(self.changed == Changed::Added),
            has_handshakes: true,
            rejoins: false,
            network: Quality::good(),
            sync: 500,
            mean_outage: 300_000,
            think: 30_000,
            max_operations: u64::MAX,
            deadline: 4_000_000,
            attempt_timeout: 300_000,
            snapshots: Snapshots { log_bytes: Some(0), ..calm.snapshots },
            ..calm
        }
    }
}

impl CrashCounter {
    /// Starts counting.
    fn begin(nodes: &[Node], crash: Option<(usize, Moment)>) -> Self {
        let disks = nodes.iter().map(|node| node.disk.operations());
        Self { disks: disks.collect(), messages: vec![0; nodes.len()], crash }
    }

    /// Each node's number of disk operations and sent messages so far.
    fn made(&self, nodes: &[Node]) -> Vec<(u64, u64)> {
        let before = self.disks.iter().zip(&self.messages);
        let made = nodes.iter().zip(before).map(|(node, (before, messages))| {
            let operations = node.disk.operations().saturating_sub(*before);
            (operations, *messages)
        });
        made.collect()
    }
}

impl World {
    /// Bootstraps a cluster and makes the change.
    fn try_change(&mut self, trial: Trial) -> Result<Vec<(u64, u64)>, Failure> {
        trace!(self, "{trial}");
        self.live_nodes = (0..self.nodes.len()).collect();
        self.must_progress = (0..trial.nodes).collect();
        for n in 0..self.nodes.len() {
            self.start(n)?;
        }
        (0..self.clients.len()).for_each(|c| self.think(c));
        // Any first change makes the leader log the founders' directories.
        let (id, address) = (1, "node1:7001".to_string());
        let request = ChangeRequest::Move { id, address };
        self.ask_until(&request, |world| {
            world.checks.members.newest().is_some() && world.find_leader().is_some()
        })?;
        let (n, request) = self.begin_change(trial);
        self.count = Some(CrashCounter::begin(&self.nodes, trial.crash));
        self.ask_until(&request, |world| world.is_changed(trial.changed, n))?;
        let count = self.count.take();
        Ok(count.map_or(Vec::new(), |count| count.made(&self.nodes)))
    }

    /// Chooses the node to change, and the request.
    fn begin_change(&mut self, trial: Trial) -> (usize, ChangeRequest) {
        let leader = self.find_leader().unwrap_or_default();
        match trial.changed {
            Changed::Replaced => {
                let n = (leader + 1) % trial.nodes;
                self.wipe(n);
                let id = n as NodeId + 1;
                (n, ChangeRequest::Replace { id, address: None })
            }
            Changed::Added => {
                let n = trial.nodes;
                let (id, address) = (n as NodeId + 1, address(n));
                let role = MemberRole::Joining;
                (n, ChangeRequest::Add { id, address, role })
            }
            Changed::Removed => (leader, ChangeRequest::Remove(leader as NodeId + 1)),
        }
    }

    /// Whether the change is committed and the joint configuration has been left.
    fn is_changed(&self, changed: Changed, n: usize) -> bool {
        let Some((_, now)) = self.checks.members.newest() else {
            return false;
        };
        let member = now.contact(n as NodeId + 1);
        let votes = |it: &Member| it.role == MemberRole::Voter && it.dir == self.nodes[n].dir;
        let is_right = match changed {
            Changed::Removed => member.is_none(),
            Changed::Replaced | Changed::Added => member.is_some_and(votes),
        };
        is_right && !now.is_joint()
    }

    /// Repeats a request to the current leader until `holds` is true.
    fn ask_until(
        &mut self,
        request: &ChangeRequest,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let (latest, mut next) = (self.now + TIME_LIMIT, self.now);
        while !holds(self) {
            if self.now > latest {
                let detail =
                    format!("{request:?} after {} s: {}", TIME_LIMIT / SECOND, self.state());
                return Err(Failure::new("a membership change completes", detail));
            }
            if self.now >= next {
                next = self.now + AGAIN;
                let intent =
                    MembershipPacket::Request(MemberRequest::Change(request.clone(), false));
                if let Some(leader) = self.find_leader() {
                    self.send_membership(self.nodes.len(), leader, intent);
                }
            }
            self.next()?;
        }
        Ok(())
    }

    /// The disk operation at which this node is to crash, if any.
    fn last_operation(&self, n: usize) -> Option<u64> {
        let count = self.count.as_ref()?;
        match count.crash {
            Some((at, Moment::Operation(last))) if at == n => Some(count.disks[n] + last),
            _ => None,
        }
    }

    /// Before a node uses its disk, makes the disk stop at the crash point.
    pub(in crate::sim) fn arm_crash_point(&mut self, n: usize) {
        if let Some(last) = self.last_operation(n) {
            self.nodes[n].disk.stop_at(last);
        }
    }

    /// Whether a node's disk has reached the crash point.
    pub(in crate::sim) fn reached_crash_point(&mut self, n: usize) -> bool {
        let last = self.last_operation(n);
        let has_come = last.is_some_and(|last| self.nodes[n].disk.operations() >= last);
        if let Some(count) = &mut self.count
            && has_come
        {
            count.crash = None;
        }
        has_come
    }

    /// Counts an outgoing message. Returns whether the node crashes before sending it.
    pub(in crate::sim) fn crashes_before_message(&mut self, n: usize) -> bool {
        let Some(count) = &mut self.count else {
            return false;
        };
        let has_come = count.crash == Some((n, Moment::Message(count.messages[n])));
        count.messages[n] += 1;
        if has_come {
            count.crash = None;
        }
        has_come
    }
}
