//! The choice of a successor, and the transfer of leadership to it (thesis 3.10).

use super::*;
use crate::raft::{Conflict, ProposeError};

/// The last entry on the disk of a [`restarted`] leader.
const DURABLE: Index = 5;

/// The no-op of a [`restarted`] leader, which its stalled disk does not write.
const NO_OP: Index = DURABLE + 1;

/// A new leader whose entries before [`DURABLE`] are only on its disk. The logs of nodes 2, 3 and
/// so on end at `lasts`.
fn restarted(lasts: &[Index]) -> Raft {
    let mut raft = elected(config(lasts.len() as u64 + 1), &[1, DURABLE]);
    for (follower, &last) in (2..).zip(lasts) {
        if last < DURABLE {
            let conflict = Conflict { term: None, first_index: last + 1 };
            give(&mut raft, follower, Message::Rejected { prev: DURABLE, conflict });
        }
        give(&mut raft, follower, Message::Accepted { matched: last });
    }
    raft
}

#[test]
fn a_leader_that_cannot_make_its_first_commit_yields_to_a_quorum_that_can_write() {
    let cases: [(&[Index], _, _); 7] = [
        (&[2, 1], Some(2), "both wait for the leader's disk, and the longer log wins"),
        (&[1, NO_OP], Some(3), "one waits, and the other is ahead of the leader's disk"),
        (&[1, DURABLE], None, "nothing shows that the disk of node 3 works"),
        (&[1, 3, 2, DURABLE], Some(3), "three are a quorum without that voter"),
        (&[NO_OP, NO_OP], None, "the no-op is committed"),
        (&[NO_OP, NO_OP, NO_OP, 1], None, "the no-op is committed, though one waits"),
        (&[1], None, "one of two voters is no quorum"),
    ];
    for (lasts, successor, why) in cases {
        assert_eq!(restarted(lasts).lagging_successor(), successor, "{why}");
    }
    assert_eq!(follower(config(3), &[]).lagging_successor(), None);
}

#[test]
fn a_voter_that_was_silent_for_an_election_timeout_is_not_counted_on_to_write() {
    let mut raft = restarted(&[2, 1]);
    pass(&mut raft, config(3).election_ticks - 1, &[2]);
    assert_eq!(raft.lagging_successor(), Some(2));

    pass(&mut raft, 1, &[2]);
    assert_eq!(raft.lagging_successor(), None);
}

#[test]
fn the_successor_of_a_leader_with_a_stalled_disk_has_an_entry_that_this_disk_lacks() {
    assert_eq!(restarted(&[1, 1, 1, DURABLE]).successor_by_disk(None), None);
    assert_eq!(restarted(&[1, 1, 1, NO_OP]).successor_by_disk(None), Some(5));
}

#[test]
fn the_best_successor_has_the_longest_log_of_the_given_voters_that_respond() {
    let mut raft = restarted(&[3, 1, 2]);
    assert_eq!(raft.best_successor([3, 4].into_iter()), Some(4));
    assert_eq!(raft.best_successor(std::iter::empty()), None);

    pass(&mut raft, config(4).election_ticks - 1, &[3, 4]);
    assert_eq!(raft.best_successor(2..=4), Some(2));

    pass(&mut raft, 1, &[3, 4]);
    assert_eq!(raft.best_successor(2..=4), Some(4));

    assert_eq!(follower(config(4), &[]).best_successor(2..=4), None);
}

#[test]
fn an_immediate_transfer_does_not_wait_for_its_target_to_catch_up() {
    let mut raft = restarted(&[2, 1]);
    sent(&mut raft);
    raft.transfer_now(2);
    assert_eq!(sent(&mut raft), [(2, Message::TimeoutNow)]);

    give(&mut raft, 2, Message::Accepted { matched: NO_OP });
    assert!(!sent(&mut raft).contains(&(2, Message::TimeoutNow)), "it is asked once");

    pass(&mut raft, config(3).election_ticks - 1, &[2, 3]);
    assert_eq!(raft.propose("command".into()), Err(ProposeError::Busy));

    pass(&mut raft, 1, &[2, 3]);
    assert!(raft.propose("command".into()).is_ok(), "the transfer has timed out");
}
