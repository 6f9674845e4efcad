//! Per-client data: the connection's own [`state`] with the [`queue`] and the [`watched`] keys of a
//! transaction, the [`info`] that other threads can see, the [`responder`] for a pending reply, and
//! [`push`] messages. Its replies predict which writes will leave the store [`unchanged`].
//!
//! Administrators can [list](listing), disconnect and [`pause`] clients. Such an [`operation`]
//! reaches the other nodes through the [`coordinator`]. A [`monitor`] sees this node's commands.

pub(crate) mod coordinator;
pub(crate) mod exec_reply;
pub(crate) mod info;
pub(crate) mod listing;
pub(crate) mod monitor;
pub(crate) mod operation;
pub(crate) mod pause;
pub(crate) mod push;
pub(crate) mod queue;
pub(crate) mod reply_order;
pub(crate) mod responder;
pub(crate) mod state;
pub(crate) mod unchanged;
pub(crate) mod watched;
