//! Watch requests and their responses.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use crate::kv::api::numbers::Revision;
use crate::users::prefix_end;
use crate::wire::codec::{self, DecodeError};

/// A request for the changes in a key range.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Watch {
    /// The first key of the range, inclusive. Empty: from the first key of all.
    pub start: Bytes,
    /// The end of the range, exclusive. `None`: to the last key of all.
    pub end: Option<Bytes>,
    /// Where to start.
    pub from: Position,
    /// Which values to return.
    pub values: Values,
    /// How many bytes of keys and values the answer may have; 0: as many as the server allows. An
    /// answer always has its first change.
    pub limit_bytes: u32,
}

/// Which values the answer to a [`Watch`] has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Values {
    /// None: in the answer, every value is empty.
    None,
    /// What each key has after the change.
    New,
    /// Also what the key had before.
    NewAndPrevious,
}

/// A position in the history: before a revision, or between two of its changes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Position {
    /// The revision.
    pub revision: Revision,
    /// How many changes of the revision to skip, counting all keys. Nonzero only within a
    /// transaction that is too large for one response.
    pub skip: u64,
}

/// The answer to a [`Watch`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// The changes in order; empty if the request timed out.
    pub changes: Vec<Change>,
    /// Where to resume. A nonzero [`skip`](Position::skip) means the last revision is incomplete.
    pub next: Position,
}

/// One change of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Change {
    /// The revision of the change. All changes of a transaction have the same one. If they take
    /// more than 4 MiB together, there is one for each key, however often the transaction has
    /// changed it.
    pub revision: Revision,
    /// The key.
    pub key: Bytes,
    /// The key's state after the change.
    pub now: Changed,
    /// The previous value, if it was requested and the key existed.
    pub previous: Option<Bytes>,
}

/// The key's state after the change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Changed {
    /// It has a new value.
    Put {
        /// The value.
        value: Bytes,
        /// The key's [version](crate::kv::Versioned::version): 1 if it was created by this change.
        version: u64,
    },
    /// It was deleted.
    Deleted,
    /// Its TTL or its lease expired.
    Expired,
}

impl Position {
    /// The place before the first change of a revision.
    pub fn before(revision: Revision) -> Self {
        Self { revision, skip: 0 }
    }
}

impl Watch {
    /// Watches one key, from `revision` on.
    pub fn key(key: impl Into<Bytes>, revision: Revision) -> Self {
        let key = key.into();
        // A key's immediate successor is the key plus a zero byte.
        let end = [&key[..], b"\0"].concat();
        Self::range(key, Some(end.into()), revision)
    }

    /// Watches all keys that begin with the prefix, from `revision` on.
    pub fn prefix(prefix: impl Into<Bytes>, revision: Revision) -> Self {
        let start = prefix.into();
        let end = prefix_end(&start);
        Self::range(start, end, revision)
    }

    /// Watches the keys from `start` (inclusive) to `end` (exclusive), from `revision` on.
    pub fn range(start: impl Into<Bytes>, end: Option<Bytes>, revision: Revision) -> Self {
        Self {
            start: start.into(),
            end,
            from: Position::before(revision),
            values: Values::New,
            limit_bytes: 0,
        }
    }

    /// Encodes the request, to be sent to a server.
    pub fn to_bytes(&self) -> Bytes {
        codec::to_bytes(self)
    }

    /// Decodes a request.
    ///
    /// # Errors
    /// [`DecodeError`] if the bytes are not exactly one request.
    pub fn decode(bytes: &[u8]) -> Result<Self, DecodeError> {
        codec::decode(bytes)
    }

    pub(in crate::kv) fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }

    pub(in crate::kv) fn is_one_key(&self) -> bool {
        // A key's immediate successor is the key plus a zero byte.
        let before_end = self.end.as_ref().and_then(|end| end.strip_suffix(b"\0"));
        before_end == Some(&*self.start)
    }
}
