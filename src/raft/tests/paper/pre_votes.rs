//! Thesis 9.6: how a pre-candidate treats responses and rivals.

use super::*;

/// Node `me` of five, in term 4, which has sent its requests for pre-votes.
fn pre_candidate(me: NodeId) -> Raft {
    let config = Config::new(me, Configuration::of_voters(1..=5), 7);
    let mut raft = Raft::new(config, HardState { term: 4, vote: None }, entries(1, &[1, 4]));
    time_out(&mut raft);
    said(&mut raft);
    raft
}

fn reply(granted: bool) -> Message {
    Message::PreVoteReply { next_term: 5, granted }
}

#[test]
fn a_granted_pre_vote_counts_whatever_the_voters_term() {
    for voters_term in [3, 4, 5] {
        let mut raft = pre_candidate(1);
        for voter in [2, 3] {
            give(&mut raft, voter, voters_term, reply(true));
        }

        assert_eq!((raft.role(), raft.term()), (RoleName::Candidate, 5), "term {voters_term}");
    }
}

#[test]
fn a_pre_candidate_that_a_quorum_refuses_follows_in_the_highest_term() {
    for voters_term in [3, 4, 5] {
        let mut raft = pre_candidate(1);
        for voter in [2, 3, 4] {
            give(&mut raft, voter, voters_term, reply(false));
        }

        let expected = (RoleName::Follower, voters_term.max(4));
        assert_eq!((raft.role(), raft.term()), expected, "term {voters_term}");
    }
}

#[test]
fn of_two_pre_candidates_the_one_with_the_shorter_log_or_else_the_lower_id_gives_up() {
    let cases = [
        (1, id(3, 4), RoleName::Follower),
        (1, id(2, 4), RoleName::PreCandidate),
        (3, id(2, 4), RoleName::Follower),
        (3, id(1, 4), RoleName::PreCandidate),
    ];
    for (rival, last, role) in cases {
        let mut raft = pre_candidate(2);
        give(&mut raft, rival, 4, Message::PreVote { next_term: 5, last });

        assert_eq!(raft.role(), role, "against node {rival} with a log up to {last}");
    }
}

#[test]
fn a_pre_candidate_asks_again_only_the_voters_that_have_not_granted() {
    let mut raft = pre_candidate(1);
    give(&mut raft, 2, 4, reply(true));
    give(&mut raft, 3, 4, reply(false));

    // A request from a rival with a shorter log shows that the leader is no longer heard.
    give(&mut raft, 4, 4, Message::PreVote { next_term: 5, last: id(1, 4) });

    let mut requests = said(&mut raft);
    requests.retain(|(_, _, message)| !message.is_response());
    let asked: Vec<NodeId> = requests.iter().map(|(to, ..)| *to).collect();
    assert_eq!(asked, [3, 4, 5]);
}
