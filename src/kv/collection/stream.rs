//! Streams and their consumer groups.
//!
//! The index is a sorted map of records, whose keys begin with a letter:
//!
//! | key | value |
//! | --- | --- |
//! | `c`, group, consumer | [`Consumer`] |
//! | `f` | lists of field names that entries share, from cluster version 7 |
//! | `g`, group | [`Group`] |
//! | `m` | [`Counters`] |
//! | `o`, group, consumer, id | nothing: the consumer owns this pending entry |
//! | `p`, group, id | [`Pending`] |
//!
//! A name that is not last is preceded by its length. Changes to groups do not count as changes of
//! the key, as in Redis.
//!
//! An entry holds its names and values as strings. If it shares its names, it holds the byte
//! [`SHARED`] plus the number of their list, a zero and the values. No string begins like that,
//! because a length is never encoded with a trailing zero.

use std::fmt;
use std::ops::{Range, RangeInclusive};

use serde::{Deserialize, Serialize};

use super::Collection;
use super::packed::Cursor;
use crate::kv::policy::budget;
use crate::resp::binary::{Reader, put_string};
use crate::wire::codec;

const SHARED: u8 = 0x80;
/// A stream never forgets a list of names, so the number and the bytes of the lists are limited.
const MAX_LISTS: usize = 16;
const MAX_LIST_BYTES: usize = 512;
/// An entry has at least two lengths and the two parts of its id besides its fields.
const MIN_ENTRY_OVERHEAD: usize = 4;

/// The id of an entry: milliseconds and a sequence number.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Id(pub u64, pub u64);

impl Id {
    pub const MIN: Self = Self(0, 0);
    pub const MAX: Self = Self(u64::MAX, u64::MAX);

    pub fn next(self) -> Option<Self> {
        let carried = || Some(Self(self.0.checked_add(1)?, 0));
        self.1.checked_add(1).map(|seq| Self(self.0, seq)).or_else(carried)
    }

    pub fn previous(self) -> Option<Self> {
        let borrowed = || Some(Self(self.0.checked_sub(1)?, u64::MAX));
        self.1.checked_sub(1).map(|seq| Self(self.0, seq)).or_else(borrowed)
    }

    /// `prefix`, then each number as its length and its significant bytes, which sort as ids do.
    fn after(self, prefix: &[u8]) -> Vec<u8> {
        let mut key = Vec::with_capacity(prefix.len() + 18);
        key.extend_from_slice(prefix);
        for number in [self.0, self.1] {
            put_string(&mut key, &number.to_be_bytes()[number.leading_zeros() as usize / 8..]);
        }
        key
    }

    fn read(bytes: &[u8]) -> Self {
        let mut input = Reader(bytes);
        let mut number = || {
            let digits = input.string().unwrap_or_default().iter();
            digits.fold(0, |number, byte| number << 8 | u64::from(*byte))
        };
        Self(number(), number())
    }
}

impl fmt::Display for Id {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}-{}", self.0, self.1)
    }
}

/// Stream metadata that outlives deleted and trimmed entries.
#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Counters {
    pub last: Id,
    /// The highest id that `XDEL` has removed.
    pub max_deleted: Id,
    pub added: u64,
}

#[derive(Clone, Copy, Default, Serialize, Deserialize)]
pub struct Group {
    pub last_delivered: Id,
    /// How many entries were added up to `last_delivered`, if that is known.
    pub read: Option<u64>,
}

/// Unix times, in milliseconds.
#[derive(Clone, Copy)]
pub struct Consumer {
    /// When the consumer last tried to read or claim entries.
    pub seen_ms: u64,
    /// When an entry last became pending for it; `None` if none has.
    pub active_ms: Option<u64>,
}

impl Consumer {
    /// The only kind of consumer at cluster version 5.
    pub fn active_at(now_ms: u64) -> Self {
        Self { seen_ms: now_ms, active_ms: Some(now_ms) }
    }

    /// Equal times are stored once, which is the format of cluster version 5.
    fn encode(self) -> Vec<u8> {
        let mut bytes = Vec::from(codec::to_bytes(&self.seen_ms));
        if self.active_ms != Some(self.seen_ms) {
            bytes.extend_from_slice(&codec::to_bytes(&self.active_ms));
        }
        bytes
    }

    fn decode(bytes: &[u8]) -> Self {
        codec::decode(bytes).map(Self::active_at).unwrap_or_else(|_| {
            let (seen_ms, active_ms) = decoded(bytes);
            Self { seen_ms, active_ms }
        })
    }
}

/// An entry that was delivered and not acknowledged.
#[derive(Clone, Default, Serialize, Deserialize)]
pub struct Pending {
    pub consumer: Vec<u8>,
    pub delivered_ms: u64,
    pub deliveries: u64,
}

