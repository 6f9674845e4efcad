//! No thread of an idle cluster spins or polls. The CPU time of a wakeup depends on the machine, so
//! `scripts/bench.sh memory` measures that.
#![cfg(target_os = "linux")]

use std::path::PathBuf;
use std::time::{Duration, Instant};

use raftkv::client::Clerk;

use crate::common::{Nodes, PATIENCE, in_own_process};

/// The kernel's unit of CPU time.
const CLOCK_TICKS_PER_SECOND: f64 = 100.0;

const WATCHED: Duration = Duration::from_secs(3);

/// A thread that spins takes more of a core than this.
const MAX_SHARE: f64 = 0.25;

/// Ticks account for 300, and heartbeats for most of the rest.
const MAX_WAKEUPS_PER_SECOND: f64 = 550.0;

/// In a process of its own, whose CPU time is the nodes' alone.
#[test]
fn three_idle_nodes_use_little_cpu() {
    in_own_process("guarantees::idle::three_idle_nodes_use_little_cpu", measure);
}

fn measure() {
    let cluster = Nodes::steady(3);
    let nodes = &cluster.nodes;
    let addresses = nodes.iter().filter_map(|node| node.address());
    let clerk = Clerk::connect(addresses.map(|address| address.to_string())).unwrap();
    // A leader has been elected, and there is a connection that is idle as well.
    clerk.put("key", "value").unwrap();
    assert!(nodes[0].wait_until(PATIENCE, |raft| raft.leader().is_some()));

    let (began, before, woken) = (Instant::now(), processor_seconds(), wakeups());
    let leader_changes = |raft: &raftkv::raft::Raft| raft.leader().is_none();
    let changed = nodes[0].wait_until(WATCHED, leader_changes);
    assert!(!changed, "the leader was lost, so they were not idle");
    let share = (processor_seconds() - before) / WATCHED.as_secs_f64();
    assert!(share < MAX_SHARE, "{:.1} % of a core", share * 100.0);
    let rate = (wakeups() - woken) / began.elapsed().as_secs_f64();
    println!("{rate:.0} wakeups per second");
    assert!(rate > 0.0 && rate < MAX_WAKEUPS_PER_SECOND);
}

/// How often the other threads of this process have blocked.
fn wakeups() -> f64 {
    let of_thread = |path: PathBuf| {
        let status = std::fs::read_to_string(path.join("status")).ok()?;
        let (_, rest) = status.split_once("\nvoluntary_ctxt_switches:")?;
        rest.split_whitespace().next()?.parse::<f64>().ok()
    };
    let threads = std::fs::read_dir("/proc/self/task").unwrap();
    let all: f64 = threads.filter_map(|it| of_thread(it.ok()?.path())).sum();
    all - of_thread("/proc/thread-self".into()).unwrap()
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
