//! The history as etcd's watches read it.

use bytes::Bytes;

use super::request::Keys;
use super::response::KeyValue;
use super::{View, compacted_by};
use crate::kv::Events;
use crate::kv::api::watch::{Position, Values, Watch};
use crate::kv::data::stamp::Revision;
use crate::kv::history::{Event, Now};
use crate::users::{Principal, Users};

/// A change of one key. Its values are copied only on demand.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    event: Event<'a>,
    view: &'a View,
}

impl<'a> Change<'a> {
    pub fn revision(&self) -> Revision {
        self.event.revision
    }

    pub fn key(&self) -> &'a [u8] {
        self.event.key
    }

    pub fn is_put(&self) -> bool {
        matches!(self.event.now, Now::Value(_))
    }

    /// Whether the key exists neither before nor after, which [`merge`](Self::merge) can cause.
    pub fn is_void(&self) -> bool {
        !self.is_put() && self.event.previous.is_none()
    }

    /// The bytes of the keys and values in its event.
    pub fn bytes(&self, with_previous: bool) -> usize {
        let now = match self.event.now {
            Now::Value(value) => value.len(),
            Now::Deleted | Now::Expired => 0,
        };
        let previous = self.event.previous.filter(|_| with_previous);
        self.key().len() + now + previous.map_or(0, |value| self.key().len() + value.len())
    }

    /// Adds a later change of the same key in the same revision.
    pub fn merge(&mut self, later: Self) {
        self.event.now = later.event.now;
    }

    /// The key after the change. A deletion has only the key and the revision.
    pub fn now(&self) -> KeyValue {
        match self.event.now {
            Now::Value(value) => KeyValue {
                modified: self.revision(),
                ..self.view.key_value(self.key(), value)
            },
            Now::Deleted | Now::Expired => KeyValue {
                key: Bytes::copy_from_slice(self.key()),
                modified: self.revision(),
                ..KeyValue::default()
            },
        }
    }

    pub fn previous(&self) -> Option<KeyValue> {
        Some(self.view.key_value(self.key(), self.event.previous?))
    }
}

impl Events {
    /// The revision up to which this copy goes.
    pub(crate) fn revision(&self) -> Revision {
        self.last
    }

    pub(crate) fn users(&self) -> &Users {
        &self.users
    }

    /// The lowest start revision of a new watch; `None` below cluster version 6.
    pub(crate) fn first_watchable(&self) -> Option<Revision> {
        self.etcd.as_ref().map(View::first_watchable)
    }

    /// As [`first_watchable`](Self::first_watchable), after the principal's own compaction.
    pub(crate) fn first_watchable_by(&self, principal: Principal) -> Option<Revision> {
        let compacted = compacted_by(self.compactions.as_ref()?, principal);
        Some(self.first_watchable()?.max(compacted))
    }

    /// The changes from `revision` on that the history still has.
    pub(crate) fn changes(&self, revision: Revision) -> impl Iterator<Item = Change<'_>> {
        let both = self.history.as_ref().zip(self.etcd.as_ref());
        both.into_iter().flat_map(move |(history, view)| {
            let events = history.since(revision, 0);
            events.map(move |event| Change { event, view })
        })
    }

    /// The keys of the changes from `revision` on that the history has dropped; `None` if they are
    /// not all known.
    pub(crate) fn dropped_keys(&self, revision: Revision) -> Option<impl Iterator<Item = &[u8]>> {
        let compacted = &self.history.as_ref()?.compacted;
        (compacted.forgotten() < revision).then(|| compacted.keys_since(revision))
    }

    /// Whether [`changes`](Self::changes) may lack a change of these keys from `revision` on.
    pub(crate) fn may_lack(&self, keys: &Keys, revision: Revision) -> bool {
        let (Some(history), Some(first)) = (&self.history, self.first_watchable()) else {
            return true;
        };
        if revision >= first || revision > history.forgotten() {
            return false;
        }
        if revision <= history.compacted.forgotten() {
            return true;
        }
        let mut watch = if keys.is_one() {
            Watch::key(keys.key.clone(), revision)
        } else {
            let end = keys.upper_bound().map(|_| keys.end.clone());
            Watch::range(keys.key.clone(), end, revision)
        };
        watch.values = Values::None;
        let mut dropped = history.compacted.find(&watch, Position::before(revision));
        dropped.next().is_some()
    }
}
