//! A running node: the threads, storage and networking around the pure Raft core.
//!
//! [`Node::start`] takes a [`Config`] and a state machine: the store, [`Kv`](crate::kv::Kv), or
//! your own state in an [`embed::Machine`](crate::embed::Machine). It returns a [`Handle`], and
//! dropping that stops the node.
//!
//! | to | use |
//! | --- | --- |
//! | propose a command in this process | [`Handle::start`], then [`Pending`] for its [`Outcome`] |
//! | read linearizably | [`Handle::query`] |
//! | observe the node | [`Handle::status`], [`Handle::members`] |
//! | learn why it did not start, or stopped | [`StartError`], [`NodeError`] |
//! | set heartbeats and election timeouts | [`Timing`] |
//! | supply your own disk and network | [`Node::start_on`], [`Transport`] |
//! | recover, back up or restore a data directory without a quorum | [`offline`] |

// The `replica` (the core and the requests that wait for it) makes every decision. Threads reach
// it through `shared`, feed it inputs and carry out its output. Four parts drive a command:
//
// | part | module | job |
// | --- | --- | --- |
// | ticker | `ticker` | turns time into election and heartbeat ticks |
// | RPC loop | `rpc_loop` | takes in peer messages and client requests |
// | `start()` nudge | `nudge` | the RPC loop, or `Handle::start`, wakes `disk::log_writer`, which syncs the new entry |
// | apply loop | `apply_loop` | applies committed entries and answers clients |
//
// Their threads are `ticker`, `rpc`, `replicator` and `apply`. The other subsystems:
//
// | module | threads | job |
// | --- | --- | --- |
// | `rpc_loop` | `io` | further event loops, which serve clients |
// | `startup` | | opens the data directory and spawns the threads |
// | `disk` | `io_worker`, `scrub` | background file I/O and verification |
// | `snapshot` | `snapshot` | writes and reads snapshots |
// | `evaluator` | `evaluate` | runs scripts on the leader before they enter the log |
// | `membership` | `join` | changes members, joins a cluster |
// | `peers` | `peers`, `probe` | handshakes and the TCP transport |
// | `lineage` | `verify` | keeps forked histories apart, compares replicas |
// | `auth` | `login`, `confirm` | authentication and authorization |
// | `auditor` | | decides what this node writes to the audit log |
// | `watch` | `watch` | answers watches |
// | `backup` | `backup` | writes a backup from a running node's memory |
// | `lifecycle` | | decides whether the node is starting or removed; records a clean stop |
// | `local` | | answers the front ends in this process |
// | `metrics` | `health` | status and latencies |
// | `runtime` | | locks, threads, the clock and CPU scheduling |
// | `store` | | recognizes the key/value store among state machines |
//
// Tasks communicate through `shared`, which holds each subsystem's state. A task runs in steps,
// and `steps` exposes those, so that the simulator runs the production code.

mod apply_loop;
mod auditor;
mod auth;
pub(crate) mod backup;
mod config;
mod disk;
mod error;
mod evaluator;
mod handle;
mod lifecycle;
mod lineage;
mod local;
mod membership;
mod metrics;
mod nudge;
pub mod offline;
mod outcome;
mod peers;
pub(crate) mod recovery_check;
mod replay_source;
mod replica;
mod rpc_loop;
mod runtime;
mod shared;
mod snapshot;
mod startup;
#[cfg(any(test, feature = "unstable"))]
pub mod steps;
mod store;
#[cfg(test)]
mod tests;
mod ticker;
mod transport;
mod watch;

pub use crate::memory::process::memory_limit;
pub use crate::net::{NetError, ServerFactory};
pub use crate::wire::handshake::{PeerWelcome, Standing};
pub use apply_loop::validation::{InadmissibleFromLeader, InadmissibleInLog};
pub use config::{Config, Danger, Timing};
pub use error::{NodeError, StartError};
pub use handle::Handle;
pub(crate) use membership::parse::check_address;
pub use membership::parse::parse_members;
pub use outcome::{Outcome, Pending};
pub use replica::output::End;
#[cfg(feature = "cli")]
pub(crate) use startup::FrontEnds;
pub use startup::Node;
#[cfg(all(feature = "cli", any(test, feature = "unstable")))]
pub(crate) use startup::self_repair::opening_once;
pub use transport::{ProbeCallback, Transport};

// For the simulator.
#[cfg(any(test, feature = "unstable"))]
pub use replica::{
    Replica,
    apply_batch::{ApplyBudget, ApplyBudgets, ApplyScope, Read},
    output::ReadyFilter,
};
