//! The watch history in a snapshot, from cluster version 7.
//!
//! In memory, a large value is shared between the change that made it, the next change of its key,
//! and the key itself. Its weight counts on that, so the snapshot must keep the sharing. The
//! changes are therefore written from the newest to the oldest, and each refers to the one before.
//!
//! | bytes | what |
//! | --- | --- |
//! | 8, 8 | the last revision whose changes are compacted, and its cluster time |
//! | 8, 8, 8 | until when and from when the history may borrow memory, and how many bytes |
//! | 8, 8 | the revision up to which deletions are unknown; number of spans of deleted keys |
//! | | for each span, ascending: its first and its last key, each after its length (1); a revision (8) |
//! | 8 | number of changes |
//! | | for each change, newest first: |
//! | 8, 8, 4, 4 | revision, cluster time, weight, length of the key |
//! | 1 | 1 if it is the first change of a write; plus 2 for an append, or 4 for an overwrite |
//! | 1 | the key's new state: 0 deleted, 1 expired, 2 a value, 3 the value that the key has later |
//! | | the key; for a value its length (4), the length of its stamp (1) and the stamp; in state 2 the value |
//! | 1 | whether there was a value before; if so, its length and its stamp as above, then: |
//! | | after an append nothing; after an overwrite the number of pages that differ (4), and the offset (4) and the bytes of each; else the value |

use std::collections::BTreeMap;
use std::io;

use bytes::Bytes;

use super::details::BAD_STAMP;
use super::{Reader, Writer, invalid};
use crate::kv::data::key::Key;
use crate::kv::data::rope::CHUNK;
use crate::kv::data::stamp::Stamp;
use crate::kv::data::value::{Value, ValueRef};
use crate::kv::etcd;
use crate::kv::history::deletions::{Deletions, MAX_KEY, MAX_SPANS, Span};
use crate::kv::history::retention::Retention;
use crate::kv::history::{Edit, Event, History, Meta, Now};
use crate::kv::store::{Details, Store};
use crate::machine::At;

const MALFORMED: &str = "a change is not in the form in which the store writes it";

const DELETED: u8 = 0;
const EXPIRED: u8 = 1;
const VALUE: u8 = 2;
const SHARED: u8 = 3;

/// A change that was read.
struct Change {
    revision: u64,
    key: Key,
    now: Result<Value, Now<'static>>,
    previous: Option<Value>,
    meta: Meta,
}

/// Whether a later value of a key is the one that a change made. Its TTL may have changed since.
fn is_same(later: ValueRef, len: usize, stamp: Option<Stamp>) -> bool {
    let identity = |stamp: Option<Stamp>| stamp.map(|stamp| (stamp.modified, stamp.version));
    later.len() == len && identity(later.stamp()) == identity(stamp)
}

