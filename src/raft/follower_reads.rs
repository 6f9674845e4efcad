//! Linearizable reads at a follower (thesis 6.4).
//!
//! A follower asks the leader for a read index, and answers its reads once it has applied that
//! index. The follower keeps one request in flight, so that many reads share a request. A read that
//! arrives after the request was sent waits for the next request: the leader may have acknowledged
//! a write in between, which the earlier read index would miss.
//!
//! A request also makes the leader announce its commits to this follower for a while. A follower
//! that only listens for changes therefore sends requests without reads.

use super::common::Common;
use super::error::ReadError;
use super::extension::{Extension, RequestId};
use super::message::Sender;
use super::types::{Index, ReadId, Term};

#[derive(Debug, Default)]
pub(super) struct FollowerReads {
    /// The term in which the pending reads arrived.
    term: Term,
    /// The reads for the next request.
    waiting: Vec<ReadId>,
    request: Option<Request>,
    /// Whether the next request is due even without reads.
    wants_commits: bool,
    /// Ticks until a follower without reads must ask again, so that the leader keeps announcing
    /// its commits.
    renew_in: u32,
    /// The leader's cluster time in the last response of `term`.
    time_ms: u64,
}

#[derive(Debug)]
struct Request {
    id: RequestId,
    reads: Vec<ReadId>,
    /// Ticks until it is sent again.
    resend_in: u32,
}

impl FollowerReads {
    fn pending(&self) -> usize {
        self.waiting.len() + self.request.as_ref().map_or(0, |request| request.reads.len())
    }

    pub fn tick(&mut self) {
        self.renew_in = self.renew_in.saturating_sub(1);
        if let Some(request) = &mut self.request {
            request.resend_in = request.resend_in.saturating_sub(1);
        }
    }
}

impl Common {
    /// Queues a read for the next request.
    pub fn add_follower_read(&mut self, id: ReadId) -> Result<(), ReadError> {
        if self.follower_reads.term != self.term() {
            self.fail_follower_reads();
        }
        if self.follower_reads.pending() >= self.config.max_pending_reads {
            return Err(ReadError::Busy);
        }
        self.follower_reads.waiting.push(id);
        Ok(())
    }

    /// Makes a request due, unless the leader has had one recently.
    pub fn want_commits(&mut self) {
        if self.follower_reads.term != self.term() {
            self.fail_follower_reads();
        }
        self.follower_reads.wants_commits |= self.follower_reads.renew_in == 0;
    }

    /// Sends or resends the request for a read index. If the follower has lost its leader, the
    /// pending reads fail, so that their clients ask another node.
    pub fn request_read_index(&mut self, leader: Option<Sender>) {
        let FollowerReads { waiting, request, wants_commits, .. } = &self.follower_reads;
        if waiting.is_empty() && request.is_none() && !wants_commits {
            return;
        }
        let leader = match leader {
            Some(leader) if self.follower_reads.term == self.term() => leader,
            _ => return self.fail_follower_reads(),
        };

        let mut request = self.follower_reads.request.take().unwrap_or_else(|| Request {
            id: RequestId::new(self.random()),
            reads: std::mem::take(&mut self.follower_reads.waiting),
            resend_in: 0,
        });
        if request.resend_in == 0 {
            request.resend_in = self.config.heartbeat_ticks;
            self.follower_reads.wants_commits = false;
            self.follower_reads.renew_in = self.config.election_ticks;
            let message = Extension::ReadIndexRequest { id: request.id };
            self.respond(leader, message.into_message(self.config.max_version));
        }
        self.follower_reads.request = Some(request);
    }

    /// Handles the leader's response to a request.
    pub fn read_index_received(&mut self, id: RequestId, index: Index, time_ms: u64) {
        let reads = &mut self.follower_reads;
        let Some(request) = reads.request.take_if(|request| request.id == id) else {
            return;
        };

        reads.time_ms = reads.time_ms.max(time_ms);
        let ready = request.reads.into_iter().map(|id| (id, index));
        self.reads_decided.ready.extend(ready);

        // An entry of this term is the leader's, as are all before it. So the reads need not wait
        // until this node has acknowledged it.
        if self.log.term_at(index) == Some(self.term()) {
            self.log.commit_to(index);
        }
    }

    /// The cluster time for reads. A follower's own stands still while entries are in flight.
    pub fn read_time_ms(&self) -> u64 {
        let reads = &self.follower_reads;
        let leader_ms = if reads.term == self.term() { reads.time_ms } else { 0 };
        self.time.ms().max(leader_ms)
    }

    fn fail_follower_reads(&mut self) {
        let next = FollowerReads { term: self.term(), ..FollowerReads::default() };
        let old = std::mem::replace(&mut self.follower_reads, next);
        let requested = old.request.into_iter().flat_map(|request| request.reads);
        self.reads_decided.failed.extend(requested.chain(old.waiting));
    }
}
