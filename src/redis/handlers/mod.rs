//! The commands that concern a connection or a node, or that take several requests. The [`table`]
//! joins them with those of the store.
//!
//! A handler parses its arguments and returns a [plan](super::plan); it never blocks. To add a
//! command, write its handler, add it to the table, and check whether [`guards`] or [`redaction`]
//! applies.

pub(crate) mod acl;
pub(crate) mod caching;
pub(crate) mod catalog;
pub(crate) mod client;
pub(crate) mod client_admin;
pub(crate) mod cluster;
pub(crate) mod config;
pub(crate) mod connection;
pub(crate) mod guards;
pub(crate) mod info;
pub(crate) mod introspection;
pub(crate) mod key_specs;
pub(crate) mod keyspace;
pub(crate) mod latency;
pub(crate) mod limits;
pub(crate) mod maxmemory;
pub(crate) mod memory;
pub(crate) mod persistence;
pub(crate) mod process;
pub(crate) mod pubsub;
pub(crate) mod redaction;
pub(crate) mod scripting;
pub(crate) mod slowlog;
pub(crate) mod table;
pub(crate) mod traced_scripts;
pub(crate) mod transactions;
