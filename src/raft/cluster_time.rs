//! Cluster time: the total time for which leaders have led, in milliseconds. The leader stamps it
//! on each entry, so the state machine gets its clock from the log.
//!
//! **It never runs ahead of real time**, so no TTL expires early. Between any two entries of a log,
//! it advances by less than real time plus one millisecond, despite failovers and message faults.
//!
//! Invariant: *for each entry in a node's log, the node's cluster time is at most the entry's
//! timestamp plus the real time since the entry was created.*
//! - The time advances only on the leader, by its monotonic clock.
//! - A follower that appends an entry adopts its timestamp, even a lower one. All earlier entries
//!   were in the log of the leader that created it, which maintained the invariant for them.
//! - A follower adopts a heartbeat's time only if the heartbeat commits its whole log. The leader
//!   then has all those entries too. A delayed heartbeat just carries a lower time.
//! - Dropping entries cannot break the invariant.
//!
//! Cluster time does fall behind. A failover loses up to one heartbeat interval plus the leaderless
//! period, during which no client could renew a lease anyway. For the same reason, a process pause
//! or a reported stall counts as at most one election timeout.

use std::time::Duration;

#[derive(Debug)]
pub(super) struct ClusterTime {
    /// Where this node resumes if elected. Never below the last entry's timestamp.
    time: Duration,
    /// The last reading of the local clock.
    clock: Duration,
    /// How far cluster time has advanced while lease renewals have been blocked; `None` if they are
    /// not. The cap applies to this sum, because each tick alone would stay below the cap.
    stall: Option<Duration>,
    /// The time that the last reading has not counted on a leader, outside a reported stall.
    pub dropped: Duration,
}

impl ClusterTime {
    /// Resumes from the timestamp of the log's last entry.
    pub fn new(last_entry_ms: u64) -> Self {
        let time = Duration::from_millis(last_entry_ms);
        Self { time, clock: Duration::ZERO, stall: None, dropped: Duration::ZERO }
    }

    pub fn ms(&self) -> u64 {
        u64::try_from(self.time.as_millis()).unwrap_or(u64::MAX)
    }

    /// Records a clock reading. On a leader, advances by the elapsed time, capped at `most`.
    pub fn clock_shows(&mut self, now: Duration, has_led: bool, most: Duration) {
        let passed = now.saturating_sub(self.clock);
        self.clock += passed;
        if has_led {
            let counted = passed.min(most.saturating_sub(self.stall.unwrap_or_default()));
            self.time += counted;
            self.stall = self.stall.map(|before| before + counted);
        }
        let may_be_pause = has_led && self.stall.is_none();
        self.dropped = if may_be_pause { passed.saturating_sub(most) } else { Duration::ZERO };
    }

    /// Limits cluster time to advancing one election timeout in total while the node is stalled.
    /// Otherwise leases would expire while their clients wait for the reply to a renewal.
    pub fn note_stall(&mut self, is_stalled: bool) {
        self.stall = is_stalled.then(|| self.stall.unwrap_or_default());
    }

    /// Adopts the timestamp of the log's new last entry.
    pub fn follow_entry(&mut self, entry_ms: u64) {
        self.time = Duration::from_millis(entry_ms);
    }

    /// Adopts the time of a leader that has this node's entire log.
    pub fn heard(&mut self, leader_ms: u64) {
        self.time = self.time.max(Duration::from_millis(leader_ms));
    }
}
