//! Repeats one membership change with a power failure at every possible crash point.
//!
//! A first run counts each node's disk writes and sent messages during the change. The run is then
//! repeated with a power failure just before each of them. The node restarts, the operator retries
//! as `kvcli` does, and the change must complete, under client load and with all checks on.
//!
//! Random runs also crash nodes during changes, but may miss some points.

use std::fmt;

use super::membership::{MemberRequest, Talk};
use super::network::Quality;
use super::node::{Node, address};
use super::world::World;
use super::world::plan::{Plan, Snapshots};
use super::world::random::Random;
use super::world::trace::trace;
use super::{Failure, Options, Time, Trace, caught};
use raftkv::raft::{Member, MemberRole, NodeId};
use raftkv::wire::members::ChangeRequest;

/// How long the cluster has until its members are in the log, and then until the change is over.
const MOST: Time = 30 * SECOND;
const SECOND: Time = 1_000_000;
/// After how long the operator repeats a request.
const AGAIN: Time = 300_000;

/// A change of one member.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Changed {
    /// A node that has lost its directory gets its place again with an empty one.
    Replaced,
    /// A new node becomes a voter.
    Added,
    /// The voter that leads is removed.
    Removed,
}

/// Something that a node does during the change.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Moment {
    /// An operation that changes its disk, counted from 0.
    Operation(u64),
    /// A message that it sends to another node, counted from 0.
    Message(u64),
}

/// A change, and who goes down in the middle of it.
#[derive(Clone, Copy, Debug)]
pub struct Trial {
    /// How many nodes found the cluster.
    pub nodes: usize,
    /// What is changed.
    pub changed: Changed,
    /// What the trial leaves open follows from this.
    pub seed: u64,
    /// Which node goes down, from 0 on, and when.
    pub crash: Option<(usize, Moment)>,
}

impl fmt::Display for Trial {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (nodes, changed) = (self.nodes, self.changed);
        write!(f, "one of {nodes} nodes is {changed:?}")?;
        match self.crash {
            None => f.write_str(", and none goes down"),
            Some((n, Moment::Operation(at))) => {
                write!(f, ", and node {} goes down before operation {at}", n + 1)
            }
            Some((n, Moment::Message(at))) => {
                write!(f, ", and node {} goes down before message {at}", n + 1)
            }
        }
    }
}

/// What the nodes have done since a change was asked for.
pub(super) struct Count {
    /// How many operations there had been on each disk before.
    disks: Vec<u64>,
    messages: Vec<u64>,
    /// Who is still to go down, and when.
    crash: Option<(usize, Moment)>,
}

/// All changes in a cluster of so many nodes, each once for each moment at which one of the nodes
/// can go down.
///
/// # Errors
/// What did not hold though nobody went down.
pub fn trials(nodes: usize, seed: u64) -> Result<Vec<Trial>, Failure> {
    let mut trials = Vec::new();
    for changed in [Changed::Replaced, Changed::Added, Changed::Removed] {
        let trial = Trial {
            nodes,
            changed,
            seed,
            crash: None,
        };
        trials.extend(trial.at_each_moment()?);
    }
    Ok(trials)
}

impl Trial {
    /// This trial, once for each moment at which one of the nodes can go down.
    ///
    /// # Errors
    /// What did not hold though nobody went down.
    pub fn at_each_moment(self) -> Result<Vec<Self>, Failure> {
        let counts = self.play(Trace::Off)?;
        let trials = counts
            .into_iter()
            .enumerate()
            .flat_map(|(n, (operations, messages))| {
                let operations = (0..operations).map(Moment::Operation);
                let moments = operations.chain((0..messages).map(Moment::Message));
                moments.map(move |moment| Self {
                    crash: Some((n, moment)),
                    ..self
                })
            });
        Ok(trials.collect())
    }

    /// Plays the trial to its end. Returns how many operations and messages each node made during
    /// the change.
    ///
    /// # Errors
    /// What did not hold.
    pub fn play(self, trace: Trace) -> Result<Vec<(u64, u64)>, Failure> {
        let options = Options {
            seed: self.seed,
            trace,
            ..Options::default()
        };
        let mut world = World::of(options, self.plan(), Random::new(self.seed));
        // Nothing goes wrong but what the trial is about.
        world.faults_go_on = false;
        caught(|| world.try_change(self))
    }

    fn plan(self) -> Plan {
        let calm = Plan::calm(self.nodes, 2);
        Plan {
            spare: usize::from(self.changed == Changed::Added),
            greets: true,
            rejoins: false,
            network: Quality::good(),
            sync: 500,
            mean_outage: 300_000,
            think: 30_000,
            max_operations: u64::MAX,
            deadline: 4_000_000,
            attempt_timeout: 300_000,
            snapshots: Snapshots {
                log_bytes: Some(0),
                ..calm.snapshots
            },
            ..calm
        }
    }
}

