//! Answers watches from the [history](super::history).
//!
//! A response says where to resume. All replicas have the same history, so the next request may go
//! to any node without missing or repeating a change.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::authorize;
use super::command::Reply;
use super::history::{Event, History, Now};
use super::stamp::Revision;
use super::store::Details;
use super::value::ValueRef;
use crate::machine::{self, Names};
use crate::users::prefix_end;
use crate::users::{By, Users};
use crate::wire::codec::{self, DecodeError};

/// The size limit of a response, in bytes. The first change is included whatever its size.
const MAX_BYTES: usize = 1 << 20;

/// What a change counts for in an answer besides its key and values, in bytes.
const CHANGE_OVERHEAD: usize = 64;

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
        /// The key's [version](super::Versioned::version): 1 if it was created by this change.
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

    fn contains(&self, key: &[u8]) -> bool {
        *self.start <= *key && self.end.as_ref().is_none_or(|end| *key < **end)
    }
}

/// The latest changes of the store, as they are after one command. A copy is made in O(1).
#[derive(Clone, Debug)]
pub struct Events {
    /// The revision of the last command.
    last: Revision,
    /// Revision minus log index: the node passes in log indexes.
    offset: u64,
    /// For authorization.
    users: Users,
    /// `None` at cluster version 1.
    history: Option<History>,
}

impl Events {
    pub(super) fn new(
        last: Revision,
        offset: u64,
        details: Option<&Details>,
        users: &Users,
    ) -> Self {
        Self {
            last,
            offset,
            users: users.clone(),
            history: details.map(|details| details.history.clone()),
        }
    }

    /// An empty response that advances the position.
    fn nothing_for(&self, watch: &Watch) -> Changes {
        Changes {
            changes: Vec::new(),
            next: watch.from.max(Position::before(self.last + 1)),
        }
    }

    /// Answers a watch; `None` if no change matches. None matched up to the log index `looked`.
    fn answer_watch(&self, watch: &Watch, looked: Option<Revision>) -> Option<Reply> {
        let Some(history) = &self.history else {
            return Some(Reply::NotYet);
        };
        let looked = looked.map(|looked| Position::before(looked + self.offset + 1));
        let from = looked.map_or(watch.from, |next| watch.from.max(next));
        if from.revision <= history.forgotten() {
            return Some(Reply::Forgotten(history.forgotten() + 1));
        }
        let mut next = self.nothing_for(watch).next;
        let mut place = from;
        let mut room = match watch.limit_bytes as usize {
            0 => MAX_BYTES,
            wish => wish.min(MAX_BYTES),
        };
        let mut changes = Vec::new();
        for event in history.since(from.revision, from.skip as usize) {
            if place.revision != event.revision {
                place = Position::before(event.revision);
            }
            if watch.contains(event.key) {
                let weight = event.weight_in(watch);
                if weight > room && !changes.is_empty() {
                    next = place;
                    break;
                }
                room = room.saturating_sub(weight);
                changes.push(event.told(watch.values));
            }
            place.skip += 1;
        }
        (!changes.is_empty()).then_some(Reply::Changes(Changes { changes, next }))
    }
}

impl machine::Events<Reply> for Events {
    type Question = (By, Watch);

    fn read(question: &Bytes) -> Result<(By, Watch), String> {
        let (by, question) = By::read(question)?;
        let watch = Watch::decode(question);
        let watch = watch.map_err(|error| format!("this is no watch: {error}"))?;
        Ok((by, watch))
    }

    fn names((_, watch): &(By, Watch)) -> Names {
        let (start, end) = (watch.start.clone(), watch.end.clone());
        // A key's immediate successor is the key plus a zero byte.
        let is_one = |end: &Bytes| end.strip_suffix(b"\0") == Some(&*start);
        match end.as_ref().is_some_and(is_one) {
            true => Names::One(start),
            false => Names::Range { start, end },
        }
    }

    fn since(&self, index: Revision, tell: &mut dyn FnMut(&[u8])) -> bool {
        let Some(history) = &self.history else {
            return false;
        };
        let revision = index + self.offset;
        let events = history.since(revision + 1, 0);
        events.for_each(|event| tell(event.key));
        history.forgotten() <= revision
    }

    /// Authorizes each time: the permission may have been revoked while the request waited.
    fn answer(&self, (by, watch): &(By, Watch), looked: Option<Revision>) -> Option<Reply> {
        match authorize::watch(&self.users, *by, watch) {
            Ok(()) => self.answer_watch(watch, looked),
            Err(why) => Some(Reply::Denied(why)),
        }
    }

    fn nothing(&self, (_, watch): &(By, Watch)) -> Reply {
        Reply::Changes(self.nothing_for(watch))
    }
}

impl<'a> Event<'a> {
    fn weight_in(&self, watch: &Watch) -> usize {
        let now = match self.now {
            Now::Value(value) if watch.values != Values::None => value.len(),
            _ => 0,
        };
        let previous = self.previous_for(watch.values).map_or(0, ValueRef::len);
        CHANGE_OVERHEAD + self.key.len() + now + previous
    }

    fn previous_for(&self, values: Values) -> Option<ValueRef<'a>> {
        let is_told = values == Values::NewAndPrevious;
        self.previous.filter(|_| is_told)
    }

    fn told(&self, values: Values) -> Change {
        Change {
            revision: self.revision,
            key: Bytes::copy_from_slice(self.key),
            now: match self.now {
                Now::Value(value) => Changed::Put {
                    value: match values {
                        Values::None => Bytes::new(),
                        Values::New | Values::NewAndPrevious => value.to_bytes(),
                    },
                    // Each change gives the value a stamp.
                    version: value.stamp().map_or(1, |stamp| stamp.version),
                },
                Now::Deleted => Changed::Deleted,
                Now::Expired => Changed::Expired,
            },
            previous: self.previous_for(values).map(ValueRef::to_bytes),
        }
    }
}
