//! The choice among several survivors.

use crate::raft::Configuration;
use crate::storage::Survivor;

use super::*;

/// A survivor whose log ends with this term and index. Lineage 0: no members are in its log.
fn survivor(cluster: &str, lineage: u64, term: Term, index: Index) -> Survivor {
    let disk = Arc::new(SimDisk::new(71));
    let identity = Identity { cluster: cluster.into(), ..identity() };
    let (mut storage, _) = Storage::open(disk.clone(), &identity, small()).unwrap();
    let mut log = write(term, 1, index, 10);
    if lineage > 0 {
        let members = Configuration::of_voters([1, 2, 3]).members().to_vec();
        let members = Configuration::of(lineage, members, Vec::new());
        log.entries[0].payload = Payload::Configuration(members.into());
    }
    storage.write(&log).unwrap();
    Survivor::find_on(disk, small(), 0).unwrap()
}

#[test]
fn the_survivor_is_chosen_by_last_term_then_index() {
    let ends = [(1, 40), (2, 5), (2, 6), (2, 6)];
    let survivors = ends.map(|(term, index)| survivor("a", 2, term, index));
    assert_eq!(Survivor::choose(&survivors).unwrap(), 2, "acknowledged writes are lost");
}

#[test]
fn survivors_of_different_clusters_are_not_compared() {
    let are_compared = |all: &[(&str, u64)]| {
        let all = all.iter().map(|(name, lineage)| survivor(name, *lineage, 1, 3));
        Survivor::choose(&all.collect::<Vec<_>>()).is_ok()
    };
    assert!(are_compared(&[("a", 0), ("a", 2), ("a", 2)]));
    for all in [&[("a", 2), ("b", 2)][..], &[("a", 0), ("a", 2), ("a", 4)], &[("a", 0), ("a", 3)]] {
        assert!(!are_compared(all), "two clusters are compared: {all:?}");
    }
}
