//! A survivor of a cluster that has not logged its members, beside a second bootstrap.

use super::harness::Cluster;
use crate::raft::{Config, NodeId, RoleName};

const SURVIVOR: NodeId = 1;

/// The first leader then waits 700 ticks for an absent founder.
fn short_timeouts(config: &mut Config) {
    config.election_ticks = 7;
    config.heartbeat_ticks = 3;
}

/// Lets `leader` win the next election, and commits a command.
fn lead(cluster: &mut Cluster, leader: NodeId, command: &'static str) {
    for _ in 0..40 {
        cluster.node(leader).tick();
        cluster.settle();
    }
    cluster.propose(leader, command);
    run(cluster, 10);
    assert_eq!(cluster.executed(leader).last().unwrap(), command);
}

fn run(cluster: &mut Cluster, ticks: u32) {
    (0..ticks).for_each(|_| cluster.tick());
}

/// All founders but the last commit "first".
fn first_cluster(size: u64, leader: NodeId) -> Cluster {
    let mut cluster = Cluster::founded(size, short_timeouts);
    cluster.crash(size);
    cluster.meet();
    lead(&mut cluster, leader, "first");
    cluster
}

/// While the survivor is paused, the others start empty and commit "second".
fn bootstrap_again(cluster: &mut Cluster, size: u64, leader: NodeId) {
    cluster.down.insert(SURVIVOR);
    (2..size).for_each(|id| cluster.wipe(id));
    cluster.restart(size);
    cluster.meet();
    (2..=size).for_each(|id| cluster.admit(id));
    lead(cluster, leader, "second");
}

fn assert_apart(cluster: &mut Cluster, size: u64) {
    let log = |cluster: &mut Cluster| {
        let raft = cluster.node(SURVIVOR);
        (raft.term(), raft.last(), raft.entry(2).cloned())
    };
    let before = log(cluster);
    cluster.meet();
    // Long enough for the second cluster to log its members.
    for _ in 0..3 {
        run(cluster, 240);
        let leader = cluster.elect();
        cluster.propose(leader, "later");
        run(cluster, 10);
        let followed = cluster.node(SURVIVOR).leader();
        assert_eq!(followed, None, "the survivor joined the second cluster");
    }
    assert_eq!(log(cluster), before);
    for id in 2..=size {
        assert_eq!(cluster.executed(id), ["second", "later", "later", "later"]);
    }
}

#[test]
fn a_restarted_survivor_stays_out_of_a_second_cluster() {
    for (size, first, second) in [(4, 1, 4), (5, 1, 5), (5, 2, 5), (5, 2, 2), (7, 2, 7)] {
        let mut cluster = first_cluster(size, first);
        cluster.crash(SURVIVOR);
        bootstrap_again(&mut cluster, size, second);
        cluster.restart(SURVIVOR);
        assert_apart(&mut cluster, size);
    }
}

#[test]
fn a_survivor_of_three_founders_stays_out_of_a_second_cluster_of_five() {
    let mut first = first_cluster(3, 2);
    let mut cluster = Cluster::founded(5, short_timeouts);
    cluster.nodes.extend(first.nodes.remove_entry(&SURVIVOR));
    bootstrap_again(&mut cluster, 5, 5);
    cluster.down.clear();
    run(&mut cluster, 100);
    assert_eq!(cluster.node(SURVIVOR).leader(), None);
}

#[test]
fn a_paused_survivor_stays_out_of_a_second_cluster() {
    let mut cluster = first_cluster(5, 2);
    bootstrap_again(&mut cluster, 5, 5);
    cluster.down.clear();
    assert_apart(&mut cluster, 5);
}

#[test]
fn a_paused_leader_does_not_disturb_a_second_cluster() {
    let mut cluster = first_cluster(5, SURVIVOR);
    bootstrap_again(&mut cluster, 5, 5);
    cluster.down.clear();
    cluster.propose(SURVIVOR, "stale");
    assert_apart(&mut cluster, 5);
}

#[test]
fn a_survivor_with_a_longer_log_is_not_elected_by_a_second_cluster() {
    let mut cluster = first_cluster(5, SURVIVOR);
    lead(&mut cluster, SURVIVOR, "longer");
    cluster.crash(SURVIVOR);
    bootstrap_again(&mut cluster, 5, 5);
    for id in 1..=5 {
        cluster.crash(id);
        cluster.restart(id);
    }
    cluster.meet();
    for _ in 0..300 {
        cluster.node(SURVIVOR).tick();
        cluster.settle();
        assert_ne!(cluster.node(SURVIVOR).role(), RoleName::Leader);
    }
    assert_apart(&mut cluster, 5);
}

#[test]
fn founders_that_never_met_elect_a_leader_with_a_bare_quorum_at_the_first_attempt() {
    let mut cluster = first_cluster(5, 2);
    (1..=4).for_each(|id| cluster.crash(id));
    (2..=5).for_each(|id| cluster.restart(id));
    cluster.meet();
    lead(&mut cluster, 2, "second");
    (2..=5).for_each(|id| cluster.crash(id));
    [1, 2, 5].into_iter().for_each(|id| cluster.restart(id));
    cluster.meet();
    while cluster.node(5).role() == RoleName::Follower {
        cluster.node(5).tick();
    }
    cluster.settle();
    assert_eq!(cluster.leader(), Some(5));
    run(&mut cluster, 20);
    assert_eq!(cluster.executed(1), ["first", "second"]);
}
