//! Leadership in clusters whose links and nodes fail and come back.

use super::harness::Cluster;
use crate::raft::{HardState, MemberId, NodeId, RoleName};

/// Two elections' worth of ticks.
const LONG: u32 = 200;

/// Ticks until the condition holds, within two elections' worth of ticks.
fn soon(cluster: &mut Cluster, what: &str, holds: impl Fn(&mut Cluster) -> bool) {
    for _ in 0..LONG {
        if holds(cluster) {
            return;
        }
        cluster.tick();
    }
    panic!("not soon: {what}");
}

fn pass(cluster: &mut Cluster, ticks: u32) {
    (0..ticks).for_each(|_| cluster.tick());
}

fn another(leader: NodeId) -> NodeId {
    leader % 3 + 1
}

#[test]
fn a_node_that_returns_from_isolation_does_not_depose_the_leader() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.node(leader).term();
    let away = another(leader);
    cluster.isolate(away);
    pass(&mut cluster, LONG);
    assert_eq!(cluster.node(away).term(), term, "it only asks whether it could win");
    cluster.heal();
    pass(&mut cluster, LONG);
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.node(leader).term(), term);
}

#[test]
fn a_leader_whose_port_is_closed_is_replaced_before_the_election_timeout() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.crash(leader);
    for other in (1..=3).filter(|id| *id != leader) {
        cluster.node(other).report_unreachable(leader);
    }
    // The time between two heartbeats, and one tick more.
    pass(&mut cluster, 6);
    assert!(cluster.leader().is_some_and(|new| new != leader));
}

/// Of two nodes that wait for 1 to 5 ticks, one time in five both ask at once, and neither wins.
#[test]
fn a_split_vote_after_a_detected_leader_failure_is_resolved_quickly() {
    let is_late = |seed: &u64| {
        let mut cluster = Cluster::with(3, |config| config.seed += 3 * seed);
        let leader = cluster.elect();
        cluster.crash(leader);
        for other in (1..=3).filter(|id| *id != leader) {
            cluster.node(other).report_unreachable(leader);
        }
        // The wait before an election, the time that the first one gets, and another election. An
        // election timeout is twice as long at least.
        pass(&mut cluster, 25);
        cluster.leader().is_none_or(|new| new == leader)
    };
    let late: Vec<u64> = (0..100).filter(is_late).collect();
    assert!(late.len() < 10, "{late:?}");
}

#[test]
fn the_election_after_a_leader_is_gone_waits_for_voters_with_slow_disks() {
    for size in [3, 4, 5, 7] {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let term = cluster.node(leader).term();
        cluster.crash(leader);
        let others: Vec<NodeId> = (1..=size).filter(|id| *id != leader).collect();
        for &other in &others {
            cluster.node(other).report_unreachable(leader);
            cluster.hold(other, true);
        }
        // Only the first node ticks, so only the first node campaigns.
        let first = others[0];
        cluster.hold(first, false);
        // The voters' disks stand still for 20 ticks. A candidate that wrongly took the votes for
        // split would give up in that time; a whole election timeout lasts longer.
        for _ in 0..20 {
            cluster.node(first).tick();
            cluster.settle();
        }
        others.iter().for_each(|&other| cluster.hold(other, false));
        cluster.settle();
        assert_eq!(cluster.leader(), Some(first), "{size} nodes");
        assert_eq!(
            cluster.node(first).term(),
            term + 1,
            "{size} nodes must need only one election"
        );
    }
}

#[test]
fn a_node_that_alone_loses_the_leader_does_not_depose_it_and_follows_again() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.node(leader).term();
    for _ in 0..20 {
        cluster.node(another(leader)).report_unreachable(leader);
        pass(&mut cluster, LONG / 10);
    }
    assert_eq!(cluster.leader(), Some(leader));
    assert_eq!(cluster.node(leader).term(), term);
    // It does not matter either that nodes other than the leader are reported absent.
    cluster.node(another(leader)).report_unreachable(another(another(leader)));
    cluster.node(leader).report_unreachable(another(leader));
    pass(&mut cluster, LONG);
    assert_eq!(cluster.node(leader).term(), term);
}

#[test]
fn a_node_stuck_at_a_higher_term_rejoins() {
    for size in [3, 4, 5] {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        cluster.propose(leader, "a");
        cluster.settle();
        let stuck = leader % size + 1;
        let hard_state = HardState { term: 50, vote: Some(MemberId::plain(stuck)) };
        cluster.restart_with(stuck, hard_state, vec![]);
        cluster.until("it has executed what the others have", |cluster| {
            cluster.executed(stuck) == ["a"]
        });
        cluster.elect();
        assert!(cluster.node(stuck).term() > 50);
    }
}

#[test]
fn a_leader_that_can_send_but_not_receive_is_replaced() {
    let mut cluster = Cluster::new(3);
    let deaf = cluster.elect();
    for other in (1..=3).filter(|id| *id != deaf) {
        cluster.cut.insert((other, deaf));
    }
    soon(&mut cluster, "another leads", |cluster| cluster.leader().is_some_and(|id| id != deaf));
    let new = cluster.elect();
    cluster.propose(new, "a");
    pass(&mut cluster, LONG);
    assert_eq!(cluster.executed(new), ["a"]);
    assert_ne!(cluster.node(deaf).role(), RoleName::Leader);
}

