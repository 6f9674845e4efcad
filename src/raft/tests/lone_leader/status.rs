//! Tests the status accessors of `Raft`: the node's own state, and its members' progress.

use super::*;
use crate::raft::{Capacity, Change};

#[test]
fn a_node_reports_its_settings_and_its_admission() {
    let mut raft =
        follower(Config { max_version: 6, tick_ms: 7, admitted: false, ..config(3) }, &[]);
    assert_eq!(raft.max_version(), 6);
    assert_eq!(raft.tick_ms(), 7);
    assert!(!raft.is_admitted());

    raft.admit();
    assert!(raft.is_admitted());
}

#[test]
fn a_node_hears_a_leader_if_it_leads_or_had_a_message_within_an_election_timeout() {
    assert!(established(config(3)).hears_leader());

    let mut raft = follower(config(3), &[]);
    assert!(!raft.hears_leader());

    give(&mut raft, 2, Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 });
    assert!(raft.hears_leader());

    (0..raft.election_ticks()).for_each(|_| raft.tick());
    assert!(!raft.hears_leader());
}

#[test]
fn a_leader_leads_since_the_index_of_its_no_op() {
    let mut raft = elected(config(3), &[1, 2]);
    raft.propose("command".into()).unwrap();
    assert_eq!(raft.leads_since(), Some(3));

    raft.step(envelope(2, 1, TERM + 1, Message::Outdated));
    assert_eq!(raft.leads_since(), None);
}

#[test]
fn the_disk_must_keep_the_entries_that_a_replay_has_yet_to_apply() {
    let whole = follower(config(3), &[1, 2, 3, 4, 5]);
    assert_eq!(whole.replay_position(), None);

    let mut raft = follower(config(3), &[1, 2, 5]);
    assert_eq!(raft.replay_position(), Some(0));

    raft.restore_commit(5);
    assert_eq!(take_entries(&mut raft, usize::MAX).len(), 2);
    assert_eq!(raft.replay_position(), Some(2));
}

#[test]
fn a_removed_member_stays_a_contact_of_the_leader_until_it_had_time_to_learn_of_its_removal() {
    let contacts = |raft: &Raft| Vec::from_iter(raft.contacts().iter().map(|contact| contact.id));
    let mut raft = established(config(3));
    assert_eq!(contacts(&raft), [2, 3]);

    raft.change(&Change::Remove(3), false).unwrap();
    while raft.commit() < raft.last().index {
        replicate(&mut raft, &[2]);
    }
    assert_eq!(raft.active(), [1, 2], "it is no longer a member");
    assert_eq!(contacts(&raft), [2, 3]);

    pass(&mut raft, 3 * config(3).election_ticks, &[2]);
    let update =
        raft.output(Capacity::NOTHING).membership_update.expect("the caller must disconnect");
    assert_eq!(update.contacts, raft.contacts());
    assert_eq!(contacts(&raft), [2]);
}

#[test]
fn a_followers_silence_is_the_time_in_which_the_leader_could_have_heard_it() {
    let mut raft = established(Config { tick_ms: 7, ..config(3) });
    for is_stalled in [false, false, true, true, false] {
        raft.note_stall(is_stalled);
        raft.tick();
    }
    assert_eq!(raft.member_progress()[0].silent_ms, 3 * 7);
}

#[test]
fn a_member_counts_as_replaying_until_the_caller_reports_otherwise() {
    let replaying = |raft: &Raft| Vec::from_iter((1..=4).filter(|id| raft.is_replaying(*id)));
    let mut raft = established(config(3));
    for peer in [2, 3, 4] {
        raft.set_replaying(peer, true);
    }
    assert_eq!(replaying(&raft), [2, 3], "node 4 is not a member");

    raft.set_replaying(2, false);
    assert_eq!(replaying(&raft), [3]);
}
