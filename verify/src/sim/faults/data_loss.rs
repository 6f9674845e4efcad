//! Loss of data directories, limited to what the cluster can survive.
//!
//! During bootstrap, at most a minority may be lost in total (`storage/voter/peers.rs`). Later,
//! membership changes replace lost directories, so the total is unlimited. But in every
//! configuration that is or may become active, a majority of each half must keep its data.

use crate::sim::check::durable::Durable;
use crate::sim::check::{Promised, member};
use crate::sim::node::address;
use crate::sim::node::disk::data_folder;
use crate::sim::world::World;
use crate::sim::world::trace::trace;
use raftkv::raft::{Configuration, Member, MemberId, MemberRole, NodeId};
use raftkv::storage::SimDisk;

impl World {
    /// What the cluster is founded with.
    pub(crate) fn founders(&self) -> impl Iterator<Item = (NodeId, String)> + use<> {
        (0..self.plan.nodes).map(|n| (n as NodeId + 1, address(n)))
    }

    /// Whether the directory of a node is there, and will be when the node starts again.
    fn has_folder(&self, voter: &Member) -> bool {
        let n = voter.id as usize - 1;
        let node = &self.nodes[n];
        let its = match voter.folder {
            Some(_) => voter.folder == node.folder,
            None => node.has_first_folder,
        };
        its && !node.damaged && !node.at_risk
    }

    /// Whether a majority of the voters of each half fulfils a condition, also when those who are
    /// to become voters are some.
    pub(crate) fn has_majorities(
        configuration: &Configuration,
        holds: impl Fn(&Member) -> bool,
    ) -> bool {
        let founding = configuration.is_founding();
        let holds = |voter: &&&Member| (founding || voter.folder.is_some()) && holds(voter);
        let majority = |half: &[Member], learners: bool| {
            let votes = |m: &&Member| {
                m.role == MemberRole::Voter || learners && m.role == MemberRole::Joining
            };
            let voters: Vec<&Member> = half.iter().filter(votes).collect();
            voters.is_empty() || 2 * voters.iter().filter(holds).count() > voters.len()
        };
        majority(configuration.members(), false)
            && majority(configuration.members(), true)
            && majority(configuration.outgoing(), false)
    }

    /// Whether a configuration has such majorities of directories, even without that of `losing`.
    pub(crate) fn survives(&self, configuration: &Configuration, losing: Option<usize>) -> bool {
        Self::has_majorities(configuration, |voter| {
            Some(voter.id as usize - 1) != losing && self.has_folder(voter)
        })
    }

    /// Every configuration that may be in force anywhere, now or later, if nobody asks for another.
    pub(crate) fn possible_configurations(&self) -> Vec<Configuration> {
        let members = &self.checks.members;
        let newest = members.newest().map(|(_, newest)| newest.clone());
        let newest = newest.unwrap_or_else(|| Configuration::founding(self.founders()));
        let pending = members.pending().cloned();
        [newest].into_iter().chain(pending).collect()
    }

    /// Whether a node has a directory that does not count, in place of one that perhaps did. A
    /// leader may know what that one acknowledged; the node is right to say that it does not have
    /// that.
    pub(crate) fn lacks_a_past(&self, n: usize) -> bool {
        let node = &self.nodes[n];
        !node.has_first_folder && !node.admitted && !self.has_stood(n)
    }

    /// Whether the present directory of a node stands in a committed configuration, or stood in
    /// one.
    pub(crate) fn has_stood(&self, n: usize) -> bool {
        let who = member(n, &self.nodes[n]);
        who.is_some_and(|who| self.checks.members.has_stood(who))
    }

    /// Whether the directory of a node may be lost, besides those that are lost or at risk.
    pub(crate) fn may_lose_a_folder(&self, n: usize) -> bool {
        let others = (0..self.plan.nodes).filter(|other| *other != n);
        let is_at_risk = |other: &usize| self.nodes[*other].at_risk;
        let most = self.plan.nodes - self.plan.quorum();
        let others_lost = match self.checks.members.newest() {
            None => self.lost_folders + others.filter(is_at_risk).count(),
            Some(_) => {
                // Its directory is damaged, or new and in no configuration yet.
                let is_blank = |other: &usize| {
                    let node = &self.nodes[*other];
                    !node.has_first_folder && !self.has_stood(*other) || node.damaged
                };
                others.filter(|it| is_blank(it) || is_at_risk(it)).count()
            }
        };
        let among_founders = others_lost + usize::from(n < self.plan.nodes);
        let is_settling = self.is_about_to_settle() && !self.nodes[n].at_risk;
        let mut possible = self.possible_configurations().into_iter();
        among_founders <= most && !is_settling && possible.all(|it| self.survives(&it, Some(n)))
    }

    /// Whether a leader may be asked for the first change, upon which it enters the directories of
    /// the founders that have answered it: none of these may be lost by now.
    pub(crate) fn may_settle(&self, n: usize) -> bool {
        let at_risk = self.nodes.iter().any(|node| node.at_risk);
        !at_risk && self.lost_at < self.nodes[n].leads_since
    }

    /// Whether a leader was asked for the first change and has not entered the directories yet.
    fn is_about_to_settle(&self) -> bool {
        let Some((n, life)) = self.settles else {
            return false;
        };
        let node = &self.nodes[n];
        let running = node.running.as_ref().filter(|_| node.life == life);
        self.leads(n) && running.is_some_and(|running| running.configuration.index == 0)
    }

    /// A node's directory is lost permanently, as far as what it promised goes.
    pub(crate) fn lose_folder(&mut self, n: usize) {
        if n < self.plan.nodes {
            self.lost_folders += 1;
        }
        self.lost_at = self.now;
        (self.nodes[n].has_first_folder, self.nodes[n].at_risk) = (false, false);
    }

    /// A node comes back with an empty disk in place of its own, or of its damaged one.
    pub(crate) fn wipe(&mut self, n: usize) {
        if !self.plan.greets || self.nodes[n].retired {
            return;
        }
        if !self.nodes[n].damaged {
            if !self.may_lose_a_folder(n) {
                return;
            }
            self.lose_folder(n);
        }
        trace!(self, "node {} loses its folder", n + 1);
        self.crash(n, true);
        let seed = self.random.number();
        let node = &mut self.nodes[n];
        node.machine = SimDisk::new(seed);
        node.disk = data_folder(&node.machine);
        let durable = std::mem::replace(&mut node.durable, Durable::new());
        let lost: Option<MemberId> = member(n, node);
        self.lost.extend(lost.map(|who| (who, durable)));
        (node.folder, node.promised) = (None, Promised::default());
        (node.was_up, node.has_one_vote, node.fail_next) = (false, false, None);
        (node.damaged, node.admitted) = (false, false);
        self.stats.wiped += 1;
        self.restart_later(n);
    }
}
