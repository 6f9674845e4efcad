//! The command [`table`] and the handlers, one file per command group.
//!
//! A handler parses its arguments and returns a plan for [`exec`](super::exec); it never blocks. To
//! add a command, write its handler, add it to the table, and check whether [`guards`] applies.

pub(crate) mod caching;
pub(crate) mod client;
pub(crate) mod cluster;
pub(crate) mod connection;
pub(crate) mod guards;
pub(crate) mod keys;
pub(crate) mod keyspace;
pub(crate) mod limits;
pub(crate) mod pubsub;
pub(crate) mod scan;
pub(crate) mod scripting;
pub(crate) mod server;
pub(crate) mod slowlog;
pub(crate) mod spec;
pub(crate) mod strings;
pub(crate) mod table;
pub(crate) mod transactions;
