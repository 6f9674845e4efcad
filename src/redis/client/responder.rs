//! Writes replies to a waiting client, from any thread.

use std::sync::Arc;
use std::time::Instant;

use super::info::ClientInfo;
use super::reply_order::ReplyOrder;
use crate::net::{ConnectionHandle, ReadPause, Replies};
use crate::redis::accounting::PendingRequest;
use crate::redis::errors::with_granted_databases;
use crate::redis::outage::{OutageErrors, UNKNOWN_OUTCOME};
use crate::redis::pubsub::tracking::Tracking;
use crate::resp::{Value, Values, Version};

/// A batch pauses while its client has more unread bytes than this. The limit exceeds the socket
/// buffer, so a paused client always causes a writable event later.
const MAX_UNREAD: usize = 32 << 20;

/// A pending reply. Dropping it unsent closes the connection, because the client would otherwise
/// match later replies to the wrong commands.
pub struct Responder {
    encoder: Encoder,
    is_answered: bool,
    outage_errors: OutageErrors,
    tracking: Option<Arc<Tracking>>,
    pending: PendingRequest,
    /// Pauses reading until the replies are in the output buffer.
    _hold: ReadPause,
}

struct Encoder {
    version: Version,
    is_muted: bool,
    order: Option<Box<ReplyOrder>>,
}

impl Encoder {
    fn write(&mut self, values: &Values, out: &mut Vec<u8>) {
        match &mut self.order {
            Some(order) => order.write(values, self.version, out),
            None if self.is_muted => {}
            None => values.write(self.version, out),
        }
    }
}

impl Responder {
    pub fn new(
        version: Version,
        is_muted: bool,
        outage_errors: OutageErrors,
        tracking: Option<Arc<Tracking>>,
        pending: PendingRequest,
    ) -> Self {
        let responder = Self {
            _hold: pending.client.conn.hold(),
            encoder: Encoder { version, is_muted, order: None },
            is_answered: false,
            outage_errors,
            tracking,
            pending,
        };
        responder.defer_invalidations();
        responder
    }

    /// Makes this the responder of a batch, whose order also says which replies are suppressed.
    pub fn set_order(&mut self, order: ReplyOrder) {
        self.encoder.is_muted = false;
        self.encoder.order = (!order.is_plain()).then(|| Box::new(order));
    }

    /// Returns the memory of the parsed words to the word budget. Call it before the request waits
    /// for its client to read, which must not hold up other clients.
    pub fn release_words(&self) {
        self.pending.word_permit.iter().for_each(|permit| permit.release());
    }

    /// Counts the parsed words against the word budget again. Call it before the request waits for
    /// the cluster again.
    pub fn renew_words(&self) {
        self.pending.word_permit.iter().for_each(|permit| permit.renew());
    }

    /// Closes the connection instead of replying. The socket gets the earlier replies first.
    pub fn close(mut self, why: &str) {
        self.is_answered = true;
        let conn = &self.pending.client.conn;
        conn.say(|out| self.encoder.write(&Values::default(), out));
        if !conn.end_if_draining() {
            conn.cut(why);
        }
    }

    /// Encodes replies of this node. `None` if the connection has to be closed instead, with
    /// [`UNKNOWN_OUTCOME`].
    pub fn encode(&self, values: &[Value]) -> Option<Values> {
        self.outage_errors.translate(values).map(|values| Values::of(&values))
    }

    /// Sends the replies that are ready, and the batch's local replies up to the next missing one.
    pub fn send_partial(&mut self, values: &Values) {
        let order = self.encoder.order.as_ref();
        if values.is_empty() && order.is_none_or(|order| order.due().is_empty()) {
            return;
        }
        self.pending.replied(values);
        let explained = self.explain_denials(values);
        let values = explained.as_ref().unwrap_or(values);
        self.pending.client.conn.say(|out| self.encoder.write(values, out));
    }

    #[inline]
    fn explain_denials(&self, values: &Values) -> Option<Values> {
        values.errors().find(|(_, error)| error.starts_with("NOPERM "))?;
        let user = self.client().principal().user()?;
        Some(with_granted_databases(values, &self.pending.records.api.users(), user))
    }

    /// Whether the output buffer has room for more replies.
    pub fn has_room(&self) -> bool {
        self.pending.client.conn.queued() <= MAX_UNREAD
    }

    /// Tries to let the reply after the next `skipped` ones be sent in pieces. Returns false if
    /// that reply is muted, or if a published message or a redirected invalidation could get
    /// between the pieces. After true, the client cannot join a tracking redirect until this
    /// responder is dropped.
    pub fn try_begin_streaming(&self, skipped: usize) -> bool {
        let order = self.encoder.order.as_ref();
        let is_muted = order.map_or(self.encoder.is_muted, |order| order.is_muted(skipped));
        !is_muted && !self.client().has_subscribed() && self.client().begin_streaming()
    }

    pub fn client(&self) -> &ClientInfo {
        &self.pending.client
    }

    pub fn connection(&self) -> &ConnectionHandle {
        &self.pending.client.conn
    }

    pub fn version(&self) -> Version {
        self.encoder.version
    }

    /// Lets invalidations through while a blocked client has no read in flight.
    pub fn resume_invalidations(&self, replies: &mut Replies) {
        if let Some(tracking) = &self.tracking {
            self.pending.client.conn.queue(|out| tracking.resume(out), replies);
        }
    }

    /// Holds invalidations back again, until the reply.
    pub fn defer_invalidations(&self) {
        self.tracking.iter().for_each(|tracking| tracking.wait());
    }

    /// The time for which a client has blocked does not make its command slow.
    pub fn restart_timer(&mut self) {
        self.pending.since = Instant::now();
    }

    /// The client's tracking, if the replies have to [wait for the feed](Tracking::after_changes).
    pub fn tracked_write(&self) -> Option<Arc<Tracking>> {
        self.tracking.as_ref().filter(|tracking| tracking.has_write()).cloned()
    }

    /// Sends all remaining replies.
    pub fn send(self, values: &[Value], replies: &mut Replies) {
        match self.encode(values) {
            Some(values) => self.send_encoded(values, replies),
            None => self.close(UNKNOWN_OUTCOME),
        }
    }

    pub fn send_encoded(self, values: Values, replies: &mut Replies) {
        match self.tracked_write() {
            Some(tracking) => {
                tracking.after_changes(Box::new(move |_, replies| self.send_now(&values, replies)));
            }
            None => self.send_now(&values, replies),
        }
    }

    fn send_now(mut self, values: &Values, replies: &mut Replies) {
        self.is_answered = true;
        self.pending.answered(values);
        let explained = self.explain_denials(values);
        let values = explained.as_ref().unwrap_or(values);

        let write = |out: &mut Vec<u8>| {
            self.encoder.write(values, out);
            if let Some(tracking) = &self.tracking {
                tracking.answered(out);
            }
        };
        self.pending.client.conn.queue(write, replies);
    }
}

impl Drop for Responder {
    fn drop(&mut self) {
        self.pending.client.end_streaming();
        if !self.is_answered {
            self.pending.client.conn.cut("its last command was dropped without a reply");
        }
    }
}
