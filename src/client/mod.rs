//! The blocking client. A [`Clerk`] (or [`Client`]) finds the leader, retries lost requests, and
//! executes each write exactly once.
//!
//! ```no_run
//! use std::time::Duration;
//!
//! use raftkv::client::Clerk;
//!
//! let clerk = Clerk::connect(["127.0.0.1:7001", "127.0.0.1:7002", "127.0.0.1:7003"])?;
//! clerk.put("greeting", "hello")?;
//! clerk.put_with("session/ann", "online", Duration::from_secs(30))?;
//! # Ok::<(), raftkv::client::Error>(())
//! ```
//!
//! A TTL is a [`Duration`](std::time::Duration). A bare number is the id of a lease, so
//! `put_with(key, value, 30)` means lease 30, not 30 seconds.
//!
//! | for | use |
//! | --- | --- |
//! | timeouts, TLS and the login | [`Clerk::from_env`], [`Clerk::with_options`] |
//! | ranges of keys | [`Clerk::scan`], [`Clerk::pages`] |
//! | conditional and atomic writes | [`Clerk::cas`], [`Txn`] |
//! | keys that expire when your program stops, and locks | [`Lease`], [`Lock`] |
//! | changes as they happen | [`Clerk::watch_present`], [`Clerk::watch`] |
//!
//! # Errors
//! A call retries until its [deadline](Options::deadline). If it fails, [`Error::kind`] says
//! whether the write may have been executed. A new call is a new write, so repeating one after
//! [`Kind::Unknown`] can execute it twice.
//!
//! ```
//! use raftkv::client::Kind;
//! # let cluster = raftkv::testkit::Cluster::of_stores(1);
//! # let clerk = cluster.clerk();
//!
//! match clerk.append("orders", "17,") {
//!     Ok(length) => println!("the value has {length} bytes"),
//!     Err(error) => match error.kind() {
//!         // Not executed. The same call may succeed later.
//!         Kind::Refused | Kind::Unavailable => println!("try again: {error}"),
//!         // It may have been executed, or may still be. Repeat it only with a condition.
//!         Kind::Unknown => println!("check the order: {error}"),
//!         // Not executed. Correct the request, the permissions or the list of servers.
//!         Kind::No | Kind::Usage => return Err(error),
//!     },
//! }
//! # Ok::<(), raftkv::client::Error>(())
//! ```
//!
//! # Sharing a Clerk
//! Create one Clerk for the program, and share it by reference or in an [`Arc`](std::sync::Arc).
//! Each call runs on its caller's thread, and calls do not wait for each other. A Clerk is not
//! `Clone`, because dropping it closes its session.
//!
//! ```
//! use std::sync::Arc;
//! use std::thread;
//! # let cluster = raftkv::testkit::Cluster::of_stores(1);
//! # let clerk = cluster.clerk();
//!
//! let clerk = Arc::new(clerk);
//! let workers = ["a", "b"].map(|name| {
//!     let clerk = Arc::clone(&clerk);
//!     thread::spawn(move || clerk.put(format!("workers/{name}"), "ready"))
//! });
//! for worker in workers {
//!     worker.join().expect("the worker does not panic")?;
//! }
//! # Ok::<(), raftkv::client::Error>(())
//! ```
//!
//! # From async code
//! A call blocks its thread, so run it on the threads that your runtime has for blocking work. With
//! Tokio:
//!
//! ```
//! use std::error::Error;
//! use std::sync::Arc;
//!
//! use raftkv::bytes::Bytes;
//! use raftkv::client::Clerk;
//! # // Stands in for Tokio, on which this crate does not depend.
//! # mod tokio {
//! #     pub mod task {
//! #         pub async fn spawn_blocking<T: Send + 'static>(
//! #             work: impl FnOnce() -> T + Send + 'static,
//! #         ) -> std::io::Result<T> {
//! #             Ok(work())
//! #         }
//! #     }
//! # }
//!
//! async fn get(clerk: Arc<Clerk>, key: String) -> Result<Option<Bytes>, Box<dyn Error>> {
//!     let value = tokio::task::spawn_blocking(move || clerk.get(key)).await??;
//!     Ok(value)
//! }
//! ```
//!
//! Dropping the future, as an async timeout does, does not cancel the call, so a write may still be
//! executed. Limit the time with [`Options::deadline`] instead.

// - `api/`: transactions, leases, locks, watches and administration, as methods of the Clerk.
// - `retry/`: routing, backoff and sessions. Pure, so that the simulator can drive it.
// - `transport/`: the `Transport` trait, blocking `Tcp`, and a non-blocking multiplexer.
//
// A call runs entirely on the calling thread. Only a `Lease` has a background thread.

// First, because rustdoc lists the methods of `Clerk` in the order of their modules.
mod clerk;

mod api;
pub(crate) mod cause;
mod debug;
mod error;
mod inner;
mod leader_probe;
mod options;
mod retry;
pub(crate) mod settings;
mod transport;

#[cfg(test)]
pub(crate) mod tests;

#[cfg(feature = "cli")]
pub(crate) use api::database::Database;
#[cfg(feature = "cli")]
pub(crate) use api::key_sizes::SizeReport;
pub use api::keys::PutOutcome;
pub use api::lease::Lease;
pub use api::lock::Lock;
pub use api::maintenance::{NodeRequestError, Piece, ServerStatus, SnapshotBegun};
pub use api::members::MembersChanged;
#[cfg(feature = "cli")]
pub(crate) use api::present::PresentPages;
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
#[cfg(feature = "server")]
pub(crate) use retry::{
    fence::Fence,
    reroute::{OVERDUE, Rerouter},
};
pub(crate) use transport::LARGE_REQUEST;
pub use transport::tcp::Tcp;
pub use transport::{Answered, CallError, Stop, Transport};

#[doc(inline)]
pub use crate::wire::handshake::Login;

/// The conventional name for [`Clerk`].
pub type Client = Clerk;

// For the front ends, the benchmark and the simulator.
#[cfg(feature = "server")]
unstable! {
    use {
        retry::call::Call,
        retry::dispatcher::{Attempt, Dispatcher, RequestKind, Step},
        retry::routes::Routes,
        retry::session::{Session, Ticket, WINDOW},
        transport::{Completion, multiplexer::Multiplexer},
    };
}
