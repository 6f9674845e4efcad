//! Leadership transfer (thesis 3.10).
//!
//! A voter with a full or stalled disk can look healthy and up-to-date, yet never campaign. So the
//! leader prefers the targets with the fewest failed transfers.

use std::cmp::Reverse;

use super::progress::Progress;
use super::replication::receiver;
use super::{Leader, Transfer};
use crate::raft::common::Common;
use crate::raft::configuration::Member;
use crate::raft::message::Message;
use crate::raft::types::{Index, NodeId};

impl Leader {
    /// Starts a transfer, replacing any in progress. Without `to`, prefers live voters, then
    /// [`Self::successor_rank`]. Returns the target; `None` if there is no such other voter.
    pub fn transfer(&mut self, common: &mut Common, to: Option<NodeId>) -> Option<NodeId> {
        // Outgoing voters are not eligible.
        let voters = common.configuration().voters().map(|member| member.id);
        let voters: Vec<NodeId> = voters.filter(|id| *id != common.id()).collect();
        let to = match to {
            Some(to) => voters.contains(&to).then_some(to)?,
            None => self.best_successor(common, voters.into_iter())?,
        };

        self.transfer = Some(Transfer { to, elapsed: 0, timeout_now_sent: false });
        self.finish_transfer(common);
        Some(to)
    }

    /// Starts a transfer without waiting for `to` to catch up.
    pub fn transfer_now(&mut self, common: &mut Common, to: NodeId) {
        let Some(progress) = self.progress.get(&to) else {
            return;
        };
        self.transfer = Some(Transfer { to, elapsed: 0, timeout_now_sent: true });
        common.send_request(receiver(to, progress), Message::TimeoutNow);
    }

    pub fn best_successor(
        &self,
        common: &Common,
        voters: impl Iterator<Item = NodeId>,
    ) -> Option<NodeId> {
        voters.max_by_key(|id| {
            // Not `active`, which every quorum check clears.
            let is_heard = self.progress.get(id)?.silent_ticks < common.config.election_ticks;
            Some((is_heard, self.successor_rank(common, *id)))
        })
    }

    /// Ranks a target, highest best: by the fewest failed transfers, then by whether it can serve
    /// at once, then by the longest log.
    pub(super) fn successor_rank(
        &self,
        common: &Common,
        id: NodeId,
    ) -> Option<(Reverse<u32>, bool, Index)> {
        let progress = self.progress.get(&id)?;
        let can_serve = !common.replaying.contains(&id);
        Some((Reverse(progress.failed_transfers), can_serve, progress.matched()))
    }

    /// Sends `TimeoutNow` once the target has the whole log, and so can win the election.
    pub(crate) fn finish_transfer(&mut self, common: &mut Common) {
        let Some(transfer) = self.transfer.as_mut().filter(|transfer| !transfer.timeout_now_sent)
        else {
            return;
        };
        let Some(progress) = self.progress.get(&transfer.to) else {
            return;
        };
        if progress.matched() == common.log.last().index {
            transfer.timeout_now_sent = true;
            common.send_request(receiver(transfer.to, progress), Message::TimeoutNow);
        }
    }

    /// Aborts the transfer after an election timeout.
    pub(crate) fn transfer_tick(&mut self, common: &Common) {
        if let Some(transfer) = &mut self.transfer {
            transfer.elapsed += 1;
            if transfer.elapsed >= common.config.election_ticks {
                if let Some(progress) = self.progress.get_mut(&transfer.to) {
                    progress.failed_transfers = progress.failed_transfers.saturating_add(1);
                }
                // Resume accepting proposals. If the target campaigns late, that is still safe.
                self.transfer = None;
            }
        }
    }

    /// Implements [`Raft::successor_by_disk`](crate::raft::Raft::successor_by_disk).
    pub fn successor_by_disk(&self, common: &Common, but: Option<NodeId>) -> Option<NodeId> {
        let log = &common.log;
        let election_ticks = common.config.election_ticks;
        let least = if log.durable() == log.last().index {
            log.durable()
        } else {
            let majority_writes = self.others_can_write(common);
            majority_writes.then(|| log.committed().max(log.durable() + 1))?
        };

        let heard = |progress: &Progress| {
            if progress.silent_ticks < election_ticks { progress.matched() } else { 0 }
        };
        let matched = |member: &Member| self.reached(common, member, 0, heard);
        let voters = common.configuration().voters();
        let others = voters.filter(|voter| voter.id != common.id());
        let able = others.filter(|voter| matched(voter) >= least);

        let rank = |voter: &&Member| (Some(voter.id) != but, self.successor_rank(common, voter.id));
        let best = able.max_by_key(rank);
        best.map(|voter| voter.id)
    }

    /// Implements [`Raft::lagging_successor`](crate::raft::Raft::lagging_successor).
    pub fn lagging_successor(&self, common: &Common) -> Option<NodeId> {
        if common.log.committed() >= self.term_start_index || !self.others_can_write(common) {
            return None;
        }

        let voters = common.configuration().voters();
        let able = voters.filter(|voter| self.can_write(common, voter));
        let rank = |id: &NodeId| self.successor_rank(common, *id);
        able.map(|voter| voter.id).max_by_key(rank)
    }

    /// Whether the voters that [can write](Self::can_write) form a quorum without this node.
    fn others_can_write(&self, common: &Common) -> bool {
        let configuration = common.configuration();
        configuration.has_quorum(|voter| self.can_write(common, voter))
    }

    /// Whether another voter responds, and is ahead of the local disk or needs entries or a
    /// snapshot from it. In the second case, its own disk is assumed to work.
    fn can_write(&self, common: &Common, voter: &Member) -> bool {
        let log = &common.log;
        let writes = |progress: &Progress| {
            let is_able =
                progress.matched() > log.durable() || progress.lacks_snapshot(log.base().index);
            Index::from(is_able && progress.silent_ticks < common.config.election_ticks)
        };
        self.reached(common, voter, 0, writes) == 1
    }
}
