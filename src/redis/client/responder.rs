//! Writes replies to a waiting client, from any thread.

use std::sync::Arc;
use std::time::Instant;

use crate::net::{ConnectionHandle, ReadPause, Replies};
use crate::redis::accounting::Timer;
use crate::redis::outage::{OutageErrors, UNKNOWN_OUTCOME};
use crate::redis::pubsub::tracking::Tracking;
use crate::resp::{Value, Version};

/// A batch pauses while its client has more unread bytes than this. The limit exceeds the socket
/// buffer, so a paused client always causes a writable event later.
const MAX_UNREAD: usize = 32 << 20;

/// A pending reply. Dropping it unsent closes the connection, because the client would otherwise
/// match later replies to the wrong commands.
pub struct Responder {
    conn: ConnectionHandle,
    version: Version,
    is_muted: bool,
    is_answered: bool,
    /// For a transaction whose `MULTI` has no reply yet, the number of its commands.
    queued: Option<usize>,
    outage_errors: OutageErrors,
    tracking: Option<Arc<Tracking>>,
    timer: Timer,
    /// Pauses reading until the replies are in the output buffer.
    _hold: ReadPause,
}

impl Responder {
    pub fn new(
        version: Version,
        is_muted: bool,
        tracking: Option<Arc<Tracking>>,
        timer: Timer,
    ) -> Self {
        let conn = &timer.client.conn;
        let responder = Self {
            _hold: conn.hold(),
            conn: conn.clone(),
            version,
            is_muted,
            is_answered: false,
            queued: None,
            outage_errors: OutageErrors::default(),
            tracking,
            timer,
        };
        responder.defer_invalidations();
        responder
    }

    pub fn with(mut self, outage_errors: OutageErrors) -> Self {
        self.outage_errors = outage_errors;
        self
    }

    /// Makes the responder write `+OK` and one `+QUEUED` for each command before the reply to
    /// `EXEC`. Sent earlier, those replies would overtake the previous transaction's result.
    pub fn after_queuing(mut self, commands: usize) -> Self {
        self.queued = Some(commands);
        self
    }

    fn write_queued(&self, out: &mut Vec<u8>) {
        if let Some(commands) = self.queued {
            out.extend_from_slice(b"+OK\r\n");
            (0..commands).for_each(|_| out.extend_from_slice(b"+QUEUED\r\n"));
        }
    }

    /// Call before the request waits for its client to read, which must not hold up others.
    pub fn release_words(&self) {
        self.timer.words.iter().for_each(|permit| permit.release());
    }

    /// Call before the request waits for the cluster again.
    pub fn renew_words(&self) {
        self.timer.words.iter().for_each(|permit| permit.renew());
    }

    /// Closes the connection instead of replying. The socket gets the earlier replies first.
    pub fn close(mut self, why: &str) {
        self.is_answered = true;
        self.conn.say(|out| self.write_queued(out));
        self.conn.flush_and_cut(why);
    }

    /// Sends the replies that are ready. Returns whether the output buffer has room for more.
    pub fn send_partial(&self, values: &[Value]) -> bool {
        match self.outage_errors.translate(values) {
            Some(values) if values.is_empty() => {}
            Some(values) => {
                self.timer.replied(&values);
                self.conn.say(|out| self.write(&values, out));
            }
            None => self.conn.flush_and_cut(UNKNOWN_OUTCOME),
        }
        self.has_room()
    }

    pub fn has_room(&self) -> bool {
        self.conn.queued() <= MAX_UNREAD
    }

    /// Whether a reply may be sent in pieces. A published message could get between them. If it
    /// may, the client cannot become the target of a tracking redirect until the reply has ended.
    pub fn can_stream(&self) -> bool {
        !self.is_muted && !self.timer.client.has_subscribed() && self.timer.client.begin_streaming()
    }

    pub fn connection(&self) -> &ConnectionHandle {
        &self.conn
    }

    pub fn version(&self) -> Version {
        self.version
    }

    fn write(&self, values: &[Value], out: &mut Vec<u8>) {
        if !self.is_muted {
            values
                .iter()
                .for_each(|value| value.write(self.version, out));
        }
    }

    /// Lets invalidations through while a blocked client has no read in flight.
    pub fn resume_invalidations(&self, replies: &mut Replies) {
        if let Some(tracking) = &self.tracking {
            self.conn.queue(|out| tracking.resume(out), replies);
        }
    }

    /// Holds invalidations back again, until the reply.
    pub fn defer_invalidations(&self) {
        self.tracking.iter().for_each(|tracking| tracking.wait());
    }

    /// The time for which a client has blocked does not make its command slow.
    pub fn restart_timer(&mut self) {
        self.timer.since = Instant::now();
    }

    /// Sends all remaining replies.
    pub fn send(mut self, values: &[Value], replies: &mut Replies) {
        let Some(values) = &self.outage_errors.translate(values) else {
            return self.close(UNKNOWN_OUTCOME);
        };
        self.is_answered = true;
        self.timer.replied(values);
        self.timer.answered();
        let write = |out: &mut Vec<u8>| {
            self.write_queued(out);
            self.write(values, out);
            if let Some(tracking) = &self.tracking {
                tracking.answered(out);
            }
        };
        self.conn.queue(write, replies);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.timer.client.end_streaming();
        if !self.is_answered {
            self.conn
                .cut("its last command was dropped without a reply");
        }
    }
}
