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
    /// The first heartbeat of a round, numbered by that round. The answer needs no disk.
    Heartbeat,
}

/// What a message from a follower acknowledges: the messages of one kind up to a number.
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
        // Round 0 is not timed, because a busy follower sends replies to it without a heartbeat.
        Message::Heartbeat { round: round @ 1.., .. } if Extension::of(message).is_none() => {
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

/// What was sent to one follower in the current term.
#[derive(Default)]
struct Sent {
    /// Indexed by [`Kind`].
    timed: [Timed; 2],
    /// The round of the last heartbeat.
    round: u64,
}

/// A leader's timed messages in flight, and the latencies of earlier ones.
pub struct Rounds {
    /// The term in which these messages were sent.
    term: Term,
    followers: BTreeMap<NodeId, Sent>,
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
                self.followers.clear();
            }

            let sent = self.followers.entry(*to).or_default();
            // Each announcement of a commit repeats the round. A reply does not say which of these
            // heartbeats it answers, but none can precede the reply to the first.
            if kind == Kind::Heartbeat && std::mem::replace(&mut sent.round, last) == last {
                continue;
            }

            let timed = &mut sent.timed[kind as usize];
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
        let follower = self.followers.get_mut(&ack.from);
        let Some(follower) = follower.filter(|_| ack.term == self.term) else {
            return;
        };

        let timed = &mut follower.timed[ack.kind as usize];
        while let Some((number, sent)) = timed.pop_front_if(|(number, _)| *number <= ack.up_to) {
            match ack.kind {
                Kind::Append => self.appends.note(sent, now),
                Kind::Heartbeat if number == ack.up_to => {
                    self.heartbeats.note(sent, now);
                    let times = self.by_follower.entry(ack.from).or_default();
                    times.note_time(now.saturating_duration_since(sent));
                }
                // A heartbeat of an earlier round may have been lost. Timing it would count an
                // outage as a round trip.
                Kind::Heartbeat => {}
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
        Envelope { from, from_dir: from.into(), to, to_dir: Some(to.into()), term, message }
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

    fn heartbeat(round: u64) -> [Envelope; 1] {
        [envelope(1, 2, 5, Message::Heartbeat { commit: 0, matched_by_all: 0, round, time_ms: 0 })]
    }

    fn answered(round: u64) -> Acknowledged {
        let reply = envelope(2, 1, 5, Message::HeartbeatReply { round, max_version: 1 });
        Acknowledged::by(&reply).expect("it acknowledges")
    }

    #[test]
    fn heartbeats_that_repeat_a_round_do_not_shorten_its_round_trip() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        // One heartbeat a millisecond and a new round every 50, over a link of 20 ms.
        let round_at = |ms: u32| u64::from(ms / 50);
        for ms in 0..200 {
            rounds.sent(&heartbeat(round_at(ms)), start + ms * MS);
            if let Some(sent) = ms.checked_sub(20) {
                rounds.acknowledged(&answered(round_at(sent)), start + ms * MS);
            }
        }

        let stage = sum_up("heartbeat", rounds.heartbeats.copy(start));
        assert_eq!(stage.count, 3);
        assert!(stage.p50_ns > 19_800_000 && stage.max_ns < 20_200_000, "{stage:?}");
        assert_eq!(appends(&mut rounds, start).count, 0);
    }

    #[test]
    fn lost_heartbeats_are_not_timed() {
        let start = Instant::now();
        let mut rounds = Rounds::new(start);
        for round in 1..=10 {
            rounds.sent(&heartbeat(round.into()), start + round * 50 * MS);
        }
        rounds.acknowledged(&answered(10), start + 501 * MS);

        let stage = sum_up("heartbeat", rounds.heartbeats.copy(start));
        assert_eq!(stage.count, 1);
        assert!(stage.max_ns < 1_100_000, "{stage:?}");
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
