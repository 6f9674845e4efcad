//! Membership changes.
//!
//! [`change`] is the leader's side and [`join`] the new node's. [`rejoin_check`] decides whether a
//! node may replace a damaged data directory. [`state`] publishes the members to the transport and
//! to clients, and [`parse`] reads member lists. After addresses have changed, [`locator`] finds
//! the other members, and [`own_address`] gets this node's address recorded, unless [`copies`]
//! finds that the originals may still run.

pub(crate) mod change;
pub(crate) mod copies;
pub(crate) mod join;
pub(crate) mod locator;
pub(crate) mod own_address;
pub(crate) mod parse;
pub(crate) mod rejoin_check;
pub(crate) mod state;
