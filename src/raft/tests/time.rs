//! Cluster time: that it never runs ahead of real time, and by how much it runs behind.

use std::time::Duration;

use super::harness::{Cluster, TICK};
use crate::raft::{Config, Configuration, Entry, EntryId, Envelope, HardState, Message};
use crate::raft::{NodeId, Payload, Raft};

const TICK_MS: u64 = TICK.as_millis() as u64;

/// The cluster time that the leader gives the next command.
fn time_ms(cluster: &mut Cluster, leader: NodeId) -> u64 {
    let index = cluster.propose(leader, "what time is it?");
    let entry = cluster.node(leader).entry(index);
    let time_ms = entry.expect("it was proposed right now").time_ms;
    cluster.settle();
    time_ms
}

#[test]
fn cluster_time_advances_only_while_there_is_a_leader() {
    for size in [1, 3, 4, 5] {
        let mut cluster = Cluster::new(size);
        let leader = cluster.elect();
        let begun = time_ms(&mut cluster, leader);
        (0..100).for_each(|_| cluster.tick());
        let led = time_ms(&mut cluster, leader);
        assert_eq!(led - begun, 100 * TICK_MS);

        // The clocks of the others jump: they are not leaders.
        let jump = cluster.clock + Duration::from_secs(3600);
        for id in (1..=size).filter(|id| *id != leader) {
            cluster.node(id).clock_shows(jump);
        }
        assert_eq!(time_ms(&mut cluster, leader), led);

        // All machines are off for long. The next leader goes on from the last one's time.
        (1..=size).for_each(|id| cluster.crash(id));
        (0..10_000).for_each(|_| cluster.tick());
        (1..=size).for_each(|id| cluster.restart(id));
        if size > 1 {
            // One node is up by itself, for long, and cannot lead.
            cluster.isolate(1);
            cluster.down.extend(2..=size);
            (0..10_000).for_each(|_| cluster.tick());
            cluster.heal();
            cluster.down.clear();
        }
        let up = cluster.clock;
        let leader = cluster.elect();
        let most = led + (cluster.clock - up).as_millis() as u64;
        let after = time_ms(&mut cluster, leader);
        assert!((led..=most).contains(&after), "{led} before, {after} after");
    }
}

#[test]
fn a_new_leader_of_an_idle_cluster_continues_the_time_of_the_last_heartbeat() {
    for size in [3, 4, 5] {
        let mut cluster = Cluster::new(size);
        let mut leader = cluster.elect();
        for _ in 0..3 {
            let (begun, clock) = (time_ms(&mut cluster, leader), cluster.clock);
            (0..500).for_each(|_| cluster.tick());
            let idle = (cluster.clock - clock).as_millis() as u64;
            cluster.crash(leader);
            let failed = leader;
            leader = cluster.elect();
            cluster.restart(failed);
            let counted = time_ms(&mut cluster, leader) - begun;
            let real = (cluster.clock - clock).as_millis() as u64;
            assert!(counted <= real, "{counted} ms were counted in {real} ms");
            assert!(
                counted + 5 * TICK_MS >= idle,
                "the time since the last entry is lost: {counted} ms were counted in {idle} ms"
            );
        }
    }
}

/// A leader of another history may be far ahead of the one that made the last entry here. What
/// depends on the entry would end early if this node went on from the time of that leader.
#[test]
fn a_follower_adopts_the_leaders_time_only_if_their_logs_match() {
    let from_leader =
        |message| Envelope { from: 2, from_dir: 2, to: 1, to_dir: Some(1), term: 1, message };
    for (commit, expected) in [(0, 100), (1, 5000)] {
        let config = Config::new(1, Configuration::of_voters(1..=3), 7);
        let mut raft = Raft::new(config, HardState::default(), Vec::new());
        let entry =
            Entry { id: EntryId { term: 1, index: 1 }, time_ms: 100, payload: Payload::Empty };
        raft.step(from_leader(Message::Append {
            prev: EntryId::ZERO,
            entries: vec![entry],
            commit,
        }));
        raft.step(from_leader(Message::Heartbeat {
            commit,
            matched_by_all: 0,
            round: 0,
            time_ms: 5000,
        }));
        assert_eq!(
            raft.time_ms(),
            expected,
            "the time of a leader that may lack this log is taken"
        );
    }
}

#[test]
fn a_pause_counts_for_no_more_than_an_election_timeout() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.elect();
    let begun = time_ms(&mut cluster, leader);
    cluster.clock += Duration::from_secs(3600);
    cluster.tick();
    assert_eq!(time_ms(&mut cluster, leader) - begun, 25 * TICK_MS);
}

#[test]
fn each_period_in_which_renewals_wait_counts_for_no_more_than_an_election_timeout() {
    let mut cluster = Cluster::new(1);
    let leader = cluster.elect();
    let timeout = u64::from(cluster.node(leader).election_ticks());

    for (do_renewals_wait, counted) in [(true, timeout), (false, 3 * timeout), (true, timeout)] {
        let begun = cluster.node(leader).time_ms();
        for _ in 0..3 * timeout {
            cluster.node(leader).limit_time(do_renewals_wait);
            cluster.tick();
        }
        assert_eq!(cluster.node(leader).time_ms() - begun, counted * TICK_MS);
    }
}

#[test]
fn only_a_leader_outside_a_stall_reports_the_time_that_it_drops() {
    let mut cluster = Cluster::new(3);
    let leader = cluster.elect();
    let timeout = TICK * cluster.node(leader).election_ticks();
    let mut now = cluster.clock;
    let mut dropped = |id, passed, is_stalled| {
        let node = cluster.node(id);
        now += passed;
        node.limit_time(is_stalled);
        node.clock_shows(now);
        node.dropped_time()
    };

    assert_eq!(dropped(leader, 3 * timeout, false), 2 * timeout);
    assert_eq!(dropped(leader, timeout, false), Duration::ZERO);
    assert_eq!(dropped(leader, 3 * timeout, true), Duration::ZERO);
    assert_eq!(dropped(leader % 3 + 1, 3 * timeout, false), Duration::ZERO);
}
