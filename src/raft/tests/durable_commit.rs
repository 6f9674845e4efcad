//! Up to which entry the log archive may read.

use super::harness::Cluster;
use crate::raft::EntryId;

#[test]
fn the_durable_commit_excludes_an_entry_that_only_a_minority_has() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.node(leader).term();
    let index = cluster.propose(leader, "committed");
    cluster.settle();
    cluster.isolate(leader);
    let uncommitted = cluster.propose(leader, "uncommitted");
    cluster.settle();
    let raft = cluster.node(leader);
    assert_eq!(raft.durable_index(), uncommitted);
    assert_eq!(
        raft.durable_commit(),
        Some(EntryId { term, index }),
        "the archive would take an uncommitted entry"
    );
}

#[test]
fn the_durable_commit_waits_for_the_nodes_own_disk() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.node(leader).term();
    cluster.hold(leader, true);
    let committed = cluster.propose(leader, "on the followers' disks");
    for (is_held, index) in [(true, committed - 1), (false, committed)] {
        cluster.hold(leader, is_held);
        cluster.settle();
        let raft = cluster.node(leader);
        assert_eq!(raft.commit(), committed);
        assert_eq!(raft.durable_commit(), Some(EntryId { term, index }));
    }
}
