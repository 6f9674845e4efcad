//! Decides whether the selected keys of a Redis source have changed while they were copied.
//!
//! Redis counts the writes of all its databases together. So if that count has risen, the keys are
//! read again and compared with what the copy has read. Expiry is no change.
//!
//! Both reads can miss a key that is renamed back and forth. The source's count of keys shows that,
//! but only for a whole database, and only for keys without a TTL.

use std::collections::{HashMap, HashSet};
use std::ops::RangeInclusive;

use bytes::Bytes;
use xxhash_rust::xxh3::{xxh3_64, xxh3_64_with_seed};

use super::clocks::{self, ahead_ms};
use super::server::{Cursor, Server};
use super::values::{self, Ttl};
use super::{Stop, libraries};
use crate::cli::migrate::sink::Sink;
use crate::cli::migrate::{pattern, unix_ms};
use crate::kv::collection::rows::RowType;
use crate::kv::redis::rdb::{self, Fingerprint, Visitor};
use crate::resp::number::integer;

/// Deadlines that are closer count as equal.
const TOLERANCE_MS: i64 = 1000;

/// What was read of a key, a library, or a hash field that has a TTL.
pub struct Item {
    id: u64,
    kind: Kind,
    fingerprint: i64,
    /// The local Unix times between which its own TTL ends; `i64::MAX` without a TTL.
    end_ms: RangeInclusive<i64>,
    /// The local Unix time from which it may be gone without a write.
    gone_ms: i64,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Kind {
    Key,
    Field,
    Library,
}

impl Item {
    pub fn of_library(code: &[u8]) -> Self {
        Self {
            id: xxh3_64_with_seed(code, 1),
            kind: Kind::Library,
            fingerprint: 0,
            end_ms: i64::MAX..=i64::MAX,
            gone_ms: i64::MAX,
        }
    }

    fn is_due(&self) -> bool {
        self.gone_ms <= unix_ms() + TOLERANCE_MS
    }

    fn matches(&self, other: &Self) -> bool {
        let is_later = |one: &Self, other: &Self| {
            *one.end_ms.start() > other.end_ms.end().saturating_add(TOLERANCE_MS)
        };
        self.fingerprint == other.fingerprint && !is_later(self, other) && !is_later(other, self)
    }
}

/// Takes the value of one key. A field with a TTL is an item of its own, because it may expire
/// between the two reads.
#[derive(Default)]
pub struct Digest {
    lasting: Fingerprint,
    /// The name's hash, the value's hash and the source's deadline of each field with a TTL.
    fields: Vec<(u64, i64, i64)>,
}

impl Digest {
    pub fn of_string(value: &[u8]) -> Self {
        Self { lasting: Fingerprint::of_string([value].into_iter()), fields: Vec::new() }
    }

    /// The TTL of a hash field counts from `from_ms`, in the source's Unix time.
    pub fn add_row(&mut self, row_type: RowType, row: &[impl AsRef<[u8]>], from_ms: i64) {
        match (row_type, row) {
            (RowType::Hash, [name, value, ttl]) => self.fields.push((
                xxh3_64(name.as_ref()),
                xxh3_64(value.as_ref()).cast_signed(),
                integer(ttl.as_ref()).unwrap_or(0).saturating_add(from_ms),
            )),
            _ => self.lasting.add_row(row_type, row),
        }
    }

    /// Whether two reads of a value are equal, apart from the fields that are due at the source's
    /// Unix time `now_ms`.
    pub fn differs_only_by_expiry(&self, other: &Self, now_ms: i64) -> bool {
        let has_all_of = |one: &Self, other: &Self| {
            let known = HashSet::<_>::from_iter(one.fields.iter().map(|field| (field.0, field.1)));
            other.fields.iter().all(|&(name, value, end_ms)| {
                known.contains(&(name, value)) || end_ms <= now_ms + TOLERANCE_MS
            })
        };
        self.lasting == other.lasting && has_all_of(self, other) && has_all_of(other, self)
    }

