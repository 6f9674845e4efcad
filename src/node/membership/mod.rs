//! Membership changes.
//!
//! [`change`] is the leader's side and [`join`] the new node's. [`rejoin_check`] decides whether a
//! node may replace a damaged data directory. [`state`] publishes the members to the transport and
//! to clients, and [`parse`] reads member lists.
//!
//! Nothing can tell a node that has moved from one that runs on a copy of its data directory, so an
//! address changes only when an operator says so. [`routes`] decides where a node may dial, and
//! [`own_address`] notices a changed setting. [`copies`] refuses a move while the original runs.

pub(crate) mod change;
pub(crate) mod copies;
pub(crate) mod join;
pub(crate) mod own_address;
pub(crate) mod parse;
pub(crate) mod rejoin_check;
pub(crate) mod routes;
pub(crate) mod state;
#[cfg(test)]
mod tests;
