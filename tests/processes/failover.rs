//! Clients while the leader is silent, reads at followers, and a follower that is down for long.

use std::time::Duration;

use raftkv::client::{Clerk, Options};
use raftkv::raft::NodeId;

use crate::common::PATIENCE;
use crate::common::processes::Cluster;

/// No attempt times out before the deadline, so only the news of another leader can end one.
#[test]
fn a_clerk_leaves_a_frozen_leader_before_its_attempt_times_out() {
    let cluster = Cluster::start_settled(3);
    let options = Options {
        deadline: Duration::from_secs(30),
        attempt_timeout: Duration::from_secs(30),
        ..Options::default()
    };
    let clerk = Clerk::with_options(cluster.addresses(), options).unwrap();
    clerk.append("log", "a").unwrap();
    cluster.freeze(cluster.leader());
    clerk.append("log", "b").unwrap();
    assert_eq!(clerk.get("log").unwrap().unwrap(), "ab");
}

#[test]
fn followers_answer_reads_and_see_every_acknowledged_write() {
    let cluster = Cluster::steady(3, &[]);
    cluster.settle();
    // An attempt that timed out would count as a retry.
    let options = Options { deadline: PATIENCE, attempt_timeout: PATIENCE, ..Options::default() };
    let reader = Clerk::with_options(cluster.addresses(), options).unwrap();
    let reader = reader.with_follower_reads();
    let writer = cluster.clerk();
    for number in 0..300 {
        writer.put("counter", number.to_string()).unwrap();
        assert_eq!(reader.get("counter").unwrap().unwrap(), number.to_string());
    }
    // A follower that refuses a read causes a retry.
    let stats = reader.stats();
    assert!(stats.retries < 50, "{stats:?}");
    assert_eq!(stats.leader_changes, 0);
    let follower = cluster.leader() % 3 + 1;
    cluster.freeze(follower);
    // A new reader, because one avoids a follower that has just failed.
    let reader = cluster.clerk().with_follower_reads();
    for _ in 0..6 {
        assert_eq!(reader.get("counter").unwrap().unwrap(), "299");
    }
    assert!(reader.stats().retries > 0, "it was never asked");
}

#[test]
fn the_log_stays_bounded_in_memory_while_a_follower_is_down() {
    let mut cluster = Cluster::steady(3, &[]);
    cluster.settle();
    let leader = cluster.leader();
    let follower = leader % 3 + 1;
    cluster.kill([follower]).unwrap();
    let clerk = cluster.clerk();
    // 48 MiB: more than stays in memory, and less than makes a snapshot due.
    for number in 0..192 {
        clerk.put("large", vec![number; 256 << 10]).unwrap();
    }
    let held = cluster.status(leader);
    assert!(held.last_index - held.first_index < 140, "{held:?}");
    cluster.restart([follower]).unwrap();
    cluster.await_that("the follower catches up", || {
        cluster.status(follower).applied >= held.last_index
    });
    assert_eq!(cluster.status(follower).snapshot_index, 0);
}

#[test]
fn a_follower_frees_a_large_state_before_it_installs_a_snapshot() {
    const STORE_MIB: u64 = 240;
    let mut cluster = Cluster::steady(3, &["--memory-limit", "1GiB"]);
    cluster.settle();
    let (clerk, leader) = (cluster.clerk(), cluster.leader());
    let follower = leader % 3 + 1;
    let write = |mib: u64| {
        for key in 0..mib {
            clerk.put(key.to_string(), vec![1; 1 << 20]).unwrap();
        }
    };
    let snapshot = |cluster: &Cluster, id: NodeId| {
        let output = cluster.run(&["--timeout", "60s", "snapshot", &id.to_string()]);
        assert!(output.status.success(), "{output:?}");
    };
    write(STORE_MIB);
    snapshot(&cluster, follower);
    cluster.kill([follower]).unwrap();
    // The leader then has the missed entries neither in memory nor on disk.
    for _ in 0..3 {
        write(40);
        snapshot(&cluster, leader);
    }
    let last = cluster.status(leader).last_index;
    cluster.restart([follower]).unwrap();
    cluster.await_that("the follower installs the snapshot", || {
        let status = clerk.status_of(&cluster.address(follower).to_string());
        status.is_ok_and(|it| it.applied >= last)
    });
    let log = std::fs::read_to_string(cluster.log(follower)).unwrap();
    assert!(log.contains(" received: "), "{log}");
    let peak = cluster.peak_mib(follower);
    assert!(peak < 2 * STORE_MIB, "both states took {peak} MiB");
}
