//! Peer connections: which nodes to dial and when, and how Raft messages are sent and received.

pub(crate) mod advertised;
pub(crate) mod bulk;
pub(crate) mod caller;
pub(crate) mod dialer;
pub(crate) mod directory;
pub(crate) mod protocol;
pub(crate) mod sender;
