//! Detects clients that send many frames which carry no messages.

use std::time::{Duration, Instant};

use super::frame::{Reason, Violation};

/// How many such frames a connection may send per second, beside two for each allowed stream.
pub const FRAMES_PER_SECOND: usize = 10_000;
/// How many more each message and each sent `DATA` frame allow. Clients answer data with window
/// updates, and with pings that measure the bandwidth.
const FRAMES_PER_PROGRESS: usize = 8;

pub struct FloodGuard {
    count: usize,
    since: Instant,
}

impl FloodGuard {
    pub fn new(now: Instant) -> Self {
        Self { count: 0, since: now }
    }

    /// Counts the work of this many frames.
    pub fn charge(
        &mut self,
        frames: usize,
        max_streams: usize,
        now: Instant,
    ) -> Result<(), Violation> {
        if now >= self.since + Duration::from_secs(1) {
            self.count = 0;
            self.since = now;
        }
        self.count += frames;
        if self.count > FRAMES_PER_SECOND + 2 * max_streams {
            let why = "too many frames carry no messages";
            return Err(Violation(Reason::EnhanceYourCalm, why));
        }
        Ok(())
    }

    pub fn note_progress(&mut self) {
        self.count = self.count.saturating_sub(FRAMES_PER_PROGRESS);
    }
}
