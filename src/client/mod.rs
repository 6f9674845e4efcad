//! The client library. A [`Clerk`] (or [`Client`]) finds the leader, retries lost requests, and
//! executes each write exactly once.
//!
//! - `api/`: transactions, leases, locks, watches and administration, as methods of the Clerk.
//! - `retry/`: routing, backoff and sessions. Pure, so that the simulator can drive it.
//! - `transport/`: the [`Transport`] trait, blocking [`Tcp`], and a non-blocking multiplexer.
//!
//! A call runs entirely on the calling thread. Only a [`Lease`] has a background thread.

// First, because rustdoc lists the methods of `Clerk` in the order of their modules.
mod clerk;

mod api;
pub(crate) mod cause;
mod error;
mod inner;
mod leader_probe;
mod options;
mod retry;
mod transport;

#[cfg(test)]
pub(crate) mod tests;

#[cfg(feature = "cli")]
pub(crate) use api::database::Database;
pub use api::keys::PutOutcome;
pub use api::lease::Lease;
pub use api::lock::Lock;
pub use api::maintenance::{NodeRequestError, Piece, ServerStatus, SnapshotBegun};
pub use api::members::MembersChanged;
#[cfg(feature = "cli")]
pub(crate) use api::preview::{Preview, Start};
#[cfg(feature = "cli")]
pub(crate) use api::redis::{Replies, transaction};
pub use api::txn::Txn;
pub use api::watch::{Changeset, Ended, WatchStop, Watcher};
pub(crate) use cause::Cause;
pub use clerk::{Canceller, CasOutcome, Clerk, Pages};
pub use error::{AttemptError, EndpointError, Error, Kind};
pub use options::{Options, Stats};
pub(crate) use retry::call::LONGEST_CALL;
pub(crate) use retry::fence::Fence;
pub(crate) use retry::reroute::{OVERDUE, Rerouter};
pub(crate) use transport::LARGE_REQUEST;
pub use transport::tcp::Tcp;
pub use transport::{Answered, CallError, Stop, Transport};

#[doc(inline)]
pub use crate::wire::handshake::Login;

/// The conventional name for [`Clerk`].
pub type Client = Clerk;

// For the front ends, the benchmark and the simulator.
#[doc(hidden)]
pub use {
    retry::call::{AttemptOutcome, Call, Idempotency, Next},
    retry::dispatcher::{Attempt, Dispatcher, RequestKind, Step},
    retry::routes::{ClusterIdMismatch, MAX_SERVERS, Routes},
    retry::session::{Issue, Session, Ticket, WINDOW},
    transport::{Completion, multiplexer::Multiplexer},
};

// The names in 0.2.0.
#[doc(hidden)]
pub use {
    AttemptError as Word, AttemptOutcome as Heard, ClusterIdMismatch as MadeAnew,
    Completion as Told, Dispatcher as Errands, EndpointError as LastWord, Idempotency as Nature,
    Multiplexer as Carrier, NodeRequestError as Unserved, RequestKind as Wish,
};
