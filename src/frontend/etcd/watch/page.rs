//! A bounded stretch of whole revisions, matched against watches and encoded once for all.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use prost::Message;

use super::request::Format;
use super::{Header, Id};
use crate::frontend::etcd::kv::key_value;
use crate::frontend::etcd::pb;
use crate::kv::etcd::changes::Change;
use crate::kv::{Events, Revision};
use crate::util::watch_index::WatchIndex;

/// A page ends with the revision in which it reaches this many comparisons or [`MAX_BYTES`].
const MAX_WORK: usize = 16 << 10;
/// The size of a page and of a response. Only a single revision or event exceeds it.
const MAX_BYTES: usize = 1 << 20;
/// The most bytes of keys and values for one watch. A revision is encoded as a whole, and one
/// deletion can have the entire store as its previous values.
const MAX_REVISION_BYTES: usize = 128 << 20;
/// Beyond this many bytes, large changes of a key in one revision are merged even if they are
/// separate writes. Many appends to a large value would otherwise exceed [`MAX_REVISION_BYTES`].
const MAX_UNMERGED_BYTES: usize = MAX_REVISION_BYTES / 2;
const LARGE_CHANGE: usize = 8 << 10;
/// Bounds the memory for one huge revision that many different ranges match.
const MAX_MATCHES: usize = 1 << 20;

/// The watches on the same keys.
type Group = BTreeSet<Id>;

pub(super) struct Page<'a> {
    /// The page has all matching changes up to this revision.
    pub last: Revision,
    entries: Vec<Entry<'a>>,
}

struct Entry<'a> {
    change: Change<'a>,
    /// As a field of a response: without and with the previous value.
    encoded: [OnceCell<Bytes>; 2],
}

/// The changes of a page that one group watches.
pub(super) struct Matches<'a> {
    pub group: &'a Group,
    /// Places in the page. `None` if there was no room, so that the group must read them again.
    pub places: Option<Vec<usize>>,
}

/// The responses with a watch's events, which watches with the same events share.
pub(super) struct Responses {
    /// Each response without its events, and those in encoded form.
    parts: Vec<(pb::WatchResponse, Bytes)>,
}