impl Count {
    /// The nodes begin to do what is counted.
    fn begin(nodes: &[Node], crash: Option<(usize, Moment)>) -> Self {
        let disks = nodes.iter().map(|node| node.machine.operations());
        Self {
            disks: disks.collect(),
            messages: vec![0; nodes.len()],
            crash,
        }
    }

    /// How many operations and messages each node has made.
    fn made(&self, nodes: &[Node]) -> Vec<(u64, u64)> {
        let before = self.disks.iter().zip(&self.messages);
        let made = nodes.iter().zip(before).map(|(node, (before, messages))| {
            let operations = node.machine.operations().saturating_sub(*before);
            (operations, *messages)
        });
        made.collect()
    }
}

impl World {
    /// Founds a cluster, changes it, and lets the clients end.
    fn try_change(&mut self, trial: Trial) -> Result<Vec<(u64, u64)>, Failure> {
        trace!(self, "{trial}");
        (self.at_work, self.core) = ((0..self.nodes.len()).collect(), (0..trial.nodes).collect());
        for n in 0..self.nodes.len() {
            self.start(n)?;
        }
        (0..self.clients.len()).for_each(|c| self.think(c));
        // The first change of any kind has the directories of the founders entered into the log.
        let (id, address) = (1, "node1:7001".to_string());
        let request = ChangeRequest::Move { id, address };
        self.ask_until(&request, |world| {
            world.checks.members.newest().is_some() && world.a_leader().is_some()
        })?;
        let (n, request) = self.begin_change(trial);
        self.count = Some(Count::begin(&self.nodes, trial.crash));
        self.ask_until(&request, |world| world.is_changed(trial.changed, n))?;
        let count = self.count.take();
        let made = count.map_or(Vec::new(), |count| count.made(&self.nodes));
        self.until_settled()?;
        Ok(made)
    }

    /// Chooses the node that the change is about, and what to ask for.
    fn begin_change(&mut self, trial: Trial) -> (usize, ChangeRequest) {
        let leader = self.a_leader().unwrap_or_default();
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

    /// Whether the change is committed, and over.
    fn is_changed(&self, changed: Changed, n: usize) -> bool {
        let Some((_, now)) = self.checks.members.newest() else {
            return false;
        };
        let member = now.contact(n as NodeId + 1);
        let votes = |it: &Member| it.role == MemberRole::Voter && it.folder == self.nodes[n].folder;
        let is_right = match changed {
            Changed::Removed => member.is_none(),
            Changed::Replaced | Changed::Added => member.is_some_and(votes),
        };
        is_right && !now.is_joint()
    }

    /// The operator asks whoever leads, again and again, until something holds.
    fn ask_until(
        &mut self,
        request: &ChangeRequest,
        holds: impl Fn(&Self) -> bool,
    ) -> Result<(), Failure> {
        let (latest, mut next) = (self.now + MOST, self.now);
        while !holds(self) {
            if self.now > latest {
                let sentence = format!("{request:?} after {} s: {}", MOST / SECOND, self.state());
                return Err(Failure::new("a change of members ends", sentence));
            }
            if self.now >= next {
                next = self.now + AGAIN;
                let intent = Talk::Want(MemberRequest::Change(request.clone(), false));
                let leader = self.a_leader();
                leader
                    .into_iter()
                    .for_each(|n| self.say(self.nodes.len(), n, intent.clone()));
            }
            self.next()?;
        }
        Ok(())
    }

    /// The operation at which the disk of a node is to stop, if that is how the node goes down.
    fn last_operation(&self, n: usize) -> Option<u64> {
        let count = self.count.as_ref()?;
        match count.crash {
            Some((at, Moment::Operation(last))) if at == n => Some(count.disks[n] + last),
            _ => None,
        }
    }

    /// A node is about to use its disk, which stops in the middle of that if the moment comes.
    pub(super) fn stop_in_time(&mut self, n: usize) {
        if let Some(last) = self.last_operation(n) {
            self.nodes[n].machine.stop_at(last);
        }
    }

    /// Whether the moment has come at which a node goes down, by what its disk has done.
    pub(super) fn has_stopped(&mut self, n: usize) -> bool {
        let last = self.last_operation(n);
        let has_come = last.is_some_and(|last| self.nodes[n].machine.operations() >= last);
        if let Some(count) = &mut self.count
            && has_come
        {
            count.crash = None;
        }
        has_come
    }

    /// A message is about to leave a node. Whether the node goes down before that.
    pub(super) fn stops_before_message(&mut self, n: usize) -> bool {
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