impl Writer<'_> {
    pub(super) fn shared_history(
        &mut self,
        store: &Store,
        details: &Details,
        retention: &Retention,
        etcd: etcd::State,
    ) -> io::Result<()> {
        let history = &details.history;
        let deletions = &retention.deletions;
        self.numbers([
            history.forgotten(),
            retention.forgotten_ms,
            retention.borrows_until_ms,
            retention.paused_until_ms,
            retention.borrowed as u64,
            deletions.unknown,
            deletions.len() as u64,
        ])?;

        for (first, (last, revision)) in deletions.spans() {
            for key in [&first[..], last] {
                self.bytes(&[key.len() as u8])?;
                self.bytes(key)?;
            }
            self.u64(*revision)?;
        }

        self.u64(history.len() as u64)?;
        let mut later = BTreeMap::new();
        for event in history.newest_first() {
            let later_value = later.remove(event.key);
            let later_value =
                || later_value.or_else(|| store.map().get(event.key).map(Value::by_ref));
            let is_shared = matches!(event.now, Now::Value(now) if now.len() >= CHUNK
                && later_value().is_some_and(|value| is_same(value, now.len(), now.stamp())));
            let stamp = etcd.previous_stamp(&event, details);
            self.change(&event, is_shared, stamp)?;
            if let Some(previous) = event.previous.filter(|value| value.len() >= CHUNK)
                && stamp.is_some()
            {
                later.insert(event.key, previous);
            }
        }
        Ok(())
    }

    fn change(&mut self, event: &Event, is_shared: bool, stamp: Option<Stamp>) -> io::Result<()> {
        let Meta { time_ms, weight, edit, begins_write } = event.meta;
        self.u64(event.revision)?;
        self.u64(time_ms)?;
        self.u32(weight as usize)?;
        self.u32(event.key.len())?;
        let state = match event.now {
            Now::Deleted => DELETED,
            Now::Expired => EXPIRED,
            Now::Value(_) if is_shared => SHARED,
            Now::Value(_) => VALUE,
        };
        self.bytes(&[u8::from(begins_write) | (edit as u8) << 1, state])?;
        self.bytes(event.key)?;

        if let Now::Value(value) = event.now {
            self.u32(value.len())?;
            self.stamp(value.stamp())?;
            let mut pieces = value.pieces().take_while(|_| !is_shared);
            pieces.try_for_each(|piece| self.bytes(piece))?;
        }

        self.bytes(&[u8::from(event.previous.is_some())])?;
        let Some(previous) = event.previous else {
            return Ok(());
        };
        self.u32(previous.len())?;
        self.stamp(stamp)?;
        match edit {
            Edit::Replace => previous.pieces().try_for_each(|piece| self.bytes(piece)),
            Edit::Append => Ok(()),
            Edit::Overwrite => {
                let pages = event.overwritten_pages();
                self.u32(pages.len())?;
                pages.into_iter().try_for_each(|(offset, page)| {
                    self.u32(offset)?;
                    self.bytes(page)
                })
            }
        }
    }
}

