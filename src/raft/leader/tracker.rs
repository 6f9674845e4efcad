//! Keeps the leader's progress map in step with the configuration: founders that have yet to
//! respond, joining members (thesis 4.2.1), and removed members that must learn of their removal.

use std::collections::BTreeMap;

use super::Leader;
use super::catch_up::{CatchUp, RoundResult};
use super::progress::{Departing, Progress};
use crate::raft::common::Common;
use crate::raft::configuration::change::Change;
use crate::raft::configuration::update::Contact;
use crate::raft::configuration::{Member, MemberRole};
use crate::raft::event::ConfigurationEvent;
use crate::raft::types::{DirectoryId, MemberId, NodeId};

/// How many election timeouts the first leader waits for silent founders: 25 seconds by default.
///
/// Long enough for a late start or reboot, since an empty seat cannot vote in the next election.
/// Finite, since a founder that lost its data directory cannot rejoin until a configuration is
/// logged: the witnesses of the old directory never admit the new one.
const FOUNDER_WAIT: u32 = 100;

impl Leader {
    /// Syncs the progress map with the configuration. A member keeps its progress unless its data
    /// directory changed. Removed members are marked as departing.
    pub(crate) fn sync_progress(&mut self, common: &Common) {
        let last = common.log.last().index;
        let others = common.others();
        let former = common.log.configurations().former();

        for (id, progress) in &mut self.progress {
            if progress.departing.is_none() && !others.iter().any(|member| member.id == *id) {
                let known = former.and_then(|former| former.configuration.contact(*id));
                progress.departing = Some(Departing {
                    ticks: 0,
                    address: known.map_or(String::new(), |member| member.address.clone()),
                });
            }
        }

        for member in others {
            let progress = self.progress.remove(&member.id);
            let mut progress = match progress.filter(|progress| progress.is_of(member.dir)) {
                Some(progress) => progress,
                None => Progress::new(member.dir, last),
            };

            progress.dir = member.dir;
            progress.departing = None;
            match member.role {
                MemberRole::Joining => {
                    let begin = || CatchUp::new(last);
                    progress.catch_up.get_or_insert_with(begin);
                }
                MemberRole::Voter | MemberRole::Learner => progress.catch_up = None,
            }
            self.progress.insert(member.id, progress);
        }
    }

    /// Advances the per-follower timers.
    pub(crate) fn members_tick(&mut self, common: &mut Common) {
        let election_ticks = common.config.election_ticks;
        let last = common.log.last().index;
        for progress in self.progress.values_mut() {
            progress.tick();
            progress.unasked_ticks =
                progress.unasked_ticks.saturating_add(self.withholds_commits.into());
            if let Some(catch_up) = &mut progress.catch_up {
                catch_up.tick(last, election_ticks);
            }
            if let Some(departing) = &mut progress.departing {
                departing.ticks += 1;
            }
        }

        // Two election timeouts suffice for a reachable node to learn of its removal.
        let gone = |progress: &Progress| {
            let departing = progress.departing.as_ref();
            departing.is_some_and(|departing| departing.ticks > 2 * election_ticks)
        };
        let before = self.progress.len();
        self.progress.retain(|_, progress| !gone(progress));
        common.reported.contacts_changed |= self.progress.len() != before;
    }

    /// The change that records the founders' data directories, once it is due.
    ///
    /// Only an admitted directory responds to requests that name none, so each responder is its
    /// node's only valid directory. They form a quorum, having committed this leader's first entry.
    ///
    /// An empty seat costs a voter until it is filled, so the leader waits for all founders, up to
    /// [`FOUNDER_WAIT`]. Meanwhile any majority of admitted founders can serve. A requested
    /// membership change ends the wait, since it may replace the silent founder.
    ///
    /// A single entry is safe: the voter ids do not change, so old and new quorums share a node,
    /// which counts in both with the same directory.
    pub(crate) fn record_founders(&self, common: &mut Common) -> Option<Change> {
        let configuration = common.configuration();
        let is_founding = configuration.is_founding();
        let empty = |member: &&Member| member.dir.is_none();
        let seats: Vec<NodeId> =
            configuration.members().iter().filter(empty).map(|member| member.id).collect();

        let dir_of = |id: &NodeId| {
            if *id == common.id() {
                // During bootstrap only an admitted node can have been elected.
                is_founding.then_some(common.me().dir)
            } else {
                self.progress.get(id).and_then(|progress| progress.answered)
            }
        };
        let answered = seats.iter().filter_map(|id| Some((*id, dir_of(id)?)));
        let dirs: BTreeMap<NodeId, DirectoryId> = answered.collect();

        // No member is replaced during bootstrap, so `silent_ticks` counts from the election.
        let timeout = FOUNDER_WAIT.saturating_mul(common.config.election_ticks);
        let is_awaited = |id: &NodeId| {
            let progress = self.progress.get(id).filter(|progress| progress.answered.is_none());
            progress.is_some_and(|progress| progress.silent_ticks < timeout)
        };

        let waits = is_founding && !self.skip_absent_founders && seats.iter().any(is_awaited);
        let is_due = !dirs.is_empty() && !waits;
        is_due.then(|| Change::Settle { dirs, lineage: common.generate_lineage() })
    }

    /// A joining member that has caught up, if there is one.
    pub(crate) fn caught_up(&mut self, common: &mut Common) -> Option<NodeId> {
        let last = common.log.last().index;
        let election_ticks = common.config.election_ticks;
        let mut ready = None;
        for (id, progress) in &mut self.progress {
            let matched = progress.matched();
            let Some(catch_up) = &mut progress.catch_up else {
                continue;
            };
            let id = *id;

            match catch_up.update(matched, last, election_ticks) {
                RoundResult::None => {}
                RoundResult::Round(round) => {
                    let behind = last - matched;
                    let event = ConfigurationEvent::Round { id, round, behind };
                    common.configuration_events.push(event);
                }
                RoundResult::TooSlow => {
                    let event = ConfigurationEvent::TooSlow { id };
                    common.configuration_events.push(event);
                }
            }

            let is_heard = progress.silent_ticks < election_ticks;
            if catch_up.is_ready() && is_heard {
                ready = ready.or(Some(id));
            }
        }
        ready
    }

    /// Removed members that still receive the log.
    pub(crate) fn departing(&self) -> impl Iterator<Item = Contact> {
        let all = self.progress.iter();
        all.filter_map(|(id, progress)| {
            let departing = progress.departing.as_ref()?;
            Some(Contact { id: *id, dir: progress.dir, address: departing.address.clone() })
        })
    }

    /// Whether `who` was removed but still receives the log, so its responses are needed.
    pub(crate) fn is_departing(&self, who: MemberId) -> bool {
        let progress = self.progress.get(&who.id);
        progress
            .is_some_and(|progress| progress.departing.is_some() && progress.dir == Some(who.dir))
    }
}
