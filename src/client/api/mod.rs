//! The Clerk's operations beyond plain reads and writes, one topic per file.

pub(crate) mod keys;
pub(crate) mod lease;
pub(crate) mod lock;
pub(crate) mod maintenance;
pub(crate) mod members;
pub(crate) mod txn;
pub(crate) mod users;
pub(crate) mod watch;
