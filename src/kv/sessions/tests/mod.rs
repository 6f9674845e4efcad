//! What sessions count, hash and accept from a snapshot.

mod model;

use std::collections::BTreeSet;

use bytes::Bytes;

use super::*;
use crate::kv::{Failure, MAX_STEPS, Outcome, Transacted};

const TTL_MS: u64 = 10;

/// The last command in a snapshot.
const LAST: At = at(9, 100);

const fn at(index: u64, time_ms: u64) -> At {
    At { index, time_ms }
}

/// Small limits. Those in bytes are multiples of an empty reply, so sessions reach them exactly.
fn limits() -> Limits {
    let empty = bytes_of(&Reply::Done);
    Limits {
        max_value_bytes: 10 * empty as usize,
        max_sessions: 4,
        session_ttl_ms: TTL_MS,
        max_in_flight: 4,
        max_session_reply_bytes: 3 * empty,
        max_reply_bytes: 6 * empty,
        ..Limits::default()
    }
}

fn data(len: u64) -> Bytes {
    vec![b'x'; len as usize].into()
}

fn transacted(outcomes: Vec<Outcome>) -> Reply {
    Reply::Transacted(Transacted { revision: 1, held: true, outcomes })
}

fn session_with(used: At, seq: u64, reply: Reply) -> SessionState {
    let mut session = SessionState::new(used, 0);
    session.keep(seq, reply);
    session
}

/// The bytes that a kept reply counts for.
fn bytes_of(reply: &Reply) -> u64 {
    session_with(LAST, 1, reply.clone()).kept().bytes
}

fn digest_of(sessions: &Sessions, now_ms: u64) -> u64 {
    let mut digest = Digest::new();
    sessions.digest(now_ms, TTL_MS, &mut digest);
    digest.finish()
}

fn restored(all: impl IntoIterator<Item = (SessionId, SessionState)>) -> Result<Sessions, String> {
    let mut sessions = Sessions::default();
    for (id, session) in all {
        sessions.restore(id, session, LAST, &limits())?;
    }
    sessions.check_restored(&limits())?;
    Ok(sessions)
}

#[test]
fn a_kept_reply_counts_for_every_byte_of_its_data_and_never_for_nothing() {
    let kinds: [fn(u64) -> Reply; 4] = [
        |len| Reply::Value(Some(data(len))),
        |len| Reply::Swapped(Err(Some(data(len)))),
        |len| Reply::Refused("x".repeat(len as usize)),
        |len| transacted(vec![Outcome::Records { records: Vec::new(), next: Some(data(len)) }]),
    ];
    for reply in kinds {
        let empty = bytes_of(&reply(0));
        assert!(empty > 0, "{:?}", reply(0));
        assert_eq!(bytes_of(&reply(1000)), empty + 1000, "{:?}", reply(0));
    }
}

#[test]
fn tables_that_differ_in_a_use_a_bound_a_reply_or_a_count_have_different_digests() {
    let used = at(5, 95);
    let with_bound = |bound| SessionState::restored(0, used, bound).unwrap();
    let mut tables = vec![Sessions::default(), Sessions::with_duplicates(1)];
    for session in [
        (1, with_bound(1)),
        (2, with_bound(1)),
        (1, with_bound(2)),
        (1, SessionState::new(at(6, 95), 0)),
        (1, SessionState::new(at(5, 96), 0)),
        (1, session_with(used, 1, Reply::Appended(1))),
        (1, session_with(used, 2, Reply::Appended(1))),
        (1, session_with(used, 1, Reply::Appended(2))),
    ] {
        tables.push(restored([session]).unwrap());
    }

    let mut digests = BTreeSet::new();
    for (number, table) in tables.iter().enumerate() {
        assert!(digests.insert(digest_of(table, LAST.time_ms)), "table {number}");
    }
}

