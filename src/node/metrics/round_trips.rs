//! Times the leader's appends and heartbeats until their acknowledgement. The core has no clock, so
//! messages are observed as they are sent and received.

use std::collections::{BTreeMap, VecDeque};
use std::time::Instant;

use super::histogram::Recent;
use crate::net::Times;
use crate::raft::Extension;
use crate::raft::{Envelope, Message, NodeId, Term};

/// The limit on timed messages in flight, per kind and follower. Beyond it a sample is enough.
const MAX_TIMED: usize = 64;

/// The kinds of timed messages; also an array index.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    /// Numbered by its last entry's index, and acknowledged once durable.
    Append,
    /// A heartbeat; its number is its round of read confirmations. The answer needs no disk.
    Heartbeat,
}

/// What a message from a follower acknowledges: all messages of one kind up to a number.
#[derive(Debug, PartialEq, Eq)]
pub struct Acknowledged {
    from: NodeId,
    term: Term,
    kind: Kind,
    up_to: u64,
}

impl Acknowledged {
    /// What the message acknowledges, if it does.
    pub fn by(envelope: &Envelope) -> Option<Self> {
        let (kind, up_to) = match envelope.message {
            Message::Accepted { matched } => (Kind::Append, matched),
            Message::HeartbeatReply { round, .. } if Extension::of(&envelope.message).is_none() => {
                (Kind::Heartbeat, round)
            }
            _ => return None,
        };
        Some(Self { from: envelope.from, term: envelope.term, kind, up_to })
    }
}

/// The kind of a message that is to be timed, and the first and last number that it carries.
fn timed_range(message: &Message) -> Option<(Kind, u64, u64)> {
    match message {
        // An empty append is a probe, and is not timed.
        Message::Append { prev, entries, .. } => {
            let last = entries.last()?.id.index;
            Some((Kind::Append, prev.index + 1, last))
        }
        Message::Heartbeat { round, .. } if Extension::of(message).is_none() => {
            Some((Kind::Heartbeat, *round, *round))
        }
        _ => None,
    }
}

/// Whether any of these messages is to be timed.
pub fn has_timed(messages: &[Envelope]) -> bool {
    messages.iter().any(|envelope| timed_range(&envelope.message).is_some())
}

/// The numbers and send times of the messages in flight to one follower, ascending.
type Timed = VecDeque<(u64, Instant)>;

/// A leader's timed messages in flight, and the latencies of earlier ones.
pub struct Rounds {
    /// The term in which these messages were sent.
    term: Term,
    followers: BTreeMap<NodeId, [Timed; 2]>,
    /// The times from an append to its acknowledgement.
    pub appends: Recent,
    /// The times from a heartbeat to its answer.
    pub heartbeats: Recent,
    /// The same since the start, for each follower.
    pub by_follower: BTreeMap<NodeId, Times>,
}

impl Rounds {
    pub fn new(now: Instant) -> Self {
        Self {
            term: 0,
            followers: BTreeMap::new(),
            appends: Recent::new(now),
            heartbeats: Recent::new(now),
            by_follower: BTreeMap::new(),
        }
    }

    pub fn sent(&mut self, messages: &[Envelope], now: Instant) {
        for Envelope { to, term, message, .. } in messages {
            let Some((kind, first, last)) = timed_range(message) else {
                continue;
            };
            if *term != self.term {
                self.term = *term;
                self.followers.values_mut().flatten().for_each(Timed::clear);
            }

            let new = || [(); 2].map(|()| Timed::with_capacity(MAX_TIMED));
            let timed = &mut self.followers.entry(*to).or_insert_with(new)[kind as usize];
            // Of retransmitted messages, only the last is timed.
            while timed.back().is_some_and(|(number, _)| *number >= first) {
                timed.pop_back();
            }
            if timed.len() < MAX_TIMED {
                timed.push_back((last, now));
            }
        }
    }

