//! Which peers a founder verifies, and how it polls for them. The core is always node 1.

use super::harness::{envelope, take_messages};
use crate::raft::{
    Config, Configuration, Entry, EntryId, Envelope, HardState, MemberId, Message, NodeId, Payload,
    Raft,
};

/// One of `size` founders, with this log of term 1. It has met the founders `met`.
fn founder(size: u64, met: &[NodeId], log: Vec<Payload>) -> Raft {
    let founding = Configuration::founding((1..=size).map(|id| (id, format!("node-{id}"))));
    let entry = |(index, payload)| Entry { id: EntryId { term: 1, index }, time_ms: 0, payload };
    let entries = (1..).zip(log).map(entry).collect();
    let hard_state = HardState { term: 1, vote: None };

    let mut raft = Raft::new(Config::new(1, founding, 7), hard_state, entries);
    met.iter().for_each(|id| raft.founder_met(MemberId::plain(*id)));
    raft
}

/// A heartbeat from a leader that does not know the node's data directory.
fn heartbeat(from: NodeId) -> Envelope {
    let message = Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 };
    Envelope { to_dir: None, ..envelope(from, 1, 1, message) }
}

fn answer_poll(raft: &mut Raft, from: NodeId) {
    raft.step(envelope(from, 1, 1, Message::PreVoteReply { next_term: 0, granted: false }));
}

/// The nodes that the core polls now.
fn polled(raft: &mut Raft) -> Vec<NodeId> {
    let polls = take_messages(raft).into_iter().filter(|sent| sent.message.is_poll());
    polls.map(|poll| poll.to).collect()
}

#[test]
fn a_peer_is_verified_once_it_and_a_quorum_have_answered_the_poll() {
    // The node has never met node 5.
    for order in [[2, 3, 5], [5, 4, 2]] {
        let mut raft = founder(7, &[2, 3, 4], vec![Payload::Empty]);
        raft.step(heartbeat(5));
        assert_eq!(polled(&mut raft), [2, 3, 4, 5]);

        // Node 6 has no known directory, so its answer proves nothing.
        answer_poll(&mut raft, 6);
        for responder in order {
            assert!(raft.is_unverified(&heartbeat(5)), "before node {responder} of {order:?}");
            answer_poll(&mut raft, responder);
        }

        raft.step(heartbeat(5));
        assert_eq!(raft.leader(), Some(5));
    }
}

#[test]
fn an_unanswered_poll_is_repeated_once_per_heartbeat_interval() {
    let mut raft = founder(5, &[2, 3], vec![Payload::Empty]);
    let interval = raft.common.config.heartbeat_ticks;

    let mut polls_at = Vec::new();
    for tick in 0..=2 * interval {
        raft.step(heartbeat(5));
        if !polled(&mut raft).is_empty() {
            polls_at.push(tick);
        }
        raft.tick();
    }

    assert_eq!(polls_at, [0, interval, 2 * interval]);
}

#[test]
fn other_proof_verifies_one_peer_without_a_poll() {
    let mut raft = founder(5, &[2, 3], vec![Payload::Empty]);

    raft.peer_verified(MemberId::plain(5));

    assert!(!raft.is_unverified(&heartbeat(5)));
    raft.step(heartbeat(4));
    assert_eq!(polled(&mut raft), [2, 3, 4]);
    raft.step(heartbeat(5));
    assert_eq!(raft.leader(), Some(5));
}

#[test]
fn a_node_with_an_empty_log_has_no_peer_to_verify() {
    assert!(!founder(5, &[2, 3], Vec::new()).is_unverified(&heartbeat(5)));
}

#[test]
fn meeting_a_founder_is_proof_only_among_three_founders_or_fewer() {
    let is_unverified = |size, met: &[NodeId]| {
        founder(size, met, vec![Payload::Empty]).is_unverified(&heartbeat(2))
    };

    assert!(!is_unverified(3, &[2, 3]));
    assert!(is_unverified(4, &[2, 3]));
    assert!(is_unverified(3, &[2, 3, 4]), "it has met more founders than its settings list");
}

#[test]
fn a_peer_whose_directory_is_in_the_log_needs_no_verification() {
    let logged = Payload::Configuration(Box::new(Configuration::of_voters(1..=5)));
    let raft = founder(5, &[2, 3], vec![logged]);

    assert!(!raft.is_unverified(&heartbeat(5)));
    assert!(raft.is_unverified(&Envelope { from_dir: 1005, ..heartbeat(5) }));
}

#[test]
fn a_founder_is_known_by_the_directory_with_which_it_was_first_met() {
    let mut raft = founder(5, &[2], Vec::new());
    let wiped = MemberId { id: 2, dir: 1002 };

    raft.founder_met(wiped);

    assert!(raft.knows_other_dir(wiped));
    assert!(!raft.knows_other_dir(MemberId::plain(2)));
    assert!(!raft.knows_other_dir(MemberId::plain(3)), "it was never met");
}
