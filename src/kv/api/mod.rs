//! The commands and queries of the store and their replies, as clients and the log see them.

// A client compiles these without the rest of the store, so they must import nothing from it.
pub(super) mod command;
pub(super) mod maintenance;
pub(super) mod numbers;
pub(crate) mod refusals;
pub(super) mod scan;
pub(super) mod transaction;
pub(super) mod watch;

// Only nodes and `kvcli` send or read these.
#[cfg(feature = "server")]
pub(super) mod administration;
#[cfg(feature = "server")]
pub(super) mod changed_keys;
#[cfg(feature = "server")]
pub(crate) mod key_sizes;
#[cfg(feature = "server")]
pub(in crate::kv) mod logged;
