//! The history as etcd's watches read it.

use std::ops::Range;

use bytes::Bytes;

use super::request::Keys;
use super::response::KeyValue;
use super::{View, compacted_by};
use crate::kv::Events;
use crate::kv::api::numbers::Revision;
use crate::kv::api::watch::{Position, Watch};
use crate::kv::history::{Event, Now};
use crate::machine::Names;
use crate::users::{Principal, Users};

/// A change of one key. Its values are copied only on demand.
#[derive(Clone, Copy)]
pub(crate) struct Change<'a> {
    event: Event<'a>,
    view: &'a View,
    /// Whether the key was missing before. A compaction also leaves changes without previous values.
    is_creation: bool,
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

    /// See [`Meta::begins_write`](crate::kv::history::Meta::begins_write).
    pub fn begins_write(&self) -> bool {
        self.event.meta.begins_write
    }

    /// Whether the key exists neither before nor after, which [`merge`](Self::merge) can cause.
    pub fn is_void(&self) -> bool {
        !self.is_put() && self.is_creation
    }

    /// The bytes of the keys and values in its event.
    pub fn bytes(&self, with_previous: bool) -> usize {
        let now = self.event.new_len();
        let previous = self.event.previous.filter(|_| with_previous);
        self.key().len() + now + previous.map_or(0, |value| self.key().len() + value.len())
    }

    /// Adds a later change of the same key.
    pub fn merge(&mut self, later: Self) {
        self.event.now = later.event.now;
    }

    /// The key after the change. A deletion has only the key and the revision.
    pub fn now(&self) -> KeyValue {
        match self.event.now {
            Now::Value(value) => {
                KeyValue { modified: self.revision(), ..self.view.key_value(self.key(), value) }
            }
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

    /// The lowest start revision for this principal, if none of its watches may start at
    /// `revision`, whatever their keys.
    pub(crate) fn compacted_for(
        &self,
        principal: Principal,
        revision: Revision,
    ) -> Option<Revision> {
        let (view, history) = self.etcd.as_ref().zip(self.history.as_ref())?;
        history.note_watcher();

        let own = compacted_by(self.compactions.as_ref()?, principal);
        let first = view.first_watchable().max(own);
        let retention = history.retention.as_ref();
        let is_known = retention.is_some_and(|retention| revision > retention.deletions.unknown);
        let is_compacted = revision < view.compacted.max(own) || revision < first && !is_known;
        is_compacted.then_some(first)
    }

    /// The changes from `revision` on that the history still has.
    pub(crate) fn changes(&self, revision: Revision) -> impl Iterator<Item = Change<'_>> {
        let both = self.history.as_ref().zip(self.etcd.as_ref());
        both.into_iter().flat_map(move |(history, view)| {
            let events = history.for_watchers(revision, 0);
            events.map(move |event| {
                let is_first_version =
                    || matches!(event.now, Now::Value(value) if view.stamp(value).version == 1);
                let is_creation = event.previous.is_none()
                    && (event.revision != history.erased || is_first_version());
                Change { event, view, is_creation }
            })
        })
    }

    /// The keys of the changes from `revision` on that the history has dropped; `None` if they are
    /// not all known.
    pub(crate) fn dropped_keys(&self, revision: Revision) -> Option<impl Iterator<Item = &[u8]>> {
        let history = self.history.as_ref()?;
        history.note_watcher();
        let compacted = &history.compacted;
        (compacted.forgotten() < revision).then(|| compacted.keys_since(revision))
    }

    /// Whether [`changes`](Self::changes) lacks a change of these keys from `revision` on. `None`
    /// if only a complete copy can tell, by [`resumption`](Self::resumption).
    pub(crate) fn lacks(&self, keys: &Keys, revision: Revision) -> Option<bool> {
        let (Some(history), Some(first)) = (&self.history, self.first_watchable()) else {
            return Some(true);
        };

        let watch = watch_of(keys);
        let Some(after) = history.gap(&watch, revision).filter(|_| revision < first) else {
            return Some(false);
        };

        if revision <= history.compacted.forgotten() {
            return history.retention.is_none().then_some(true);
        }
        let dropped = history.compacted.first_change(&watch, Position::before(revision));
        Some(dropped.is_some_and(|first| first <= after))
    }

    /// The positions from which a watch of these keys has missed nothing. Such a watch can continue
    /// at the end of that range.
    pub(crate) fn resumption(&self, keys: &Keys) -> Range<Revision> {
        let end = self.history.as_ref().map_or(0, |history| history.forgotten() + 1);
        self.last_dropped(&watch_of(keys)).map_or(end, |revision| revision + 1)..end
    }
}

impl Keys {
    /// The keys as the index of watches takes them.
    pub(crate) fn names(&self) -> Names {
        let start = self.key.clone();
        if self.is_one() {
            return Names::One(start);
        }
        let end = self.upper_bound().map(|_| self.end.clone());
        Names::Range { start, end }
    }
}

fn watch_of(keys: &Keys) -> Watch {
    match keys.names() {
        Names::One(key) => Watch::key(key, 0),
        Names::Range { start, end } => Watch::range(start, end, 0),
    }
}
