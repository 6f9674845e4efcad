//! The client library. A [`Clerk`] (or [`Client`]) finds the leader, retries lost requests, and
//! executes each write exactly once.
//!
//! - `api/`: transactions, leases, locks, watches and administration, as methods of the Clerk.
//! - `retry/`: routing, backoff and sessions. Pure, so that the simulator can drive it.
//! - `transport/`: the [`Transport`] trait, blocking [`Tcp`], and a non-blocking multiplexer.
//!
//! A call runs entirely on the calling thread. Only a [`Lease`] has a background thread.

mod api;
mod clerk;
mod error;
mod inner;
mod options;
mod retry;
mod transport;

#[cfg(test)]
mod tests;

pub use api::keys::PutOutcome;
pub use api::lease::Lease;
pub use api::lock::Lock;
pub use api::maintenance::{Piece, ServerStatus, SnapshotBegun, Unserved};
pub use api::members::MembersChanged;
pub use api::txn::Txn;
pub use api::watch::{Changeset, Ended, WatchStop, Watcher};
pub use clerk::{Canceller, CasOutcome, Clerk, Pages};
pub use error::{Error, Kind, LastWord, Word};
pub use options::{Options, Stats};
pub use retry::call::{Call, Heard, Nature, Next};
pub use retry::dispatcher::{Attempt, Errands, Step, Wish};
pub(crate) use retry::fence::Fence;
pub use retry::routes::{MAX_SERVERS, MadeAnew, Routes};
pub use retry::session::{Issue, Session, Ticket, WINDOW};
pub use transport::multiplexer::{Carrier, Told};
pub use transport::tcp::Tcp;
pub use transport::{Answered, CallError, Stop, Transport};

pub use crate::wire::handshake::Login;
