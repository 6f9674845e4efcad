//! A collection as rows of words, in which it is exported, imported and restored.
//!
//! Redis commands could not rebuild a stream exactly: none of them sets the time at which a
//! consumer was seen, or makes a deleted entry pending.

use std::borrow::Cow;
use std::iter;

use super::field_ttls::MAX_FIELD_TTL_MS;
use super::stream::{Consumer, Counters, Group, Id, Pending};
use super::{Collection, Kind};
use crate::resp::number::float;

/// The maximum length of a group or consumer name, because each pending entry stores both.
const MAX_NAME: usize = 1024;

pub(crate) type Row<'a> = Vec<Cow<'a, [u8]>>;

/// What a row describes. The last six make up a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RowType {
    List,
    Set,
    Hash,
    SortedSet,
    Stream,
    Counters,
    Group,
    Consumer,
    /// From cluster version 6, for a consumer that was not active when it was last seen.
    IdleConsumer,
    Pending,
}

/// Each type with its name and the words of its rows, in the order of the variants.
#[rustfmt::skip]
const TYPES: [(RowType, &str, &str); 10] = [
    (RowType::List, "list", "one element"),
    (RowType::Set, "set", "one member"),
    (RowType::Hash, "hash", "[field, value]"),
    (RowType::SortedSet, "zset", "[member, score]"),
    (RowType::Stream, "stream", "[id, field, value, ...]"),
    (RowType::Counters, "stream-counters", "[last id, highest deleted id, entries added]"),
    (RowType::Group, "stream-groups", "[group, last delivered id, entries read]"),
    (RowType::Consumer, "stream-consumers", "[group, consumer, time seen]"),
    (RowType::IdleConsumer, "stream-idle-consumers", "[group, consumer, time seen, time active]"),
    (RowType::Pending, "stream-pending", "[group, id, consumer, time delivered, deliveries]"),
];

