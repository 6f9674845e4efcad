//! Connections to other nodes.
//!
//! [`handshake`] applies the pure [`handshake_rules`], and records the founders that it meets in
//! the [`registry`]. [`tcp`] is the production transport.

pub(crate) mod handshake;
pub(crate) mod handshake_rules;
pub(crate) mod registry;
pub(crate) mod tcp;
