//! What shortens or delays a node's wait for its next election.

use std::ops::Range;

use super::*;
use crate::raft::Reason;

/// Enough seeds to draw both short and long timeouts.
const SEEDS: Range<u64> = 0..12;
const ELECTION_TICKS: u32 = 25;
const HEARTBEAT_TICKS: u32 = 5;
/// The ticks between the requests and the responses of a [`split_vote`].
const VOTE_DELAY_TICKS: u32 = 8;

/// Node 1 of `size`, with one entry of term 1. Equal seeds give equal election timeouts.
fn seeded(size: u64, seed: u64) -> Raft {
    let config = Config {
        election_ticks: ELECTION_TICKS,
        heartbeat_ticks: HEARTBEAT_TICKS,
        ..Config::new(1, Configuration::of_voters(1..=size), seed)
    };
    Raft::new(config, HardState { term: 1, vote: None }, entries(1, &[1]))
}

/// As [`seeded`], but it has just heard its leader, node 2.
fn following(size: u64, seed: u64) -> Raft {
    let mut raft = seeded(size, seed);
    hear_leader(&mut raft);
    raft
}

fn hear_leader(raft: &mut Raft) {
    give(raft, 2, 1, Message::Heartbeat { commit: 0, matched_by_all: 0, round: 0, time_ms: 0 });
}

fn pass(raft: &mut Raft, ticks: u32) {
    (0..ticks).for_each(|_| raft.tick());
}

/// The number of ticks until the node starts a pre-vote, and the reason that it reports.
fn next_pre_vote(raft: &mut Raft, before_tick: impl Fn(&mut Raft)) -> (u32, Reason) {
    drop(raft.output(Capacity::NOTHING));
    for ticks in 1..10 * ELECTION_TICKS {
        before_tick(raft);
        raft.tick();
        let events = raft.output(Capacity::NOTHING).events;
        if let Some(event) = events.iter().find(|event| event.role == RoleName::PreCandidate) {
            return (ticks, event.reason);
        }
    }
    panic!("no pre-vote was started");
}

fn ticks_to_pre_vote(raft: &mut Raft) -> u32 {
    next_pre_vote(raft, |_| {}).0
}

fn is_full_timeout(ticks: u32) -> bool {
    (ELECTION_TICKS..2 * ELECTION_TICKS).contains(&ticks)
}

#[test]
fn a_follower_of_an_absent_leader_campaigns_within_a_heartbeat_interval() {
    for seed in SEEDS {
        let mut raft = following(3, seed);
        pass(&mut raft, 10);
        raft.report_unreachable(2);

        let (ticks, reason) = next_pre_vote(&mut raft, |_| {});
        assert!(ticks <= HEARTBEAT_TICKS, "{ticks} ticks with seed {seed}");
        assert_eq!(reason, Reason::LeaderUnreachable);
    }
}

#[test]
fn followers_of_an_absent_leader_do_not_all_campaign_at_once() {
    let delays = SEEDS.map(|seed| {
        let mut raft = following(3, seed);
        pass(&mut raft, 10);
        raft.report_unreachable(2);
        ticks_to_pre_vote(&mut raft)
    });

    let delays: Vec<u32> = delays.collect();
    assert!(delays.iter().any(|delay| *delay != delays[0]), "{delays:?}");
}

#[test]
fn a_leader_that_is_heard_after_it_was_reported_absent_gets_a_full_timeout() {
    for seed in SEEDS {
        let mut raft = following(3, seed);
        raft.report_unreachable(2);
        hear_leader(&mut raft);

        let (ticks, reason) = next_pre_vote(&mut raft, |_| {});
        assert!(is_full_timeout(ticks), "{ticks} ticks with seed {seed}");
        assert_eq!(reason, Reason::NoLeaderHeard);
    }
}

/// Paper figure 2, followers.
#[test]
fn granting_a_vote_resets_the_election_timer() {
    for seed in SEEDS {
        let mut raft = seeded(3, seed);
        pass(&mut raft, ELECTION_TICKS - 1);
        // The request is of the current term, since a new term also resets the timer.
        give(&mut raft, 2, 1, vote(id(1, 1)));

        let ticks = ticks_to_pre_vote(&mut raft);
        assert!(is_full_timeout(ticks), "{ticks} ticks with seed {seed}");
    }
}

