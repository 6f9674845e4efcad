//! The client library. A [`Clerk`] (or [`Client`]) finds the leader, retries lost requests, and
//! executes each write exactly once.
//!
//! - `api/`: transactions, leases, locks, watches and administration, as methods of the Clerk.
//! - `retry/`: routing, backoff and sessions. Pure, so that the simulator can drive it.
//! - `transport/`: the [`Transport`] trait, blocking [`Tcp`], and a non-blocking multiplexer.
//!
//! A call runs entirely on the calling thread. Only a [`Lease`] has a background thread.

mod call;
mod carrier;
mod clerk;
mod connection;
mod errands;
mod error;
mod fence;
mod frames;
mod lease;
mod leases;
mod lock;
mod members;
mod options;
mod routes;
mod session;
mod shared;
mod status;
mod tcp;
mod transport;
mod txn;
mod users;
mod versions;
mod watch;

#[cfg(test)]
mod tests;

pub use call::{Call, Heard, Nature, Next};
pub use carrier::{Carrier, Told};
pub use clerk::{Canceller, CasOutcome, Clerk, Pages};
pub use errands::{Attempt, Errands, Step, Wish};
pub use error::{Error, Kind, LastWord, Word};
pub(crate) use fence::Fence;
pub use lease::Lease;
pub use lock::Lock;
pub use members::MembersChanged;
pub use options::{Options, Stats};
pub use routes::{MAX_SERVERS, MadeAnew, Routes};
pub use session::{Issue, Session, Ticket, WINDOW};
pub use status::{Piece, ServerStatus, SnapshotBegun, Unserved};
pub use tcp::Tcp;
pub use transport::{Answered, CallError, Stop, Transport};
pub use txn::Txn;
pub use versions::PutOutcome;
pub use watch::{Changeset, Ended, WatchStop, Watcher};

pub use crate::wire::handshake::Login;
