//! Messages that were added after [`Message`] was released.
//!
//! That type can get no new variant or field, so these seven travel in the fields of other messages:
//!
//! | message | sender | travels as | mark | contents |
//! | --- | --- | --- | --- | --- |
//! | [read index request](Extension::ReadIndexRequest) | follower | `HeartbeatReply` | bit 62 of `round` | the request's id in `round` |
//! | [read index reply](Extension::ReadIndexReply) | leader | `Heartbeat` | bit 62 of `round` | that id, and the read index in `matched_by_all` |
//! | [clock report](Extension::ClockReport) | follower | `HeartbeatReply` | bit 63 of `round` | the Unix time in microseconds in `round` |
//! | [reader report](Extension::ReaderReport) | follower | `HeartbeatReply` | bit 61 of `round` | the user's id in `round` |
//! | [batch limit](Extension::BatchLimit) | leader | `Heartbeat` | bit 61 of `round` | the bytes in `round` |
//! | [founders' poll](super::founders) | a node that verifies a peer | `PreVote`, answered by `PreVoteReply` | `next_term` is [`POLL_TERM`] | none; the envelope names the data directories |
//! | resource report | follower | any `HeartbeatReply` | bit 8 of `max_version` | disk space and memory in its upper bits |
//!
//! Only this file knows the marks in `round`. The resource report belongs to
//! `node/replica/resources.rs`, which adds it to outgoing messages and removes it before the core
//! sees them.

use super::message::Message;
use super::types::{Index, Term};

/// Marks a `round` that concerns the users' turns.
const TURNS: u64 = 1 << 61;
/// Marks a `round` that is the id of a read index request.
const READ_INDEX: u64 = 1 << 62;
/// Marks a `round` that is a Unix time.
const CLOCK: u64 = 1 << 63;
/// Marks a pre-vote as a founders' poll. No node campaigns in this term.
pub(super) const POLL_TERM: Term = 0;

/// Identifies a request for a read index. It is random, so that a delayed response cannot match a
/// request made after a restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct RequestId(u64);

impl RequestId {
    pub(super) fn new(random: u64) -> Self {
        Self(READ_INDEX | (random % READ_INDEX))
    }
}

/// The messages with a mark in `round`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Extension {
    /// A follower asks for a read index (thesis 6.4).
    ReadIndexRequest { id: RequestId },
    /// The leader's response, once a quorum has confirmed its term.
    ReadIndexReply {
        id: RequestId,
        index: Index,
        /// As in a [heartbeat](Message::Heartbeat).
        commit: Index,
        time_ms: u64,
    },
    /// A follower reports its wall clock. The node consumes these; the core ignores them.
    ClockReport { unix_us: u64 },
    /// A user has read at a follower. The node consumes these too. Sent only from cluster version
    /// 11, because an older leader would take it for a round.
    ReaderReport { user: u64 },
    /// The leader asks a follower's front ends to put at most so many bytes into an entry, while
    /// users take turns. Sent only from cluster version 11, and never passed to the core.
    BatchLimit { bytes: u64 },
}

impl Extension {
    /// Decodes the extension that a message carries; `None` for an ordinary Raft message.
    pub fn of(message: &Message) -> Option<Self> {
        match *message {
            Message::HeartbeatReply { round: round @ CLOCK.., .. } => {
                Some(Self::ClockReport { unix_us: round - CLOCK })
            }
            Message::HeartbeatReply { round: id @ READ_INDEX.., .. } => {
                Some(Self::ReadIndexRequest { id: RequestId(id) })
            }
            Message::HeartbeatReply { round: round @ TURNS.., .. } => {
                Some(Self::ReaderReport { user: round - TURNS })
            }
            Message::Heartbeat {
                commit,
                matched_by_all: index,
                round: id @ READ_INDEX..,
                time_ms,
            } => Some(Self::ReadIndexReply { id: RequestId(id), index, commit, time_ms }),
            Message::Heartbeat { round: round @ TURNS.., .. } => {
                Some(Self::BatchLimit { bytes: round - TURNS })
            }
            _ => None,
        }
    }

    /// Encodes the extension as the heartbeat or heartbeat response that released nodes can parse.
    /// `max_version` is the sender's highest cluster version, which every heartbeat response has.
    pub fn into_message(self, max_version: u32) -> Message {
        match self {
            Self::ReadIndexRequest { id } => Message::HeartbeatReply { round: id.0, max_version },
            Self::ReadIndexReply { id, index, commit, time_ms } => {
                Message::Heartbeat { commit, matched_by_all: index, round: id.0, time_ms }
            }
            Self::ClockReport { unix_us } => {
                Message::HeartbeatReply { round: CLOCK | unix_us, max_version }
            }
            Self::BatchLimit { bytes } => {
                let round = TURNS | (bytes % TURNS);
                Message::Heartbeat { commit: 0, matched_by_all: 0, round, time_ms: 0 }
            }
            Self::ReaderReport { user } => {
                Message::HeartbeatReply { round: TURNS | (user % TURNS), max_version }
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn extensions_have_the_form_of_release_0_4_0() {
        let id = RequestId::new(u64::MAX - 1);
        let (round, max_version) = ((1 << 63) - 2, 6);
        let reply = Extension::ReadIndexReply { id, index: 8, commit: 7, time_ms: 9 };
        let heartbeat = Message::Heartbeat { commit: 7, matched_by_all: 8, round, time_ms: 9 };
        let response = |round| Message::HeartbeatReply { round, max_version };
        for (extension, message) in [
            (Extension::ReadIndexRequest { id }, response(round)),
            (Extension::ClockReport { unix_us: 5 }, response((1 << 63) + 5)),
            (Extension::ReaderReport { user: 5 }, response((1 << 61) + 5)),
            (reply, heartbeat),
        ] {
            assert_eq!(Extension::of(&message), Some(extension));
            assert_eq!(extension.into_message(max_version), message);
        }
        assert_eq!(Extension::of(&response((1 << 61) - 1)), None);
    }

    #[test]
    fn a_batch_limit_is_a_marked_heartbeat() {
        let limit = Extension::BatchLimit { bytes: 5 };
        let round = (1 << 61) + 5;
        let heartbeat = Message::Heartbeat { commit: 0, matched_by_all: 0, round, time_ms: 0 };
        assert_eq!(Extension::of(&heartbeat), Some(limit));
        assert_eq!(limit.into_message(11), heartbeat);
    }

    /// An unmarked round could confirm reads.
    #[test]
    fn a_clock_report_is_marked_whatever_the_clock_shows() {
        for unix_us in [0, READ_INDEX, CLOCK, u64::MAX] {
            let message = Extension::ClockReport { unix_us }.into_message(1);
            assert!(matches!(Extension::of(&message), Some(Extension::ClockReport { .. })));
        }
    }
}
