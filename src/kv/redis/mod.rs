//! Executes Redis commands on the store, from cluster version 5.
//!
//! A [`request`] carries the commands of several clients as words. [`execute`] runs them, whether
//! they come alone, in `EXEC` or from a script. Each command is a row of the [`table`] and a
//! function in [`commands`], which reaches the keys through a [`context`].
//!
//! Everything here is deterministic, except that the leader runs [`scripts`] on a copy of the state
//! before their request enters the log. The log holds the commands that a script wrote with, and
//! its reply.
//!
//! Sessions keep replies, so even error texts are replicated state: changing what a command does
//! or says needs a new cluster version.

mod audit;
mod commands;
mod context;
pub(crate) mod execute;
mod geohash;
pub(crate) mod long_scripts;
mod overdue_fields;
pub(crate) mod rdb;
pub(crate) mod request;
pub(crate) mod response;
mod room;
pub(crate) mod scripts;
pub(crate) mod sketch;
pub(crate) mod spool;
pub(crate) mod state;
pub(crate) mod table;
pub(crate) mod trace;
pub(crate) mod upload;
mod v5;

#[cfg(feature = "cli")]
pub(crate) use commands::expiry::Unit;

pub(crate) use commands::database;
pub(crate) use commands::native;

/// A page of a scan has at most this many elements, whatever `COUNT` says.
pub(crate) const MAX_SCAN_COUNT: i64 = 10_000;
