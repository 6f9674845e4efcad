//! The Clerk's operations beyond plain reads and writes, one topic per file.

#[cfg(feature = "cli")]
pub(crate) mod database;
#[cfg(feature = "cli")]
mod import;
#[cfg(feature = "cli")]
pub(crate) mod key_sizes;
pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod present;
#[cfg(feature = "cli")]
pub(crate) mod preview;
#[cfg(feature = "cli")]
pub(crate) mod redis;
pub(crate) mod txn;
pub(crate) mod users;
pub(crate) mod watch;
