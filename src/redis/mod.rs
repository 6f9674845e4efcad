//! The Redis front end: serves RESP2 and RESP3 on the node's port.
//!
//! A `SET` takes this path:
//!
//! 1. `acceptor` creates a `connection`, which parses the command with `resp`.
//! 2. Its handler in `commands` returns a plan: store steps, and a closure for the reply.
//! 3. `exec` batches concurrent plans into a transaction and forwards it to the leader.
//! 4. The `client`'s responder writes the reply.
//!
//! The forwarder is an ordinary cluster client with sessions, so a write is applied exactly once
//! across leader changes. If the client's own connection or node is lost, the outcome of its last
//! command is unknown; `ONCE` makes the retry safe.
//!
//! `server` holds the shared state, and `pubsub` delivers keyspace notifications. The node sees
//! only a [protocol plug-in](crate::net::ProtocolServer).
//!
//! Not supported: types other than strings, multiple databases, and Lua beyond a few known
//! `scripts`. `docs/redis.md` lists each command's differences from Redis.

mod acceptor;
mod client;
mod commands;
mod connection;
mod errors;
mod exec;
mod failover;
mod glob;
mod pubsub;
mod resp;
mod scripts;
mod server;
mod slow_log;
mod test_acceptor;
mod time;

pub use acceptor::host;
pub use resp::parser::{Found, Parser, ProtocolError, Words};
pub use test_acceptor::host_alone;
