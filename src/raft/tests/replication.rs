//! How entries get from the leader to everybody.

use super::dice::Dice;
use super::harness::{Cluster, take_messages};
use crate::raft::{Message, NodeId};

#[test]
fn three_nodes_elect_one_leader_and_execute_the_same_commands() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    for command in ["a", "b", "c"] {
        cluster.propose(leader, command);
    }
    cluster.until("all have executed all", |cluster| {
        (1..=3).all(|id| cluster.executed(id) == ["a", "b", "c"])
    });
}

/// Watchers and subscribers at a follower wait for its commit index.
#[test]
fn once_the_leader_is_idle_every_follower_has_the_commit_index_without_a_tick() {
    for seed in 0..100 {
        let mut dice = Dice::new(seed);
        let size = 2 + dice.below(4);
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();

        // Writes overlap with deliveries and with slow syncs, at the leader too.
        for _ in 0..dice.below(40) {
            match dice.below(4) {
                0 => _ = cluster.propose(leader, "write"),
                1 => cluster.hold(1 + dice.below(size), dice.chance(500)),
                _ => _ = cluster.deliver(),
            }
            cluster.collect();
        }
        (1..=size).for_each(|id| cluster.hold(id, false));
        cluster.settle();

        let last = cluster.node(leader).last().index;
        for id in 1..=size {
            assert_eq!(cluster.node(id).commit(), last, "node {id} waits for a tick, seed {seed}");
        }
    }
}

#[test]
fn the_cluster_continues_without_its_leader_which_later_catches_up() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.propose(old, "a");
    cluster.settle();
    cluster.isolate(old);
    cluster.propose(old, "lost");
    cluster.until("another leader", |cluster| cluster.leader() != Some(old));
    let new = cluster.elect();
    cluster.propose(new, "b");
    cluster.settle();
    cluster.heal();
    cluster.until("all have executed the same", |cluster| {
        (1..=3).all(|id| cluster.executed(id) == ["a", "b"])
    });
}

#[test]
fn a_crash_of_all_nodes_loses_no_committed_entry() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, "a");
    cluster.settle();
    for id in 1..=3 {
        cluster.crash(id);
    }
    for id in 1..=3 {
        cluster.restart(id);
    }
    cluster.until("all have executed it again", |cluster| {
        (1..=3).all(|id| cluster.executed(id) == ["a"])
    });
}

/// How many entries each append to `to` carries, when the commands are proposed one by one and
/// messages are collected after each.
fn appended(cluster: &mut Cluster, to: NodeId, commands: &[&'static str]) -> Vec<usize> {
    let leader = cluster.elect();
    cluster.settle();
    let mut sizes = Vec::new();
    for command in commands {
        let proposed = cluster.node(leader).propose((*command).into());
        proposed.expect("it leads");
        for envelope in take_messages(cluster.node(leader)) {
            if let Message::Append { entries, .. } = envelope.message
                && envelope.to == to
                && !entries.is_empty()
            {
                sizes.push(entries.len());
            }
        }
    }
    sizes
}

#[test]
fn each_entry_is_sent_immediately_until_the_window_is_full() {
    let mut cluster = Cluster::with(3, |config| config.max_inflight_messages = 3);
    let leader = cluster.elect();
    let follower = leader % 3 + 1;
    assert_eq!(appended(&mut cluster, follower, &["a", "b", "c", "d", "e"]), [1, 1, 1]);
    // These messages were lost.
    cluster.until("the follower has all", |cluster| {
        cluster.executed(follower) == ["a", "b", "c", "d", "e"]
    });
}

#[test]
fn the_limit_on_uncommitted_bytes_treats_small_and_large_commands_alike() {
    for pending in [1, 500, 900, 1001, 5000] {
        for size in [1, 600, 5000] {
            let mut cluster = Cluster::with(3, |config| config.max_uncommitted_bytes = 1000);
            let leader = cluster.elect();
            cluster.settle();
            let raft = cluster.node(leader);
            raft.propose(vec![0; pending].into()).unwrap();
            let is_accepted = raft.propose(vec![0; size].into()).is_ok();
            assert_eq!(is_accepted, pending < 1000, "{size} bytes after {pending}");
        }
    }
}
