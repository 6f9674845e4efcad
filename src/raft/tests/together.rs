//! Events that befall all nodes at once.

use super::harness::Cluster;
use crate::raft::{NodeId, RoleName};

/// As many ticks as the longest two election timeouts.
const SOON: u32 = 200;

/// Ticks until the condition holds; fails after [`SOON`] ticks. Returns how many ticks it took.
fn soon(cluster: &mut Cluster, what: &str, holds: impl Fn(&mut Cluster) -> bool) -> u32 {
    for ticks in 0..=SOON {
        if holds(cluster) {
            return ticks;
        }
        cluster.tick();
    }
    panic!("not within {SOON} ticks: {what}");
}

fn somebody_leads(cluster: &mut Cluster) -> bool {
    cluster.leader().is_some()
}

/// All nodes ask for votes in the same tick, so that perhaps none wins. Their next timeouts differ.
#[test]
fn nodes_that_time_out_in_the_same_tick_elect_a_leader_soon() {
    let mut longest = 0;
    for size in [2, 3, 4, 5, 7] {
        for seed in 0..20 {
            let mut cluster = Cluster::with(size, |config| config.seed += 100 * seed);
            for id in 1..=size {
                while cluster.node(id).role() == RoleName::Follower {
                    cluster.node(id).tick();
                }
            }
            longest = longest.max(soon(&mut cluster, "a leader", somebody_leads));
        }
    }
    assert!(longest > 0, "the votes are never split: this is not the case");
}

#[test]
fn a_full_restart_under_load_elects_a_leader_quickly_and_loses_nothing() {
    for size in [3, 4, 5, 7] {
        let mut cluster = Cluster::new(size);
        let commands = ["a", "b", "c", "d", "e"];
        for command in commands {
            soon(&mut cluster, "a leader", somebody_leads);
            let leader = cluster.elect();
            cluster.propose(leader, command);
            cluster.settle();
            // Some nodes have the entry, some have it on disk, and none has heard that it is
            // committed.
            cluster.propose(leader, "under way");
            cluster.hold(leader % size + 1, true);
            cluster.collect();
            for _ in 0..size {
                cluster.deliver();
            }
            cluster.queue.clear();
            (1..=size).for_each(|id| cluster.crash(id));
            (1..=size).for_each(|id| cluster.restart(id));
        }
        cluster.until("all have executed all", |cluster| {
            let executed = |id: NodeId| {
                let mut executed = cluster.executed(id);
                executed.retain(|command| command != "under way");
                executed
            };
            (1..=size).all(|id| executed(id) == commands)
        });
        let first = cluster.executed(1);
        assert!((2..=size).all(|id| cluster.executed(id) == first));
        assert!(first.len() <= 2 * commands.len(), "one came twice");
    }
}

/// Each node of a chain hears its neighbours only.
#[test]
fn a_chain_topology_regains_progress_and_a_stable_leader() {
    for size in [3, 5] {
        for at in 0..size {
            let mut cluster = Cluster::new(size);
            let leader = cluster.elect();
            // The leader is in place `at` of the chain.
            let place = |id: NodeId| (id + size - leader + at) % size;
            for a in 1..=size {
                for b in (1..=size).filter(|b| place(a).abs_diff(place(*b)) > 1) {
                    cluster.cut.insert((a, b));
                }
            }
            // A leader with too few neighbours gives way to another.
            (0..SOON).for_each(|_| cluster.tick());
            let leader = cluster.leader().expect("somebody leads");
            let term = cluster.node(leader).term();
            let index = cluster.propose(leader, "a");
            soon(&mut cluster, "the command is committed", |cluster| {
                cluster.node(leader).commit() >= index
            });
            (0..5 * SOON).for_each(|_| cluster.tick());
            let now = (cluster.leader(), cluster.node(leader).term());
            assert_eq!(now, (Some(leader), term), "{size} nodes, from place {at}");
        }
    }
}
