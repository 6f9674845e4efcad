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
    let may_merge = waiting.to == new.to && waiting.term == new.term;
    match (&mut waiting.message, &new.message) {
        (Message::Accepted { matched }, Message::Accepted { matched: other }) if may_merge => {
            *matched = (*matched).max(*other);
            true
        }
        (Message::HeartbeatReply { round, .. }, Message::HeartbeatReply { round: other, .. })
            if may_merge =>
        {
            *round = (*round).max(*other);
            true
        }
        _ => waiting == new,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::types::NodeId;

    /// The responses in which a higher number implies all lower ones.
    const CUMULATIVE: [fn(u64) -> Message; 2] = [
        |matched| Message::Accepted { matched },
        |round| Message::HeartbeatReply { round, max_version: 1 },
    ];

    fn envelope(to: NodeId, term: Term, message: Message) -> Envelope {
        Envelope { from: 1, from_dir: 1, to, to_dir: None, term, message }
    }

    /// What is sent in `term` if all these messages wait for the same write.
    fn released(held: &[Envelope], term: Term) -> Vec<Envelope> {
        let mut outbox = Outbox::default();
        held.iter().for_each(|envelope| outbox.send_after(1, envelope.clone()));
        outbox.release(1, term);
        outbox.take()
    }

    #[test]
    fn responses_to_one_node_in_one_term_are_merged_into_the_highest() {
        for response in CUMULATIVE {
            let held = [4, 9, 6].map(|number| envelope(2, 1, response(number)));
            assert_eq!(released(&held, 1), [envelope(2, 1, response(9))]);
        }
    }

    #[test]
    fn responses_to_different_nodes_are_not_merged() {
        for response in CUMULATIVE {
            let held = [envelope(2, 1, response(4)), envelope(3, 1, response(9))];
            assert_eq!(released(&held, 1), held);
        }
    }

    #[test]
    fn a_response_of_a_past_term_neither_replaces_nor_raises_a_current_one() {
        for response in CUMULATIVE {
            let held = [envelope(2, 1, response(9)), envelope(2, 2, response(4))];
            assert_eq!(released(&held, 2), held[1..]);
        }
    }
}
