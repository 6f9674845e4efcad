//! Membership changes on the leader (thesis 4.1 to 4.3).
//!
//! A configuration takes effect when appended. The leader appends one only after committing both
//! the previous one and an entry of its own term (the 2015 erratum). Otherwise two leaders could
//! each have a change on a minority, with disjoint quorums.
//!
//! All later steps follow from the log, so a change survives failover. In
//! [`Leader::advance_configuration`] any leader leaves joint consensus, records the founders' data
//! directories, promotes caught-up members, or steps down if it is no longer a voter.

use super::Leader;
use super::progress::Progress;
use crate::raft::common::Common;
use crate::raft::configuration::change::{Change, Changed};
use crate::raft::configuration::{Configuration, Member};
use crate::raft::entry::Payload;
use crate::raft::error::ChangeError;
use crate::raft::event::{ConfigurationEvent, Reason};
use crate::raft::role::transition::Transition;
use crate::raft::types::{Index, NodeId};

/// How the leader carries out a valid change.
enum ChangePlan {
    /// The change was already made.
    Done,
    /// Append this configuration.
    Append(Configuration),
    /// First transfer leadership to this node, which remains a voter.
    HandOver(NodeId),
}

impl Leader {
    pub fn change(
        &mut self,
        common: &mut Common,
        change: &Change,
        force: bool,
    ) -> Result<Changed, ChangeError> {
        // Changes refer to data directories, so the founders' must be logged first.
        self.skip_absent_founders |= common.configuration().is_founding();
        match self.plan_change(common, change, force)? {
            ChangePlan::Done => {
                Ok(Changed { index: common.log.configurations().newest().index, is_new: false })
            }
            ChangePlan::Append(next) => {
                Ok(Changed { index: self.append_configuration(common, next), is_new: true })
            }
            ChangePlan::HandOver(to) => {
                self.transfer(common, Some(to));
                let event = ConfigurationEvent::HandingOver { to };
                common.configuration_events.push(event);
                Err(ChangeError::HandingOver { to })
            }
        }
    }

    /// Checks a change without making it.
    pub fn may_change(
        &self,
        common: &Common,
        change: &Change,
        force: bool,
    ) -> Result<(), ChangeError> {
        self.plan_change(common, change, force).map(drop)
    }

    fn plan_change(
        &self,
        common: &Common,
        change: &Change,
        force: bool,
    ) -> Result<ChangePlan, ChangeError> {
        let newest = common.log.configurations().newest();
        let current = newest.configuration.left();
        // Compare with `C_new`, so that a retry is recognized during joint consensus too.
        let next = change.apply(&current, force)?;
        if next == current {
            return Ok(ChangePlan::Done);
        }

        let committed = common.log.committed();
        if self.transfer.is_some() || committed < self.term_start_index {
            return Err(ChangeError::Busy);
        }
        let joint = newest.configuration.is_joint();
        if joint || newest.index > committed {
            let index = newest.index;
            return Err(ChangeError::UnderWay { index, joint });
        }

        if current.is_founding() {
            return Err(ChangeError::Busy);
        }

        self.check_replaced(common, change, &current)?;
        if !next.is_joint() {
            return Ok(ChangePlan::Append(next));
        }

        // The joint configuration cannot commit without a majority of the new voters.
        let voters = next.voters().count();
        let live = next.voters().filter(|voter| self.is_live(common, voter)).count();
        if 2 * live <= voters && !force {
            let awaited = next.voters().filter(|voter| self.is_awaited(common, voter));
            return Err(if 2 * (live + awaited.count()) > voters {
                ChangeError::Busy
            } else {
                ChangeError::NoLiveMajority { voters, live }
            });
        }

        // A leader about to lose its vote transfers leadership first, which avoids an election
        // timeout. Without a successor it makes the change itself and steps down afterwards.
        if !next.left().is_voter(common.me())
            && let Some(to) = self.successor(common, &next)
        {
            return Ok(ChangePlan::HandOver(to));
        }
        Ok(ChangePlan::Append(next))
    }

