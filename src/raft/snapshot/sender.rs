//! Sends a snapshot to one follower in chunks, with a sliding window (paper 7).
//!
//! The sender tracks two offsets, `received <= sent <= size`. The follower stores only the chunk
//! that it needs next and replies with its offset, so loss, duplication and reordering do no harm.
//!
//! Silence does not prove loss: the link or a disk may be slow. So if replies stop, the sender only
//! probes, with exponential backoff. A probe is a chunk with the one byte at `received`, and it
//! queues behind the chunks in flight. If those arrive, the follower drops it. If the follower
//! stores it and reports `received + 1`, they were lost, and the sender repeats them.
//!
//! One byte must always be left to probe with: `received < size`. The follower therefore replies to
//! the last chunk with `Accepted` once its log on disk reaches the snapshot, or with offset 0 if
//! verification fails.

use std::ops::Range;

use crate::raft::entry::SnapshotMeta;
use crate::raft::types::EntryId;

/// The longest interval between probes, in heartbeats.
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
    /// The last offset reported since a probe. Below `received` if the follower started over or the
    /// reply was delayed.
    claimed: Option<u64>,
    probe: Probe,
    /// Set from a loss until the next progress: only one chunk may be in flight.
    is_recovering: bool,
    answers: Acks,
    /// The silence that causes a probe, in `1..=MAX_TIMEOUT` heartbeats. It doubles with each one.
    timeout: u32,
    /// Ticks since the transfer began or advanced; `u32::MAX` after the follower started over.
    stalled_ticks: u32,
}

