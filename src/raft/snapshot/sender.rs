//! Sends a snapshot to one follower in chunks, with a sliding window (paper 7).
//!
//! The sender tracks two offsets, `received <= sent <= size`. The follower stores only the chunk
//! that it needs next and replies with its offset, so loss, duplication and reordering do no harm.
//! If replies stop, the sender resends one chunk from `received`, with exponential backoff. Any
//! progress reopens the window.
//!
//! Chunks double as probes, so one must always be left to resend: `received < size`. The follower
//! therefore replies to the last chunk with `Accepted` once it has installed the snapshot, or with
//! offset 0 if verification fails.

use std::ops::Range;

use crate::raft::entry::SnapshotMeta;
use crate::raft::types::EntryId;

/// The maximum retransmission timeout, in heartbeats.
const MAX_TIMEOUT: u32 = 64;

/// A snapshot whose file is on this node's disk.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredSnapshot {
    /// The snapshot's last entry, timestamp and configuration.
    pub meta: SnapshotMeta,
    /// The size of its file, in bytes; never 0, because a file has a header.
    pub bytes: u64,
}

/// The state of one snapshot transfer.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct SnapshotSender {
    snapshot: StoredSnapshot,
    /// The follower has the file up to here, exclusive: `received < snapshot.bytes`.
    received: u64,
    /// Where in the file the last chunk that was sent ends: `received <= sent <= snapshot.bytes`.
    sent: u64,
    /// The last offset reported since a retransmission. Below `received` if the follower started
    /// over or the reply was delayed.
    claimed: Option<u64>,
    pace: Pace,
    answers: Acks,
    /// The retransmission timeout, in `1..=MAX_TIMEOUT` heartbeats. It doubles on each retry, as in
    /// TCP (RFC 6298, 5.5), so that duplicates do not saturate a slow link.
    timeout: u32,
}

/// How many bytes of the snapshot may be in flight.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Pace {
    /// A full window.
    Streaming,
    /// One chunk, until the follower responds again.
    Probing,
}

/// Whether the follower's answers show progress.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Acks {
    /// The transfer began or advanced since the last heartbeat.
    Progress,
    /// No answer has shown progress for this many heartbeats in a row; less than `timeout`.
    Silence { heartbeats: u32 },
}

impl SnapshotSender {
    /// # Panics
    /// If the file is empty.
    pub fn new(snapshot: StoredSnapshot) -> Self {
        assert!(snapshot.bytes > 0, "the file of a snapshot has a header");
        Self {
            snapshot,
            received: 0,
            sent: 0,
            claimed: None,
            pace: Pace::Streaming,
            answers: Acks::Progress,
            timeout: 1,
        }
    }

    /// The snapshot's last entry, which identifies it.
    pub fn last(&self) -> EntryId {
        self.snapshot.meta.last
    }

    pub fn snapshot(&self) -> &StoredSnapshot {
        &self.snapshot
    }

    /// The offset up to which the follower has the file, exclusive.
    pub fn received(&self) -> u64 {
        self.received
    }

    /// Returns the next non-empty byte range, if the window allows, and marks it as sent.
    pub fn next_chunk(&mut self, chunk_bytes: u64, window_bytes: u64) -> Option<Range<u64>> {
        let in_flight = self.sent - self.received;
        // A chunk may overshoot the window, or a window smaller than a chunk would block forever.
        let has_room = match self.pace {
            Pace::Streaming => in_flight < window_bytes,
            Pace::Probing => in_flight == 0,
        };
        let rest = self.snapshot.bytes - self.sent;
        if !has_room || rest == 0 {
            return None;
        }
        let start = self.sent;
        self.sent += chunk_bytes.min(rest);
        Some(start..self.sent)
    }

    /// Handles the follower's offset in the snapshot that ends at `last`.
    pub fn answered(&mut self, last: EntryId, received: u64) {
        // Ignore replies about another snapshot. An offset at or past the end refers to an earlier
        // leader's file of the same snapshot; accepting it would leave no chunk to resend.
        if last != self.last() || received >= self.snapshot.bytes {
            return;
        }
        self.claimed = Some(received);
        if received > self.received {
            self.progressed(received);
        } else if received == 0 && self.received > 0 {
            // The follower probably restarted. If the reply is merely stale, resending is harmless.
            self.received = 0;
            self.sent = 0;
        } else if let Acks::Silence { heartbeats } = &mut self.answers {
            // Copies of earlier chunks are still arriving, and the next one waits behind them.
            *heartbeats = 0;
        }
    }

    /// An answer shows that the follower has more of the file than before.
    fn progressed(&mut self, received: u64) {
        if let Acks::Silence { heartbeats } = self.answers {
            // Allow twice the observed round trip.
            self.timeout = self.timeout.min((2 * heartbeats).max(1));
        }
        self.answers = Acks::Progress;
        self.pace = Pace::Streaming;
        self.received = received;
        // A chunk presumed lost may have arrived after all.
        self.sent = self.sent.max(received);
    }

