//! The commands and queries that clients send to the store, and the store's replies.
//!
//! Each type is encoded by [`codec`], on the network and in the log. The encoding depends on the
//! order of variants and fields, and existing logs contain it: add a new variant only at the end.

use std::fmt;

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::api::numbers::{LeaseId, Revision};
use crate::kv::api::scan::{Page, Scan};
use crate::kv::api::transaction::{Failure, Step, Transacted, Transaction, TransactionOf};
use crate::kv::api::watch::Changes;
use crate::users::{self, User};
use crate::wire::codec::{self, DecodeError};

/// The largest command or reply, in bytes. The largest payload of a frame has room for it and for
/// the other fields of a request or a response.
pub const MAX_MESSAGE: usize = 17 << 20;

/// The id of a session: the index of the log entry that opened it. No two entries have the same
/// index, so an id is never used again.
pub type SessionId = u64;

/// A command of the store that owns its keys and values, as a client builds it. The entries of the
/// Raft log contain encoded commands.
pub type Command = CommandOf<Bytes>;

/// An operation on one key that owns its key and values, as a client builds it.
pub type Op = OpOf<Bytes>;

/// A command, generic over the type `B` of its keys and values: [`Bytes`] at the client, which
/// builds it, and `&[u8]` at the server, which decodes it without a copy.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum CommandOf<B> {
    /// Opens a session. If the command is repeated, each copy opens a session; that is harmless,
    /// because a session that no client uses expires.
    OpenSession,
    /// Keeps a session from expiring, and drops its kept replies to the numbers below
    /// `lowest_unanswered`.
    KeepAlive {
        /// The session to keep alive.
        session: SessionId,
        /// The lowest sequence number that the client still waits for.
        lowest_unanswered: u64,
    },
    /// Ends a session and drops its kept replies.
    CloseSession {
        /// The session to end.
        session: SessionId,
    },
    /// Executes an operation exactly once, however often the command is repeated (thesis 6.3).
    Execute {
        /// The id of the client's session.
        session: SessionId,
        /// The operation's number within the session; the first is 1.
        seq: u64,
        /// The lowest sequence number that the client still waits for, at most `seq`. The session
        /// drops its kept replies to lower numbers.
        lowest_unanswered: u64,
        /// The operation to execute.
        op: OpOf<B>,
    },
    /// Raises the cluster version; never lowers it. The leader proposes it when all members support
    /// the new one.
    Raise {
        /// The new cluster version.
        cluster_version: u32,
    },
    /// Deletes expired keys and leases. The leader proposes it when there are any.
    Expire,
    /// Adds the first administrator, unless a user exists. Proposed by a node that was started with
    /// the administrator's password.
    Begin {
        /// The user's name.
        name: String,
        /// The hash of the password.
        password: String,
    },
}

/// Omits the password hash.
impl<B: fmt::Debug> fmt::Debug for CommandOf<B> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::OpenSession => f.write_str("OpenSession"),
            Self::KeepAlive { session, lowest_unanswered } => f
                .debug_struct("KeepAlive")
                .field("session", session)
                .field("lowest_unanswered", lowest_unanswered)
                .finish(),
            Self::CloseSession { session } => {
                f.debug_struct("CloseSession").field("session", session).finish()
            }
            Self::Execute { session, seq, lowest_unanswered, op } => f
                .debug_struct("Execute")
                .field("session", session)
                .field("seq", seq)
                .field("lowest_unanswered", lowest_unanswered)
                .field("op", op)
                .finish(),
            Self::Raise { cluster_version } => {
                f.debug_struct("Raise").field("cluster_version", cluster_version).finish()
            }
            Self::Expire => f.write_str("Expire"),
            Self::Begin { name, password: _ } => {
                f.debug_struct("Begin").field("name", name).finish_non_exhaustive()
            }
        }
    }
}

/// An operation on one key, generic over the type `B` of its key and values; see [`CommandOf`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum OpOf<B> {
    /// Reads the value of a key through the log. A repeated command returns the value that the
    /// first copy read.
    Get {
        /// The key to read.
        key: B,
    },
    /// Sets the value of a key, whether or not the key exists.
    Put {
        /// The key to set.
        key: B,
        /// The value to set.
        value: B,
    },
    /// Appends to a value; a missing key counts as empty.
    Append {
        /// The key whose value grows.
        key: B,
        /// The bytes to add.
        value: B,
    },
    /// Removes a key and its value.
    Delete {
        /// The key to remove.
        key: B,
    },
    /// Sets the value of a key if the current value is the expected one (compare-and-swap).
    Cas {
        /// The key to set.
        key: B,
        /// The value that must be present; `None`: the key must be missing.
        expected: Option<B>,
        /// The value to set if the current value is the expected one.
        value: B,
    },
    /// An atomic transaction over any keys. Needs cluster version 2.
    Transact(TransactionOf<B>),
    /// Changes the user table. Needs cluster version 2.
    ChangeUsers(users::Change),
}

