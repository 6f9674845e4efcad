//! The leader's quorum decisions: the commit index (paper 5.3, 5.4.2), read confirmation (thesis
//! 6.4) and check-quorum (thesis 6.2).
//!
//! The latest configuration decides for all uncommitted entries, even those that precede it.

use super::Leader;
use super::progress::Progress;
use crate::raft::common::Common;
use crate::raft::configuration::Member;
use crate::raft::types::{Index, NodeId};

impl Leader {
    /// Check-quorum: whether a quorum has responded since the last check. Resets the flags.
    pub(crate) fn quorum_is_active(&mut self, common: &Common) -> bool {
        let has_responded = |progress: &Progress| Index::from(progress.active);
        let heard = |member: &Member| self.reached(common, member, 1, has_responded) == 1;
        let is_active = common.configuration().has_quorum(heard);

        for progress in self.progress.values_mut() {
            progress.active = false;
        }
        is_active
    }

    /// A member's value in a quorum count: `own` for this node, `of` its progress for a follower,
    /// and 0 for an empty seat or an untracked data directory. A leader outside the configuration
    /// therefore does not count itself (thesis 4.2.2).
    pub(crate) fn reached(
        &self,
        common: &Common,
        member: &Member,
        own: Index,
        of: impl Fn(&Progress) -> Index,
    ) -> Index {
        let configuration = common.configuration();
        if configuration.seats(member, common.me()) {
            return own;
        }
        if configuration.is_empty_seat(member) {
            return 0;
        }

        let progress = self.progress.get(&member.id);
        let progress = progress.filter(|progress| progress.dir == member.dir);
        progress.map_or(0, of)
    }

    /// The members that were heard from since the last quorum check, this node included, in
    /// ascending order.
    pub fn active(&self, common: &Common) -> Vec<NodeId> {
        let members = self.progress.iter().filter(|(_, progress)| progress.departing.is_none());
        let heard = members.filter(|(_, progress)| progress.active);
        let mut active: Vec<NodeId> = heard.map(|(id, _)| *id).collect();
        active.push(common.id());
        active.sort_unstable();
        active
    }

    /// Releases the reads of each round that a quorum, counting this node, has acknowledged.
    pub(crate) fn confirm_reads(&mut self, common: &mut Common) {
        let own = self.reads.number();
        let round_of =
            |member: &Member| self.reached(common, member, own, |progress| progress.round);
        let confirmed = common.configuration().quorum_value(round_of);

        let ready = self.reads.take_confirmed(confirmed);
        common.reads_decided.ready.extend(ready);
        self.confirm_read_requests(common, confirmed);
    }

    /// Commits the highest entry of the current term that is durable on a quorum (paper 5.4.2). The
    /// leader's own disk counts like any other (thesis 10.2.1).
    ///
    /// Entries of earlier terms are never committed by counting replicas: a node that lacks one but
    /// has a higher last term could still be elected and overwrite it (paper figure 8). A log that
    /// lacks an entry of the current term is less up-to-date than the quorum's, and cannot win.
    pub fn advance_commit(&mut self, common: &mut Common) {
        let durable = common.log.durable();
        let matched_of = |member: &Member| self.reached(common, member, durable, Progress::matched);
        let matched_by_quorum = common.configuration().quorum_value(matched_of);

        let committed = common.log.committed();
        let is_of_this_term = common.log.term_at(matched_by_quorum) == Some(common.term());
        if matched_by_quorum <= committed || !is_of_this_term {
            return;
        }

        common.log.commit_to(matched_by_quorum);
        // `uncommitted_bytes` counts only entries of this term.
        let newly_committed = self.term_start_index.max(committed + 1)..=matched_by_quorum;
        let entries = newly_committed.filter_map(|index| common.log.get(index));
        self.uncommitted_bytes -= entries.map(|entry| entry.weight()).sum::<usize>();
    }
}
