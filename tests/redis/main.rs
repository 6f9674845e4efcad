//! Redis clients against real nodes: compared with Redis itself, with invalid input, and while
//! leaders die.
#![cfg(feature = "cli")]

#[path = "../common/users.rs"]
mod common;
mod limits;
mod node;
mod observing;
mod once;
mod oracle;
mod protocol;
mod redirected;
mod resp;
mod scans;
mod scripts;
mod select;
mod subscriptions;
mod users;
