//! What the handles of a Clerk print.

use std::fmt::Debug;
use std::time::Duration;

use crate::client::Piece;
use crate::kv::{Condition, Watch};
use crate::testkit::Cluster;

#[test]
fn handles_print_no_key_or_value_and_do_not_lock_their_clerk() {
    let cluster = Cluster::of_stores(1);
    let clerk = cluster.clerk();
    let ttl = Duration::from_secs(3600);

    let lease = clerk.lease(ttl).unwrap();
    let lock = clerk.lock("secret", "secret", ttl, ttl).unwrap().unwrap();
    let txn = clerk.txn().when(Condition::value("secret", "secret")).put("secret", "secret");
    let watcher = clerk.watch(Watch::key("secret", 1));
    let piece = Piece { bytes: "secret".into(), length: 6 };
    let handles: [&dyn Debug; 6] = [&lease, &lock, &txn, &watcher, &watcher.stopper(), &piece];

    let state = clerk.shared.state.lock();
    let printed = format!("{handles:?}");
    drop(state);
    assert!(!printed.contains("secret"), "{printed}");
}
