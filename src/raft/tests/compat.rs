//! Names from earlier releases keep their meaning.

use super::harness::{Cluster, members};
use super::snapshots::{cluster, fall_behind};
use crate::raft::{Configuration, Message, NodeId};

#[test]
fn a_joint_configuration_of_ids_keeps_a_voter_that_is_also_listed_as_a_learner() {
    let joint = Configuration::joint([1, 2], [2, 3], [2, 4]);

    assert_eq!(joint, members([1, 2], [2, 3], [4]));
}

#[test]
fn a_configuration_contains_each_node_of_both_halves_once() {
    let joint = members([1, 2], [2, 3], [4]);

    let contained: Vec<NodeId> = (0..=5).filter(|id| joint.contains(*id)).collect();

    assert_eq!(contained, [1, 2, 3, 4]);
    assert_eq!(joint.len(), 4);
}

#[test]
fn the_membership_is_the_configuration_in_effect() {
    assert_eq!(*Cluster::new(3).node(1).membership(), Configuration::of_voters(1..=3));
}

#[test]
fn the_transfers_are_the_snapshots_being_sent() {
    let mut cluster = cluster();
    let (leader, behind) = fall_behind(&mut cluster);
    cluster.heal();

    for _ in 0..20 {
        cluster.node(leader).tick();
        cluster.settle_for(|envelope| !matches!(envelope.message, Message::Snapshot { .. }));
    }

    let raft = cluster.node(leader);
    let snapshot = raft.newest_snapshot().expect("one was taken").clone();
    assert_eq!(raft.transfers(), [(behind, 0, snapshot)]);
}
