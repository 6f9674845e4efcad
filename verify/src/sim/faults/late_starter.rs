//! A scenario that independent random faults rarely reach: a node starts late, acknowledges
//! entries, and loses its data directory before most nodes have met that directory. If the leader
//! counted those acknowledgements, committed entries could be lost.
//!
//! At first the late starter reaches only the leader, which needs it for a quorum. If an entry is
//! committed nevertheless, the late starter is wiped and the leader loses power. The other nodes
//! admit its next directory, because they never met the first. With the lagging nodes it is then a
//! quorum that may lack the entry.

use crate::sim::Time;
use crate::sim::world::trace::trace;
use crate::sim::world::{Event, World};
use raftkv::raft::MemberRole;

/// The length of each of the two partitions: before and after the commit.
const APART: Time = 2_000_000;

/// The roles of the other nodes when the late starter starts.
pub(crate) struct LateStarter {
    leader: usize,
    /// The followers that the leader reaches.
    beside: Vec<usize>,
    lagging: Vec<usize>,
}

impl World {
    /// Starts or schedules all nodes: founders at once or after a random delay, the late starter
    /// when the others are running.
    pub(crate) fn start_all(&mut self) -> Result<(), crate::sim::Failure> {
        let last = self.plan.nodes - 1;
        for n in 0..self.nodes.len() {
            if n > last {
                // A spare node, not a founder.
                let role = *self.random.pick(&[MemberRole::Joining, MemberRole::Learner]);
                self.nodes[n].joins = self.random.chance(0.3).then_some(role);
                let at = self.random.exponential(1_000_000);
                self.queue.add(at, Event::Start(n));
            } else if self.plan.late_starter && n == last {
                let at = 1_500_000 + self.random.exponential(1_000_000);
                self.queue.add(at, Event::LateStarter);
            } else if self.plan.starts > 0 {
                let at = self.random.exponential(self.plan.starts);
                self.queue.add(at, Event::Start(n));
            } else {
                self.start(n)?;
            }
        }
        Ok(())
    }

    /// Starts the late starter, and partitions the cluster around it.
    pub(crate) fn start_late_starter(&mut self) -> Result<(), crate::sim::Failure> {
        let new = self.plan.nodes - 1;
        let until = self.now + APART;
        let mut others: Vec<usize> = (0..new).collect();
        if let Some(leader) = self.find_leader()
            && self.in_fault_phase
        {
            others.retain(|other| *other != leader);
            self.random.shuffle(&mut others);
            let lagging = others.split_off(self.plan.quorum() - 2);
            let mut part = |from, to| {
                self.network.cut(from, to, until);
                self.network.cut(to, from, until);
            };
            lagging.iter().for_each(|other| part(*other, leader));
            lagging.iter().for_each(|other| part(*other, new));
            others.iter().for_each(|other| part(*other, new));
            trace!(self, "late starter joins; leader (0-based) {leader} also reaches {others:?}");
            self.late_starter = Some(LateStarter { leader, beside: others, lagging });
        }
        self.start(new)
    }

    /// After a commit that may have counted the unadmitted late starter, may wipe that node and
    /// crash the leader.
    pub(crate) fn maybe_wipe_late_starter(&mut self, n: usize) {
        let new = self.plan.nodes - 1;
        let may_have_helped = self.in_fault_phase
            && self.nodes[new].running.is_some()
            && !self.nodes[new].admitted
            && self.may_lose_directory(new);
        if !may_have_helped || !self.random.chance(0.5) {
            return;
        }
        let Some(late_starter) = self.late_starter.take_if(|late_starter| late_starter.leader == n)
        else {
            return;
        };
        let until = self.now + APART;
        for other in 0..new {
            self.network.mend(other, new);
            self.network.mend(new, other);
        }
        for lags in &late_starter.lagging {
            for holder in late_starter.beside.iter().chain([&n]) {
                self.network.cut(*holder, *lags, until);
            }
        }
        let incarnation = self.nodes[n].incarnation;
        self.queue.add(self.now + 1, Event::FailLeader(n, incarnation));
        let incarnation = self.nodes[new].incarnation;
        self.queue.add(self.now + 1, Event::Wipe(new, incarnation));
    }
}
