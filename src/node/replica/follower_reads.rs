//! Decides whether a follower serves a read. A follower that lags refuses with `NotLeader`, and the
//! client retries at the leader. Otherwise the read would wait until the follower has caught up.

use bytes::Bytes;

use super::Replica;
use crate::raft::{Index, RoleName};
use crate::util::fair_queue::user_of;

/// A follower lags once a read index has been unapplied for this long.
const MAX_LAG_MS: u64 = 50;

/// A read index that is not applied yet, and the tick at which it arrived.
#[derive(Debug, Default)]
pub(super) struct Lag(Option<(Index, u64)>);

impl<W> Replica<W> {
    /// As [`query`](Self::query), but a follower that keeps up with the leader answers too, if the
    /// state machine [allows it](crate::machine::Resources::allows_follower_reads).
    pub fn query_anywhere(&mut self, query: Bytes, timeout: u64, waiter: W) {
        let is_able = self.raft.role() == RoleName::Follower
            && !self.stopped
            && !self.withholds_data()
            && self.resources.allows_follower_reads()
            && self.reads.len() < self.max_waiting
            && !self.lags();
        let id = self.reads.fresh_id();
        if is_able && self.raft.read_at_follower(id).is_ok() {
            self.note_reader(user_of(&query));
            self.reads.add(id, query, self.ticks + timeout, waiter);
        } else {
            self.query(query, timeout, waiter);
        }
    }

    /// Has a follower learn of each commit at once, for the next few election timeouts.
    pub(crate) fn listen_for_commits(&mut self) {
        if self.resources.has_version_11_messages() {
            self.raft.ask_for_commits();
        }
    }

    pub(super) fn track_lag(&mut self, index: Index) {
        if self.lag.0.is_none_or(|(awaited, _)| awaited <= self.applying) {
            self.lag.0 = Some((index, self.ticks));
        }
    }

    fn lags(&self) -> bool {
        let is_old = |since| (self.ticks - since) * self.raft.tick_ms() > MAX_LAG_MS;
        self.lag.0.is_some_and(|(index, since)| index > self.applying && is_old(since))
    }

    /// Sends the reads that wait for a lagging follower to the leader.
    pub(super) fn redirect_lagging_reads(&mut self) {
        if self.raft.role() == RoleName::Follower && self.lags() {
            let refusal = self.not_leader();
            let waiters = self.reads.take_beyond(self.applying);
            self.ended.extend(waiters.map(|waiter| (waiter, refusal)));
        }
    }

    /// Withholds read indexes until the leader has begun a restored cluster's new history and has
    /// committed its clock offset. A follower would otherwise serve older state than the leader.
    pub(super) fn gate_read_requests(&mut self) {
        let is_early = self.is_forking() || self.reads_await_unix_offset(self.raft.commit());
        self.raft.hold_read_requests(is_early || self.stopped);
        // A follower of an earlier release does not say that it listens.
        self.raft.withhold_commits(self.resources.has_version_11_messages());
    }
}