#[test]
fn a_restored_session_was_last_used_between_its_opening_and_the_snapshot_and_is_live() {
    let earliest_ms = LAST.time_ms - TTL_MS;
    for (id, used, is_valid) in [
        (5, at(4, 95), false),
        (5, at(5, 95), true),
        (5, at(6, 95), true),
        (5, LAST, true),
        (5, at(LAST.index + 1, 95), false),
        (5, at(6, LAST.time_ms + 1), false),
        (5, at(6, earliest_ms), true),
        (5, at(6, earliest_ms - 1), false),
        (0, at(6, 95), false),
    ] {
        let result = restored([(id, SessionState::new(used, 0))]);
        assert_eq!(result.is_ok(), is_valid, "session {id}, used at {used:?}");
    }
}

#[test]
fn restored_sessions_have_ascending_ids() {
    for (second_id, is_valid) in [(1, false), (2, false), (3, true)] {
        let first = (2, SessionState::new(at(5, 95), 0));
        let second = (second_id, SessionState::new(at(6, 95), 0));
        assert_eq!(restored([first, second]).is_ok(), is_valid, "{second_id}");
    }
}

#[test]
fn restored_replies_may_exceed_the_limit_on_all_replies_only_if_one_session_keeps_them() {
    let limit = limits().max_reply_bytes;
    let empty = bytes_of(&Reply::Done);
    for count in 1..=3 {
        for total in [limit - 1, limit, limit + 1] {
            let large = Reply::Value(Some(data(total - count * empty)));
            let replies = [large, Reply::Done, Reply::Done];
            let sessions = (1..=count)
                .zip(replies)
                .map(|(id, reply)| (id, session_with(at(id, 95), 1, reply)));

            let is_valid = count == 1 || total <= limit;
            assert_eq!(restored(sessions).is_ok(), is_valid, "{count} sessions, {total} bytes");
        }
    }
}

#[test]
fn restored_replies_ascend_within_the_window_of_their_session() {
    let limits = limits();
    let window = 5..5 + limits.max_in_flight;
    for first in 0..12 {
        for second in 0..12 {
            let mut session = SessionState::restored(0, LAST, window.start).unwrap();
            let is_accepted = [first, second]
                .into_iter()
                .all(|seq| session.restore(seq, Reply::Done, &limits, false).is_ok());

            let is_valid = window.contains(&first) && window.contains(&second) && first < second;
            assert_eq!(is_accepted, is_valid, "{first}, then {second}");
        }
    }
    assert!(SessionState::restored(0, LAST, 0).is_err(), "numbers start at 1");
}

#[test]
fn a_restored_reply_is_one_that_an_operation_can_return() {
    let limits = limits();
    let is_accepted = |reply: &Reply, has_responses| {
        SessionState::new(LAST, 0).restore(1, reply.clone(), &limits, has_responses).is_ok()
    };
    let longest = limits.max_value_bytes as u64;
    let valid = [
        Reply::Done,
        Reply::Value(None),
        Reply::Value(Some(data(longest))),
        Reply::Deleted(true),
        Reply::Swapped(Ok(())),
        Reply::Swapped(Err(Some(data(longest)))),
        Reply::Appended(1),
        transacted(vec![Outcome::Sum(1); MAX_STEPS]),
        Reply::Failed { step: 1, failure: Failure::Overflow },
        Reply::Refused("why".into()),
        Reply::Denied("why".into()),
    ];
    let invalid = [
        Reply::Swapped(Err(Some(data(longest + 1)))),
        transacted(vec![Outcome::Sum(1); MAX_STEPS + 1]),
        Reply::Opened(1),
        Reply::NoSession(1),
        Reply::AnswerDropped,
        Reply::TooManyInFlight,
    ];

    for has_responses in [false, true] {
        for reply in &valid {
            assert!(is_accepted(reply, has_responses), "{reply:?}");
        }
        for reply in &invalid {
            assert!(!is_accepted(reply, has_responses), "{reply:?}");
        }
        // Only the response to a Redis request may be longer than a value.
        let response = Reply::Value(Some(data(longest + 1)));
        assert_eq!(is_accepted(&response, has_responses), has_responses);
    }
}