    /// Refuses to replace a member that still responds, which would give two nodes one id. A new
    /// leader assumes that every member is alive.
    fn check_replaced(
        &self,
        common: &Common,
        change: &Change,
        current: &Configuration,
    ) -> Result<(), ChangeError> {
        let Change::Replace { id, address, .. } = change else {
            return Ok(());
        };
        let Some(member) = current.contact(*id).filter(|member| member.dir.is_some()) else {
            return Ok(());
        };

        let silent = if current.seats(member, common.me()) {
            0
        } else {
            self.progress.get(id).map_or(0, |progress| progress.silent_ticks)
        };
        if silent >= 2 * common.config.election_ticks {
            Ok(())
        } else {
            Err(ChangeError::StillAlive {
                id: *id,
                address: member.address.clone(),
                heard_ms: u64::from(silent) * common.config.tick_ms,
                new_address: address.clone(),
            })
        }
    }

    /// Whether the member has responded within an election timeout.
    fn is_live(&self, common: &Common, member: &Member) -> bool {
        let is_heard =
            |progress: &Progress| Index::from(progress.silent_ticks < common.config.election_ticks);
        self.reached(common, member, 1, is_heard) == 1
    }

    /// Whether the member is a founder whose data directory is not logged yet, and that has not
    /// been silent for an election timeout. Its first response may still be on its way.
    fn is_awaited(&self, common: &Common, member: &Member) -> bool {
        let progress = self.progress.get(&member.id);
        common.configuration().is_empty_seat(member)
            && progress.is_some_and(|progress| progress.silent_ticks < common.config.election_ticks)
    }

    /// The best live voter of `next` to take over, by [`Self::successor_rank`].
    fn successor(&self, common: &Common, next: &Configuration) -> Option<NodeId> {
        let voters = next.voters().filter(|voter| voter.id != common.id());
        let live = voters.filter(|voter| self.is_live(common, voter));
        let rank = |voter: &&Member| self.successor_rank(common, voter.id);
        live.max_by_key(rank).map(|voter| voter.id)
    }

    /// Appends a configuration and switches to it.
    fn append_configuration(&mut self, common: &mut Common, next: Configuration) -> Index {
        let id = self.append(common, Payload::Configuration(Box::new(next)));
        self.sync_progress(common);
        // Pending entries and reads may already satisfy a smaller quorum.
        self.advance_commit(common);
        self.confirm_reads(common);
        id.index
    }

    /// Takes the next step of a membership change, appending at most one entry.
    pub(crate) fn advance_configuration(&mut self, common: &mut Common) -> Option<Transition> {
        let newest = common.log.configurations().newest();
        // Wait until both the latest configuration and an entry of this term are committed.
        if common.log.committed() < newest.index.max(self.term_start_index) {
            return None;
        }

        let configuration = &newest.configuration;
        if configuration.is_joint() {
            // `C_old,new` is committed, so every later leader has it: move on to `C_new`.
            let next = configuration.left();
            self.append_configuration(common, next);
            return None;
        }

        if !configuration.is_voter(common.me()) {
            return self.resign(common);
        }
        if self.transfer.is_some() {
            return None;
        }

        if let Some(record_founders) = self.record_founders(common) {
            // This cannot fail: it names no node and assigns no address.
            if let Ok(next) = record_founders.applied_to(common.configuration()) {
                self.append_configuration(common, next);
            }
            return None;
        }

        let seat = self.caught_up(common).map(Change::Seat);
        if let Some(seat) = seat
            && let Ok(ChangePlan::Append(next)) = self.plan_change(common, &seat, false)
        {
            self.append_configuration(common, next);
        }
        None
    }

    /// Steps down after a committed configuration has removed this leader's vote (thesis 4.2.2).
    /// First tries a leadership transfer, for at most one election timeout.
    fn resign(&mut self, common: &mut Common) -> Option<Transition> {
        if self.transfer.is_some() {
            return None;
        }
        let is_first_time = !std::mem::replace(&mut self.is_leaving, true);
        if is_first_time && let Some(to) = self.transfer(common, None) {
            let event = ConfigurationEvent::HandingOver { to };
            common.configuration_events.push(event);
            return None;
        }
        Some(Transition::StepDown(Reason::VoteTaken))
    }
}
