//! Leadership transfer (thesis 3.10).
//!
//! A voter with a full or stalled disk can look healthy and up-to-date, yet never campaign. So the
//! leader prefers the targets with the fewest failed transfers.

use super::progress::Progress;
use super::replication::receiver;
use super::{Leader, Transfer};
use crate::raft::common::Common;
use crate::raft::configuration::Member;
use crate::raft::message::Message;
use crate::raft::types::{Index, NodeId};

impl Leader {
    /// Starts a transfer, replacing any in progress. Without `to`, prefers active voters, then
    /// [`Progress::successor_rank`]. Returns the target; `None` if there is no such other voter.
    pub fn transfer(&mut self, common: &mut Common, to: Option<NodeId>) -> Option<NodeId> {
        // Outgoing voters are not eligible.
        let voters = common.configuration().voters().map(|member| member.id);
        let voters: Vec<NodeId> = voters.filter(|id| *id != common.id()).collect();
        let to = match to {
            Some(to) => voters.contains(&to).then_some(to)?,
            None => self.best_successor(voters.into_iter())?,
        };
        self.transfer = Some(Transfer {
            to,
            elapsed: 0,
            timeout_now_sent: false,
        });
        self.finish_transfer(common);
        Some(to)
    }

    pub fn best_successor(&self, voters: impl Iterator<Item = NodeId>) -> Option<NodeId> {
        voters.max_by_key(|id| {
            let progress = self.progress.get(id)?;
            Some((progress.active, progress.successor_rank()))
        })
    }

    /// Sends `TimeoutNow` once the target has the whole log, and so can win the election.
    pub(crate) fn finish_transfer(&mut self, common: &mut Common) {
        let Some(transfer) = self.transfer.as_mut().filter(|t| !t.timeout_now_sent) else {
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
            let missing = log.durable() + 1;
            let writes = |p: &Progress| {
                let is_able = p.matched() >= missing || p.lacks_snapshot(log.base().index);
                Index::from(is_able && p.silent_ticks < election_ticks)
            };
            let configuration = common.configuration();
            let others = |member: &Member| self.reached(common, member, 0, writes) == 1;
            let majority_writes = configuration.has_quorum(others);
            majority_writes.then(|| log.committed().max(missing))?
        };
        let heard = |p: &Progress| {
            if p.silent_ticks < election_ticks {
                p.matched()
            } else {
                0
            }
        };
        let matched = |member: &Member| self.reached(common, member, 0, heard);
        let voters = common.configuration().voters();
        let others = voters.filter(|voter| voter.id != common.id());
        let able = others.filter(|voter| matched(voter) >= least);
        let rank = |voter: &&Member| {
            let progress = self.progress.get(&voter.id);
            (
                Some(voter.id) != but,
                progress.map(Progress::successor_rank),
            )
        };
        let best = able.max_by_key(rank);
        best.map(|voter| voter.id)
    }
}
