//! Membership changes.
//!
//! [`change`] is the leader's side and [`join`] the new node's. [`rejoin_check`] decides whether a
//! node may replace a damaged data directory. [`state`] publishes the members to the transport and
//! to clients, and [`parse`] reads member lists.
//!
//! A node at a new address may run on a copy of a data directory, and must not write to the
//! original cluster. Until its [`relocation`] ends, the node therefore uses only the addresses on
//! an [`allowlist`]. [`locator`] finds the other members, and [`own_address`] asks the leader to
//! log the new address. [`copies`] delays both while the original node answers. [`displaced`] stops
//! an original that restarts after its copy has replaced it.

pub(crate) mod allowlist;
pub(crate) mod change;
pub(crate) mod copies;
pub(crate) mod displaced;
pub(crate) mod join;
pub(crate) mod locator;
pub(crate) mod own_address;
pub(crate) mod parse;
pub(crate) mod rejoin_check;
pub(crate) mod relocation;
pub(crate) mod state;
#[cfg(test)]
mod tests;
