//! Loss of data directories, limited to what the cluster can survive.
//!
//! During bootstrap, at most a minority may be lost in total (`storage/voter/peers.rs`). Later,
//! membership changes replace lost directories, so the total is unlimited. But in every
//! configuration that is or may become active, a majority of each half must keep its data.

use crate::sim::check::durable::Durable;
use crate::sim::check::{Promises, member};
use crate::sim::node::address;
use crate::sim::world::World;
use crate::sim::world::trace::trace;
use raftkv::raft::{Configuration, Member, MemberId, MemberRole, NodeId, Raft};
use raftkv::storage::SimDisk;

impl World {
    /// The ids and addresses of the bootstrap configuration.
    pub(crate) fn founders(&self) -> impl Iterator<Item = (NodeId, String)> + use<> {
        (0..self.plan.nodes).map(|n| (n as NodeId + 1, address(n)))
    }

    /// Whether a voter still has its data directory, and will have it after a restart.
    fn has_directory(&self, voter: &Member) -> bool {
        let n = voter.id as usize - 1;
        let node = &self.nodes[n];
        let its = match voter.dir {
            Some(_) => voter.dir == node.dir,
            None => node.has_original_directory,
        };
        its && !node.damaged && !node.at_risk
    }

    /// Whether the members that satisfy `holds` are a majority of both the old and the new voters.
    /// The leader may promote any joining member, so those that fail `holds` count as voters.
    /// Otherwise the simulator could stop a node that the next configuration needs for its quorum.
    pub(crate) fn has_majorities(
        configuration: &Configuration,
        holds: impl Fn(&Member) -> bool,
    ) -> bool {
        let founding = configuration.is_founding();
        let holds = |voter: &Member| (founding || voter.dir.is_some()) && holds(voter);
        let majority = |half: &[Member], promotes: bool| {
            let votes = |m: &&Member| match m.role {
                MemberRole::Voter => true,
                MemberRole::Joining => promotes && !holds(m),
                MemberRole::Learner => false,
            };
            let voters: Vec<&Member> = half.iter().filter(votes).collect();
            voters.is_empty() || 2 * voters.iter().filter(|m| holds(m)).count() > voters.len()
        };
        majority(configuration.members(), true) && majority(configuration.outgoing(), false)
    }

    /// Whether a configuration keeps a majority of its data directories, even without node
    /// `losing`.
    pub(crate) fn survives(&self, configuration: &Configuration, losing: Option<usize>) -> bool {
        Self::has_majorities(configuration, |voter| {
            Some(voter.id as usize - 1) != losing && self.has_directory(voter)
        })
    }

    /// Every configuration that is or may become active without a further request.
    pub(crate) fn possible_configurations(&self) -> Vec<Configuration> {
        let members = &self.checks.members;
        let newest = members.newest().map(|(_, newest)| newest.clone());
        let newest = newest.unwrap_or_else(|| Configuration::founding(self.founders()));
        let pending = members.pending().cloned();
        [newest].into_iter().chain(pending).collect()
    }

    /// Whether the node runs on a new data directory that is not a member yet.
    pub(crate) fn is_unlisted_replacement(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        !node.has_original_directory && !node.admitted && !self.was_ever_member(n)
    }

    /// Whether a node's current data directory is or was in a committed configuration.
    pub(crate) fn was_ever_member(&self, n: usize) -> bool {
        let who = member(n, &self.nodes[n]);
        who.is_some_and(|who| self.checks.members.was_ever_member(who))
    }

    /// Whether the cluster survives losing this node's data directory, in addition to those already
    /// lost or at risk.
    pub(crate) fn may_lose_directory(&self, n: usize) -> bool {
        let others = (0..self.plan.nodes).filter(|other| *other != n);
        let is_at_risk = |other: &usize| self.nodes[*other].at_risk;
        let most = self.plan.nodes - self.plan.quorum();
        let others_lost = match self.checks.members.newest() {
            None => self.lost_directories + others.filter(is_at_risk).count(),
            Some(_) => {
                // Its directory is damaged, or new and in no configuration yet.
                let is_blank = |other: &usize| {
                    let node = &self.nodes[*other];
                    !node.has_original_directory && !self.was_ever_member(*other) || node.damaged
                };
                others.filter(|it| is_blank(it) || is_at_risk(it)).count()
            }
        };
        let among_founders = others_lost + usize::from(n < self.plan.nodes);
        let is_settling = self.is_logging_founders() && !self.nodes[n].at_risk;
        let mut possible = self.possible_configurations().into_iter();
        among_founders <= most && !is_settling && possible.all(|it| self.survives(&it, Some(n)))
    }

    /// Whether a leader may be asked for the first membership change. It then logs the directories
    /// of the founders that have answered it, so none of these may have been lost.
    pub(crate) fn may_log_founders(&self, n: usize) -> bool {
        let at_risk = self.nodes.iter().any(|node| node.at_risk);
        let keeps_quorum = self.in_fault_phase || self.has_live_quorum_answered(n);
        !at_risk && self.lost_at < self.nodes[n].leads_since && keeps_quorum
    }

    /// A founder that has not answered is logged without a directory, and cannot vote until a
    /// quorum of the others admits it (`docs/internals/failures.md`).
    fn has_live_quorum_answered(&self, leader: usize) -> bool {
        let running = self.nodes[leader].running.iter();
        let members = running.flat_map(|it| it.shared.with_raft(Raft::member_progress));
        let answered = members.filter(|it| it.matched > 0);
        let answered = answered.map(|it| it.id as usize - 1).chain([leader]);
        answered.filter(|n| self.live_nodes.contains(n)).count() >= self.plan.quorum()
    }

    /// Whether a leader was asked for the first change and has not yet logged the directories.
    pub(super) fn is_logging_founders(&self) -> bool {
        let Some((n, incarnation)) = self.first_change_leader else {
            return false;
        };
        let node = &self.nodes[n];
        let running = node.running.as_ref().filter(|_| node.incarnation == incarnation);
        self.leads(n) && running.is_some_and(|running| running.configuration.index == 0)
    }

    /// Counts a node's data directory as permanently lost.
    pub(crate) fn lose_directory(&mut self, n: usize) {
        if n < self.plan.nodes {
            self.lost_directories += 1;
        }
        self.lost_at = self.now;
        self.nodes[n].has_original_directory = false;
        self.nodes[n].at_risk = false;
    }

    /// Replaces a node's disk with an empty one, if the cluster can survive that, and restarts it.
    pub(crate) fn wipe(&mut self, n: usize) {
        if !self.plan.has_handshakes || self.nodes[n].retired {
            return;
        }
        if !self.nodes[n].damaged {
            if !self.may_lose_directory(n) {
                return;
            }
            self.lose_directory(n);
        }
        trace!(self, "node {} loses its data directory", n + 1);
        self.crash(n, true);
        let seed = self.random.number();
        let node = &mut self.nodes[n];
        node.disk = SimDisk::new(seed);
        let durable = std::mem::replace(&mut node.durable, Durable::new());
        let lost: Option<MemberId> = member(n, node);
        self.lost.extend(lost.map(|who| (who, durable)));
        node.dir = None;
        node.promises = Promises::default();
        node.was_up = false;
        node.has_one_vote = false;
        node.fail_next = None;
        node.damaged = false;
        node.admitted = false;
        node.self_repaired = false;
        self.stats.wiped += 1;
        self.restart_later(n);
    }
}