    /// Advances the retransmission timer by one heartbeat.
    pub fn heartbeat_due(&mut self) {
        let heartbeats = match self.answers {
            Acks::Progress => 0,
            Acks::Silence { heartbeats } if heartbeats + 1 < self.timeout => heartbeats + 1,
            Acks::Silence { .. } => {
                self.retransmit();
                0
            }
        };
        self.answers = Acks::Silence { heartbeats };
    }

    /// Goes back to what the follower has, and sends one chunk at a time from there.
    fn retransmit(&mut self) {
        self.timeout = (self.timeout * 2).min(MAX_TIMEOUT);
        // Trust a lower offset only now: the last reply before a long silence is not a stale one.
        let claimed = self.claimed.take().unwrap_or(self.received);
        self.received = self.received.min(claimed);
        self.sent = self.received;
        self.pace = Pace::Probing;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LoggedConfiguration;

    const LAST: EntryId = EntryId { term: 2, index: 9 };

    fn sending(bytes: u64) -> SnapshotSender {
        let configuration = LoggedConfiguration::default();
        let meta = SnapshotMeta {
            last: LAST,
            time_ms: 0,
            configuration,
        };
        SnapshotSender::new(StoredSnapshot { meta, bytes })
    }

    fn chunk(offset: u64, length: u64) -> Option<Range<u64>> {
        Some(offset..offset + length)
    }

    #[test]
    fn parts_flow_within_the_window_as_the_follower_takes_them() {
        let mut sending = sending(25);
        assert_eq!(sending.next_chunk(10, 20), chunk(0, 10));
        assert_eq!(sending.next_chunk(10, 20), chunk(10, 10));
        assert_eq!(sending.next_chunk(10, 20), None);
        sending.answered(LAST, 10);
        assert_eq!(sending.next_chunk(10, 20), chunk(20, 5));
        sending.answered(LAST, 25);
        assert_eq!(sending.next_chunk(10, 20), None);
    }

    #[test]
    fn a_lost_part_is_sent_again_after_a_silent_heartbeat() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}
        sending.answered(LAST, 10);
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 30), None, "something moved");
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 30), chunk(10, 10));
    }

    #[test]
    fn a_follower_that_had_to_start_over_is_sent_what_it_lost() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}
        sending.answered(LAST, 20);
        // The follower's disk was full: it started over, and one late chunk is all that it has now.
        sending.answered(LAST, 10);
        sending.heartbeat_due();
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 30), chunk(10, 10));
    }

    #[test]
    fn late_chunks_are_resent_with_backoff_one_at_a_time() {
        let mut sending = sending(1000);
        while sending.next_chunk(10, 100).is_some() {}
        let mut repeated = Vec::new();
        for heartbeat in 0..40 {
            sending.heartbeat_due();
            while let Some(chunk) = sending.next_chunk(10, 100) {
                assert_eq!(chunk, 0..10);
                repeated.push(heartbeat);
            }
        }
        assert_eq!(repeated, [1, 3, 7, 15, 31]);
        // An answer shows progress: the whole window may be sent, and two heartbeats of silence are
        // no reason to repeat.
        sending.answered(LAST, 10);
        assert_eq!(sending.next_chunk(10, 100), chunk(10, 10));
        assert_eq!(sending.next_chunk(10, 100), chunk(20, 10));
        sending.heartbeat_due();
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 20), None);
    }

    #[test]
    fn chunks_that_wait_behind_copies_are_not_taken_for_lost() {
        let mut sending = sending(1000);
        let mut resent = |reply: bool| {
            sending.heartbeat_due();
            if reply {
                sending.answered(LAST, 0);
            }
            sending.next_chunk(10, 10).is_some()
        };
        assert_eq!([false; 2].map(&mut resent), [true, true]);
        assert_eq!([true; 8].map(&mut resent), [false; 8]);
        assert_eq!([false; 2].map(&mut resent), [false, true]);
    }

    #[test]
    fn a_follower_that_came_back_without_it_gets_it_from_the_beginning() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}
        sending.answered(LAST, 20);
        sending.answered(LAST, 0);
        assert_eq!(sending.next_chunk(10, 30), chunk(0, 10));
    }

    /// The follower has the whole file, and says so only by its acknowledgement of the last entry.
    #[test]
    fn the_last_part_is_sent_again_until_the_snapshot_is_acknowledged() {
        let mut sending = sending(20);
        while sending.next_chunk(10, 20).is_some() {}
        sending.answered(LAST, 10);
        for _ in 0..3 {
            assert_eq!(sending.next_chunk(10, 20), None);
            while sending.sent == 20 {
                sending.heartbeat_due();
            }
            assert_eq!(sending.next_chunk(10, 20), chunk(10, 10));
        }
    }

    #[test]
    fn answers_about_another_snapshot_or_that_claim_the_whole_file_move_nothing() {
        let mut sending = sending(30);
        sending.answered(EntryId { term: 1, index: 9 }, 10);
        sending.answered(LAST, 30);
        sending.answered(LAST, 31);
        assert_eq!(sending, self::sending(30), "an answer was believed");
    }
}
