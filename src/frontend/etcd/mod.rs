//! The etcd front end: serves the etcd v3 API on the node's port, over the keys of database 0.
//!
//! A request on keys takes this path:
//!
//! 1. `acceptor` creates a gRPC `connection`, which begins an `open_call`.
//! 2. That finds the method in `methods`, and its user with `auth`.
//! 3. The service (`kv`, `leases`, `locks`, `election`) converts the request, and the `caller`
//!    sends it to the leader with the node's forwarder (`frontend`).
//! 4. The store executes it (`kv::etcd`), and the answer goes to the call's `Sink`.
//!
//! A write is applied exactly once across leader changes, and has its own log entry, whose index is
//! its revision. The node serves `watch`, `cluster` and `large_reads` from its own state.

mod acceptor;
mod auth;
mod call;
mod caller;
mod cluster;
mod connection;
mod counted;
mod election;
mod gateway;
mod headers;
mod kv;
mod large_reads;
mod leases;
mod load;
mod locks;
mod long_range;
mod methods;
mod open_call;
pub(crate) mod pb;
mod queue;
mod requests;
mod roles;
mod server;
mod snapshot;
mod starting;
mod status;
mod token;
pub(crate) mod watch;

pub(crate) use acceptor::serve;
#[cfg(any(test, feature = "unstable"))]
pub(crate) use gateway::routes::find as find_route;

/// The release of etcd whose API is served. Clients choose features by it.
const VERSION: &str = "3.6.0";

#[cfg(test)]
mod tests;
