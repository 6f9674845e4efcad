//! The key/value state machine.
//!
//! [`Kv`] is the state machine. It has three parts: [`Limits`] checks commands before they enter
//! the log, `sessions` makes sure that a repeated command is executed once, and `store` holds the
//! keys and values, and what is known of them.
//!
//! A command is one of five plain operations ([`Op`]) or a [`Transaction`] of many steps. Keys and
//! leases end by themselves (`deadlines`), on cluster time: the leader proposes a command that
//! removes what is over. Every change is kept for a while (`history`) for those who [`Watch`].
//!
//! # Levels
//! All replicas must execute a command alike, also while some of them run an older version. So the
//! log says what is allowed: at level 1 the store is that of 0.1.0, and [`Command::Raise`] puts
//! level 2 in force, with transactions and all that is built on them. The leader proposes it when
//! every member can execute commands of that level. Level 3 adds the [`Maintenance`] commands.
//!
//! Two properties hold for the whole state machine:
//! - It is deterministic: the same commands at the same indexes give the same state on every
//!   replica. Nothing in it reads a clock, a random number or the iteration order of a hash map.
//! - Its data structures are persistent: a clone takes constant time and shares its memory with
//!   the original. So a copy of one moment, a [`Snapshot`], can be written to disk while later
//!   commands are applied.
//!
//! Left out:
//! - The size of the whole store has no limit. All of it is in memory; the gauge `bytes` shows how
//!   much there is.
//! - A part of a value cannot be read. A value that grew by appends is copied into one piece for
//!   each read, so a read costs as much as the value is long. So does writing over a part of it.

mod command;
mod deadlines;
pub(crate) mod decimal;
mod described;
mod digest;
mod events;
mod history;
mod key;
mod level;
mod limits;
mod maintenance;
mod replicated;
mod rights;
mod scan;
mod session;
mod sessions;
mod snapshot;
mod stamp;
mod store;
mod transaction;
mod value;

pub use command::{Command, CommandOf, Lease, Op, OpOf, Query, Reply, SessionId};
pub(crate) use digest::Digest;
pub use events::{Change, Changed, Changes, Events, Position, Values, Watch};
pub use limits::{Limits, LimitsError, MAX_MESSAGE};
pub use maintenance::Maintenance;
pub use replicated::Kv;
pub use scan::{Item, Page, Scan};
pub use snapshot::Snapshot;
pub use stamp::{LeaseId, Revision};
pub use transaction::{
    Comparison, Condition, ConditionOf, Expiry, Failure, Life, MAX_DELETED, MAX_LEASE_KEYS,
    MAX_STEPS, OnFailure, Outcome, Step, StepOf, Test, TestOf, Transacted, Transaction,
    TransactionOf, Versioned,
};
