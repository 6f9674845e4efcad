//! Clients that wait for something to happen. The [`notifier`] thread follows the store's feed with
//! a [`reader`], and matches each change or message against [`subscriptions`], [`trackers`] and
//! [blocked clients](super::blocking). The node's [pools](crate::memory::pool) limit their memory.
//! [`counts`] tells the cluster how many subscribers this node has.

pub(crate) mod access;
pub(crate) mod confirmations;
pub(crate) mod counts;
pub(crate) mod invalidations;
pub(crate) mod keyspace_events;
pub(crate) mod liveness;
pub(crate) mod notifier;
pub(crate) mod reader;
pub(crate) mod subscriptions;
pub(crate) mod tracked_keys;
pub(crate) mod trackers;
pub(crate) mod tracking;