/// The names and values of an entry, alternating.
#[derive(Clone, Copy)]
pub struct Fields<'a> {
    own: Reader<'a>,
    /// The remaining shared names. Empty if `own` has the names too.
    names: Reader<'a>,
    is_at_value: bool,
}

impl<'a> Fields<'a> {
    fn new(entry: &'a [u8], lists: &'a [u8]) -> Self {
        let (own, names) = match entry {
            [first @ SHARED..=u8::MAX, 0, values @ ..] => {
                (values, strings(lists).nth(usize::from(first - SHARED)))
            }
            _ => (entry, None),
        };
        Self { own: Reader(own), names: Reader(names.unwrap_or_default()), is_at_value: false }
    }
}

impl<'a> Iterator for Fields<'a> {
    type Item = &'a [u8];

    fn next(&mut self) -> Option<&'a [u8]> {
        budget::work(20);
        let is_name = !self.is_at_value;
        self.is_at_value = is_name;
        if is_name && !self.names.0.is_empty() { self.names.string() } else { self.own.string() }
    }
}

fn strings(bytes: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut input = Reader(bytes);
    std::iter::from_fn(move || input.string())
}

/// Adds one to a counter, which replies and exports show as a signed number.
pub fn incremented(counter: u64) -> u64 {
    counter.saturating_add(1).min(i64::MAX as u64)
}

fn prefix(letter: u8, names: &[&[u8]]) -> Vec<u8> {
    let mut key = vec![letter];
    names.iter().for_each(|name| put_string(&mut key, name));
    key
}

fn decoded<T: serde::de::DeserializeOwned + Default>(bytes: &[u8]) -> T {
    codec::decode(bytes).unwrap_or_default()
}

impl Collection {
    pub(in crate::kv) fn counters(&self) -> Counters {
        self.index.value_of(b"m").map(decoded).unwrap_or_default()
    }

    /// Also creates the stream.
    pub(in crate::kv) fn set_counters(&mut self, counters: Counters) {
        // Five numbers of at most nine bytes each.
        let mut bytes = [0; 45];
        let len = codec::encode_into(&counters, &mut bytes);
        self.index.put(b"m", &bytes[..len]);
        self.is_changed = true;
    }

    fn name_lists(&self) -> &[u8] {
        // A search that is charged would change the results of earlier cluster versions.
        self.index.find_uncharged(b"f").1.unwrap_or_default()
    }

    /// The number of the list that has the names of these fields. Adds a list if the last entry has
    /// the same names, so that a stream whose entries all differ gets none.
    fn share_names(&mut self, fields: &[&[u8]]) -> Option<u8> {
        let names = || fields.iter().step_by(2).copied();
        let lists = self.name_lists();
        budget::work(lists.len());
        if let Some(number) = strings(lists).position(|list| strings(list).eq(names())) {
            return Some(number as u8);
        }

        let count = strings(lists).count();
        let bytes: usize = names().map(|name| name.len() + 1).sum();
        if count >= MAX_LISTS || bytes > MAX_LIST_BYTES {
            return None;
        }
        let (_, last) = self.items.get(self.len().checked_sub(1)?)?;
        if !Fields::new(last, lists).step_by(2).eq(names()) {
            return None;
        }

        let mut lists = lists.to_vec();
        let mut list = Vec::new();
        names().for_each(|name| put_string(&mut list, name));
        put_string(&mut lists, &list);
        self.index.put(b"f", &lists);
        Some(count as u8)
    }

    /// Appends an entry whose id is above all earlier ones.
    pub(in crate::kv) fn append_entry(&mut self, id: Id, fields: &[&[u8]], may_share: bool) {
        let mut value = Vec::with_capacity(fields.iter().map(|field| field.len() + 2).sum());
        let list = may_share.then(|| self.share_names(fields)).flatten();
        value.extend(list.into_iter().flat_map(|number| [SHARED + number, 0]));
        // With shared names, the entry holds only the values.
        let skipped = usize::from(list.is_some());
        let own = fields.iter().skip(skipped).step_by(1 + skipped);
        own.for_each(|field| put_string(&mut value, field));

        self.items.splice(self.len()..self.len(), Some((&id.after(b""), &value)));
        let old = self.counters();
        self.set_counters(Counters { last: id, added: incremented(old.added), ..old });
    }

    /// The ranks of the entries with these ids.
    pub(in crate::kv) fn ranks_of(&self, ids: RangeInclusive<Id>) -> Range<usize> {
        let mut cursor = self.items.cursor();
        let (start, _) = cursor.find(&ids.start().after(b""));
        let (end, found) = cursor.find(&ids.end().after(b""));
        start..start.max(end + usize::from(found.is_some()))
    }

