//! An idle cluster must not burn CPU time.
#![cfg(target_os = "linux")]

use std::time::Duration;

use raftkv::client::Clerk;

use crate::common::{Nodes, PATIENCE, in_own_process, is_optimised};

/// The kernel's unit of CPU time.
const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

const WATCHED: Duration = Duration::from_secs(3);

/// The limit is for the optimised program. Unoptimised ticks cost four times as much, and vary with
/// the machine's load, so that build is checked only for a thread that spins.
fn limit() -> f64 {
    if is_optimised() { 0.03 } else { 0.25 }
}

/// In a process of its own, whose CPU time is the nodes' alone.
#[test]
fn three_idle_nodes_use_little_cpu() {
    in_own_process("traps::idle::three_idle_nodes_use_little_cpu", measure);
}

fn measure() {
    let cluster = Nodes::steady(3);
    let nodes = &cluster.nodes;
    let addresses = nodes.iter().filter_map(|node| node.address());
    let clerk = Clerk::connect(addresses.map(|address| address.to_string())).unwrap();
    // A leader has been elected, and there is a connection that is idle as well.
    clerk.put("key", "value").unwrap();
    assert!(nodes[0].wait_until(PATIENCE, |raft| raft.leader().is_some()));

    let before = processor_seconds();
    let leader_changes = |raft: &raftkv::raft::Raft| raft.leader().is_none();
    let changed = nodes[0].wait_until(WATCHED, leader_changes);
    assert!(!changed, "the leader was lost, so they were not idle");
    let share = (processor_seconds() - before) / WATCHED.as_secs_f64();
    assert!(share < limit(), "{:.1} % of a core", share * 100.0);
}

/// The user and system CPU time that this process has used.
fn processor_seconds() -> f64 {
    let stat = std::fs::read_to_string("/proc/self/stat").unwrap();
    // The name, in brackets, is the second field and may hold anything.
    let (_, fields) = stat.rsplit_once(')').unwrap();
    let ticks = fields.split_whitespace().skip(11).take(2);
    let ticks: f64 = ticks.map(|ticks| ticks.parse::<f64>().unwrap()).sum();
    ticks / CLOCK_TICKS_PER_SECOND
}
