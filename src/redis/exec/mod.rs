//! Executes commands against the replicated store.
//!
//! Each handler returns a [`plan`]. The [`batch_builder`] groups plans, [`batch`] turns a group
//! into a transaction, using an [`overlay`] for conditions, and the [`forwarder`] sends it to the
//! leader.

pub(crate) mod batch;
pub(crate) mod batch_builder;
pub(crate) mod forwarder;
pub(crate) mod overlay;
pub(crate) mod plan;
