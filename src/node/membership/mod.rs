//! Membership changes.
//!
//! [`change`] is the leader's side and [`join`] the new node's. [`rejoin_check`] decides whether a
//! node may replace a damaged data directory. [`state`] publishes the members to the transport and
//! to clients, and [`parse`] reads member lists.
//!
//! A node at a new address is limited to an [`allowlist`] during its [`relocation`]: [`locator`]
//! finds the other members, and [`own_address`] gets the address recorded, unless [`copies`] finds
//! that the originals still run. [`displaced`] stops an original that returns later.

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
