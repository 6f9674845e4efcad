//! How many streams a client may open.
//!
//! Clients hold back the calls beyond the announced number, which paces a burst of requests. Calls
//! such as watches never end, and would hold the others back for ever. So the number follows the
//! *streaming* calls: those that have sent a message and stay open.

use crate::frontend::grpc::frame::{self, setting};

/// The announced limit changes in steps, so that not every new watch costs a `SETTINGS` frame.
const STEP: u32 = 1024;
/// A service must refuse streaming calls before this many are open, so that its client is told.
const MAX_STREAMING: u32 = 32 * STEP;

pub(super) struct Concurrency {
    base: u32,
    streaming: u32,
    /// What is announced besides `base`. It is at most `streaming`.
    extra: u32,
    /// The session enforces the highest limit that it has announced, because the client may open
    /// streams before a lower limit arrives.
    highest_extra: u32,
}

impl Concurrency {
    pub fn new(base: u32) -> Self {
        Self { base, streaming: 0, extra: 0, highest_extra: 0 }
    }

    /// Streams beyond this number are refused.
    pub fn limit(&self) -> usize {
        (self.base + self.highest_extra) as usize
    }

    pub fn begin_streaming(&mut self, out: &mut Vec<u8>) {
        self.streaming += 1;
        if (self.extra + 2 * STEP..=MAX_STREAMING).contains(&self.streaming) {
            self.announce(self.extra + STEP, out);
        }
    }

    pub fn end_streaming(&mut self, out: &mut Vec<u8>) {
        self.streaming -= 1;
        if self.streaming < self.extra {
            self.announce(self.extra - STEP, out);
        }
    }

    fn announce(&mut self, extra: u32, out: &mut Vec<u8>) {
        self.extra = extra;
        self.highest_extra = self.highest_extra.max(extra);
        frame::put_settings(out, &[(setting::MAX_CONCURRENT_STREAMS, self.base + extra)]);
    }
}
