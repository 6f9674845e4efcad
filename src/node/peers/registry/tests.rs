//! Witnessing and admission.

use super::*;
use crate::storage::{Identity, Options, SimDisk, Storage};

/// A hello between two nodes that found the same cluster.
const FOUNDING: HelloFacts = HelloFacts { logged_here: false, same_founders: true };

/// What node 1 finds in its directory.
fn peers(disk: &SimDisk) -> Peers {
    let identity = Identity { cluster: "test".into(), node: 1, machine: "a test's".into() };
    let opened = Storage::open(Arc::new(disk.clone()), &identity, Options::default());
    let (storage, _) = opened.expect("this disk does not fail");
    storage.peers().expect("this disk does not fail")
}

/// Node 1 of a cluster with these founders.
fn node(disk: &SimDisk, founders: impl IntoIterator<Item = NodeId>) -> RegistryWriter {
    let peers = peers(disk);
    RegistryWriter::new(PeerRegistry::new(&peers, founders, Box::new(|| {})), peers)
}

/// All that the node writes now.
fn writes(node: &mut RegistryWriter) -> Vec<Written> {
    let mut all = Vec::new();
    loop {
        match node.write().expect("this disk does not fail") {
            Written::Nothing => return all,
            written => all.push(written),
        }
    }
}

#[test]
fn a_founder_witnesses_the_first_directory_it_meets_once_that_is_written() {
    let mut node = node(&SimDisk::new(1), 1..=3);
    let registry = node.registry.clone();
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::NotYet);
    assert_eq!(registry.meet(2, 21, FOUNDING), WitnessStatus::NotYet);
    assert_eq!(writes(&mut node), [Written::DataDir]);
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::Known);
    assert_eq!(registry.meet(2, 21, FOUNDING), WitnessStatus::OtherDirectory);
}

#[test]
fn a_node_not_founding_with_the_caller_is_no_witness_even_of_a_known_directory() {
    let mut node = node(&SimDisk::new(1), 1..=3);
    let registry = node.registry.clone();
    registry.meet(2, 20, FOUNDING);
    assert_eq!(writes(&mut node), [Written::DataDir]);
    let logged = HelloFacts { logged_here: true, ..FOUNDING };
    let other_list = HelloFacts { same_founders: false, ..FOUNDING };
    for (peer, greeted) in
        [(2, logged), (3, logged), (2, other_list), (3, other_list), (4, FOUNDING)]
    {
        let found = registry.meet(peer, 20, greeted);
        assert_eq!(found, WitnessStatus::NoWitness, "{peer}: {greeted:?}");
    }
    assert_eq!(writes(&mut node), []);
    // What was in the log may be taken back before it was committed.
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::Known);
}

#[test]
fn a_founder_excluded_from_an_existing_cluster_is_never_admitted_nor_a_witness() {
    let disk = SimDisk::new(1);
    let mut first = node(&disk, 1..=3);
    let registry = first.registry.clone();
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::NotYet);
    registry.welcomed_by(2);
    registry.note_excluded_at(7);
    registry.welcomed_by(3);
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::NoWitness);
    assert_eq!(writes(&mut first), [Written::FoundsNoMore]);
    assert!(!registry.is_founding() && registry.is_complete());
    // Nor after a restart, whatever it hears then.
    let mut again = node(&disk.crash(), 1..=3);
    let registry = again.registry.clone();
    [2, 3].iter().for_each(|peer| registry.welcomed_by(*peer));
    assert_eq!(registry.meet(2, 20, FOUNDING), WitnessStatus::NoWitness);
    assert_eq!(writes(&mut again), []);
    assert!(!registry.is_admitted() && !registry.is_founding());
}

#[test]
fn a_founder_keeps_founding_if_admitted_or_unknown_only_to_another_founder() {
    let mut node = node(&SimDisk::new(1), 1..=3);
    let registry = node.registry.clone();
    registry.note_excluded_at(0);
    assert_eq!(writes(&mut node), []);
    [2, 3].iter().for_each(|peer| registry.welcomed_by(*peer));
    assert_eq!(writes(&mut node), [Written::Admission]);
    registry.note_excluded_at(7);
    assert_eq!(writes(&mut node), []);
    assert!(registry.is_admitted() && registry.is_founding());
}

#[test]
fn a_founder_is_not_admitted_while_one_with_data_objects() {
    let mut node = node(&SimDisk::new(1), 1..=5);
    let registry = node.registry.clone();
    registry.set_objection(5, true);
    (2..=4).for_each(|id| registry.welcomed_by(id));
    assert_eq!(writes(&mut node), [], "empty nodes found a cluster beside a restored one");

    registry.set_objection(5, false);
    assert_eq!(writes(&mut node), [Written::Admission]);
}

#[test]
fn welcomes_from_non_founders_do_not_admit_a_node() {
    let mut node = node(&SimDisk::new(1), 1..=3);
    [2, 4].iter().for_each(|id| node.registry.welcomed_by(*id));
    assert_eq!(writes(&mut node), []);
    assert!(!node.registry.is_admitted());
}

/// A node that is to join was given no list. The only founder of a cluster needs no witness.
#[test]
fn a_node_without_founders_is_not_admitted_and_a_lone_founder_is() {
    let joins = node(&SimDisk::new(1), []).registry;
    assert!(!joins.is_admitted() && !joins.is_founding());
    let founds = node(&SimDisk::new(2), [1]).registry;
    assert!(founds.is_admitted() && founds.is_founding());
    let elsewhere = node(&SimDisk::new(3), [2, 3]).registry;
    assert!(!elsewhere.is_admitted() && !elsewhere.is_founding());
}

#[test]
fn the_registry_is_complete_once_the_node_is_admitted_and_members_are_committed() {
    let mut node = node(&SimDisk::new(1), 1..=4);
    let registry = node.registry.clone();
    registry.settled();
    assert!(!registry.is_complete(), "it may be admitted yet");
    [2, 3].iter().for_each(|peer| registry.welcomed_by(*peer));
    assert_eq!(writes(&mut node), [Written::Admission]);
    assert!(registry.is_complete(), "it waits for node 4");
}
