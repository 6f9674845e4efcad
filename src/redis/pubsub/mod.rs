//! Clients that wait for something to happen. The [`notifier`] thread follows the store's feed, and
//! matches each change or message against [`subscriptions`], [`tracking`] tables and [`blocking`]
//! commands. [`counts`] tells the cluster how many subscribers this node has.

pub(crate) mod blocking;
pub(crate) mod confirmations;
pub(crate) mod counts;
pub(crate) mod notifier;
pub(crate) mod subscriptions;
pub(crate) mod tracking;
