//! A log whose memory is limited while a follower is down.

use super::harness::Cluster;
use crate::raft::NodeId;

/// A cluster whose leader has few of the 200 entries in memory that a stopped follower lacks.
fn down() -> (Cluster, NodeId, NodeId) {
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
    (cluster, leader, follower)
}

/// As [`down`], but the follower has returned, and the leader must read its entries.
fn behind() -> (Cluster, NodeId, NodeId) {
    let (mut cluster, leader, follower) = down();
    cluster.restart(follower);
    cluster.until("a read", |it| it.node(leader).needs_log_read());
    (cluster, leader, follower)
}

/// Serves the leader's reads until the follower has applied as many commands.
fn catch_up(cluster: &mut Cluster, leader: NodeId, follower: NodeId) {
    cluster.until("agreement", |cluster| {
        if let Some(read) = cluster.node(leader).take_log_read() {
            let log = cluster.nodes[&leader].applied.iter();
            let entries = log.filter(|it| read.terms.term_at(it.id.index) == Some(it.id.term));
            let entries = entries.filter(|it| it.id.index >= read.from).take(50);
            let entries = entries.cloned().collect();
            cluster.node(leader).log_read(&read, entries);
        }
        cluster.executed(follower) == cluster.executed(leader)
    });
}

#[test]
fn a_follower_catches_up_from_the_leaders_disk() {
    let (mut cluster, leader, follower) = behind();
    catch_up(&mut cluster, leader, follower);
    assert_eq!(cluster.executed(follower).len(), 200);
    assert!(!cluster.nodes[&leader].wants_snapshot);
}

#[test]
fn a_snapshot_leaves_the_entries_on_disk_that_a_follower_is_reading() {
    let (mut cluster, leader, follower) = behind();
    cluster.take_snapshot(leader);
    assert!(cluster.node(leader).awaits_log_read());

    catch_up(&mut cluster, leader, follower);
    assert_eq!(cluster.node(follower).newest_snapshot(), None);
    assert!(!cluster.node(leader).awaits_log_read());
}

#[test]
fn a_snapshot_gives_up_the_entries_on_disk_that_no_follower_is_reading() {
    let (mut cluster, leader, follower) = down();
    cluster.take_snapshot(leader);

    cluster.restart(follower);
    cluster.until("agreement without a read", |cluster| cluster.executed(follower).len() == 200);
}

#[test]
fn an_existing_snapshot_replaces_the_unreadable_entries_that_it_covers() {
    let (mut cluster, leader, follower) = behind();
    let read = cluster.node(leader).take_log_read().unwrap();
    cluster.take_snapshot(leader);
    // Some entries after the snapshot leave memory too.
    for _ in 0..30 {
        cluster.propose(leader, "y");
    }
    cluster.settle();

    assert!(!cluster.node(leader).depends_on(&read), "the leader has applied these entries");
    cluster.node(leader).log_read(&read, Vec::new());
    catch_up(&mut cluster, leader, follower);
    assert!(cluster.node(follower).newest_snapshot().is_some());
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
