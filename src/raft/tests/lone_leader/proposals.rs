//! When a leader appends to its log, and when it must stop.

use super::*;
use crate::raft::{Fault, ProposeError};

#[test]
fn a_leader_refuses_proposals_only_while_its_uncommitted_entries_exceed_the_limit() {
    let mut raft = established(config(3));
    raft.propose("command".into()).unwrap();
    let weight = replicate(&mut raft, &[2])[0].weight();

    // The entries of the earlier term were never counted, so their commit frees no room.
    let mut raft = elected(Config { max_uncommitted_bytes: 2 * weight, ..config(3) }, &[1, 2]);
    for _ in 0..3 {
        replicate(&mut raft, &[2]);
        for _ in 0..3 {
            assert!(raft.propose("command".into()).is_ok());
        }
        assert_eq!(raft.propose("command".into()), Err(ProposeError::Busy));
    }
}

#[test]
fn a_no_op_is_appended_only_by_a_leader_that_is_not_transferring_leadership() {
    let mut raft = established(config(3));
    raft.propose_no_op();
    assert_eq!(raft.entry(2).map(|entry| &entry.payload), Some(&Payload::Empty));

    raft.transfer(Some(2));
    raft.propose_no_op();
    assert_eq!(raft.last().index, 2, "the target must be able to catch up");

    let mut raft = follower(config(3), &[]);
    raft.propose_no_op();
    assert_eq!(raft.last(), EntryId::ZERO);
}

/// Election Safety: at most one leader can be elected in a given term (paper figure 3).
#[test]
fn a_leader_that_hears_another_leader_of_its_term_stops_with_a_fault() {
    let append = Message::Append { prev: EntryId::ZERO, entries: Vec::new(), commit: 0 };
    let heartbeat = Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 };
    for message in [append, heartbeat] {
        let mut raft = established(config(3));
        give(&mut raft, 3, message);
        assert_eq!(raft.fault(), Some(Fault::TwoLeaders { known: 1, other: 3, term: TERM }));
    }
}
