//! A node that lost its data directory and comes back under its old id.

use std::fs;
use std::time::Duration;

use raftkv::client::Kind;
use raftkv::raft::{Configuration, MemberRole};
use raftkv::testkit::Quality;

use crate::common::processes::Cluster;
use crate::common::subject::{Subject, on_store_and_bank};

/// Three nodes that have met each other.
fn acquainted<S: Subject>() -> Cluster {
    let mut cluster = Cluster::prepare::<S>(3);
    cluster.restart(1..=3).unwrap();
    for id in cluster.ids() {
        cluster.node(id).line("it may vote");
    }
    cluster
}

/// Node 1 and the wiped node would be a majority. With the wiped node's vote, a node could lead
/// that lacks what was acknowledged. Nodes 1 and 3 are a majority that lets the wiped node in.
fn a_wiped_node_does_not_vote_until_it_is_readmitted<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    cluster.client().put("kept", "value").unwrap();
    let lost = cluster.dir_of(2, 1);
    cluster.kill([1, 2, 3]).unwrap();
    cluster.lose_data(2).unwrap();

    cluster.restart([1, 2]).unwrap();
    cluster.node(2).line("another data directory");
    let clerk = cluster.client_over(cluster.clerk_for(Duration::from_secs(2)));
    let error = clerk.put("lost", "value").unwrap_err();
    assert_eq!(error.kind(), Kind::Unavailable, "{error}");
    assert_eq!(cluster.dir_of(2, 1), lost);

    cluster.restart([3]).unwrap();
    let is_back = |now: &Configuration| {
        let back = now.contact(2).unwrap();
        back.role == MemberRole::Voter && back.dir != lost
    };
    cluster.await_members(3, is_back);
    cluster.kill([1]).unwrap();
    let clerk = cluster.client();
    assert_eq!(clerk.get("kept").unwrap().as_deref(), Some(&b"value"[..]));
    assert_eq!(clerk.get("lost").unwrap(), None);
    clerk.put("since", "value").unwrap();
    cluster.restart([1]).unwrap();
    cluster.await_members(1, is_back);
}
on_store_and_bank!(a_wiped_node_does_not_vote_until_it_is_readmitted);

/// A node that is not to come back by itself says so, and the operator lets it in.
fn a_wiped_node_that_may_not_rejoin_waits_for_the_operator<S: Subject>() {
    let mut cluster = Cluster::of::<S>(3, &[]);
    let lost = cluster.dir_of(2, 1);
    cluster.kill([2]).unwrap();
    cluster.await_silence(2);
    cluster.lose_data(2).unwrap();
    cluster.give(2, &["--no-rejoin"]);
    cluster.restart([2]).unwrap();
    cluster.node(2).line("kvcli member replace 2=");
    assert_eq!(cluster.dir_of(2, 1), lost);
    cluster.change(&["replace", "2"]);
    cluster.await_members(1, |now| now.contact(2).unwrap().dir != lost);
    cluster.kill([3]).unwrap();
    cluster.client().put("k", "v").unwrap();
}
on_store_and_bank!(a_wiped_node_that_may_not_rejoin_waits_for_the_operator);

/// Alone with a node that never met it, a wiped node cannot tell that it is not new: so it waits.
fn a_new_node_votes_once_it_has_contacted_every_node_that_could_know_it<S: Subject>() {
    let mut cluster = acquainted::<S>();
    cluster.kill([1, 2, 3]).unwrap();
    for id in [1, 2] {
        fs::remove_dir_all(cluster.data(id)).unwrap();
    }
    cluster.restart([1, 2]).unwrap();
    let clerk = cluster.client_over(cluster.clerk_for(Duration::from_secs(2)));
    assert_eq!(clerk.put("k", "v").unwrap_err().kind(), Kind::Unavailable);

    // All three are new now: no node remembers the former cluster.
    cluster.kill([1, 2]).unwrap();
    for id in [1, 2, 3] {
        fs::remove_dir_all(cluster.data(id)).unwrap();
    }
    cluster.restart([1, 2, 3]).unwrap();
    cluster.client().put("k", "v").unwrap();
}
on_store_and_bank!(a_new_node_votes_once_it_has_contacted_every_node_that_could_know_it);

/// What a node was told when it was admitted, it remembers: two of three may start without the
/// third.
fn an_admitted_node_votes_after_a_restart_without_contacting_all_peers<S: Subject>() {
    let mut cluster = acquainted::<S>();
    cluster.client().put("k", "v").unwrap();
    cluster.kill([1, 2, 3]).unwrap();
    cluster.restart([1, 2]).unwrap();
    assert_eq!(cluster.client().get("k").unwrap().as_deref(), Some(&b"v"[..]));
}
on_store_and_bank!(an_admitted_node_votes_after_a_restart_without_contacting_all_peers);

/// Node 5 is new and only the leader knows its directory. The leader, one follower and node 5 would
/// be a majority of five. If they acknowledged a write, and node 5 lost its directory and the
/// leader failed, then the two nodes that were down and the new node 5, whose first directory none
/// of them has met, could elect a leader that lacks the write.
fn a_directory_with_too_few_witnesses_does_not_count_for_a_write<S: Subject>() {
    let refusing = Quality { refused_permille: 1000, ..Quality::default() };
    let mut cluster = Cluster::prepare::<S>(5);
    let cables = cluster.link_all().unwrap();
    (1..=4).for_each(|to| cables[&(5, to)].set(refusing));
    cluster.restart(1..=5).unwrap();
    (1..=4).for_each(|id| drop(cluster.node(id).line("it may vote")));
    let leader = cluster.leader();
    cluster.client().put("before", "value").unwrap();
    cables[&(5, leader)].set(Quality::default());
    let connected = format!("connected to node {leader} ");
    cluster.node(5).line(&connected);
    let mut followers = (1..=4).filter(|id| *id != leader);
    let follower = followers.next().unwrap();
    let lagging: Vec<_> = followers.collect();
    cluster.kill(lagging.clone()).unwrap();
    let clerk = cluster.client_over(cluster.clerk_for(Duration::from_secs(2)));
    let acknowledged = clerk.put("kept", "value").is_ok();

    cluster.kill([leader, 5]).unwrap();
    fs::remove_dir_all(cluster.data(5)).unwrap();
    // The follower can welcome the others, and cannot stand for election before them.
    for (_, cable) in cables.iter().filter(|((from, _), _)| *from == follower) {
        cable.set(refusing);
        cable.break_off();
    }
    (1..=4).for_each(|to| cables[&(5, to)].set(Quality::default()));
    cluster.restart(lagging.into_iter().chain([5])).unwrap();
    let clerk = cluster.client();
    let before = clerk.get("before").unwrap();
    assert_eq!(before.as_deref(), Some(&b"value"[..]));
    let kept = clerk.get("kept").unwrap().is_some();
    assert!(kept || !acknowledged, "an acknowledged write is gone");
    assert!(!acknowledged, "a majority counted a directory that one other knew");
}
on_store_and_bank!(a_directory_with_too_few_witnesses_does_not_count_for_a_write);
