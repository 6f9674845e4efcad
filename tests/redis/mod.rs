//! Redis clients against real nodes: compared with Redis itself, with invalid input, and while
//! leaders die.

mod administration;
mod alone;
mod blocking;
mod clock;
mod collections;
mod databases;
mod differences;
mod eviction;
mod field_expiry;
mod functions;
mod geo;
mod histories;
mod hyperloglog;
mod identity;
mod isolation;
mod keyspace_events;
mod large;
mod limits;
mod listeners;
mod loops;
mod lua_library;
mod observing;
mod once;
pub mod oracle;
mod outage;
mod pipelines;
mod protocol;
mod publish;
#[cfg(feature = "lua")]
mod recipes;
mod redirected;
mod scans;
mod scripts;
mod select;
mod server;
mod since_7_2;
pub mod since_8;
mod socketless;
mod state;
mod statistics;
mod store;
mod subscriptions;
mod tracking;
mod users;
mod waiters;
