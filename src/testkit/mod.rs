//! Test clusters and fault injection, for this store or any other state machine.
//!
//! A [`Cluster`] runs real nodes in one process, with simulated disks and a lossy [`Network`].
//!
//! ```
//! use raftkv::testkit::Cluster;
//!
//! let cluster = Cluster::of_stores(3);
//! let clerk = cluster.clerk();
//! clerk.put("greeting", "hello")?;
//!
//! let leader = cluster.wait_for_leader();
//! cluster.crash(leader);
//! clerk.append("greeting", ", world")?;
//! assert_eq!(clerk.get("greeting")?.as_deref(), Some(&b"hello, world"[..]));
//! # Ok::<(), raftkv::client::Error>(())
//! ```

mod cluster;
mod network;
mod peer_transport;
mod transport;

pub use cluster::Cluster;
pub use network::{Link, Network};

// The tools of this project's own tests.
#[cfg(any(test, feature = "unstable"))]
pub mod budget;
#[cfg(all(any(test, feature = "unstable"), feature = "cli"))]
pub mod etcd;
#[cfg(any(test, feature = "unstable"))]
mod hooked_disk;
#[cfg(any(test, feature = "unstable"))]
mod model;
#[cfg(any(test, feature = "unstable"))]
mod processes;
#[cfg(any(test, feature = "unstable"))]
mod proxy;
#[cfg(any(test, feature = "unstable"))]
mod recorder;
#[cfg(any(test, feature = "unstable"))]
mod redis;
#[cfg(any(test, feature = "unstable"))]
mod redis_request;
#[cfg(any(test, feature = "unstable"))]
pub mod resp;
#[cfg(all(any(test, feature = "unstable"), feature = "cli"))]
pub mod server;
#[cfg(all(any(test, feature = "unstable"), feature = "cli"))]
pub mod store;
#[cfg(any(test, feature = "unstable"))]
mod unreliable;
#[cfg(any(test, feature = "unstable"))]
pub mod waiters;

#[cfg(test)]
pub(crate) use redis::fake_node::FakeNode;
#[cfg(any(test, feature = "unstable"))]
pub use {
    crate::frontend::forwarder::policy::{Delay, Policy as ForwardingPolicy},
    hooked_disk::{Access, HookedDisk},
    model::{Model, expire_keys},
    processes::{End, Process, ProcessCluster, free_addresses, program, signal},
    proxy::{Cable, Counts, Flow, Proxy, Quality, RETRANSMISSION, Way},
    recorder::{Executed, Journal, Recorder},
    redis::RedisNode,
    redis_request::{RedisRequest, usage_outside_database_0},
    transport::address,
    unreliable::{ClientLink, Unreliable},
};

/// A size or a number of repetitions: `short` in `scripts/test.sh` without arguments, else `full`.
#[cfg(any(test, feature = "unstable"))]
pub fn scaled<T>(short: T, full: T) -> T {
    if std::env::var_os("RAFTKV_SHORT").is_some() { short } else { full }
}

/// The event loops of a test's node, so that a cluster has some with several and one with one.
/// `RAFTKV_IO_THREADS` in the test's environment gives all nodes that number.
#[cfg(any(test, feature = "unstable"))]
pub fn io_threads(id: crate::raft::NodeId) -> usize {
    let chosen = std::env::var("RAFTKV_IO_THREADS").map(|text| text.parse().expect("a number"));
    chosen.unwrap_or([2, 4, 1][id as usize % 3])
}
