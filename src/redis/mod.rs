//! The Redis front end: serves RESP2 and RESP3 on the node's port.
//!
//! To enable it, add [`host`] to [`Config::hosts`](crate::node::Config::hosts).
//! [`host_with`] also takes [`Options`], such as the [`OutageErrors`] that clients get without a
//! leader, and the [`EventClasses`] of keyspace notifications.
//!
//! The node forwards commands to the leader, and a write is applied exactly once across leader
//! changes. If the client's own connection or node is lost, the outcome of its last command is
//! unknown; `ONCE` makes the retry safe.

// A command on keys takes this path:
//
// 1. `acceptor` creates a `connection`, which reads the command with `parser`.
// 2. The `router` puts the commands of many clients into one request, which the node's forwarder
//    (`frontend`) sends to the leader.
// 3. The store executes it (`kv::redis`).
// 4. The `client`'s responder writes the reply.
//
// The forwarder is an ordinary cluster client with sessions, which deduplicate its retries.
//
// `handlers` has the commands that concern the connection or the node. `pubsub` delivers
// messages, and `blocking` serves clients that wait for a key. The node sees only a protocol
// plug-in.

mod acceptor;
mod accounting;
mod args;
pub(crate) mod blocking;
mod client;
mod command;
mod connection;
mod cursors;
mod denials;
mod errors;
mod failover;
mod handlers;
#[cfg(feature = "cli")]
pub(crate) mod names;
mod outage;
mod parser;
mod periodic;
mod pipeline;
mod plan;
pub(crate) mod pubsub;
mod router;
mod saves;
mod server;
mod slow_log;
mod spikes;
mod stats;
mod subcommands;
#[cfg(any(test, feature = "unstable"))]
mod test_acceptor;
mod time;
mod unsupported;
mod upkeep;
mod waits;

#[cfg(feature = "cli")]
pub(crate) use acceptor::serve;
pub use acceptor::{Options, host, host_with};
pub use outage::OutageErrors;
#[cfg(any(test, feature = "unstable"))]
pub use parser::{Found, Parser, ProtocolError};
pub use pubsub::keyspace_events::EventClasses;
#[cfg(any(test, feature = "unstable"))]
pub(crate) use test_acceptor::host_alone;
