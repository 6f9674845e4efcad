//! Elections after the leader's death, which all followers notice at about the same time.

use super::harness::Cluster;
use crate::raft::{NodeId, RoleName};

/// A cluster whose leader has died, that leader, and the others. The first `lagging` of them lack
/// the last entry.
fn without_leader(size: u64, seed: u64, lagging: usize) -> (Cluster, NodeId, Vec<NodeId>) {
    let mut cluster = Cluster::with(size, |config| config.seed = 10 * seed + config.id);
    let old = cluster.elect();
    let others: Vec<NodeId> = (1..=size).filter(|id| *id != old).collect();
    cluster.propose(old, "last");
    cluster.settle_for(|it| !others[..lagging].contains(&it.to));
    cluster.crash(old);
    (cluster, old, others)
}

#[test]
fn followers_that_time_out_together_elect_a_leader_in_one_term() {
    for size in [3, 5, 7] {
        let (mut cluster, _, others) = without_leader(size, 1, 0);
        for id in others {
            while cluster.node(id).role() == RoleName::Follower {
                cluster.node(id).tick();
            }
        }
        cluster.settle();
        let leader = cluster.leader().expect("the vote was split");
        assert_eq!(cluster.node(leader).term(), 2);
    }
}

#[test]
fn the_longest_log_wins_without_a_timeout_although_it_asked_too_early() {
    for (size, lagging) in [(3, 1), (5, 2)] {
        for seed in 0..20 {
            let (mut cluster, old, others) = without_leader(size, seed, lagging);
            // Each asks while those with shorter logs still hear the leader.
            for id in others.into_iter().rev() {
                cluster.node(id).report_unreachable(old);
                (0..5).for_each(|_| cluster.tick());
            }
            cluster.tick();
            assert!(cluster.leader().is_some(), "{size} nodes, seed {seed}");
        }
    }
}

#[test]
fn a_candidate_that_needs_every_vote_asks_again_all_who_refused() {
    let (mut cluster, old, others) = without_leader(5, 1, 2);
    cluster.crash(others[3]);
    for noticing in [&others[2..3], &others[..2]] {
        noticing.iter().for_each(|id| cluster.node(*id).report_unreachable(old));
        (0..5).for_each(|_| cluster.node(noticing[0]).tick());
        cluster.settle();
    }
    assert_eq!(cluster.leader(), Some(others[2]));
}

#[test]
fn a_node_that_cannot_receive_delays_the_others_once() {
    for seed in 0..20 {
        let (mut cluster, old, others) = without_leader(5, seed, 0);
        let deaf = *others.last().unwrap();
        cluster.cut.extend(others.iter().map(|id| (*id, deaf)));
        others.iter().for_each(|id| cluster.node(*id).report_unreachable(old));
        for _ in 0..70 {
            // It asks more often than any timeout expires.
            (0..5).for_each(|_| cluster.node(deaf).tick());
            cluster.tick();
        }
        assert!(cluster.leader().is_some(), "seed {seed} elects nobody");
    }
}

#[test]
fn a_campaign_skips_to_the_lowest_term_that_is_set_and_later_ones_count_on() {
    let mut cluster = Cluster::new(3);
    (1..=3).for_each(|id| cluster.node(id).set_min_campaign_term(100));
    let first = cluster.elect();
    assert_eq!(cluster.node(first).term(), 100);

    let second = first % 3 + 1;
    cluster.settle();
    cluster.node(first).transfer(Some(second));
    cluster.settle();
    assert_eq!((cluster.leader(), cluster.node(second).term()), (Some(second), 101));
}
