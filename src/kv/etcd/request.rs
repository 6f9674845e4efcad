//! The etcd requests that the store executes, and their encoding.
//!
//! A query is [`PREFIX`] and a body. A command has a session's id, a sequence number and the lowest
//! unanswered number between the two. A body is a byte of flags and a [`Request`] in the form of
//! [`codec`]. Logs contain it, so add variants only at the end.

use std::cell::Cell;

use bytes::Bytes;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de};

use crate::kv::SessionSeq;
use crate::kv::api::numbers::Revision;
use crate::kv::api::transaction::Comparison;
use crate::resp::binary::{Reader, put_number};
use crate::users::{self, Principal};
use crate::wire::codec;

/// The first byte. No variant of `Command` or `Query` has this number.
pub const PREFIX: u8 = 246;
/// The largest body: the largest value, and room for keys and comparisons.
pub const MAX_REQUEST: usize = 9 << 20;
/// The most operations and comparisons in a request: 10,000 in each list of a transaction, which is
/// a common setting of etcd's `--max-txn-ops`.
pub const MAX_PARTS: usize = 1 << 15;
/// The most leases in a request. Below cluster version 8, it also replaces [`MAX_PARTS`].
pub const MAX_OPS: usize = 4096;
/// The deepest nesting of operations.
pub const MAX_DEPTH: usize = 32;

/// The flags of a body, which the node needs before the request is decoded.
const GROWS: u8 = 1;
const SLOW: u8 = 2;

/// A key or a range of keys, in etcd's notation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Keys {
    pub key: Bytes,
    /// The exclusive end. Empty: only `key`. A zero byte: no upper bound.
    pub end: Bytes,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Request {
    Op(Op),
    /// Refuses etcd reads and watches below this revision from now on.
    Compact(Revision),
    /// Creates a lease. With the id 0, the store chooses one.
    Grant {
        id: i64,
        ttl_s: i64,
    },
    Revoke(i64),
    /// Restarts the TTLs of leases.
    Renew(Vec<i64>),
    TimeToLive {
        id: i64,
        with_keys: bool,
    },
    Leases,
    /// Reads only the current revision. Needs a valid login.
    Revision,
    /// Takes a further step of a compaction that has answered
    /// [`Erasing`](super::response::Outcome::Erasing). Needs cluster version 10.
    Erase(Revision),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub enum Op {
    Range(Range),
    Put(Put),
    Delete { keys: Keys, with_previous: bool },
    Txn(Txn),
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Range {
    pub keys: Keys,
    /// 0: no limit.
    pub limit: u64,
    /// 0: the current revision.
    pub revision: Revision,
    pub sort: Field,
    pub is_descending: bool,
    pub keys_only: bool,
    pub count_only: bool,
    /// The lowest and the highest revision of the last change, inclusive. 0: no bound.
    pub modified: (Revision, Revision),
    /// Likewise for the revision that created the key.
    pub created: (Revision, Revision),
}

/// What a range is sorted by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Field {
    #[default]
    Key,
    Version,
    Created,
    Modified,
    Value,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Put {
    pub key: Bytes,
    /// `None` keeps the value of a key that must exist.
    pub value: Option<Bytes>,
    /// 0: no lease. `None` keeps the lease or TTL of a key that must exist.
    pub lease: Option<i64>,
    pub with_previous: bool,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Txn {
    pub compares: Vec<Compare>,
    pub success: Vec<Op>,
    pub failure: Vec<Op>,
}

/// Holds if it does for every key of the range. A range without keys counts as one missing key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Compare {
    pub keys: Keys,
    pub is: Comparison,
    pub test: Test,
}

/// The numbers of a missing key are 0. No comparison of its value holds.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Test {
    Version(i64),
    Created(i64),
    Modified(i64),
    Lease(i64),
    Value(Bytes),
}

impl Keys {
    pub fn one(key: impl Into<Bytes>) -> Self {
        Self { key: key.into(), end: Bytes::new() }
    }

    pub fn prefix(prefix: impl Into<Bytes>) -> Self {
        let key: Bytes = prefix.into();
        let zero = Bytes::from_static(b"\0");
        let end = users::prefix_end(&key).unwrap_or(zero.clone());
        let key = if key.is_empty() { zero } else { key };
        Self { key, end }
    }

    pub fn is_one(&self) -> bool {
        self.end.is_empty()
    }

    /// No key is empty, so the lowest one is a zero byte.
    pub fn is_all(&self) -> bool {
        self.key == b"\0"[..] && self.end == b"\0"[..]
    }

    /// The exclusive end of a range that is not [one key](Self::is_one).
    pub fn upper_bound(&self) -> Option<&[u8]> {
        Some(&self.end[..]).filter(|end| *end != b"\0")
    }

    pub fn contains(&self, key: &[u8]) -> bool {
        if self.is_one() {
            return self.key == key;
        }
        *self.key <= *key && self.upper_bound().is_none_or(|end| key < end)
    }

    /// The keys that need a permission.
    pub fn for_users(&self) -> users::Range<'_> {
        if self.is_one() {
            return users::Range::one(&self.key);
        }
        users::Range::new(&self.key, self.upper_bound())
    }
}

impl Txn {
    pub fn branch(&self, succeeded: bool) -> &[Op] {
        if succeeded { &self.success } else { &self.failure }
    }
}

impl Op {
    /// Whether `test` holds for this operation or a nested one, in either branch.
    pub fn any(&self, test: &mut impl FnMut(&Self) -> bool) -> bool {
        test(self)
            || matches!(self, Self::Txn(txn)
                if txn.success.iter().chain(&txn.failure).any(|op| op.any(test)))
    }

    pub fn writes(&self) -> bool {
        self.any(&mut |op| matches!(op, Self::Put(_) | Self::Delete { .. }))
    }

