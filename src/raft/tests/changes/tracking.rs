//! What a leader concludes from its members' responses and silence. The leader is always node 1.

use super::*;
use crate::raft::role::Role;
use crate::raft::{Capacity, ConfigurationEvent};

/// The leader of these voters, which has committed its first entry. Node 3 has not responded yet.
fn leader(voters: Configuration) -> Raft {
    let mut raft = Raft::new(Config::new(1, voters, 1), HardState::default(), Vec::new());
    ask_for_votes(&mut raft, &[2]);
    yes(&mut raft, 2);
    acknowledge(&mut raft, 2);
    raft
}

fn three_founders() -> Configuration {
    Configuration::founding((1..=3).map(|id| (id, format!("node-{id}"))))
}

/// The leader's disk and the member store the whole log.
fn acknowledge(raft: &mut Raft, from: NodeId) {
    sync(raft);
    give(raft, from, raft.term(), accepted(raft.last().index));
}

/// Lets one tick pass, after which these members answer a heartbeat.
fn tick(raft: &mut Raft, responders: &[NodeId]) {
    raft.tick();
    for from in responders {
        give(raft, *from, raft.term(), Message::HeartbeatReply { round: 0, max_version: 1 });
    }
}

fn add(id: NodeId, role: MemberRole) -> Change {
    Change::Add(Member { id, dir: Some(id.into()), address: format!("node-{id}"), role })
}

/// Commits and applies a change that takes one entry.
fn complete(raft: &mut Raft, change: &Change) {
    let index = raft.change(change, false).expect("it is accepted").index;
    acknowledge(raft, 2);
    drop(raft.output(Capacity::EVERYTHING));
    raft.applied(index);
}

/// A leader that has just removed node 4, a learner.
fn leader_after_a_removal() -> Raft {
    let mut raft = leader(three());
    complete(&mut raft, &add(4, MemberRole::Learner));
    complete(&mut raft, &Change::Remove(4));
    raft
}

#[test]
fn a_voter_counts_as_reachable_until_it_is_silent_for_an_election_timeout() {
    let mut raft = leader(three());

    for _ in 0..raft.election_ticks() {
        assert_eq!(raft.may_change(&Change::Remove(2), false), Ok(()));
        tick(&mut raft, &[2]);
    }

    let refused = ChangeError::NoLiveMajority { voters: 2, live: 1 };
    assert_eq!(raft.may_change(&Change::Remove(2), false), Err(refused));
}

/// Until then the member may not even have noticed that it lost its leader.
#[test]
fn a_member_is_replaced_only_after_silence_for_the_longest_election_timeout() {
    let mut raft = leader(three());
    let replace = Change::Replace { id: 3, dir: 1003, address: "new".into() };

    for ticks in 0..2 * raft.election_ticks() {
        let refused = ChangeError::StillAlive {
            id: 3,
            address: String::new(),
            heard_ms: u64::from(ticks) * raft.tick_ms(),
            new_address: "new".into(),
        };
        assert_eq!(raft.may_change(&replace, false), Err(refused));
        tick(&mut raft, &[2]);
    }

    assert_eq!(raft.may_change(&replace, false), Ok(()));
}

#[test]
fn a_leader_that_stops_awaiting_founders_logs_those_that_responded() {
    let mut raft = leader(three_founders());
    tick(&mut raft, &[2]);
    assert!(raft.configuration().configuration.is_founding());

    raft.stop_awaiting_founders();
    tick(&mut raft, &[2]);

    let logged = raft.configuration().configuration.members();
    let dirs: Vec<_> = logged.iter().map(|member| member.dir).collect();
    assert_eq!(dirs, [Some(1), Some(2), None]);
}

#[test]
fn a_change_that_needs_an_empty_seat_may_be_retried_for_one_election_timeout() {
    let mut raft = leader(three_founders());
    raft.stop_awaiting_founders();
    tick(&mut raft, &[2]);
    acknowledge(&mut raft, 2);

    for _ in 1..raft.election_ticks() {
        assert_eq!(raft.may_change(&Change::Remove(2), false), Err(ChangeError::Busy));
        tick(&mut raft, &[2]);
    }

    let refused = ChangeError::NoLiveMajority { voters: 2, live: 1 };
    assert_eq!(raft.may_change(&Change::Remove(2), false), Err(refused));
}

#[test]
fn a_member_that_has_caught_up_is_not_promoted_after_an_election_timeout_of_silence() {
    let timeout = leader(three()).election_ticks();
    for (silent_ticks, is_promoted) in [(timeout - 1, true), (timeout, false)] {
        let mut raft = leader(three());
        raft.change(&add(4, MemberRole::Voter), false).expect("it is accepted");
        acknowledge(&mut raft, 4);

        // The promotion has to wait until the voters commit the new member.
        (0..silent_ticks).for_each(|_| tick(&mut raft, &[2, 3]));
        acknowledge(&mut raft, 2);

        let votes = raft.configuration().configuration.is_voter(MemberId::plain(4));
        assert_eq!(votes, is_promoted, "after {silent_ticks} ticks");
    }
}

#[test]
fn a_slow_round_is_reported_with_the_number_of_entries_that_the_member_lacks() {
    let mut raft = leader(three());
    complete(&mut raft, &add(4, MemberRole::Voter));
    let target = raft.last().index;
    for _ in 0..5 {
        raft.propose("command".into()).expect("it leads");
    }
    (0..=raft.election_ticks()).for_each(|_| tick(&mut raft, &[2, 3]));

    let term = raft.term();
    give(&mut raft, 4, term, accepted(target));

    let events = raft.output(Capacity::NOTHING).configuration_events;
    assert_eq!(events, [ConfigurationEvent::Round { id: 4, round: 2, behind: 5 }]);
}

#[test]
fn a_leader_accepts_acknowledgements_from_the_removed_directory_only() {
    let mut raft = leader_after_a_removal();

    acknowledge(&mut raft, 4);

    let removed = raft.member_progress().into_iter().find(|member| member.id == 4);
    assert_eq!(removed.map(|member| member.matched), Some(raft.last().index));
    let Role::Leader(leader) = &raft.role else { panic!("it stepped down") };
    assert!(!leader.is_departing(MemberId { id: 4, dir: 1004 }));
    assert!(!leader.is_departing(MemberId::plain(2)));
}

#[test]
fn a_removed_member_stays_reachable_during_the_next_change() {
    let mut raft = leader_after_a_removal();

    complete(&mut raft, &add(5, MemberRole::Learner));

    let removed = raft.contacts().into_iter().find(|contact| contact.id == 4);
    assert_eq!(removed.map(|contact| contact.address), Some("node-4".into()));
}

#[test]
fn the_caller_is_told_once_when_a_removed_member_is_no_longer_a_contact() {
    let mut raft = leader_after_a_removal();

    let mut updates = Vec::new();
    for _ in 0..5 * raft.election_ticks() {
        tick(&mut raft, &[2]);
        if let Some(update) = raft.output(Capacity::NOTHING).membership_update {
            updates.push(update.contacts.iter().map(|contact| contact.id).collect::<Vec<_>>());
        }
    }

    assert_eq!(updates, [[2, 3]]);
}
