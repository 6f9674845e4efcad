//! The commands: one file or directory for each command or family, with its syntax, help and logic.
//!
//! To add a command, give it a `Spec`, a place in one of the groups of `catalog`, a variant of
//! `Command`, and an arm in `dispatch`, which executes those that only call the client.

pub mod backup;
pub mod catalog;
pub(super) mod database;
pub mod doctor;
pub(crate) mod du;
pub mod help;
pub(crate) mod history;
mod keys;
pub mod lease;
pub mod lock;
pub mod member;
pub(super) mod nodes;
pub(crate) mod quota;
pub(crate) mod show;
pub mod snapshot;
pub mod status;
pub mod tls;
pub mod top;
mod ttl;
pub mod txn;
pub mod user;
pub(crate) mod verify;
pub mod watch;
