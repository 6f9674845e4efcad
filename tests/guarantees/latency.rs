//! Heartbeats carrying the load: a write that waits for the next heartbeat takes as long as one.

use std::time::Duration;

use raftkv::kv::{Kv, Limits};
use raftkv::node::Timing;
use raftkv::testkit::Cluster;

use crate::common::hasten_first_election;

/// A cluster whose next tick comes long after the test, so a request that waits for one fails.
fn cluster() -> Cluster {
    let machine = || Kv::new(Limits::default());
    let cluster = Cluster::start_with(3, machine, |config| {
        let hour = Duration::from_secs(3600);
        config.timing = Timing { tick: hour, heartbeat: hour, election: 100 * hour };
    });
    hasten_first_election(&cluster.node(1));
    cluster.wait_for_leader();
    cluster
}

#[test]
fn a_thousand_writes_of_one_client_do_not_wait_for_heartbeats() {
    let cluster = cluster();
    let clerk = cluster.clerk();
    for _ in 0..1000 {
        clerk.append("key", "x").unwrap();
    }
    assert_eq!(clerk.get("key").unwrap().unwrap().len(), 1000);
}

#[test]
fn a_get_does_not_wait_for_a_heartbeat_either() {
    let cluster = cluster();
    let clerk = cluster.clerk();
    clerk.put("key", "value").unwrap();
    for _ in 0..300 {
        assert_eq!(clerk.get("key").unwrap().unwrap(), "value");
    }
}