    /// Whether the work of this operation, without nested ones, can be large.
    fn is_slow(&self) -> bool {
        match self {
            Self::Range(range) => !range.keys.is_one() || range.revision != 0,
            Self::Put(_) => false,
            Self::Delete { keys, .. } => !keys.is_one(),
            Self::Txn(txn) => txn.compares.iter().any(|compare| !compare.keys.is_one()),
        }
    }
}

impl Request {
    /// Whether the request needs a log entry. Otherwise it is sent as a [`query`].
    pub fn writes(&self) -> bool {
        match self {
            Self::Op(op) => op.writes(),
            Self::Compact(_)
            | Self::Erase(_)
            | Self::Grant { .. }
            | Self::Revoke(_)
            | Self::Renew(_) => true,
            Self::TimeToLive { .. } | Self::Leases | Self::Revision => false,
        }
    }

    pub(in crate::kv) fn may_grow(&self) -> bool {
        match self {
            Self::Op(op) => op.any(&mut |op| matches!(op, Op::Put(_))),
            other => matches!(other, Self::Grant { .. }),
        }
    }

    /// The number of operations, with the nested ones of both branches; at least 1.
    pub(in crate::kv) fn ops(&self) -> usize {
        self.sum(|_| 1).max(1)
    }

    /// The number of operations and comparisons.
    pub(in crate::kv) fn parts(&self) -> usize {
        self.sum(|op| if let Op::Txn(txn) = op { 1 + txn.compares.len() } else { 1 })
    }

    /// Adds up `count` of each operation, with the nested ones of both branches.
    fn sum(&self, count: impl Fn(&Op) -> usize) -> usize {
        let mut sum = 0;
        if let Self::Op(op) = self {
            op.any(&mut |op| {
                sum += count(op);
                false
            });
        }
        sum
    }

    /// Whether cluster versions below 8 refuse the request for its number of parts.
    pub(in crate::kv) fn is_large(&self) -> bool {
        self.parts() > MAX_OPS
    }

    fn flags(&self) -> u8 {
        const FEW: usize = 128;
        let is_slow = self.ops() > FEW
            || self.is_large()
            || matches!(self, Self::Op(op) if op.any(&mut Op::is_slow));
        u8::from(self.may_grow()) * GROWS + u8::from(is_slow) * SLOW
    }

    /// Encodes the body.
    pub fn encode(&self) -> Bytes {
        codec::to_bytes(&(self.flags(), self))
    }

    /// Decodes a body; `None` if it is malformed or exceeds a limit.
    pub(crate) fn decode(body: &[u8]) -> Option<Self> {
        if body.len() > MAX_REQUEST {
            return None;
        }
        ROOM.set((MAX_PARTS, MAX_DEPTH));
        let (flags, request): (u8, Self) = codec::decode(body).ok()?;
        let has_too_many = matches!(&request, Self::Renew(ids) if ids.len() > MAX_OPS);
        (flags == request.flags() && !has_too_many).then_some(request)
    }
}

thread_local! {
    /// How many more parts and levels of nesting the request that is being decoded may have.
    static ROOM: Cell<(usize, usize)> = const { Cell::new((0, 0)) };
}

/// Decodes a part of a request within [`ROOM`], which bounds the decoder's memory and stack.
fn counted<T, E: de::Error>(decode: impl FnOnce() -> Result<T, E>) -> Result<T, E> {
    let (parts, depth) = ROOM.get();
    let room = parts.checked_sub(1).zip(depth.checked_sub(1));
    ROOM.set(room.ok_or_else(|| E::custom("too many operations"))?);
    let result = decode();
    let (parts_left, _) = ROOM.get();
    ROOM.set((parts_left, depth));
    result
}

macro_rules! counted_part {
    ($($name:ident)*) => {$(
        impl Serialize for $name {
            fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
                Self::serialize(self, out)
            }
        }

        impl<'de> Deserialize<'de> for $name {
            fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Self, D::Error> {
                counted(|| Self::deserialize(input))
            }
        }
    )*};
}
counted_part!(Op Compare);

/// A command whose body is not decoded yet.
pub struct Envelope<'a> {
    pub principal: Principal,
    pub numbers: SessionSeq,
    /// Never empty.
    pub body: &'a [u8],
}

impl<'a> Envelope<'a> {
    /// Splits an etcd command into its parts; `None` for a command of another kind.
    pub fn open(command: &'a [u8]) -> Option<Self> {
        let (principal, command) = Principal::read(command).ok()?;
        let mut input = Reader(command.strip_prefix(&[PREFIX])?);
        let numbers = SessionSeq::read(&mut input)?;
        let body = Some(input.0).filter(|body| !body.is_empty())?;
        Some(Self { principal, numbers, body })
    }

    pub fn may_grow(&self) -> bool {
        self.body[0] & GROWS != 0
    }

    /// Whether the body is a [`Request::Renew`], or else malformed.
    pub fn renews(&self) -> bool {
        /// The number of that variant.
        const RENEW: u8 = 4;
        self.body.get(1) == Some(&RENEW)
    }

    pub fn is_slow(&self) -> bool {
        self.body[0] & SLOW != 0
    }
}

/// The command with this body.
pub fn command(numbers: SessionSeq, body: &[u8]) -> Bytes {
    let mut command = Vec::with_capacity(body.len() + 16);
    command.push(PREFIX);
    for number in [numbers.session, numbers.seq, numbers.lowest_unanswered] {
        put_number(&mut command, number);
    }
    command.extend_from_slice(body);
    command.into()
}

/// The query with this body.
pub fn query(body: &[u8]) -> Bytes {
    [&[PREFIX], body].concat().into()
}
