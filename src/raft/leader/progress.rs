//! Per-follower replication state and flow control.
//!
//! Invariant: `matched < next <= last + 1`, where `last` is the leader's last index.
//!
//! `matched` decides commits and only grows, by durable acknowledgements. `next` is a guess, and a
//! wrong one only costs a round trip.

use std::collections::VecDeque;
use std::ops::Range;

use super::catch_up::CatchUp;
use super::read_requests::ReadRequest;
use crate::raft::snapshot::sender::{SnapshotSender, StoredSnapshot};
use crate::raft::types::{DirectoryId, EntryId, Index};

/// How entries flow to a follower.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum ProgressState {
    /// The match point is unknown. The leader searches for it with one empty append at a time.
    Probe {
        /// Whether `next - 1` has been probed. The probe is resent with every heartbeat.
        probe_sent: bool,
    },
    /// The logs match, so appends are pipelined up to the in-flight limits.
    Replicate {
        /// The last index and size of each unacknowledged append, ascending and above `matched`.
        in_flight: VecDeque<(Index, usize)>,
        /// The sum of the weights in `in_flight`, in bytes.
        bytes: usize,
        /// Whether `matched` advanced since the last heartbeat. If not, an append may be lost.
        moved: bool,
    },
    /// The entries that the follower needs were compacted. Appends pause while a snapshot is sent.
    Snapshot(SnapshotSender),
}

#[derive(Debug)]
pub(crate) struct Progress {
    /// The follower's data directory in the configuration, to which requests are addressed.
    pub dir: Option<DirectoryId>,
    /// If `dir` is `None`, the first directory to respond. This leader ignores all others.
    pub answered: Option<DirectoryId>,
    /// Ticks since the last response, or since tracking began.
    pub silent_ticks: u32,
    /// The leader's last index at the last response, or 0.
    pub heard_at: Index,
    /// How many leadership transfers to this follower have timed out.
    pub failed_transfers: u32,
    /// The catch-up state of a joining member.
    pub catch_up: Option<CatchUp>,
    /// Set on removal. The node briefly keeps receiving the log, so that it learns of its removal.
    pub departing: Option<Departing>,
    /// The paper's `matchIndex`: the last entry known to be durable on the follower, or 0.
    matched: Index,
    /// The paper's `nextIndex`: the next entry to send.
    next: Index,
    flow: ProgressState,
    /// Whether the follower has responded since the last quorum check (thesis 6.2); initially true.
    /// Inactive followers get heartbeats but no snapshot chunks, which cost disk reads.
    pub active: bool,
    /// The highest cluster version that it supports, once reported.
    pub max_version: Option<u32>,
    /// The highest ReadIndex round acknowledged, or 0. Never above the last round started.
    pub round: u64,
    /// The commit index in the last heartbeat to it.
    pub announced: Index,
    pub read_request: Option<ReadRequest>,
    /// Ticks since its last request for a read index, counted only while commits are withheld.
    pub unasked_ticks: u32,
    /// Whether entries are being read from disk for it.
    pub awaits_disk: bool,
}

/// A removed member.
#[derive(Debug)]
pub(crate) struct Departing {
    /// Ticks since it left.
    pub ticks: u32,
    pub address: String,
}

impl Progress {
    /// Starts probing just after the leader's last entry (paper figure 2).
    pub fn new(dir: Option<DirectoryId>, last: Index) -> Self {
        Self {
            dir,
            answered: None,
            silent_ticks: 0,
            heard_at: 0,
            failed_transfers: 0,
            catch_up: None,
            departing: None,
            matched: 0,
            next: last + 1,
            flow: ProgressState::Probe { probe_sent: false },
            active: true,
            max_version: None,
            round: 0,
            announced: 0,
            read_request: None,
            unasked_ticks: 0,
            awaits_disk: false,
        }
    }

    /// Whether this progress still applies to a member that now has `dir`.
    pub fn is_of(&self, dir: Option<DirectoryId>) -> bool {
        self.dir == dir || self.dir.is_none() && self.answered == dir
    }

    /// Whether responses from `dir` count. If none is configured, the first responder wins.
    pub fn accepts_dir(&mut self, dir: DirectoryId) -> bool {
        let expected = self.dir.unwrap_or(*self.answered.get_or_insert(dir));
        expected == dir
    }

    pub fn matched(&self) -> Index {
        self.matched
    }

    pub fn next(&self) -> Index {
        self.next
    }

    pub fn tick(&mut self) {
        self.silent_ticks = self.silent_ticks.saturating_add(1);
        if let ProgressState::Snapshot(sending) = &mut self.flow {
            sending.tick();
        }
    }

    /// The first entry that the follower has yet to be sent, if it is slow rather than down: it
    /// receives a snapshot, or has responded while that entry was waiting.
    pub fn lagging_from(&self) -> Option<Index> {
        match self.sending() {
            Some(sending) => Some(sending.last().index + 1),
            None => (self.heard_at >= self.next).then_some(self.next),
        }
    }

    /// Whether a probe may be sent now.
    pub fn may_probe(&self) -> bool {
        self.flow == ProgressState::Probe { probe_sent: false }
    }

    /// Records a sent probe. In other states, responses are matched by index alone.
    pub fn probe_sent(&mut self) {
        if let ProgressState::Probe { probe_sent } = &mut self.flow {
            *probe_sent = true;
        }
    }

