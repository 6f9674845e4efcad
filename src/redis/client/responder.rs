//! Writes replies to a waiting client, from any thread.

use std::sync::Arc;

use crate::net::{Hold, Line, Replies};
use crate::redis::pubsub::tracking::Copies;
use crate::redis::resp::value::{Value, Version};
use crate::redis::slow_log::Timed;

/// A batch pauses while its client has more unread bytes than this. The limit exceeds the socket
/// buffer, so a paused client always causes a writable event later.
pub const MAX_UNREAD: usize = 32 << 20;

/// A pending reply. Dropping it unsent closes the connection, because the client would otherwise
/// match later replies to the wrong commands.
pub struct Back {
    pub line: Line,
    version: Version,
    is_muted: bool,
    is_answered: bool,
    copies: Option<Arc<Copies>>,
    timed: Timed,
    /// Pauses reading until the replies are in the output buffer.
    _hold: Hold,
}

impl Back {
    pub fn new(
        version: Version,
        is_muted: bool,
        copies: Option<Arc<Copies>>,
        timed: Timed,
    ) -> Self {
        if let Some(copies) = &copies {
            copies.wait();
        }
        let line = &timed.client.line;
        Self {
            _hold: line.hold(),
            line: line.clone(),
            version,
            is_muted,
            is_answered: false,
            copies,
            timed,
        }
    }

    /// Sends the replies that are ready. Returns whether the output buffer has room for more.
    pub fn tell_first(&self, values: &[Value]) -> bool {
        if !values.is_empty() {
            self.line.say(|out| self.write(values, out));
        }
        self.may_go_on()
    }

    pub fn may_go_on(&self) -> bool {
        self.line.queued() <= MAX_UNREAD
    }

    fn write(&self, values: &[Value], out: &mut Vec<u8>) {
        let told = if self.is_muted { &[] } else { values };
        told.iter().for_each(|value| value.write(self.version, out));
    }

    /// Sends all remaining replies.
    pub fn tell(mut self, values: &[Value], replies: &mut Replies) {
        self.is_answered = true;
        self.timed.answered();
        let write = |out: &mut Vec<u8>| {
            self.write(values, out);
            if let Some(copies) = &self.copies {
                copies.answered(out);
            }
        };
        self.line.queue(write, replies);
    }
}

impl Drop for Back {
    fn drop(&mut self) {
        if !self.is_answered {
            self.line
                .cut("its last command was dropped without a reply");
        }
    }
}