impl<'a> Page<'a> {
    /// Reads from the start of `revisions`. The group with `first` in it always gets its places,
    /// and comes first.
    pub fn read<'i>(
        events: &'a Events,
        revisions: RangeInclusive<Revision>,
        index: &'i WatchIndex<Id>,
        first: Option<Id>,
    ) -> (Self, Vec<Matches<'i>>) {
        let mut last = *revisions.end();
        let mut entries = Vec::<Entry>::new();
        let mut matches = BTreeMap::new();

        let mut work = 0;
        let mut bytes = 0;
        let mut matched = 0;

        let mut revision = 0;
        // Maps each key matched in this revision to its place and the number of its write.
        let mut in_revision = BTreeMap::<&[u8], (usize, usize)>::new();
        let mut write = 0;
        let is_first = |group: &Group| first.is_some_and(|id| group.contains(&id));

        for change in events.changes(*revisions.start()) {
            if change.revision() != revision {
                revision = change.revision();
                if revision > last || work >= MAX_WORK || bytes >= MAX_BYTES {
                    last = last.min(revision - 1);
                    break;
                }
                in_revision.clear();
            }

            write += usize::from(change.begins_write());
            let is_excess = bytes >= MAX_UNMERGED_BYTES && change.bytes(true) >= LARGE_CHANGE;
            // Native and Redis transactions can change a key twice, which etcd's cannot.
            if let Some((place, earlier_write)) = in_revision.get(change.key())
                && (*earlier_write == write || is_excess)
            {
                entries[*place].change.merge(change);
                continue;
            }

            let place = entries.len();
            let matched_before = matched;
            work += index.find(change.key(), |group| {
                let places = Some(Vec::new());
                let found = matches.entry(group.first());
                let found = found.or_insert(Matches { group, places });
                matched += 1;
                if matched > MAX_MATCHES && !is_first(group) {
                    found.places = None;
                } else if let Some(places) = &mut found.places {
                    places.push(place);
                }
            });
            if matched > matched_before {
                bytes += change.bytes(true);
                in_revision.insert(change.key(), (place, write));
                entries.push(Entry { change, encoded: Default::default() });
            }
        }

        let mut matches: Vec<_> = matches.into_values().collect();
        if let Some(place) = matches.iter().position(|found| is_first(found.group)) {
            matches.swap(0, place);
        }
        (Self { last, entries }, matches)
    }

    /// Whether any of these changes is an event from the revision `from` on.
    pub fn has_any(&self, places: &[usize], from: Revision, format: Format) -> bool {
        self.select(places, from, format).next().is_some()
    }

    fn select(
        &self,
        places: &[usize],
        from: Revision,
        format: Format,
    ) -> impl Iterator<Item = &Entry<'a>> {
        let early = places.partition_point(|place| self.entries[*place].change.revision() < from);
        let entries = places[early..].iter().map(|place| &self.entries[*place]);
        entries.filter(move |Entry { change, .. }| {
            if change.is_put() { !format.no_puts } else { !format.no_deletes && !change.is_void() }
        })
    }

    /// Divides the events from the revision `from` on into responses. `None` if they are too large.
    pub fn responses(
        &self,
        places: &[usize],
        from: Revision,
        format: Format,
        header: &Header,
    ) -> Option<Responses> {
        let select = || self.select(places, from, format);
        let sizes = select().map(|entry| entry.change.bytes(format.with_previous));
        if sizes.sum::<usize>() > MAX_REVISION_BYTES {
            return None;
        }

        let events =
            select().map(|entry| (entry.change.revision(), entry.encoded(format.with_previous)));
        let events: Vec<_> = events.collect();
        let mut parts = Vec::new();
        let mut close = |events: &[(Revision, &Bytes)], fragment: bool| {
            if let Some((revision, _)) = events.last() {
                let response = pb::WatchResponse {
                    // Clients resume after the header's revision, which a fragment has not ended.
                    header: Some(header(revision - u64::from(fragment))),
                    fragment,
                    ..Default::default()
                };
                let pieces: Vec<&[u8]> = events.iter().map(|(_, event)| &event[..]).collect();
                let joined = match events {
                    [(_, only)] => (*only).clone(),
                    _ => pieces.concat().into(),
                };
                parts.push((response, joined));
            }
        };

        // A response ends between revisions, unless the watch accepts fragments.
        let (mut start, mut end) = (0, 0);
        let mut bytes = 0;
        for revision in events.chunk_by(|a, b| a.0 == b.0) {
            if bytes + revision.iter().map(|(_, event)| event.len()).sum::<usize>() > MAX_BYTES {
                close(&events[start..end], false);
                start = end;
                bytes = 0;
            }
            for (_, event) in revision {
                if format.may_fragment && bytes + event.len() > MAX_BYTES {
                    close(&events[start..end], true);
                    start = end;
                    bytes = 0;
                }
                end += 1;
                bytes += event.len();
            }
        }

        close(&events[start..], false);
        Some(Responses { parts })
    }
}

impl Entry<'_> {
    fn encoded(&self, with_previous: bool) -> &Bytes {
        self.encoded[usize::from(with_previous)].get_or_init(|| {
            let kind =
                if self.change.is_put() { pb::EventType::Put } else { pb::EventType::Delete };
            let previous = with_previous.then(|| self.change.previous()).flatten();
            let events = vec![pb::Event {
                r#type: kind as i32,
                kv: Some(key_value(self.change.now())),
                prev_kv: previous.map(key_value),
            }];
            let only_this = pb::WatchResponse { events, ..Default::default() };
            only_this.encode_to_vec().into()
        })
    }
}

impl Responses {
    /// The messages for one watch. Protobuf merges concatenated messages, so all watches share the
    /// bytes of the events.
    pub fn encode(&mut self, watch_id: i64) -> impl Iterator<Item = [Bytes; 2]> {
        self.parts.iter_mut().map(move |(response, events)| {
            response.watch_id = watch_id;
            [response.encode_to_vec().into(), events.clone()]
        })
    }
}
