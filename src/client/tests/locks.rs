//! Locks and leases of a Clerk, on a cluster within the test.

use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;

use super::cluster::ScriptedCluster;
use crate::client::api::lease::{Lease, now};
use crate::client::{Answered, CallError, Clerk, Lock, Options, Stop, Transport};
use crate::kv::Reply;
use crate::raft::Index;
use crate::testkit::Cluster;
use crate::wire::client::{Answer, Ask};
use crate::wire::codec;

/// Refuses every watch as compacted. At the third, it releases the holder's lock.
struct Forgetful {
    cluster: Arc<dyn Transport>,
    holder: Mutex<(u32, Option<Lock>)>,
}

impl Transport for Forgetful {
    fn call(
        &self,
        server: &str,
        ask: &Ask,
        known: Index,
        timeout: Duration,
        stop: &Stop,
    ) -> Result<Answered, CallError> {
        if !matches!(ask, Ask::Watch(_)) {
            return self.cluster.call(server, ask, known, timeout, stop);
        }
        let (watches, lock) = &mut *self.holder.lock();
        *watches += 1;
        lock.take_if(|_| *watches == 3);
        Ok(Answer::Reply(codec::to_bytes(&Reply::Forgotten(1))).into())
    }
}

#[test]
fn a_waiter_whose_watch_is_compacted_gets_the_lock_only_after_its_release() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    let ttl = Duration::from_secs(60);
    let holder = Mutex::new((0, clerk.lock("job", "1", ttl, Duration::ZERO).unwrap()));
    let transport = Arc::new(Forgetful { cluster: cluster.transport(), holder });
    let waiter = Clerk::over(transport.clone(), clerk.servers(), Options::default()).unwrap();

    let lock = waiter.lock("job", "2", ttl, ttl).unwrap().expect("the release is missed");
    assert!(transport.holder.lock().1.is_none(), "two clients hold the lock");
    assert_eq!(clerk.lock_holder("job").unwrap(), Some(("2".into(), lock.token())));
}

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
