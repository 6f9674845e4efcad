//! How leadership is handed to another voter (thesis 3.10).
//!
//! A voter whose disk is full or hangs answers heartbeats, and has all of the log while nobody
//! writes, but it does not stand for election. The leader cannot see that. So where it chooses
//! itself whom it hands over to, those come first to which that has failed least often.

use super::progress::Progress;
use super::replication::receiver;
use super::{Leader, Transfer};
use crate::raft::common::Common;
use crate::raft::configuration::Member;
use crate::raft::message::Message;
use crate::raft::types::{Index, NodeId};

impl Leader {
    /// Transfers leadership to a voter: `to`, or the one that is furthest along, where one that has
    /// answered lately comes before one that has not, and then one that did not fail to take over.
    /// Returns that voter; `None` if `to` is not another voter, or there is no other voter. A
    /// transfer that is under way is replaced.
    pub fn transfer(&mut self, common: &mut Common, to: Option<NodeId>) -> Option<NodeId> {
        // Not those that a change of voters takes the vote from.
        let voters = common.configuration().voters().map(|member| member.id);
        let voters: Vec<NodeId> = voters.filter(|id| *id != common.id()).collect();
        let rank = |id: &&NodeId| {
            let progress = self.progress.get(id)?;
            Some((progress.active, progress.as_successor()))
        };
        let to = match to {
            Some(to) => voters.contains(&to).then_some(to)?,
            None => *voters.iter().max_by_key(rank)?,
        };
        self.transfer = Some(Transfer {
            to,
            elapsed: 0,
            told: false,
        });
        self.finish_transfer(common);
        Some(to)
    }

    /// Tells the target to campaign once it has the whole log: only then is it sure to get the
    /// votes of nodes whose logs are as long as this one.
    pub(crate) fn finish_transfer(&mut self, common: &mut Common) {
        let Some(transfer) = self.transfer.as_mut().filter(|t| !t.told) else {
            return;
        };
        let Some(progress) = self.progress.get(&transfer.to) else {
            return;
        };
        if progress.matched() == common.log.last().index {
            transfer.told = true;
            common.ask(receiver(transfer.to, progress), Message::TimeoutNow);
        }
    }

    /// One tick has passed.
    pub(crate) fn transfer_tick(&mut self, common: &Common) {
        if let Some(transfer) = &mut self.transfer {
            transfer.elapsed += 1;
            if transfer.elapsed >= common.config.election_ticks {
                if let Some(progress) = self.progress.get_mut(&transfer.to) {
                    progress.failed_transfers = progress.failed_transfers.saturating_add(1);
                }
                // The target may be dead: from here on commands are accepted again. If the target
                // campaigns all the same, its higher term deposes this leader, which is safe.
                self.transfer = None;
            }
        }
    }

    /// Implements [`Raft::successor_by_disk`](crate::raft::Raft::successor_by_disk).
    pub fn successor_by_disk(&self, common: &Common, but: Option<NodeId>) -> Option<NodeId> {
        let log = &common.log;
        let election_ticks = common.config.election_ticks;
        let least = match log.durable() == log.last().index {
            true => log.durable(),
            false => {
                let missing = log.durable() + 1;
                let writes = |p: &Progress| {
                    let is_able = p.matched() >= missing || p.lacks_snapshot(log.base().index);
                    Index::from(is_able && p.silent_ticks < election_ticks)
                };
                let configuration = common.configuration();
                let others = |member: &Member| self.reached(common, member, 0, writes) == 1;
                let majority_writes = configuration.has_quorum(others);
                majority_writes.then(|| log.committed().max(missing))?
            }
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
            (Some(voter.id) != but, progress.map(Progress::as_successor))
        };
        let best = able.max_by_key(rank);
        best.map(|voter| voter.id)
    }
}