    pub fn acknowledged(&mut self, ack: &Acknowledged, now: Instant) {
        let timed = self.followers.get_mut(&ack.from);
        let Some(timed) = timed.filter(|_| ack.term == self.term) else {
            return;
        };

        let timed = &mut timed[ack.kind as usize];

        let recent = match ack.kind {
            Kind::Append => &mut self.appends,
            Kind::Heartbeat => &mut self.heartbeats,
        };
        while let Some((_, sent)) = timed.pop_front_if(|(number, _)| *number <= ack.up_to) {
            recent.note(sent, now);
            if ack.kind == Kind::Heartbeat {
                let times = self.by_follower.entry(ack.from).or_default();
                times.note_time(now.saturating_duration_since(sent));
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::node::metrics::histogram::sum_up;
    use crate::raft::{Entry, EntryId, Payload};
    use crate::wire::client::Stage;

    const MS: Duration = Duration::from_millis(1);

    fn append(to: NodeId, term: Term, prev: u64, last: u64) -> Envelope {
        let id = |index| EntryId { term, index };
        let entry = |index| Entry { id: id(index), time_ms: 0, payload: Payload::Empty };
        let message = Message::Append {
            prev: id(prev),
            entries: (prev + 1..=last).map(entry).collect(),
            commit: 0,
        };
        envelope(1, to, term, message)
    }

    fn envelope(from: NodeId, to: NodeId, term: Term, message: Message) -> Envelope {
        Envelope { from, from_folder: from.into(), to, to_folder: Some(to.into()), term, message }
    }

    fn accepted(from: NodeId, term: Term, matched: u64) -> Acknowledged {
        let message = Message::Accepted { matched };
        Acknowledged::by(&envelope(from, 1, term, message)).expect("it acknowledges")
    }

    fn appends(rounds: &mut Rounds, now: Instant) -> Stage {
        sum_up("round", rounds.appends.copy(now))
    }

    #[test]
    fn an_acknowledgement_completes_the_covered_sends_of_its_follower_and_term() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        rounds.sent(&[append(2, 5, 0, 3), append(3, 5, 0, 3)], start);
        rounds.sent(&[append(2, 5, 3, 4)], start + MS);
        rounds.sent(&[append(2, 5, 4, 9)], start + 2 * MS);
        let now = start + 10 * MS;
        rounds.acknowledged(&accepted(2, 4, 9), now);
        rounds.acknowledged(&accepted(4, 5, 9), now);
        assert_eq!(appends(&mut rounds, now).count, 0);
        rounds.acknowledged(&accepted(2, 5, 4), now);
        let stage = appends(&mut rounds, now);
        assert_eq!(stage.count, 2);
        assert!((9_900_000..10_100_000).contains(&stage.max_ns), "{stage:?}");
        rounds.acknowledged(&accepted(2, 5, 9), now);
        rounds.acknowledged(&accepted(2, 5, 9), now);
        rounds.acknowledged(&accepted(3, 5, 3), now);
        assert_eq!(appends(&mut rounds, now).count, 4);
    }

    #[test]
    fn a_resend_restarts_the_timer_and_sends_of_another_term_are_ignored() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        rounds.sent(&[append(2, 5, 0, 3)], start);
        rounds.sent(&[append(2, 5, 3, 6)], start);
        rounds.sent(&[append(2, 5, 1, 6)], start + 50 * MS);
        rounds.acknowledged(&accepted(2, 5, 6), start + 51 * MS);
        let stage = appends(&mut rounds, start);
        assert_eq!(stage.count, 1);
        assert!(stage.max_ns < 1_100_000, "{stage:?}");
        rounds.sent(&[append(2, 5, 6, 7)], start);
        rounds.sent(&[append(3, 6, 6, 7)], start);
        rounds.acknowledged(&accepted(2, 6, 7), start);
        assert_eq!(appends(&mut rounds, start).count, 1);
    }

    #[test]
    fn heartbeats_are_timed_separately_and_a_repeated_round_counts_once() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        let heartbeat = |round| {
            envelope(
                1,
                2,
                5,
                Message::Heartbeat { commit: 0, matched_by_all: 0, round, time_ms: 0 },
            )
        };
        for round in [0, 0, 7] {
            rounds.sent(&[heartbeat(round)], start);
        }
        let reply = envelope(2, 1, 5, Message::HeartbeatReply { round: 7, level: 1 });
        let reply = Acknowledged::by(&reply).expect("it acknowledges");
        rounds.acknowledged(&reply, start + MS);
        let stage = sum_up("heartbeat", rounds.heartbeats.copy(start));
        assert_eq!(stage.count, 2);
        assert_eq!(appends(&mut rounds, start).count, 0);
    }

    #[test]
    fn probes_and_sends_beyond_the_limit_are_not_timed() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        assert!(!has_timed(&[append(2, 5, 9, 9)]));
        for index in 0..10 * MAX_TIMED as u64 {
            rounds.sent(&[append(2, 5, index, index + 1)], start);
        }
        rounds.acknowledged(&accepted(2, 5, u64::MAX), start);
        assert_eq!(appends(&mut rounds, start).count, MAX_TIMED as u64);
    }
}