/// A read-only request, answered without a log entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Query {
    /// Reads the value of a key, linearizably.
    Get {
        /// The key to read.
        key: Bytes,
    },
    /// Reads a page of a range of keys, in order, linearizably.
    Scan(Scan),
    /// Executes a transaction whose steps only read, at one moment, linearizably.
    Transact(Transaction),
    /// Lists leases, in ascending order of their ids.
    Leases {
        /// The lowest id to list.
        from: LeaseId,
        /// How many to list at most; 0: as many as the server allows.
        limit: u32,
    },
    /// Lists the keys of a lease, in order.
    LeaseKeys {
        /// The lease.
        lease: LeaseId,
        /// The first key to list.
        start: Bytes,
    },
    /// Asks how much the store holds.
    Size,
    /// Lists users with their permissions: all for an administrator, otherwise only the caller.
    Users,
}

/// The state of a lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lease {
    /// Its id.
    pub id: LeaseId,
    /// The granted TTL, in milliseconds.
    pub ttl_ms: u64,
    /// The remaining TTL, in milliseconds.
    pub left_ms: u64,
    /// How many keys it has.
    pub keys: u64,
}

/// The store's reply to a command or a query.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Reply {
    /// The reply to [`Command::OpenSession`]: the id of the new session.
    Opened(SessionId),
    /// The reply to a put, and to a command that keeps a session alive or closes it: done.
    Done,
    /// The reply to a get: the value, or `None` if the key is missing.
    Value(Option<Bytes>),
    /// The reply to a delete: whether the key existed.
    Deleted(bool),
    /// The reply to a compare-and-swap: `Ok` if the value was set, else the value that was present,
    /// or `None` if the key was missing.
    Swapped(Result<(), Option<Bytes>>),
    /// The reply to an append: the value's length after it, in bytes.
    Appended(u64),
    /// The reply to a scan: one page of keys and values.
    Page(Page),
    /// Not executed: the session has expired, was closed, or never existed.
    NoSession(SessionId),
    /// This copy of the command was not executed: a later command of the same client said that the
    /// client no longer waits for this sequence number, so the session dropped the reply. An
    /// earlier copy may have been executed.
    AnswerDropped,
    /// Not executed: too many operations of the session are unanswered, or their kept replies are
    /// too large. The client may send the command again when it has the answer to a lower sequence
    /// number.
    TooManyInFlight,
    /// Not executed, because the command breaks a limit or is malformed. The message says what is
    /// wrong, such as which limit was exceeded and by how much.
    Refused(String),
    /// The reply to a transaction.
    Transacted(Transacted),
    /// The transaction was rolled back.
    Failed {
        /// The step that failed, counted from 1.
        step: u32,
        /// Why it failed.
        failure: Failure,
    },
    /// The reply to [`Query::Leases`].
    Leases(Vec<Lease>),
    /// The reply to a [`Watch`](crate::kv::Watch): what has changed.
    Changes(Changes),
    /// The history that a [`Watch`](crate::kv::Watch) needs was compacted. Holds the oldest
    /// revision left.
    Forgotten(Revision),
    /// Not executed: the request needs a higher cluster version. The client may retry later.
    NotYet,
    /// The reply to [`Query::Size`].
    Size {
        /// How many keys there are.
        keys: u64,
        /// How many bytes all keys and values have together.
        bytes: u64,
    },
    /// Not executed: the principal lacks the permission that the text names.
    Denied(String),
    /// The reply to [`Query::Users`]. The word `set` replaces each password hash, because a client
    /// that had the hash could try out passwords without asking a node.
    Users(Vec<User>),
}

impl Command {
    /// Encodes the command for the log.
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(self)
    }
}

