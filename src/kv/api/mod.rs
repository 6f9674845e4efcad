//! The commands and queries of the store and their replies, as clients and the log see them.

pub(super) mod administration;
pub(super) mod changed_keys;
pub(super) mod command;
pub(crate) mod key_sizes;
pub(in crate::kv) mod logged;
pub(super) mod maintenance;
pub(super) mod numbers;
pub(super) mod scan;
pub(super) mod transaction;
pub(super) mod watch;