#[test]
fn a_leader_that_can_receive_but_not_send_is_replaced() {
    let mut cluster = Cluster::new(3);
    let mute = cluster.elect();
    for other in (1..=3).filter(|id| *id != mute) {
        cluster.cut.insert((mute, other));
    }
    soon(&mut cluster, "another leads", |cluster| cluster.leader().is_some_and(|id| id != mute));
    cluster.elect();
    cluster.heal();
    cluster.until("the old one follows", |cluster| {
        cluster.node(mute).role() == RoleName::Follower && cluster.node(mute).leader().is_some()
    });
}

/// A chain: the nodes at its two ends do not hear each other. Whichever node leads, the other end
/// must not keep on raising the term.
#[test]
fn a_chain_topology_keeps_its_leader() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let term = cluster.node(leader).term();
    let (a, b) = (leader, another(leader));
    cluster.cut.extend([(a, b), (b, a)]);
    pass(&mut cluster, 5 * LONG);
    assert_eq!((cluster.leader(), cluster.node(leader).term()), (Some(leader), term));
}

#[test]
fn neither_half_of_an_evenly_split_cluster_elects_a_leader() {
    let mut cluster = Cluster::new(4);
    cluster.elect();
    for a in [1, 2] {
        for b in [3, 4] {
            cluster.cut.extend([(a, b), (b, a)]);
        }
    }
    pass(&mut cluster, LONG);
    assert_eq!(cluster.leader(), None);
    cluster.heal();
    cluster.elect();
}

#[test]
fn an_isolated_leader_confirms_no_read_and_reports_the_failed_ones() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.isolate(old);
    cluster.node(old).read(7).expect("it still thinks that it leads");
    cluster.until("another leads", |cluster| cluster.leader() != Some(old));
    let new = cluster.elect();
    cluster.propose(new, "a");
    cluster.settle();
    pass(&mut cluster, LONG);
    let decided = cluster.nodes[&old].decided.clone();
    assert_eq!((decided.ready, decided.failed), (vec![], vec![7]));
}

#[test]
fn a_leader_that_was_paused_confirms_no_read_when_it_wakes_up() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    // Neither ticks nor messages reach the old leader, so it does not learn of the new one.
    cluster.down.insert(old);
    let new = cluster.elect();
    cluster.propose(new, "a");
    cluster.settle();
    cluster.down.remove(&old);
    cluster.node(old).read(7).expect("it has not learnt of the new term yet");
    cluster.settle();
    let decided = cluster.nodes[&old].decided.clone();
    assert_eq!((decided.ready, decided.failed), (vec![], vec![7]));
}

#[test]
fn a_reused_index_has_a_different_term() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.isolate(old);
    let lost = cluster.node(old).propose("lost".into()).expect("accepted");
    cluster.until("another leads", |cluster| cluster.leader() != Some(old));
    cluster.elect();
    cluster.heal();
    cluster.until("the index is used again", |cluster| {
        let entry = cluster.node(old).entry(lost.index).map(|entry| entry.id);
        entry.is_some_and(|id| id.term > lost.term)
    });
    assert!(!cluster.executed(old).contains(&"lost".to_string()));
}

#[test]
fn responses_from_before_a_restart_are_harmless() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    cluster.propose(leader, "a");
    // The answers are on their way when the leader crashes. They arrive after its restart.
    cluster.collect();
    while cluster.queue.iter().any(|envelope| envelope.to != leader) {
        cluster.deliver();
        cluster.collect();
    }
    assert!(!cluster.queue.is_empty());
    let late = cluster.queue.clone();
    cluster.crash(leader);
    cluster.restart(leader);
    cluster.settle();
    assert_eq!(cluster.node(leader).role(), RoleName::Follower);
    cluster.elect();
    cluster.queue.extend(late);
    cluster
        .until("all have executed it", |cluster| (1..=3).all(|id| cluster.executed(id) == ["a"]));
}

#[test]
fn leadership_is_handed_over_within_one_exchange_and_nothing_is_lost() {
    let mut cluster = Cluster::new(3);
    let old = cluster.elect();
    cluster.propose(old, "a");
    let to = another(old);
    assert_eq!(cluster.node(old).transfer(Some(to)), Some(to));
    cluster.settle();
    assert_eq!(cluster.leader(), Some(to), "without a single tick");
    cluster
        .until("all have executed it", |cluster| (1..=3).all(|id| cluster.executed(id) == ["a"]));
}

#[test]
fn repeated_restarts_of_all_nodes_lose_nothing() {
    let mut cluster = Cluster::new(5);
    let commands = ["a", "b", "c", "d", "e"];
    for command in commands {
        let leader = cluster.elect();
        cluster.propose(leader, command);
        cluster.settle();
        (1..=5).for_each(|id| cluster.crash(id));
        (1..=5).for_each(|id| cluster.restart(id));
    }
    cluster.until("all have executed all", |cluster| {
        (1..=5).all(|id| cluster.executed(id) == commands)
    });
}