impl<'a> CommandOf<&'a [u8]> {
    /// Decodes a command. Its keys and values are slices of `bytes`, not copies.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not exactly one command.
    pub fn decode(bytes: &'a [u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

impl Query {
    /// Whether these bytes can be a [`Transact`](Self::Transact), without decoding them.
    pub(crate) fn is_transaction(bytes: &[u8]) -> bool {
        const TRANSACT: u8 = 2;
        bytes.first() == Some(&TRANSACT)
    }

    /// Whether the query needs cluster version 2.
    pub(in crate::kv) fn needs_version_2(&self) -> bool {
        !matches!(self, Self::Get { .. } | Self::Scan(_))
    }

    /// Visits the keys that the query gets, which count as uses for eviction. Scans do not count.
    pub(in crate::kv) fn for_each_get(&self, visit: impl Fn(&[u8])) {
        match self {
            Self::Get { key } => visit(key),
            Self::Transact(transaction) => {
                for step in transaction.all_steps() {
                    if let Step::Get { key } = step {
                        visit(key);
                    }
                }
            }
            _ => {}
        }
    }

    /// Encodes the query, to be sent to a server.
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(self)
    }

    /// Decodes a query.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not exactly one query.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

impl Reply {
    /// Decodes a reply. A [`Value`](Self::Value) shares `bytes` instead of being copied.
    pub(crate) fn decode_shared(bytes: &Bytes) -> Result<Self, codec::DecodeError> {
        /// The encoding of the variant, and of `Some`.
        const SOME_VALUE: [u8; 2] = [2, 1];
        match bytes.strip_prefix(&SOME_VALUE) {
            Some(rest) => Ok(Self::Value(Some(bytes.slice_ref(codec::decode(rest)?)))),
            None => codec::decode(bytes),
        }
    }

    /// Decodes a reply that came from a server.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not exactly one reply.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Comparison, Condition, Life, OnFailure, Step, Test};

    fn execute(op: Op) -> Command {
        Command::Execute { session: 7, seq: 300, lowest_unanswered: 2, op }
    }

    /// Existing logs contain commands in this encoding, so these bytes must not change.
    #[test]
    fn commands_keep_the_encoding_of_old_logs() {
        let key = || Bytes::from_static(b"k");
        let value = || Bytes::from_static(b"vw");
        let keep_alive = Command::KeepAlive { session: 7, lowest_unanswered: 2 };
        let cas = |expected| Op::Cas { key: key(), expected, value: value() };
        // The codec writes a number up to 250 as one byte. It writes 300 as the byte 251 and two
        // bytes of the number.
        let head = [3, 7, 251, 44, 1, 2];
        let tails: [(Op, &[u8]); 6] = [
            (Op::Get { key: key() }, b"\0\x01k"),
            (Op::Put { key: key(), value: value() }, b"\x01\x01k\x02vw"),
            (Op::Append { key: key(), value: value() }, b"\x02\x01k\x02vw"),
            (Op::Delete { key: key() }, b"\x03\x01k"),
            (cas(None), b"\x04\x01k\0\x02vw"),
            (cas(Some(key())), b"\x04\x01k\x01\x01k\x02vw"),
        ];
        assert_eq!(&Command::OpenSession.to_bytes()[..], [0]);
        assert_eq!(&keep_alive.to_bytes()[..], [1, 7, 2]);
        assert_eq!(&Command::CloseSession { session: 7 }.to_bytes()[..], [2, 7]);
        for (op, tail) in tails {
            let bytes = execute(op.clone()).to_bytes();
            assert_eq!(bytes, [&head[..], tail].concat(), "{op:?}");
        }
    }

    #[test]
    fn commands_of_cluster_version_2_keep_their_encoding() {
        let key = || Bytes::from_static(b"k");
        let (start, end) = (key(), None);
        let transaction = Transaction {
            conditions: vec![Condition::version(key(), 300), Condition::value(key(), "v")],
            then: vec![
                Step::Put { key: key(), value: "v".into(), life: Life::For(5) },
                Step::Add { key: key(), amount: -1 },
            ],
            otherwise: vec![Step::DeleteRange { start, end }],
            on_failure: OnFailure::GoOn,
        };
        let tail: [&[u8]; 5] = [
            &[5, 2, 1, b'k', 0, 1, 251, 44, 1, 1, b'k', 0, 0, 1, b'v'],
            &[2, 2, 1, b'k', 1, b'v', 2, 5, 4, 1, b'k', 1],
            &[1, 6, 1, b'k', 0],
            &[1],
            &[],
        ];
        let bytes = execute(Op::Transact(transaction)).to_bytes();
        let head = [3, 7, 251, 44, 1, 2];
        assert_eq!(bytes, [&head[..], &tail.concat()].concat());
        assert_eq!(&Command::Raise { cluster_version: 2 }.to_bytes()[..], [4, 2]);
        assert_eq!(&Command::Expire.to_bytes()[..], [5]);
    }

    #[test]
    fn later_steps_of_cluster_version_2_keep_their_encoding() {
        let key = || Bytes::from_static(b"k");
        let transaction = Transaction {
            conditions: vec![Condition {
                key: key(),
                is: Comparison::Less,
                test: Test::TimeLeft(9),
            }],
            then: vec![
                Step::Overwrite { key: key(), offset: 3, value: "v".into() },
                Step::AddDecimal { key: key(), amount: "1".into() },
                Step::Copy { from: key(), to: "l".into() },
                Step::Rename { from: key(), to: "l".into() },
            ],
            ..Transaction::default()
        };
        let tail: [&[u8]; 5] = [
            &[5, 1, 1, b'k', 2, 4, 9, 4],
            &[11, 1, b'k', 3, 1, b'v'],
            &[12, 1, b'k', 1, b'1'],
            &[13, 1, b'k', 1, b'l', 14, 1, b'k', 1, b'l'],
            &[0, 0],
        ];
        let bytes = execute(Op::Transact(transaction)).to_bytes();
        let head = [3, 7, 251, 44, 1, 2];
        assert_eq!(bytes, [&head[..], &tail.concat()].concat());
    }

    #[test]
    fn a_command_is_decoded_without_copying() {
        let bytes = execute(Op::Put { key: "k".into(), value: "value".into() }).to_bytes();
        let Ok(CommandOf::Execute { op: OpOf::Put { key, value }, .. }) = CommandOf::decode(&bytes)
        else {
            panic!("the command must decode");
        };
        assert_eq!((key, value), (&b"k"[..], &b"value"[..]));
        assert!(bytes.as_ptr_range().contains(&value.as_ptr()));
    }
}