    /// Call it as soon as the value is read: a slow read makes its deadlines less certain.
    pub fn items(self, name: &[u8], ttl: Ttl, clock_ahead_ms: i64) -> Vec<Item> {
        let id = xxh3_64(name);
        let end_ms = ttl.end_ms();
        let slack_ms = ttl.age_ms();

        let mut items = Vec::from_iter(self.fields.iter().map(|&(field, fingerprint, at_ms)| {
            let at_ms = at_ms.saturating_sub(clock_ahead_ms);
            let earliest_ms = at_ms.saturating_sub(slack_ms);
            Item {
                id: xxh3_64_with_seed(&field.to_le_bytes(), id),
                kind: Kind::Field,
                fingerprint,
                end_ms: earliest_ms..=at_ms.saturating_add(slack_ms),
                gone_ms: earliest_ms.min(*end_ms.start()),
            }
        }));

        // A hash ends with its last field.
        let last_field_ms = items.iter().map(|field| field.gone_ms).max();
        let gone_ms = last_field_ms.filter(|_| self.lasting == Fingerprint::default());
        let gone_ms = gone_ms.unwrap_or(*end_ms.start());
        let fingerprint = self.lasting.to_integer();
        items.push(Item { id, kind: Kind::Key, fingerprint, end_ms, gone_ms });
        items
    }
}

impl Visitor for Digest {
    fn string(&mut self, bytes: Vec<u8>) -> Result<(), rdb::Error> {
        *self = Self::of_string(&bytes);
        Ok(())
    }

    fn row(&mut self, row_type: RowType, row: &[&[u8]]) -> Result<(), rdb::Error> {
        self.add_row(row_type, row, 0);
        Ok(())
    }

    fn omit(&mut self, _: &str) {}

    fn refuse(&mut self, _: String) {}
}

/// What a copy has read, by id.
#[derive(Default)]
pub struct Census(HashMap<u64, Item>);

impl Census {
    pub fn extend(&mut self, items: impl IntoIterator<Item = Item>) {
        self.0.extend(items.into_iter().map(|item| (item.id, item)));
    }

    /// Takes over the keys of another census.
    pub fn add_keys(&mut self, other: Self) {
        self.extend(other.0.into_values().filter(|item| item.kind == Kind::Key));
    }

    /// Counts the items that `later` lacks, and that have not expired.
    pub fn missing_in(&self, later: &Self) -> usize {
        self.0.values().filter(|item| !later.0.contains_key(&item.id) && !item.is_due()).count()
    }

    /// Reads the selection again, up to its first difference.
    pub fn is_current(&self, server: &mut Server, sink: &Sink) -> Result<bool, Stop> {
        let mut found = HashSet::new();
        let mut is_known = |item: Item| {
            found.insert(item.id);
            match self.0.get(&item.id) {
                // A value that expires while it is read may lack parts.
                Some(known) => known.matches(&item) || known.is_due() && item.is_due(),
                None => item.is_due(),
            }
        };

        let codes = server.ask(|redis| libraries::of_redis(redis, sink))?;
        if !codes.iter().all(|code| is_known(Item::of_library(code))) {
            return Ok(false);
        }

        let pattern = pattern(sink.prefix);
        let mut cursor = Cursor::default();
        while let Some(keys) = server.scan(&mut cursor, &pattern)? {
            sink.interrupt.check().map_err(Stop::Sink)?;
            if !read(server, &keys)?.into_iter().all(&mut is_known) {
                return Ok(false);
            }
        }

        server.refresh()?;
        let counted = server.info.keys_without_ttl(server.url.database);
        let lacks_keys = sink.prefix.is_empty() && counted > Some(self.keys_without_ttl());
        Ok(!lacks_keys && self.0.values().all(|item| found.contains(&item.id) || item.is_due()))
    }

    fn keys_without_ttl(&self) -> u64 {
        let keys = self.0.values().filter(|item| item.kind == Kind::Key);
        keys.filter(|key| *key.end_ms.start() == i64::MAX).count() as u64
    }
}

fn read(server: &mut Server, keys: &[Bytes]) -> Result<Vec<Item>, Stop> {
    let mut items = Vec::new();
    if keys.is_empty() {
        return Ok(items);
    }

    let clock_ahead_ms = server.ask(|redis| ahead_ms(0, || clocks::of_source(redis)))?;
    values::read(server, keys, |server, fetched| {
        let key = &keys[fetched.index];
        let mut digest = Digest::default();
        match values::visit_one(server, key, fetched.value, &mut digest) {
            // What cannot be read differs from its copy.
            Ok(()) | Err(Stop::Key(_)) => {}
            Err(stop) => return Err(stop),
        }
        items.extend(digest.items(key, fetched.ttl, clock_ahead_ms));
        Ok(())
    })?;
    Ok(items)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_field_may_be_missing_in_either_read_from_a_second_before_its_deadline() {
        let mut with_field = Digest::default();
        with_field.add_row(RowType::Hash, &["f", "v", "3000"], 7000);
        for (one, other) in [(&with_field, &Digest::default()), (&Digest::default(), &with_field)] {
            let is_equal = |now_ms| one.differs_only_by_expiry(other, now_ms);
            assert_eq!([8999, 9000, 10_001].map(is_equal), [false, true, true]);
        }
    }
}
