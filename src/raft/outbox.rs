//! Holds back messages until the state that they vouch for is durable (paper figure 2).
//!
//! Callers only see released messages, so they cannot send a vote or acknowledgement too early.

use std::collections::VecDeque;

use super::message::{Envelope, Message};
use super::types::{Term, WriteId};

#[derive(Debug, Default)]
pub(super) struct Outbox {
    /// Messages ready to send, in order.
    now: Vec<Envelope>,
    /// Held messages, each with the write that it waits for.
    later: VecDeque<(WriteId, Envelope)>,
}

impl Outbox {
    pub fn send(&mut self, envelope: Envelope) {
        self.now.push(envelope);
    }

    /// Holds a message until `write` is durable. Duplicates and cumulative acknowledgements are
    /// merged, so that a flood of requests cannot exhaust memory.
    pub fn send_after(&mut self, write: WriteId, envelope: Envelope) {
        let absorbed = self
            .later
            .iter_mut()
            .any(|(other_write, other)| *other_write == write && absorb(other, &envelope));
        if !absorbed {
            self.later.push_back((write, envelope));
        }
    }

    /// Releases the messages that waited for writes through `done`. Those of past terms are
    /// dropped: they may vouch for entries that were since overwritten, and would be ignored.
    pub fn release(&mut self, done: WriteId, term: Term) {
        let waiting = std::mem::take(&mut self.later);
        for (write, envelope) in waiting {
            if envelope.term < term {
                continue;
            }
            if write <= done {
                self.now.push(envelope);
            } else {
                self.later.push_back((write, envelope));
            }
        }
    }

    pub fn take(&mut self) -> Vec<Envelope> {
        std::mem::take(&mut self.now)
    }
}

/// Merges `new` into `waiting`, if one message can say both. Returns whether it did.
fn absorb(waiting: &mut Envelope, new: &Envelope) -> bool {
    let same_way = waiting.to == new.to && waiting.term == new.term;
    match (&mut waiting.message, &new.message) {
        (Message::Accepted { matched }, Message::Accepted { matched: other }) if same_way => {
            *matched = (*matched).max(*other);
            true
        }
        (Message::HeartbeatReply { round, .. }, Message::HeartbeatReply { round: other, .. })
            if same_way =>
        {
            *round = (*round).max(*other);
            true
        }
        _ => waiting == new,
    }
}