    /// Whether the in-flight window has room. The next append may overshoot `max_bytes`.
    pub fn may_send(&self, max_messages: usize, max_bytes: usize) -> bool {
        match &self.flow {
            ProgressState::Replicate { in_flight, bytes, .. } => {
                in_flight.len() < max_messages && *bytes < max_bytes
            }
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => false,
        }
    }

    /// Records an append of `next..=last` with `weight` bytes.
    pub fn record_sent(&mut self, last: Index, weight: usize) {
        if let ProgressState::Replicate { in_flight, bytes, .. } = &mut self.flow {
            in_flight.push_back((last, weight));
            *bytes += weight;
            self.next = last + 1;
        }
    }

    /// Records an acknowledgement of `index`, which must be within the leader's log. Returns
    /// whether `matched` advanced; stale and duplicate acknowledgements are harmless.
    pub fn maybe_update(&mut self, index: Index) -> bool {
        let is_newer = index > self.matched;
        self.matched = self.matched.max(index);
        self.next = self.next.max(index + 1);

        match &mut self.flow {
            // A response to an earlier probe: `next - 1` is still unconfirmed.
            ProgressState::Probe { .. } if index + 1 < self.next => {}
            // The follower still needs the snapshot.
            ProgressState::Snapshot(sending) if self.next <= sending.last().index => {}
            // The probe matched, or the snapshot is installed or obsolete.
            ProgressState::Probe { .. } | ProgressState::Snapshot(_) => self.become_replicate(),
            ProgressState::Replicate { in_flight, bytes, moved } => {
                // Acknowledgements are cumulative.
                *moved |= is_newer;
                while let Some((last, weight)) = in_flight.front().copied() {
                    if last > index {
                        break;
                    }
                    *bytes -= weight;
                    in_flight.pop_front();
                }
            }
        }
        is_newer
    }

    /// Starts pipelining from `next`.
    fn become_replicate(&mut self) {
        self.flow = ProgressState::Replicate { in_flight: VecDeque::new(), bytes: 0, moved: true };
    }

    /// Handles a rejection at `prev` by backing up to `next`. Returns false if it was stale.
    pub fn maybe_decrease_next(&mut self, prev: Index, next: Index) -> bool {
        let outstanding = match self.flow {
            // Only the current probe counts. `prev` is untrusted, so `prev + 1` might overflow.
            ProgressState::Probe { .. } => prev == self.next - 1,
            // Any append in flight may be rejected because an earlier one was lost.
            ProgressState::Replicate { .. } => prev < self.next,
            // No probe is outstanding during a snapshot.
            ProgressState::Snapshot(_) => false,
        };

        // A follower that rejects what it acknowledged has lost data: probing would loop forever.
        let fresh = outstanding && prev > self.matched;
        if fresh {
            // `next` goes back by at least one, so that the search ends, but stays above `matched`.
            self.next = next.clamp(self.matched + 1, prev);
            self.flow = ProgressState::Probe { probe_sent: false };
        }
        fresh
    }

    /// Whether `next` was compacted, so that no probe is possible, and no snapshot is in flight.
    pub fn needs_snapshot(&self, base: Index) -> bool {
        self.next <= base && !matches!(self.flow, ProgressState::Snapshot(_))
    }

    /// Whether the follower needs a snapshot or is receiving one.
    pub fn lacks_snapshot(&self, base: Index) -> bool {
        self.sending().is_some() || self.needs_snapshot(base)
    }

    /// Starts sending a snapshot. `next` is kept, so an aborted transfer is started again.
    pub fn send_snapshot(&mut self, snapshot: StoredSnapshot) {
        self.flow = ProgressState::Snapshot(SnapshotSender::new(snapshot));
    }

    /// Goes back to probing if `gone` is still the snapshot being sent.
    pub fn abandon_snapshot(&mut self, gone: &StoredSnapshot) {
        let is_in_flight = self.sending().is_some_and(|sending| sending.snapshot() == gone);
        if is_in_flight {
            self.flow = ProgressState::Probe { probe_sent: false };
        }
    }

    /// The snapshot that is in flight to the follower.
    pub fn sending(&self) -> Option<&SnapshotSender> {
        match &self.flow {
            ProgressState::Snapshot(sending) => Some(sending),
            _ => None,
        }
    }

    /// The next chunk to send, if the window has room and the follower is active.
    pub fn next_chunk(
        &mut self,
        chunk_bytes: u64,
        window_bytes: u64,
    ) -> Option<(StoredSnapshot, Range<u64>)> {
        let ProgressState::Snapshot(sending) = &mut self.flow else {
            return None;
        };
        if !self.active {
            return None;
        }
        let chunk = sending.next_chunk(chunk_bytes, window_bytes)?;
        Some((sending.snapshot().clone(), chunk))
    }

    /// Records the follower's offset in a snapshot.
    pub fn received(&mut self, last: EntryId, received: u64) {
        if let ProgressState::Snapshot(sending) = &mut self.flow {
            sending.answered(last, received);
        }
    }

    /// Called at each heartbeat. Returns whether to probe, because messages may have been lost.
    pub fn heartbeat_due(&mut self) -> bool {
        match &mut self.flow {
            ProgressState::Probe { .. } => true,
            ProgressState::Replicate { in_flight, moved, .. } => {
                !std::mem::replace(moved, false) && !in_flight.is_empty()
            }
            // No chunk is sent to a follower that does not answer, so none counts as lost.
            ProgressState::Snapshot(_) if !self.active => false,
            ProgressState::Snapshot(sending) => {
                sending.heartbeat_due();
                false
            }
        }
    }
}

#[cfg(test)]
mod tests;
