//! A leader gives its followers a read index (thesis 6.4).

use super::*;
use crate::raft::Extension;
use crate::raft::extension::RequestId;

/// Node 2 asks for a read index.
fn request(raft: &mut Raft, id: RequestId) {
    give(raft, 2, Extension::ReadIndexRequest { id }.into_message(1));
}

/// The round that the leader starts now, if any.
fn started_round(raft: &mut Raft) -> Option<u64> {
    sent(raft).into_iter().find_map(|(_, message)| match message {
        Message::Heartbeat { round, .. } => Some(round),
        _ => None,
    })
}

/// Two followers acknowledge a round, which with the leader makes a quorum of five.
fn confirm(raft: &mut Raft, round: u64) {
    for follower in [3, 4] {
        give(raft, follower, Message::HeartbeatReply { round, max_version: 1 });
    }
}

/// The requests that the leader answers now.
fn answered(raft: &mut Raft) -> Vec<RequestId> {
    let messages = sent(raft).into_iter();
    let replies = messages.filter_map(|(_, message)| match Extension::of(&message)? {
        Extension::ReadIndexReply { id, .. } => Some(id),
        _ => None,
    });
    replies.collect()
}

/// Otherwise a follower that repeats its request faster than a round takes would get no answer.
#[test]
fn a_repeated_read_index_request_keeps_its_round() {
    let mut raft = established(config(5));
    let id = RequestId::new(1);
    request(&mut raft, id);
    let round = started_round(&mut raft).unwrap();

    request(&mut raft, id);
    assert_eq!(started_round(&mut raft), None);

    confirm(&mut raft, round);
    assert_eq!(answered(&mut raft), [id]);
}

#[test]
fn a_new_read_index_request_waits_for_a_round_that_began_after_it_arrived() {
    let mut raft = established(config(5));
    request(&mut raft, RequestId::new(1));
    let earlier = started_round(&mut raft).unwrap();

    let id = RequestId::new(2);
    request(&mut raft, id);
    let later = started_round(&mut raft).unwrap();
    confirm(&mut raft, earlier);
    assert_eq!(answered(&mut raft), []);

    confirm(&mut raft, later);
    assert_eq!(answered(&mut raft), [id]);
}

#[test]
fn a_held_read_index_request_is_answered_once_it_is_released() {
    let mut raft = established(config(3));
    let id = RequestId::new(1);
    raft.hold_read_requests(true);
    request(&mut raft, id);
    assert_eq!(answered(&mut raft), []);

    raft.hold_read_requests(false);
    assert_eq!(answered(&mut raft), [id]);
}
