//! Gives followers a read index; see [`follower_reads`](crate::raft::follower_reads).

use super::Leader;
use super::progress::Progress;
use super::replication::receiver;
use crate::raft::common::Common;
use crate::raft::configuration::Member;
use crate::raft::extension::{Extension, RequestId};
use crate::raft::types::{Index, NodeId};

/// A follower's unanswered request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ReadRequest {
    /// The `round` of the request, which the response repeats.
    pub id: RequestId,
    /// The round that confirms it and its read index, once that round has begun.
    pub round: Option<(u64, Index)>,
}

impl Leader {
    /// Answers the new requests that need no heartbeat round. Returns whether others need the next.
    /// The leader must have committed an entry of its own term.
    ///
    /// A request shows that its sender was in this term after its reads arrived. So if the sender
    /// and this node are a quorum, as in a cluster of three, no later leader existed by then.
    pub(super) fn start_read_requests(&mut self, common: &mut Common) -> bool {
        let is_new = |progress: &Progress| {
            progress.read_request.is_some_and(|request| request.round.is_none())
        };
        let index = common.log.committed();
        let next_round = self.reads.number() + 1;

        let mut needs_round = false;
        while !self.holds_read_requests
            && let Some((&id, sender)) = self.progress.iter().find(|(_, progress)| is_new(progress))
        {
            let is_sender = |progress: &Progress| Index::from(std::ptr::eq(progress, sender));
            let confirms = |member: &Member| self.reached(common, member, 1, is_sender) == 1;
            if common.configuration().has_quorum(confirms) {
                self.send_read_index(common, id, index);
            } else if let Some(request) = self.read_request(id) {
                request.round = Some((next_round, index));
                needs_round = true;
            }
        }
        needs_round
    }

    /// Answers the requests of all rounds through `confirmed`.
    pub(super) fn confirm_read_requests(&mut self, common: &mut Common, confirmed: u64) {
        let ready = |(id, progress): (&NodeId, &Progress)| {
            let (round, index) = progress.read_request?.round?;
            (round <= confirmed).then_some((*id, index))
        };
        while let Some((id, index)) = self.progress.iter().find_map(ready) {
            self.send_read_index(common, id, index);
        }
    }

    fn read_request(&mut self, id: NodeId) -> Option<&mut ReadRequest> {
        self.progress.get_mut(&id)?.read_request.as_mut()
    }

    fn send_read_index(&mut self, common: &mut Common, id: NodeId, index: Index) {
        if let Some(progress) = self.progress.get_mut(&id)
            && let Some(request) = progress.read_request.take()
        {
            let response = Extension::ReadIndexReply {
                commit: common.log.committed().min(progress.matched()),
                index,
                id: request.id,
                time_ms: common.time.ms(),
            };
            common.send_request(
                receiver(id, progress),
                response.into_message(common.config.max_version),
            );
        }
    }
}
