//! Locks and leases of a Clerk, on a cluster within the test.

use std::time::Duration;

use super::cluster::ScriptedCluster;
use crate::client::api::lease::{Lease, now};
use crate::testkit::Cluster;

#[test]
fn a_lock_is_not_blocked_by_one_whose_name_it_prefixes() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    let ttl = Duration::from_secs(10);
    let _inner = clerk.lock("jobs/nightly", "1", ttl, Duration::ZERO).unwrap().unwrap();
    assert_eq!(clerk.lock_holder("jobs").unwrap(), None);
    assert!(clerk.lock("jobs", "1", ttl, Duration::ZERO).unwrap().is_some());
}

#[test]
fn waiting_for_the_loss_of_a_lease_accepts_an_unlimited_timeout() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    // Long enough not to expire before it is revoked. The next renewal notices the loss.
    let lease = clerk.lease(Duration::from_secs(6)).unwrap();
    let id = lease.id();
    let revoke = crate::kv::Step::Revoke { lease: id };
    clerk.txn().step(revoke).commit().unwrap();
    assert!(lease.wait_until_lost(Duration::MAX));
}

#[test]
fn a_lease_that_is_not_renewed_counts_as_lost_before_its_ttl_has_passed() {
    let cluster = ScriptedCluster::reliable();
    cluster.inner.lock().trouble.not_sent = 100;
    let clerk = cluster.clerk(Duration::from_millis(1));
    // By the Clerk's clock, 99% of the TTL have passed since the request.
    let ttl = now();
    let lease = Lease::keep(&clerk.shared, 1, ttl / 100, ttl);
    assert!(!lease.is_held());
    assert_eq!(lease.left(), Duration::ZERO);
    lease.leave();
}
