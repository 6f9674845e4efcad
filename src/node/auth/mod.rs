//! Authentication and authorization.
//!
//! [`login`] verifies passwords and [`access`] authorizes requests, both against [`known_users`].
//! Before the node grants access, [`confirmation`] and [`confirmer`] check with the leader that
//! those users are current. During a slow command, [`lookahead`] checks this for a single user.

pub(crate) mod access;
pub(crate) mod confirmation;
pub(crate) mod confirmer;
pub(crate) mod known_users;
pub(crate) mod login;
mod login_queue;
pub(crate) mod lookahead;