impl Reader<'_> {
    /// Without the store, the history is only checked and skipped.
    pub(super) fn shared_history(
        &mut self,
        details: &Details,
        last: At,
        store: Option<&Store>,
    ) -> io::Result<History> {
        let forgotten = self.u64()?;
        let retention = Retention {
            forgotten_ms: self.u64()?,
            borrows_until_ms: self.u64()?,
            paused_until_ms: self.u64()?,
            borrowed: self.u64()?.try_into().unwrap_or(usize::MAX),
            deletions: self.deletions(last)?,
        };
        if !(details.since..=last.index).contains(&forgotten)
            || retention.forgotten_ms > last.time_ms
            || retention.borrowed > u32::MAX as usize
        {
            return Err(invalid("it has forgotten changes that were never made"));
        }

        let mut changes = Vec::new();
        let mut later = BTreeMap::new();
        let mut newest = last.index;
        for _ in 0..self.u64()? {
            let revision = self.u64()?;
            if revision <= forgotten || revision > std::mem::replace(&mut newest, revision) {
                return Err(invalid("the latest changes are not in order"));
            }
            let change = self.change(revision, details, last, |key| {
                let later_value = later.remove(key);
                store.map(|store| later_value.or_else(|| store.map().get(&key[..]).cloned()))
            })?;
            let Some(change) = change.filter(|_| store.is_some()) else {
                continue;
            };

            later.remove(&change.key);
            if let Some(previous) = &change.previous
                && previous.len() >= CHUNK
                && previous.stamp().is_some()
            {
                later.insert(change.key.clone(), previous.clone());
            }
            changes.push(change);
        }

        let mut history = History::after(forgotten);
        history.retention = Some(retention);
        history.credit =
            self.extension.as_ref().map(|extension| extension.credit(last)).transpose()?;
        while let Some(change) = changes.pop() {
            history.push(Event {
                revision: change.revision,
                key: &change.key,
                now: change
                    .now
                    .as_ref()
                    .map_or_else(|removal| *removal, |value| Now::Value(value.by_ref())),
                previous: change.previous.as_ref().map(Value::by_ref),
                meta: change.meta,
            });
        }
        Ok(history)
    }

    fn deletions(&mut self, last: At) -> io::Result<Deletions> {
        let unknown = self.u64()?;
        let mut spans = Vec::<Span>::new();
        for _ in 0..self.u64()? {
            let mut key = || {
                let [len] = self.array()?;
                self.with_bytes(len.into(), Key::new)
            };
            let first = key()?;
            let end = key()?;
            let revision = self.u64()?;
            if spans.last().is_some_and(|(_, (previous_end, _))| *previous_end >= first)
                || first > end
                || first.len().max(end.len()) > MAX_KEY
                || revision > last.index
                || spans.len() == MAX_SPANS
            {
                return Err(invalid("the deleted keys are malformed"));
            }
            spans.push((first, (end, revision)));
        }
        Ok(Deletions::new(unknown, spans))
    }

    /// `later` returns the value that the key has after this change. If it returns `None`, the
    /// change may be skipped.
    fn change(
        &mut self,
        revision: u64,
        details: &Details,
        last: At,
        later: impl FnOnce(&Key) -> Option<Option<Value>>,
    ) -> io::Result<Option<Change>> {
        let time_ms = self.u64()?;
        let weight = self.u32()? as u32;
        let key_len = self.u32()?;
        self.limits.check_key_len(key_len).map_err(invalid)?;
        let [flags, state] = self.array()?;
        let edit = [Edit::Replace, Edit::Append, Edit::Overwrite].get(usize::from(flags >> 1));
        let edit = edit.filter(|_| time_ms <= last.time_ms && weight as usize > key_len);
        let meta = Meta {
            time_ms,
            weight,
            edit: *edit.ok_or_else(|| invalid(MALFORMED))?,
            begins_write: flags & 1 == 1,
        };
        let key = self.with_bytes(key_len, Key::new)?;

        let now = match state {
            DELETED => Some(Err(Now::Deleted)),
            EXPIRED => Some(Err(Now::Expired)),
            VALUE | SHARED => {
                let len = self.value_len()?;
                let stamp = self.stamp(details.since, last)?;
                if stamp.is_none_or(|stamp| stamp.modified != revision) {
                    return Err(invalid(BAD_STAMP));
                }
                match state {
                    VALUE => Some(Ok(self.value(len, stamp)?)),
                    _ => later(&key).map(|value| shared(value, len, stamp)).transpose()?.map(Ok),
                }
            }
            _ => return Err(invalid(MALFORMED)),
        };

        let previous = match (self.array()?, meta.edit) {
            ([0], Edit::Replace) => None,
            ([1], edit) => {
                let len = self.value_len()?;
                let stamp = self.stamp(details.since, last)?;
                let has_stamp = self.etcd.is_some_and(|etcd| revision > etcd.since);
                if stamp != has_stamp.then(|| Stamp::visible(stamp, details.ordered_since)) {
                    return Err(invalid(BAD_STAMP));
                }
                self.previous(edit, len, stamp, now.as_ref().map(|state| state.as_ref().ok()))?
            }
            _ => return Err(invalid(MALFORMED)),
        };

        Ok(now.map(|now| Change { revision, key, now, previous, meta }))
    }

    /// `now` is `None` if the change is skipped.
    fn previous(
        &mut self,
        edit: Edit,
        len: usize,
        stamp: Option<Stamp>,
        now: Option<Option<&Value>>,
    ) -> io::Result<Option<Value>> {
        let mut pages: Vec<(usize, Bytes)> = Vec::new();
        match edit {
            Edit::Replace => return self.value(len, stamp).map(Some),
            Edit::Append => {}
            Edit::Overwrite => {
                for _ in 0..self.u32()? {
                    let offset = self.u32()?;
                    let follows =
                        pages.last().is_none_or(|(previous_offset, _)| *previous_offset < offset);
                    if !follows || offset >= len || !offset.is_multiple_of(CHUNK) {
                        return Err(invalid(MALFORMED));
                    }
                    pages.push((offset, self.bytes(CHUNK.min(len - offset))?.into()));
                }
            }
        }

        let earlier = |now: Option<&Value>| now?.reverted(len, pages, stamp);
        let previous = now.map(|now| earlier(now).ok_or_else(|| invalid(MALFORMED)));
        previous.transpose()
    }
}

/// A later value of a key, with the stamp that a change gave it.
fn shared(later: Option<Value>, len: usize, stamp: Option<Stamp>) -> io::Result<Value> {
    let value = later.filter(|value| len >= CHUNK && is_same(value.by_ref(), len, stamp));
    let mut value = value.ok_or_else(|| invalid("a change refers to a value that is missing"))?;
    if value.stamp() != stamp {
        value.restamp(stamp);
    }
    Ok(value)
}
