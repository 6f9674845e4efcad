//! Clients of Redis: a node speaks their protocol on its own port.
//!
//! ```text
//!   bytes ─▶ parser ─▶ table ─▶ plan ─▶ journey ─▶ door ─▶ this node, or the leader
//!   bytes ◀─ value  ◀──────────────────────┘ ◀───────┘
//! ```
//!
//! - The [`parser`] finds the commands, and the table ([`commands`]) says what becomes of each: a
//!   [`plan`], which is a few steps of the store, or an answer that is known.
//! - A [`journey`] asks the store, in as many rounds as it takes. What clients send at the same
//!   time makes one journey.
//! - The [`door`] brings each question to the leader. It is a client of the cluster like any other,
//!   with sessions and numbers: so a write that a client of Redis sends is executed once, over any
//!   change of leader, and the client notices no more than a short wait. Only if the very node that
//!   a client is connected to is lost, the client cannot know what has become of its last command;
//!   with `ONCE` it can repeat it by itself.
//!
//! The module uses what any client can use: requests and answers. The node does not know that it is
//! there; it is a [host](crate::net::Host) that the program hands over at the start.
//!
//! What is left out: all types but strings, more than one database, and Lua: a few
//! [`scripts`] of libraries for locks are recognised.
//! `docs/redis.md` lists every command with its differences from Redis.

mod channels;
mod clients;
mod cluster;
mod commands;
mod conversation;
mod door;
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
mod scan;
mod scripts;
mod server;
mod slow;
mod strings;
mod table;
mod talk;
mod time;
mod tracking;
mod transactions;
mod value;
mod view;

pub use door::{host, host_alone};
pub use parser::{Found, Parser, ProtocolError, Words};
