//! The key/value state machine, and the types of its requests and replies.
//!
//! A program that talks to a cluster uses these types through a [`Clerk`](crate::client::Clerk):
//!
//! | to | request | result |
//! | --- | --- | --- |
//! | read a range of keys | [`Scan`] | [`Page`], [`Item`] |
//! | read and write atomically | [`Transaction`], [`Condition`], [`Step`] | [`Transacted`], [`Outcome`], [`Versioned`] |
//! | let keys expire | [`Life`] | [`Expiry`], [`Lease`] |
//! | follow changes | [`Watch`] | [`Changes`], [`Change`] |
//!
//! The store itself needs the feature `server`. To embed it, pass a [`Kv`] to
//! [`Node::start`](crate::node::Node::start). [`Limits`] validates a [`Command`] before it enters
//! the log. [`Kv`] then checks its permissions, deduplicates retries and executes it. A command is
//! a plain operation ([`Op`]), a [`Transaction`] or a Redis request. A [`Query`] needs no log
//! entry. Both get a [`Reply`].
//!
//! Two properties hold for the whole state machine:
//! - It is deterministic: the same commands at the same indexes give the same state on every
//!   replica. Nothing in it reads a clock, a random number or the iteration order of a hash map.
//! - Its data structures are persistent: a clone takes constant time and shares its memory with
//!   the original. So a copy of one moment, a [`Snapshot`], can be written to disk while later
//!   commands are applied.
//!
//! A value that was appended to or partly overwritten is copied into one piece for each read, so a
//! read costs as much as the value is long.
//!
//! # Cluster versions
//! Replicas must agree even during a rolling upgrade, so the log decides which commands are
//! allowed. The leader proposes [`Command::Raise`] when all members support a version. A node
//! serves clients only from version 9; the earlier ones remain so that old logs replay.
//!
//! | version | adds |
//! | --- | --- |
//! | 1 | keys and values |
//! | 2 | transactions and all that builds on them |
//! | 3 | [`Maintenance`] |
//! | 4 | the [`Quota`], and expiry in the order of deadlines |
//! | 5 | the Redis commands with their types, and databases |
//! | 6 | the limit on a request's work and memory, and the etcd requests |
//! | 7 | the grants and quotas of single databases |
//! | 8 | their channels, and stricter reservations |
//! | 9 | corrected results of some Redis commands |
//! | 10 | TTLs that run on through outages, flushes in one step, and erasing the history |
//! | 11 | an upper bound of the time for outages, whole reads, and limits of users |

// | module | job |
// | --- | --- |
// | `api` | the commands, queries and replies |
// | `policy` | what is allowed: limits, permissions, the quota, the budget and cluster versions |
// | `replicated` | `Kv`, which joins the parts below and the users into one state machine |
// | `sessions` | deduplicates retries |
// | `keyspace` | the 16 databases with their quota and eviction |
// | `store` | one database: its keys, leases and their expiry by cluster time |
// | `redis` | executes Redis commands, and keeps their scripts and subscribers |
// | `lua` | the sandbox of Redis scripts |
// | `etcd` | executes the requests of the etcd API |
// | `history` | recent changes, for `Watch` and the node's Redis clients |
// | `data`, `collection` | the structures in memory |
// | `snapshot`, `describe` | the state as bytes; requests as text for operators |

mod api;
#[cfg(feature = "server")]
pub(crate) mod collection;
#[cfg(feature = "server")]
pub(crate) mod data;
#[cfg(feature = "server")]
pub(crate) mod describe;
#[cfg(feature = "server")]
#[allow(missing_docs, reason = "the fields are those of etcd's API; only tests see them")]
pub(crate) mod etcd;
#[cfg(feature = "server")]
pub(crate) mod history;
#[cfg(feature = "server")]
pub(crate) mod keyspace;
#[cfg(feature = "server")]
pub(crate) mod lua;
#[cfg(feature = "server")]
pub(crate) mod policy;
#[cfg(feature = "server")]
pub(crate) mod redis;
#[cfg(feature = "server")]
mod replicated;
#[cfg(feature = "server")]
pub(crate) mod sessions;
#[cfg(feature = "server")]
mod snapshot;
#[cfg(feature = "server")]
mod store;

pub use api::command::{Command, CommandOf, Lease, MAX_MESSAGE, Op, OpOf, Query, Reply, SessionId};
pub use api::maintenance::{Maintenance, Quota};
pub use api::numbers::{LeaseId, Revision};
pub use api::scan::{Item, Page, Scan};
pub use api::transaction::{
    Comparison, Condition, ConditionOf, Expiry, Failure, Life, MAX_DELETED, MAX_LEASE_KEYS,
    MAX_STEPS, OnFailure, Outcome, Step, StepOf, Test, TestOf, Transacted, Transaction,
    TransactionOf, Versioned,
};
pub use api::watch::{Change, Changed, Changes, Position, Values, Watch};
pub(crate) use api::{numbers::SessionSeq, refusals};

#[cfg(feature = "server")]
pub(crate) use {
    data::digest::Digest,
    policy::quota::MIN_QUOTA,
    refusals::OVER_QUOTA,
    replicated::native_requests::{LoggedUsers, concerns_users},
};
#[cfg(feature = "server")]
pub use {
    history::query::Events,
    policy::limits::{Limits, LimitsError},
    replicated::Kv,
    snapshot::Snapshot,
};

#[cfg(feature = "lua")]
pub use lua::isolate_script_compiler;

#[cfg(feature = "cli")]
pub(crate) use {
    api::administration::{
        Administration, DatabaseOp, FIRST_REVISION_QUERY, GRANTS_QUERY, LATEST_TIME_QUERY,
        LIMITS_QUERY, ROLES_QUERY,
    },
    api::changed_keys::{CHANGED_KEYS_QUERY, ChangedKeys, ChangedKeysQuery},
    api::key_sizes,
    lua::fit_scripts_into,
    policy::limits::MAX_STRING,
    policy::quota::{
        DEADLINE_OVERHEAD, KEY_OVERHEAD, SHORT_KEY_OVERHEAD, SHORT_VALUE, name_overhead,
        string_overhead,
    },
    snapshot::extension::without_newer_extension,
    snapshot::records::{Content, Record, Records},
    store::{DeletedKeys, Deletion, Recorded, key_hash},
};
