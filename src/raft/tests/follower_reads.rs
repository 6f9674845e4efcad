//! Reads at followers.

use super::harness::{Cluster, take_messages};
use crate::raft::{Index, NodeId, ReadId};

/// A cluster with a committed command, its leader, a follower, and the command's index.
fn settled(size: u64) -> (Cluster, NodeId, NodeId, Index) {
    let mut cluster = Cluster::new(size);
    let leader = cluster.elect();
    let index = cluster.propose(leader, "x");
    cluster.settle();
    (cluster, leader, leader % size + 1, index)
}

fn ready(cluster: &Cluster, id: NodeId) -> &[(ReadId, Index)] {
    &cluster.nodes[&id].decided.ready
}

#[test]
fn many_reads_cost_the_leader_of_three_one_message_each_way() {
    let (mut cluster, _, follower, index) = settled(3);
    (1..=100).for_each(|id| cluster.node(follower).read_at_follower(id).unwrap());
    let mut messages = 0;
    cluster.settle_for(|_| {
        messages += 1;
        true
    });
    assert_eq!(messages, 2);
    let expected: Vec<_> = (1..=100).map(|id| (id, index)).collect();
    assert_eq!(ready(&cluster, follower), expected);
    assert_eq!(cluster.node(follower).commit(), index);
}

#[test]
fn a_leader_of_five_gives_no_read_index_without_a_quorum() {
    let (mut cluster, leader, follower, index) = settled(5);
    cluster.node(follower).read_at_follower(1).unwrap();
    let pair = [leader, follower];
    cluster.settle_for(|it| pair.contains(&it.from) && pair.contains(&it.to));
    assert_eq!(ready(&cluster, follower), [], "confirmed by a minority");
    cluster.until("the read index", |it| !ready(it, follower).is_empty());
    assert_eq!(ready(&cluster, follower), [(1, index)]);
}

#[test]
fn a_read_index_covers_only_the_reads_before_its_request() {
    let (mut cluster, leader, follower, old) = settled(3);
    cluster.node(follower).read_at_follower(1).unwrap();
    for request in take_messages(cluster.node(follower)) {
        cluster.node(leader).step(request);
    }
    let delayed = take_messages(cluster.node(leader));
    let new = cluster.propose(leader, "y");
    cluster.settle_for(|it| it.to != follower);
    cluster.node(follower).read_at_follower(2).unwrap();
    // The second copy arrives when the next request is in flight.
    for response in delayed.iter().chain(&delayed) {
        cluster.node(follower).step(response.clone());
        cluster.collect();
    }
    cluster.settle();
    let expected = [(1, old), (2, new)];
    assert_eq!(ready(&cluster, follower), expected, "a stale read index");
}

#[test]
fn a_lost_request_is_sent_again() {
    let (mut cluster, _, follower, index) = settled(3);
    cluster.node(follower).read_at_follower(1).unwrap();
    cluster.settle_for(|_| false);
    cluster.until("the read index", |it| !ready(it, follower).is_empty());
    assert_eq!(ready(&cluster, follower), [(1, index)]);
}

#[test]
fn reads_fail_when_the_follower_stops_hearing_its_leader() {
    let (mut cluster, _, follower, _) = settled(3);
    cluster.isolate(follower);
    cluster.node(follower).read_at_follower(1).unwrap();
    cluster.until("the failure", |it| it.nodes[&follower].decided.failed == [1]);
    assert!(cluster.node(follower).read_at_follower(2).is_err());
    assert_eq!(ready(&cluster, follower), []);
}