    pub(in crate::kv) fn entries(
        &self,
        ranks: Range<usize>,
    ) -> impl DoubleEndedIterator<Item = (Id, Fields<'_>)> {
        let entries = self.items.range(ranks);
        let lists = if entries.len() > 0 { self.name_lists() } else { &[] };
        entries.map(move |(key, value)| (Id::read(key), Fields::new(value, lists)))
    }

    /// [`Id::MIN`] if there is no entry.
    pub(in crate::kv) fn first_id(&self) -> Id {
        self.items.range(0..1).next().map_or(Id::MIN, |(key, _)| Id::read(key))
    }

    /// An upper bound on the bytes of these entries' values with their lengths, in O(log n).
    pub(in crate::kv) fn most_value_bytes(&self, ranks: Range<usize>) -> usize {
        budget::search(self.len(), 0);
        let bytes = self.items.bytes_below(ranks.end) - self.items.bytes_below(ranks.start);
        bytes.saturating_sub(MIN_ENTRY_OVERHEAD * ranks.len())
    }

    pub(in crate::kv) fn entry(&self, id: Id) -> Option<Fields<'_>> {
        self.items.value_of(&id.after(b"")).map(|value| Fields::new(value, self.name_lists()))
    }

    /// The ranks of the records whose keys begin with `prefix`.
    fn records(&self, prefix: &[u8]) -> Range<usize> {
        let end = crate::users::prefix_end(prefix).unwrap_or_default();
        let mut cursor = self.index.cursor();
        cursor.find(prefix).0..cursor.find(&end).0
    }

    fn remove_records(&mut self, prefix: &[u8]) {
        self.index.splice(self.records(prefix), None);
    }

    pub(in crate::kv) fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], Group)> {
        let records = self.index.range(self.records(b"g"));
        records.map(|(key, value)| (&key[1..], decoded(value)))
    }

    pub(in crate::kv) fn group(&self, name: &[u8]) -> Option<Group> {
        self.index.value_of(&[b"g", name].concat()).map(decoded)
    }

    pub(in crate::kv) fn set_group(&mut self, name: &[u8], group: Group) {
        self.index.put(&[b"g", name].concat(), &codec::to_bytes(&group));
    }

    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub(in crate::kv) fn remove_group(&mut self, name: &[u8]) -> bool {
        for letter in *b"cop" {
            self.remove_records(&prefix(letter, &[name]));
        }
        self.index.remove(&[b"g", name].concat())
    }

    pub(in crate::kv) fn consumers(
        &self,
        group: &[u8],
    ) -> impl ExactSizeIterator<Item = (&[u8], Consumer)> + use<'_> {
        let prefix = prefix(b'c', &[group]);
        let records = self.index.range(self.records(&prefix));
        records.map(move |(key, value)| (&key[prefix.len()..], Consumer::decode(value)))
    }

    fn consumer(&self, group: &[u8], name: &[u8]) -> Option<Consumer> {
        let key = [&prefix(b'c', &[group]), name].concat();
        self.index.value_of(&key).map(Consumer::decode)
    }

    pub(in crate::kv) fn has_consumer(&self, group: &[u8], name: &[u8]) -> bool {
        self.consumer(group, name).is_some()
    }

    pub(in crate::kv) fn set_consumer(&mut self, group: &[u8], name: &[u8], consumer: Consumer) {
        let key = [&prefix(b'c', &[group]), name].concat();
        self.index.put(&key, &consumer.encode());
    }

    /// Creates a consumer, or records that it was seen and active.
    pub(in crate::kv) fn touch_consumer(&mut self, group: &[u8], name: &[u8], now_ms: u64) {
        self.set_consumer(group, name, Consumer::active_at(now_ms));
    }

    /// Creates a consumer, or records that it was seen. Returns whether the consumer is new.
    pub(in crate::kv) fn see_consumer(&mut self, group: &[u8], name: &[u8], seen_ms: u64) -> bool {
        let old = self.consumer(group, name);
        let active_ms = old.and_then(|old| old.active_ms);
        self.set_consumer(group, name, Consumer { seen_ms, active_ms });
        old.is_none()
    }

    /// Removes a consumer with its pending entries, and returns how many it had. Changes nothing if
    /// that would exceed the budget.
    pub(in crate::kv) fn remove_consumer(&mut self, group: &[u8], name: &[u8]) -> usize {
        let owned = self.pending_ids(group, Some(name), Id::MIN..=Id::MAX);
        let count = owned.len();
        let mut index = self.index.clone();
        for id in owned {
            index.remove(&id.after(&prefix(b'p', &[group])));
        }
        if budget::check().is_err() {
            return 0;
        }

        self.index = index;
        self.remove_records(&prefix(b'o', &[group, name]));
        self.index.remove(&[&prefix(b'c', &[group]), name].concat());
        count
    }

    /// The pending entries of a group, or of one of its consumers.
    pub(in crate::kv) fn pending_ids(
        &self,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: RangeInclusive<Id>,
    ) -> impl DoubleEndedIterator<Item = Id> + ExactSizeIterator + use<'_> {
        self.pending_ids_by(&mut self.index.cursor(), group, consumer, ids)
    }

    /// Lists a group's consumers, and counts the entries that each has yet to acknowledge.
    pub(in crate::kv) fn consumers_with_pending(
        &self,
        group: &[u8],
    ) -> impl Iterator<Item = (&[u8], Consumer, usize)> {
        // The index sorts pending entries by consumer, so one cursor saves most searches from the
        // root.
        let mut cursor = self.index.cursor();
        self.consumers(group).map(move |(name, times)| {
            let ids = self.pending_ids_by(&mut cursor, group, Some(name), Id::MIN..=Id::MAX);
            (name, times, ids.len())
        })
    }

    fn pending_ids_by<'a>(
        &'a self,
        cursor: &mut Cursor,
        group: &[u8],
        consumer: Option<&[u8]>,
        ids: RangeInclusive<Id>,
    ) -> impl DoubleEndedIterator<Item = Id> + ExactSizeIterator + use<'a> {
        let prefix = match consumer {
            Some(consumer) => prefix(b'o', &[group, consumer]),
            None => prefix(b'p', &[group]),
        };

        let (start, _) = cursor.find(&ids.start().after(&prefix));
        let (end, found) = cursor.find(&ids.end().after(&prefix));
        let records = self.index.range(start..end + usize::from(found.is_some()));
        records.map(move |(key, _)| Id::read(&key[prefix.len()..]))
    }

    pub(in crate::kv) fn pending(&self, group: &[u8], id: Id) -> Option<Pending> {
        self.pending_lookup(group)(id)
    }

    /// Returns a search for a group's pending entries, which is fastest for ascending ids.
    pub(in crate::kv) fn pending_lookup(&self, group: &[u8]) -> impl FnMut(Id) -> Option<Pending> {
        let (prefix, mut cursor) = (prefix(b'p', &[group]), self.index.cursor());
        move |id| cursor.find(&id.after(&prefix)).1.map(decoded)
    }

    pub(in crate::kv) fn set_pending(&mut self, group: &[u8], id: Id, pending: &Pending) {
        self.acknowledge(group, id);
        self.index.put(&id.after(&prefix(b'p', &[group])), &codec::to_bytes(pending));
        self.index.put(&id.after(&prefix(b'o', &[group, &pending.consumer])), b"");
    }

    /// Returns whether the entry was pending.
    pub(in crate::kv) fn acknowledge(&mut self, group: &[u8], id: Id) -> bool {
        let Some(old) = self.pending(group, id) else {
            return false;
        };
        self.index.remove(&id.after(&prefix(b'o', &[group, &old.consumer])));
        self.index.remove(&id.after(&prefix(b'p', &[group])))
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::kv::collection::Kind;

    proptest! {
        #[test]
        fn pending_entries_are_counted_and_found_as_in_a_model(
            claims in vec((0..2_usize, "[ab]{0,3}", 0..300_u64), 0..200),
        ) {
            let groups = [&b"g"[..], b"gg"];
            let (mut stream, mut owners) = (Collection::new(Kind::Stream), BTreeMap::new());
            for (group, name, ms) in &claims {
                let pending = Pending { consumer: name.clone().into(), ..Pending::default() };
                stream.touch_consumer(groups[*group], name.as_bytes(), 0);
                stream.set_pending(groups[*group], Id(*ms, 0), &pending);
                owners.insert((*group, *ms), name.as_bytes());
            }

            for (number, group) in groups.into_iter().enumerate() {
                let owner = |ms| owners.get(&(number, ms)).copied();
                let owned = |name| (0..300).filter(|ms| owner(*ms) == Some(name)).count();
                let expected = stream.consumers(group).map(|(name, _)| (name, owned(name)));
                let counts = stream.consumers_with_pending(group);
                let counts = counts.map(|(name, _, count)| (name, count));
                prop_assert_eq!(Vec::from_iter(counts), Vec::from_iter(expected));

                let mut lookup = stream.pending_lookup(group);
                for ms in 0..300 {
                    let found = lookup(Id(ms, 0)).map(|pending| pending.consumer);
                    prop_assert_eq!(found.as_deref(), owner(ms));
                }
            }
        }
    }
}
