//! The results of etcd requests. Sessions keep them, so add variants only at the end.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::api::command::Reply;
use crate::kv::api::numbers::Revision;
use crate::wire::codec;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Response {
    /// A write's own revision. For a read, the current one, even if it reads the past.
    pub revision: Revision,
    pub outcome: Outcome,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Outcome {
    Range {
        found: Vec<KeyValue>,
        /// Whether the limit has left out keys.
        more: bool,
        /// The keys in the range, before the limit and the filters.
        count: u64,
    },
    /// The previous value, if it was requested.
    Put(Option<KeyValue>),
    Delete {
        deleted: u64,
        previous: Vec<KeyValue>,
    },
    Txn {
        succeeded: bool,
        outcomes: Vec<Outcome>,
    },
    /// For `Compact`, `Revoke` and `Revision`.
    Done,
    Granted {
        id: i64,
        ttl_s: i64,
    },
    /// The TTL of each lease in seconds; 0 for an unknown one.
    Renewed(Vec<i64>),
    TimeToLive {
        /// -1 for an unknown lease.
        left_s: i64,
        granted_s: i64,
        keys: Vec<Bytes>,
    },
    Leases(Vec<i64>),
    /// A compaction is in force, but the history still has some of its values.
    Erasing,
    /// A range that its node must send in pages. No node stores or sends this.
    #[cfg(feature = "cli")]
    LongRange,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyValue {
    pub key: Bytes,
    /// Empty if only Redis clients can read it.
    pub value: Bytes,
    pub version: u64,
    pub created: Revision,
    pub modified: Revision,
    /// 0: none.
    pub lease: i64,
}

/// Why a request was refused. It has changed nothing.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Refusal {
    Compacted,
    FutureRevision,
    EmptyKey,
    /// A put keeps the value or the lease of a missing key.
    KeyNotFound,
    DuplicateKey,
    LeaseNotFound,
    LeaseExists,
    LeaseTtlTooLarge,
    /// The request is malformed, or has too many operations.
    TooManyOps,
    /// A key, a value or the request is too large.
    TooLarge,
    /// The store would exceed its quota.
    NoSpace,
    /// There are users, and the client is anonymous.
    NoLogin,
    /// The client's user was removed.
    UnknownUser,
    PermissionDenied,
    /// The result of a query is too large for the leader to send. Read it from a copy of the local
    /// state, once that has applied this log index.
    ReadLocally {
        index: u64,
    },
    /// The request exceeds the budget or another limit that etcd lacks. The text says what to do.
    Exceeded(String),
    /// The cluster version is below 6.
    NotUpgraded,
    /// The shortened name of a key that is read alone, and whose value only Redis clients can read.
    WrongType(Bytes),
}

impl Refusal {
    pub(in crate::kv) fn reply_too_large() -> Self {
        let why = "the reply to a write may have 17 MiB; read the keys in a separate request, or \
                   omit prev_kv";
        Self::Exceeded(why.into())
    }
}

pub(in crate::kv) fn encode(result: &Result<Response, Refusal>) -> Reply {
    Reply::Value(Some(codec::to_bytes(result)))
}

/// The result in the store's reply; `None` if that is of another kind.
pub fn decode(reply: &Reply) -> Option<Result<Response, Refusal>> {
    match reply {
        Reply::Value(Some(bytes)) => codec::decode(bytes).ok(),
        _ => None,
    }
}
