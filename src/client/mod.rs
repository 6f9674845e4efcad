//! The client: a [`Clerk`] finds the leader, sends a request again when the answer got lost, and
//! has each write executed exactly once, however often it had to be sent.
//!
//! The parts that decide are pure. They know no clock, socket, thread or global randomness, so that
//! a simulator can drive them:
//! - [`Call`] is one call from its first attempt to its end.
//! - [`Routes`] is what the client knows of the servers.
//! - [`Session`] gives out the numbers that make a repeated write recognisable.
//! - [`Errands`] keeps many calls for others under way at a time.
//!
//! The parts that act decide nothing. A [`Clerk`] blocks the caller's thread and hands requests to
//! a [`Transport`]; [`Tcp`] is the one for real servers. A [`Carrier`] lets one thread keep many
//! requests under way.
//!
//! There is no background thread but for a [`Lease`], which has to be renewed: the thread that
//! makes a call does all of its work.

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
