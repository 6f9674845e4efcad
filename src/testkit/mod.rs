//! Test clusters and fault injection, for this store or any other state machine.
//!
//! - [`Cluster`]: real nodes in one process, with simulated disks and a lossy network.
//! - [`ProcessCluster`]: one `kvnode` process per node, to kill, freeze or stop.
//! - [`Proxy`]: injects faults into TCP connections.
//! - [`HookedDisk`]: counts or delays file accesses.
//! - [`Model`]: a reference implementation of the store.
//! - [`RedisNode`]: serves Redis clients on the test's thread.
//! - [`RedisRequest`]: sends a Redis command to the store without a Redis connection.
//! - [`waiters`]: the state machine of a node's blocked Redis clients.
//! - [`budget`]: observes and lowers the work that the store allows a request.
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

pub mod budget;
mod cluster;
#[cfg(feature = "cli")]
#[doc(hidden)]
pub mod etcd;
mod hooked_disk;
mod model;
mod network;
mod peer_transport;
mod processes;
mod proxy;
mod recorder;
mod redis;
mod redis_request;
#[cfg(feature = "unstable")]
pub mod resp;
#[cfg(all(feature = "unstable", feature = "cli"))]
pub mod server;
#[cfg(all(feature = "unstable", feature = "cli"))]
pub mod store;
mod transport;
pub mod waiters;

#[cfg(feature = "unstable")]
pub use crate::frontend::forwarder::policy::{Delay, Policy as ForwardingPolicy};
pub use cluster::Cluster;
pub use hooked_disk::{Access, HookedDisk};
pub use model::Model;
#[cfg(feature = "unstable")]
pub use model::expire_keys;
pub use network::{Filter, Link, Network};
pub use processes::{End, Process, ProcessCluster, free_addresses, program, signal};
pub use proxy::{Cable, Counts, Flow, Proxy, Quality, RETRANSMISSION, Way};
pub use recorder::{Executed, Journal, Recorder};
pub use redis::RedisNode;
#[cfg(test)]
pub(crate) use redis::fake_node::FakeNode;
pub use redis_request::{RedisRequest, usage_outside_database_0};
pub use transport::{ClientLink, Unreliable, address};

/// A size or a number of repetitions: `short` in `scripts/test.sh` without arguments, else `full`.
#[cfg(feature = "unstable")]
pub fn scaled<T>(short: T, full: T) -> T {
    if std::env::var_os("RAFTKV_SHORT").is_some() { short } else { full }
}
