//! Whom a leader can hand over to without its own disk.

use super::harness::Cluster;
use super::snapshots;
use crate::raft::{Message, NodeId};

/// The others, of which the disks of as many as `held` says do nothing.
fn hold(cluster: &mut Cluster, leader: NodeId, held: usize) {
    let others: Vec<NodeId> = cluster.nodes.keys().copied().collect();
    let others = others.into_iter().filter(|id| *id != leader);
    others.take(held).for_each(|id| cluster.hold(id, true));
}

#[test]
fn a_leader_with_a_hung_disk_has_a_successor_only_if_a_majority_can_write() {
    for size in [1, 2, 3, 4, 5, 7] {
        for held in 0..size {
            let mut cluster = Cluster::new(size as u64);
            let leader = cluster.elect();
            cluster.settle();
            cluster.hold(leader, true);
            hold(&mut cluster, leader, held);
            cluster.propose(leader, "a");
            cluster.settle();
            let writing = size - 1 - held;
            let successor = cluster.node(leader).successor_by_disk(None);
            let is_known = successor.is_some();
            assert_eq!(is_known, writing > size / 2, "{size} nodes, {held} held");
            let Some(successor) = successor else { continue };
            cluster.node(leader).transfer(Some(successor));
            cluster.settle();
            assert_eq!(cluster.leader(), Some(successor), "{size} nodes, {held} held");
            cluster.propose(successor, "b");
            cluster.settle();
            assert_eq!(cluster.executed(successor), ["a", "b"]);
        }
    }
}

/// Of three nodes one needs a snapshot, which the leader's disk does not give. Nothing is committed
/// before the third one leads.
#[test]
fn a_voter_waiting_for_a_snapshot_from_a_hung_disk_helps_elect_another_leader() {
    let mut cluster = snapshots::cluster();
    let (leader, behind) = snapshots::fall_behind(&mut cluster);
    cluster.heal();
    cluster.hold(leader, true);
    cluster.propose(leader, "e");
    for _ in 0..10 {
        (1..=3).for_each(|id| cluster.node(id).tick());
        cluster.settle_for(|envelope| !matches!(envelope.message, Message::Snapshot { .. }));
    }
    let third = 6 - leader - behind;
    assert_eq!(cluster.node(leader).successor_by_disk(None), Some(third));
    cluster.node(leader).transfer(Some(third));
    cluster.until("the third node leads and commits", |cluster| {
        cluster.leader() == Some(third) && cluster.executed(third).contains(&"e".to_string())
    });
}

#[test]
fn a_fully_synced_leader_picks_a_responsive_successor_with_the_whole_log() {
    let mut cluster = Cluster::new(2);
    let leader = cluster.elect();
    let other = 3 - leader;
    cluster.propose(leader, "a");
    cluster.settle();
    assert_eq!(cluster.node(leader).successor_by_disk(None), Some(other));
    assert_eq!(cluster.node(leader).successor_by_disk(Some(other)), Some(other));
    assert_eq!(cluster.node(other).successor_by_disk(None), None);

    // It lacks an entry, or is not heard.
    cluster.hold(other, true);
    cluster.propose(leader, "b");
    cluster.settle();
    assert_eq!(cluster.node(leader).successor_by_disk(None), None);
    cluster.hold(other, false);
    cluster.settle();
    assert_eq!(cluster.node(leader).successor_by_disk(None), Some(other));
    cluster.isolate(other);
    let ticks = cluster.node(leader).election_ticks();
    // Less than it takes the leader to find out that no quorum answers.
    (1..ticks).for_each(|_| cluster.node(leader).tick());
    assert_eq!(cluster.node(leader).successor_by_disk(None), Some(other));
    cluster.node(leader).tick();
    assert_eq!(cluster.node(leader).successor_by_disk(None), None);
}

#[test]
fn a_leader_rotates_through_transfer_targets() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, "a");
    cluster.settle();
    let first = cluster.node(leader).successor_by_disk(None).expect("both are level");
    let second = cluster.node(leader).successor_by_disk(Some(first));
    assert!(second.is_some_and(|second| second != first));
}

#[test]
fn a_failed_transfer_target_is_not_chosen_while_there_is_another_successor() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.settle();
    let first = cluster.node(leader).successor_by_disk(None);
    let first = first.expect("there are two");
    assert_eq!(cluster.node(leader).transfer(None), Some(first));
    for _ in 0..30 {
        (1..=3).for_each(|id| cluster.node(id).tick());
        cluster.settle_for(|envelope| envelope.message != Message::TimeoutNow);
    }
    let second = cluster.node(leader).successor_by_disk(None);
    assert!(second.is_some() && second != Some(first), "{second:?}");
    assert_eq!(cluster.node(leader).transfer(None), second);
    cluster.settle();
    assert_eq!(cluster.leader(), second);
}

#[test]
fn a_replaying_voter_gets_the_leadership_only_if_no_other_is_live() {
    for (place, is_other_down) in [(0, false), (1, false), (0, true), (1, true)] {
        let mut cluster = Cluster::new(3);
        let leader = cluster.elect();
        let replaying = (leader + place) % 3 + 1;
        let other = 6 - leader - replaying;
        cluster.node(leader).set_replaying(replaying, true);
        if is_other_down {
            cluster.crash(other);
        }
        let expected = Some(if is_other_down { replaying } else { other });
        (0..100).for_each(|_| cluster.tick());
        assert_eq!(cluster.node(leader).successor_by_disk(None), expected);
        assert_eq!(cluster.node(leader).transfer(None), expected);
        cluster.settle();
        assert_eq!(cluster.leader(), expected);
    }
}