/// The state of the probe at offset `received`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Probe {
    None,
    Due,
    Sent,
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
            probe: Probe::None,
            is_recovering: false,
            answers: Acks::Progress,
            timeout: 1,
            stalled_ticks: 0,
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

    pub fn tick(&mut self) {
        self.stalled_ticks = self.stalled_ticks.saturating_add(1);
    }

    /// Whether the follower has started over, or has stored nothing for this many ticks.
    pub fn is_stalled(&self, ticks: u32) -> bool {
        self.stalled_ticks >= ticks
    }

    /// Returns a probe that is due, or else the next non-empty byte range that the window allows.
    pub fn next_chunk(&mut self, chunk_bytes: u64, window_bytes: u64) -> Option<Range<u64>> {
        if self.probe == Probe::Due {
            self.probe = Probe::Sent;
            return Some(self.received..self.received + 1);
        }

        // A chunk may overshoot the window, or a window smaller than a chunk would block forever.
        let window = if self.is_recovering { 1 } else { window_bytes };
        let has_room = self.sent - self.received < window;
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
            self.probe = Probe::None;
            self.stalled_ticks = u32::MAX;
        }
    }

    /// An answer shows that the follower has more of the file than before.
    fn progressed(&mut self, received: u64) {
        if let Acks::Silence { heartbeats } = self.answers {
            // Allow twice the observed round trip.
            self.timeout = self.timeout.min((2 * heartbeats).max(1));
        }

        self.is_recovering = self.probe != Probe::None && received == self.received + 1;
        // The follower may also have more than was sent, from an earlier transfer of this file.
        if self.is_recovering || received > self.sent {
            self.sent = received;
        }

        self.answers = Acks::Progress;
        self.probe = Probe::None;
        self.received = received;
        self.stalled_ticks = 0;
    }

    /// Advances the probe timer by one heartbeat.
    pub fn heartbeat_due(&mut self) {
        let heartbeats = match self.answers {
            Acks::Progress => 0,
            Acks::Silence { heartbeats } if heartbeats + 1 < self.timeout => heartbeats + 1,
            Acks::Silence { .. } => {
                self.time_out();
                0
            }
        };
        self.answers = Acks::Silence { heartbeats };
    }

    /// Schedules a probe at the offset that the follower needs.
    fn time_out(&mut self) {
        self.timeout = (self.timeout * 2).min(MAX_TIMEOUT);
        // Trust a lower offset only now: the last reply before a long silence is not a stale one.
        let claimed = self.claimed.take().unwrap_or(self.received);
        self.received = self.received.min(claimed);
        self.probe = Probe::Due;
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::LoggedConfiguration;

    const LAST: EntryId = EntryId { term: 2, index: 9 };

    fn sending(bytes: u64) -> SnapshotSender {
        let configuration = LoggedConfiguration::default();
        let meta = SnapshotMeta { last: LAST, time_ms: 0, configuration };
        SnapshotSender::new(StoredSnapshot { meta, bytes })
    }

    fn chunk(offset: u64, length: u64) -> Option<Range<u64>> {
        Some(offset..offset + length)
    }

    #[test]
    fn chunks_are_sent_within_the_window_as_the_follower_accepts_them() {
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
    fn a_lost_chunk_is_resent_after_a_probe_is_answered() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}
        sending.answered(LAST, 10);
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 30), None, "something moved");
        sending.heartbeat_due();
        assert_eq!(sending.next_chunk(10, 30), chunk(10, 1));
        assert_eq!(sending.next_chunk(10, 30), None, "it may only be slow");
        sending.answered(LAST, 11);
        assert_eq!(sending.next_chunk(10, 30), chunk(11, 10));
        assert_eq!(sending.next_chunk(10, 30), None, "one at first");
        sending.answered(LAST, 21);
        assert_eq!(sending.next_chunk(10, 30), chunk(21, 9));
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
        assert_eq!(sending.next_chunk(10, 30), chunk(10, 1));
        sending.answered(LAST, 11);
        assert_eq!(sending.next_chunk(10, 30), chunk(11, 10));
    }

    #[test]
    fn late_chunks_are_probed_for_with_backoff_and_not_repeated() {
        let mut sending = sending(1000);
        while sending.next_chunk(10, 100).is_some() {}
        let mut probed = Vec::new();
        for heartbeat in 0..40 {
            sending.heartbeat_due();
            while let Some(chunk) = sending.next_chunk(10, 100) {
                assert_eq!(chunk, 0..1);
                probed.push(heartbeat);
            }
        }
        assert_eq!(probed, [1, 3, 7, 15, 31]);
        // The first chunk has arrived after all, and the follower has dropped a probe.
        sending.answered(LAST, 10);
        sending.answered(LAST, 10);
        assert_eq!(sending.next_chunk(10, 100), chunk(100, 10));
        assert_eq!(sending.next_chunk(10, 100), None);
    }

    #[test]
    fn a_follower_that_lost_its_partial_snapshot_gets_it_from_the_start() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}
        sending.answered(LAST, 20);
        sending.answered(LAST, 0);
        assert_eq!(sending.next_chunk(10, 30), chunk(0, 10));
    }

    /// The follower has the whole file, and says so only by its acknowledgement of the last entry.
    #[test]
    fn the_last_chunk_is_probed_for_until_the_snapshot_is_acknowledged() {
        let mut sending = sending(20);
        while sending.next_chunk(10, 20).is_some() {}
        sending.answered(LAST, 10);
        for _ in 0..3 {
            assert_eq!(sending.next_chunk(10, 20), None);
            while sending.probe != Probe::Due {
                sending.heartbeat_due();
            }
            assert_eq!(sending.next_chunk(10, 20), chunk(10, 1));
        }
    }

    #[test]
    fn replies_about_another_snapshot_or_claiming_the_whole_file_are_ignored() {
        let mut sending = sending(30);
        sending.answered(EntryId { term: 1, index: 9 }, 10);
        sending.answered(LAST, 30);
        sending.answered(LAST, 31);
        assert_eq!(sending, self::sending(30), "an answer was believed");
    }

    #[test]
    fn a_transfer_stalls_unless_the_follower_stores_more() {
        let mut sending = sending(30);
        while sending.next_chunk(10, 30).is_some() {}

        for received in [0, 10, 20] {
            sending.answered(LAST, received);
            sending.tick();
            assert!(!sending.is_stalled(2), "at {received}");

            // The same offset again is no progress.
            sending.answered(LAST, received);
            sending.tick();
            assert!(sending.is_stalled(2), "at {received}");
        }
    }

    #[test]
    fn a_transfer_stalls_at_once_if_the_follower_starts_over() {
        let mut sending = sending(30);
        sending.answered(LAST, 20);
        sending.answered(LAST, 10);
        assert!(!sending.is_stalled(1000), "the reply may be a delayed one");

        sending.answered(LAST, 0);
        assert!(sending.is_stalled(1000));
    }

    #[test]
    fn what_the_follower_has_from_an_earlier_transfer_is_skipped() {
        let mut sending = sending(100);
        assert_eq!(sending.next_chunk(10, 10), chunk(0, 10));
        sending.answered(LAST, 70);
        assert_eq!(sending.received(), 70);
        assert_eq!(sending.next_chunk(10, 10), chunk(70, 10));
    }

    #[test]
    fn one_more_byte_proves_no_loss_without_a_probe() {
        let mut sending = sending(100);
        while sending.next_chunk(1, 3).is_some() {}
        sending.answered(LAST, 1);
        assert_eq!(sending.next_chunk(1, 3), chunk(3, 1));
    }

    #[test]
    fn a_reply_ends_the_backoff_but_leaves_the_follower_more_than_its_round_trip() {
        // Returns the length of the silence, in heartbeats.
        let await_probe = |sending: &mut SnapshotSender| {
            (0..=MAX_TIMEOUT).find(|_| {
                sending.heartbeat_due();
                sending.next_chunk(10, 10).is_some()
            })
        };
        for round_trip in [1, 3, 10] {
            let mut sending = sending(100);
            sending.next_chunk(10, 10);
            for _ in 0..10 {
                await_probe(&mut sending);
            }

            (0..round_trip).for_each(|_| sending.heartbeat_due());
            sending.answered(LAST, 10);
            assert_eq!(sending.next_chunk(10, 10), chunk(10, 10));
            let silence = await_probe(&mut sending).expect("it probes again");
            assert!(round_trip < silence && silence < MAX_TIMEOUT, "{silence} for {round_trip}");
        }
    }
}