/// A row whose words are valid.
pub(crate) enum Parsed<'a> {
    Element(&'a [u8]),
    Field(&'a [u8], &'a [u8]),
    /// A field, its value, and its TTL in milliseconds.
    ExpiringField(&'a [u8], &'a [u8], u64),
    Scored(&'a [u8], f64),
    Entry(Id, &'a [&'a [u8]]),
    Counters(Counters),
    Group(&'a [u8], Group),
    Consumer(&'a [u8], &'a [u8], Consumer),
    Pending(&'a [u8], Id, Pending),
}

impl RowType {
    pub fn named(name: &[u8]) -> Option<Self> {
        let found = TYPES.iter().find(|(_, known, _)| known.as_bytes() == name);
        found.map(|(row_type, ..)| *row_type)
    }

    #[cfg(feature = "cli")]
    pub fn name(self) -> &'static str {
        TYPES[self as usize].1
    }

    pub fn kind(self) -> Kind {
        match self {
            Self::List => Kind::List,
            Self::Set => Kind::Set,
            Self::Hash => Kind::Hash,
            Self::SortedSet => Kind::SortedSet,
            _ => Kind::Stream,
        }
    }

    /// Parses a row. Checks that depend on other rows are left to `Collection::add_row`.
    pub fn parse<'a>(self, row: &'a [&'a [u8]]) -> Result<Parsed<'a>, String> {
        Ok(match (self, row) {
            (Self::List, [element]) => Parsed::Element(element),
            (Self::Set, [member]) => Parsed::Field(member, b""),
            (Self::Hash, [field, value]) => Parsed::Field(field, value),
            (Self::Hash, [field, value, ms]) => Parsed::ExpiringField(field, value, ttl(ms)?),
            (Self::SortedSet, [member, score]) => {
                Parsed::Scored(member, float(score).ok_or_else(|| not(score, "a score"))?)
            }
            (Self::Stream, [entry, fields @ ..]) if row.len() > 1 && row.len() % 2 == 1 => {
                Parsed::Entry(id(entry)?, fields)
            }
            (Self::Counters, [last, max_deleted, added]) => Parsed::Counters(Counters {
                last: id(last)?,
                max_deleted: id(max_deleted)?,
                added: number(added)?,
            }),
            (Self::Group, [group, last, read]) => {
                let state = Group {
                    last_delivered: id(last)?,
                    read: (!read.is_empty()).then(|| number(read)).transpose()?,
                };
                Parsed::Group(name(group)?, state)
            }
            (Self::Consumer, [group, consumer, seen_ms]) => {
                let names = (name(group)?, name(consumer)?);
                Parsed::Consumer(names.0, names.1, Consumer::active_at(number(seen_ms)?))
            }
            (Self::IdleConsumer, [group, consumer, seen_ms, active_ms]) => {
                let times = Consumer {
                    seen_ms: number(seen_ms)?,
                    active_ms: (!active_ms.is_empty()).then(|| number(active_ms)).transpose()?,
                };
                Parsed::Consumer(name(group)?, name(consumer)?, times)
            }
            (Self::Pending, [group, entry, consumer, delivered_ms, deliveries]) => {
                let pending = Pending {
                    consumer: name(consumer)?.into(),
                    delivered_ms: number(delivered_ms)?,
                    deliveries: number(deliveries)?,
                };
                Parsed::Pending(name(group)?, id(entry)?, pending)
            }
            _ => return Err(format!("expected {}", TYPES[self as usize].2)),
        })
    }
}

fn not(word: &[u8], what: &str) -> String {
    format!("\"{}\" is not {what}", crate::resp::shown(word).escape_ascii())
}

fn decimal(word: &[u8]) -> Option<u64> {
    str::from_utf8(word).ok()?.parse().ok()
}

fn number(word: &[u8]) -> Result<u64, String> {
    let number = decimal(word).filter(|number| i64::try_from(*number).is_ok());
    number.ok_or_else(|| not(word, "a whole number"))
}

fn ttl(word: &[u8]) -> Result<u64, String> {
    let ms = decimal(word).filter(|ms| (1..=MAX_FIELD_TTL_MS).contains(ms));
    ms.ok_or_else(|| not(word, "a TTL in milliseconds, from 1 to 2^46 - 1"))
}

/// Parses `ms-seq`.
pub(crate) fn id(word: &[u8]) -> Result<Id, String> {
    let mut parts = word.splitn(2, |byte| *byte == b'-').map(decimal);
    let id = parts.next().flatten().zip(parts.next().flatten());
    id.map(|(ms, seq)| Id(ms, seq)).ok_or_else(|| not(word, "a stream id such as 1700000000000-0"))
}

/// Checks the name of a group or a consumer.
pub(in crate::kv) fn name(word: &[u8]) -> Result<&[u8], String> {
    if word.len() > MAX_NAME {
        return Err(format!("names of groups and consumers are limited to {MAX_NAME} bytes"));
    }
    Ok(word)
}

fn text<'a>(value: impl ToString) -> Cow<'a, [u8]> {
    value.to_string().into_bytes().into()
}

/// The shortest digits that parse to the same score.
fn score_text<'a>(score: f64) -> Cow<'a, [u8]> {
    if score == 0.0 || (1e-5..1e17).contains(&score.abs()) {
        text(score)
    } else {
        text(format!("{score:e}"))
    }
}

impl Collection {
    /// The first [`len`](Self::len) rows are the elements. Those of a stream's state follow. In a
    /// [view](Self::at_time) of a hash, a field with a TTL has that as a third word.
    pub fn rows(&self) -> Box<dyn Iterator<Item = (RowType, Row<'_>)> + '_> {
        let all = 0..self.len();
        match self.kind {
            Kind::List => {
                Box::new(self.elements(all).map(|element| (RowType::List, vec![element.into()])))
            }
            Kind::Set => Box::new(self.fields().map(|field| (RowType::Set, vec![field.0.into()]))),
            Kind::Hash => Box::new(self.fields().map(|(field, value)| {
                let mut row = vec![field.into(), value.into()];
                row.extend(self.field_ttl(field).map(text));
                (RowType::Hash, row)
            })),
            Kind::SortedSet => Box::new(self.scored(all).map(|(member, score)| {
                (RowType::SortedSet, vec![member.into(), score_text(score)])
            })),
            Kind::Stream => {
                let entries = self.entries(all).map(|(id, fields)| {
                    let words = iter::once(text(id)).chain(fields.map(Cow::from));
                    (RowType::Stream, words.collect())
                });
                Box::new(entries.chain(self.state_rows()))
            }
        }
    }

    fn state_rows(&self) -> impl Iterator<Item = (RowType, Row<'_>)> {
        let counters = self.counters();
        let counters = vec![text(counters.last), text(counters.max_deleted), text(counters.added)];

        let groups = self.groups().map(|(name, group)| {
            let read = group.read.map(text).unwrap_or_default();
            let row = vec![name.into(), text(group.last_delivered), read];
            (RowType::Group, row)
        });

        let consumers = self.groups().flat_map(|(group, _)| {
            self.consumers(group).map(move |(name, times)| {
                let mut row = vec![group.into(), name.into(), text(times.seen_ms)];
                if times.active_ms == Some(times.seen_ms) {
                    return (RowType::Consumer, row);
                }
                row.push(times.active_ms.map(text).unwrap_or_default());
                (RowType::IdleConsumer, row)
            })
        });

        let pending = self.groups().flat_map(move |(group, _)| {
            let ids = self.pending_ids(group, None, Id::MIN..=Id::MAX);
            ids.map(move |id| {
                let pending = self.pending(group, id).unwrap_or_default();
                let mut row = vec![group.into(), text(id), pending.consumer.into()];
                row.extend([text(pending.delivered_ms), text(pending.deliveries)]);
                (RowType::Pending, row)
            })
        });

        let counters = iter::once((RowType::Counters, counters));
        counters.chain(groups).chain(consumers).chain(pending)
    }

    /// Adds a row of a type of this collection's kind. TTLs count from `now_ms`. A stream's
    /// entries share their names if the cluster version `packs` them.
    pub(crate) fn add_row(&mut self, row: Parsed, now_ms: u64, packs: bool) -> Result<(), String> {
        match row {
            Parsed::Element(element) => self.splice(self.len()..self.len(), Some(element)),
            Parsed::Field(field, value) => _ = self.set_field(field, value),
            Parsed::ExpiringField(field, value, ttl_ms) => {
                self.update_field(field, value);
                self.set_field_end(field, now_ms.saturating_add(ttl_ms));
            }
            Parsed::Scored(member, score) => self.set_score(member, self.score(member), score),
            Parsed::Entry(id, fields) => match self.counters().last {
                last if id > last => self.append_entry(id, fields, packs),
                last => return Err(format!("ids must ascend, but {id} follows {last}")),
            },
            Parsed::Counters(counters) => {
                let last = counters.last;
                let old = self.counters();
                if last < old.last {
                    return Err(format!("the last id {last} is below {}", old.last));
                }
                let added = counters.added.max(old.added);
                self.set_counters(Counters { added, ..counters });
            }
            Parsed::Group(name, group) => {
                self.set_counters(self.counters());
                self.set_group(name, group);
            }
            Parsed::Consumer(group, name, times) => {
                self.check_group(group)?;
                self.set_consumer(group, name, times);
            }
            Parsed::Pending(group, id, pending) => {
                self.check_group(group)?;
                if !self.has_consumer(group, &pending.consumer) {
                    self.touch_consumer(group, &pending.consumer, pending.delivered_ms);
                }
                self.set_pending(group, id, &pending);
            }
        }
        Ok(())
    }

    fn check_group(&self, name: &[u8]) -> Result<(), String> {
        let group = self.group(name).map(drop);
        group.ok_or_else(|| not(name, "a group of the stream"))
    }
}
