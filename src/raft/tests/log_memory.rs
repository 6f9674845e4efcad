//! A log whose memory is limited while a follower is down.

use super::harness::Cluster;
use crate::raft::NodeId;

/// A cluster whose leader has few of the 200 entries in memory that a returned follower lacks.
fn behind() -> (Cluster, NodeId, NodeId) {
    let mut cluster = Cluster::with(3, |config| config.keeps_matched = false);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    cluster.node(leader).limit_log_memory(500);
    cluster.crash(follower);
    for _ in 0..200 {
        cluster.propose(leader, "x");
        cluster.settle();
    }
    cluster.tick();
    let raft = cluster.node(leader);
    assert!(raft.last().index - raft.first_index() < 20, "not bounded");
    cluster.restart(follower);
    cluster.until("a read", |it| it.node(leader).needs_log_read());
    (cluster, leader, follower)
}

#[test]
fn a_follower_catches_up_from_the_leaders_disk() {
    let (mut cluster, leader, follower) = behind();
    cluster.until("agreement", |cluster| {
        if let Some(read) = cluster.node(leader).take_log_read() {
            let log = cluster.nodes[&leader].applied.iter();
            let entries = log.filter(|it| read.terms.term_at(it.id.index) == Some(it.id.term));
            let entries = entries.filter(|it| it.id.index >= read.from).take(50);
            let entries = entries.cloned().collect();
            cluster.node(leader).log_read(&read, entries);
        }
        cluster.executed(follower).len() == 200
    });
    assert!(!cluster.nodes[&leader].wants_snapshot);
}

#[test]
fn a_follower_gets_a_snapshot_if_its_entries_cannot_be_read() {
    let (mut cluster, leader, follower) = behind();
    let read = cluster.node(leader).take_log_read().unwrap();
    cluster.node(leader).log_read(&read, Vec::new());
    cluster.until("the request", |it| it.nodes[&leader].wants_snapshot);
    cluster.take_snapshot(leader);
    cluster.until("agreement", |it| it.executed(follower).len() == 200);
}
