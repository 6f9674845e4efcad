//! Keyspace notifications and client-side caching. The [`notifier`] thread watches the store and
//! matches each change against [`subscriptions`] and [`tracking`] tables.

pub(crate) mod notifier;
pub(crate) mod subscriptions;
pub(crate) mod tracking;