#[test]
fn a_timeout_is_extended_only_while_the_leader_is_heard() {
    for seed in SEEDS {
        let usual = ticks_to_pre_vote(&mut following(3, seed));

        let mut raft = following(3, seed);
        raft.tick();
        raft.extend_timeout();
        assert_eq!(ticks_to_pre_vote(&mut raft), usual, "seed {seed}");

        let extend_too_late = |raft: &mut Raft| {
            if !raft.hears_leader() {
                raft.extend_timeout();
            }
        };
        assert_eq!(next_pre_vote(&mut following(3, seed), extend_too_late).0, usual);
    }
}

#[test]
fn a_follower_that_grants_a_pre_vote_gives_the_rival_a_full_timeout() {
    for seed in SEEDS {
        let mut raft = seeded(3, seed);
        pass(&mut raft, ELECTION_TICKS - 1);
        give(&mut raft, 2, 1, Message::PreVote { next_term: 2, last: id(1, 1) });

        let ticks = ticks_to_pre_vote(&mut raft);
        assert!(is_full_timeout(ticks), "{ticks} ticks with seed {seed}");
    }
}

#[test]
fn a_follower_campaigns_at_once_if_a_rival_with_a_shorter_log_asks_for_a_pre_vote() {
    let mut raft = seeded(3, 0);
    give(&mut raft, 2, 1, Message::PreVote { next_term: 2, last: EntryId::ZERO });

    assert_eq!(ticks_to_pre_vote(&mut raft), 1);
}

/// Lets the node win a pre-vote and wait a little for votes. Then these voters refuse theirs.
fn split_vote(raft: &mut Raft, refusing: &[NodeId]) {
    ticks_to_pre_vote(raft);
    for voter in 3..=4 {
        give(raft, voter, 1, Message::PreVoteReply { next_term: 2, granted: true });
    }
    sync(raft);
    pass(raft, VOTE_DELAY_TICKS);
    for voter in refusing {
        give(raft, *voter, 2, Message::VoteReply { granted: false });
    }
    assert_eq!(raft.role(), RoleName::Candidate);
}

#[test]
fn a_split_vote_is_retried_early_if_only_the_absent_leader_has_not_answered() {
    for seed in SEEDS {
        let mut raft = following(3, seed);
        raft.report_unreachable(2);
        split_vote(&mut raft, &[3]);

        // If the rival has won after all, its first heartbeat has time to arrive.
        let ticks = ticks_to_pre_vote(&mut raft);
        let early = HEARTBEAT_TICKS + 1..ELECTION_TICKS - VOTE_DELAY_TICKS;
        assert!(early.contains(&ticks), "{ticks} ticks with seed {seed}");
    }
}

#[test]
fn a_candidate_waits_a_full_timeout_for_voters_that_may_be_alive() {
    let cases: [(u64, bool, &[NodeId]); 3] = [(3, false, &[3]), (3, true, &[]), (5, true, &[3, 4])];
    for (size, is_leader_unreachable, refusing) in cases {
        for seed in SEEDS {
            let mut raft = following(size, seed);
            if is_leader_unreachable {
                raft.report_unreachable(2);
            }
            split_vote(&mut raft, refusing);

            let ticks = VOTE_DELAY_TICKS + ticks_to_pre_vote(&mut raft);
            assert!(is_full_timeout(ticks), "{ticks} ticks, {size} nodes, seed {seed}");
        }
    }
}

#[test]
fn only_a_sole_voter_campaigns_after_a_given_delay_instead_of_its_timeout() {
    for delay in [0, 3, 4 * ELECTION_TICKS] {
        let mut alone = seeded(1, 0);
        alone.campaign_if_alone(delay);
        assert_eq!(ticks_to_pre_vote(&mut alone), delay.max(1));

        let mut one_of_three = seeded(3, 0);
        one_of_three.campaign_if_alone(delay);
        assert_eq!(ticks_to_pre_vote(&mut one_of_three), ticks_to_pre_vote(&mut seeded(3, 0)));
    }
}

/// The wait is bounded, because the node may be the only one that can win.
#[test]
fn a_node_with_unapplied_entries_lets_the_timers_of_all_other_voters_expire_first() {
    let longest_timeout = 2 * ELECTION_TICKS;
    for (size, has_applied, waits) in [(3, false, true), (3, true, false), (1, false, false)] {
        let usual = ticks_to_pre_vote(&mut seeded(size, 0));

        let mut raft = seeded(size, 0);
        raft.restore_commit(1);
        if has_applied {
            take_entries(&mut raft, usize::MAX);
            raft.applied(1);
        }

        let (ticks, _) = next_pre_vote(&mut raft, Raft::defer_campaign_if_behind);
        let is_right = if waits { ticks >= longest_timeout } else { ticks == usual };
        assert!(is_right, "{ticks} ticks, {size} nodes, applied: {has_applied}");
    }
}
