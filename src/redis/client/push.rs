//! Sends messages to a client, behind the confirmations of its subscription commands.

use std::collections::VecDeque;
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

use parking_lot::Mutex;

use super::info::ClientInfo;
use crate::net::{Replies, SharedBytes};
use crate::resp::{Value, Version};

/// The output buffer limit for subscribers, as in Redis.
const MAX_UNREAD: usize = 32 << 20;

/// A message for many subscribers, which is encoded once for each protocol version.
pub struct Message {
    value: Value,
    encoded: [Option<Arc<SharedBytes>>; 2],
}

impl Message {
    pub fn new(parts: Vec<Value>) -> Self {
        Self { value: Value::Push(parts), encoded: [None, None] }
    }

    fn encoded(&mut self, version: Version) -> &Arc<SharedBytes> {
        self.encoded[usize::from(version == Version::Three)].get_or_insert_with(|| {
            let mut out = Vec::new();
            self.value.write(version, &mut out);
            SharedBytes::new(out.into())
        })
    }
}

/// A client's subscription commands that have no reply yet.
#[derive(Default)]
pub struct Unconfirmed {
    weight: AtomicUsize,
    output: Mutex<HeldOutput>,
}

#[derive(Default)]
struct HeldOutput {
    parts: VecDeque<Part>,
    bytes: usize,
    /// The number of the first part's command.
    first: u64,
}

/// A command's replies, and the messages that follow them.
struct Part {
    bytes: Vec<u8>,
    /// Messages go before the confirmation of an unsubscription, because it waits for them.
    ends_subscriptions: bool,
}

impl HeldOutput {
    /// The part to which a message belongs, if it has to precede the command `before`.
    fn part_for(&mut self, before: Option<u64>) -> Option<&mut Vec<u8>> {
        let count = before.map_or(usize::MAX, |command| (command - self.first) as usize);
        let mut earlier = self.parts.iter_mut().take(count);
        earlier.rfind(|part| !part.ends_subscriptions).map(|part| &mut part.bytes)
    }
}

impl Unconfirmed {
    /// The approximate size of the commands. While this is not 0, other commands have to wait.
    pub fn weight(&self) -> usize {
        self.weight.load(Ordering::SeqCst)
    }

    /// Counts a command until it is [confirmed](ClientInfo::confirm).
    pub fn add(&self, weight: usize) {
        self.weight.fetch_add(weight, Ordering::SeqCst);
    }

    /// The number of the command whose replies are [held](Self::hold) next.
    pub fn next_command(&self) -> u64 {
        let output = self.output.lock();
        output.first + output.parts.len() as u64
    }

    /// Holds back a command's replies. Returns whether no earlier ones are held.
    pub fn hold(&self, replies: Vec<u8>, ends_subscriptions: bool) -> bool {
        let mut output = self.output.lock();
        output.bytes += replies.len();
        output.parts.push_back(Part { bytes: replies, ends_subscriptions });
        output.parts.len() == 1
    }
}

impl ClientInfo {
    /// Sends the oldest part of the held output.
    pub fn confirm(&self, weight: usize, replies: &mut Replies) {
        let mut output = self.unconfirmed.output.lock();
        let part = output.parts.pop_front().map(|part| part.bytes).unwrap_or_default();
        output.first += 1;
        output.bytes -= part.len();
        drop(output);

        let write = |out: &mut Vec<u8>| {
            out.extend(part);
            // Under the buffer's lock, so that the reply to the next command comes behind.
            self.unconfirmed.weight.fetch_sub(weight, Ordering::SeqCst);
        };
        self.conn.queue(write, replies);
    }

    /// As [`push`](Self::push), but a long message is not copied. It precedes the confirmation of
    /// the command `before`.
    pub fn push_message(&self, message: &mut Message, before: Option<u64>, replies: &mut Replies) {
        // Encoding copies the message for each of the client's matching patterns.
        if self.conn.is_closed() {
            return;
        }

        let version = self.attrs.lock().version;
        let encoded = message.encoded(version);
        if encoded.bytes.len() > SharedBytes::SHORT
            && self.conn.queued() <= MAX_UNREAD
            && self.unconfirmed.output.lock().parts.is_empty()
        {
            return self.conn.queue_shared(encoded, &[], replies);
        }
        self.push_before(before, |_, out| out.extend_from_slice(&encoded.bytes), replies);
    }

    /// Sends a push message, or disconnects a client whose output buffer is full.
    pub fn push(&self, message: impl FnOnce(Version, &mut Vec<u8>), replies: &mut Replies) {
        self.push_before(None, message, replies);
    }

    fn push_before(
        &self,
        command: Option<u64>,
        message: impl FnOnce(Version, &mut Vec<u8>),
        replies: &mut Replies,
    ) {
        let version = self.attrs.lock().version;
        let output = &mut *self.unconfirmed.output.lock();
        let unread = self.conn.queued() + output.bytes;
        if unread > MAX_UNREAD {
            let why = format!("subscriber output buffer limit exceeded: {unread} bytes unread");
            return self.conn.cut(&why);
        }

        match output.part_for(command) {
            Some(part) => {
                let before = part.len();
                message(version, part);
                output.bytes += part.len() - before;
            }
            None => self.conn.queue(|out| message(version, out), replies),
        }
    }
}
