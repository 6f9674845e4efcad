//! The Redis front end: serves RESP2 and RESP3 on the node's port.
//!
//! A `SET` takes this path:
//!
//! 1. [`acceptor`] creates a [`connection`], which parses the command with [`resp`].
//! 2. Its handler in [`commands`] returns a plan: store steps, and a closure for the reply.
//! 3. [`exec`] batches concurrent plans into a transaction and forwards it to the leader.
//! 4. The [`client`]'s responder writes the reply.
//!
//! The forwarder is an ordinary cluster client with sessions, so a write is applied exactly once
//! across leader changes. If the client's own connection or node is lost, the outcome of its last
//! command is unknown; `ONCE` makes the retry safe.
//!
//! [`server`] holds the shared state, and [`pubsub`] delivers keyspace notifications. The node sees
//! only a [protocol plug-in](crate::net::Host).
//!
//! Not supported: types other than strings, multiple databases, and Lua beyond a few known
//! [`scripts`]. `docs/redis.md` lists each command's differences from Redis.

mod alone;
mod caching;
mod channels;
mod clients;
mod cluster;
mod commands;
mod connection_commands;
mod conversation;
mod door;
mod errors;
mod feed;
mod gathered;
mod glob;
mod guards;
mod journey;
mod keys;
mod keyspace;
mod listen;
mod parser;
mod plan;
mod porter;
mod profile;
mod responder;
mod scan;
mod scripting;
mod scripts;
mod server;
mod shared;
mod slow;
mod slowlog;
mod strings;
mod table;
mod talk;
mod time;
mod tracking;
mod transactions;
mod value;
mod view;

pub use alone::host_alone;
pub use parser::{Found, Parser, ProtocolError, Words};
pub use porter::host;
