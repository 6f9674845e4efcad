//! Encodes a value as a payload. Redis refuses a payload of a newer version than its own, so each
//! type uses the oldest encoding that holds it.

use super::packed::Listpack;
use super::streams::SAME_FIELDS;
use super::{CHECKSUM, kind};
use crate::kv::collection::stream::Id;
use crate::kv::collection::{Collection, Kind};
use crate::kv::policy::budget;

/// The versions of Redis 5, 7.0 and 7.4.
const PLAIN_VERSION: u16 = 9;
const STREAM_VERSION: u16 = 10;
const FIELD_TTL_VERSION: u16 = 12;

/// The default size of a stream's nodes in Redis.
const NODE_ENTRIES: i64 = 100;
const NODE_BYTES: usize = 4096;

#[derive(Default)]
struct Output(Vec<u8>);

impl Output {
    fn bytes(&mut self, bytes: &[u8]) {
        budget::allocate(bytes.len());
        self.0.extend_from_slice(bytes);
    }

    fn number(&mut self, number: u64) {
        match number {
            ..0x40 => self.bytes(&[number as u8]),
            0x40..0x4000 => self.bytes(&(0x4000 | number as u16).to_be_bytes()),
            0x4000..=0xffff_ffff => {
                self.bytes(&[0x80]);
                self.bytes(&(number as u32).to_be_bytes());
            }
            _ => {
                self.bytes(&[0x81]);
                self.bytes(&number.to_be_bytes());
            }
        }
    }

    fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    fn string(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.bytes(bytes);
    }

    fn id(&mut self, id: Id) {
        self.number(id.0);
        self.number(id.1);
    }

    fn finish(mut self, version: u16) -> Vec<u8> {
        self.bytes(&version.to_le_bytes());
        budget::work(self.0.len());
        let checksum = CHECKSUM.checksum(&self.0);
        self.bytes(&checksum.to_le_bytes());
        self.0
    }
}

fn fixed_id(id: Id) -> [u8; 16] {
    (u128::from(id.0) << 64 | u128::from(id.1)).to_be_bytes()
}

/// The payload of a string of `len` bytes.
pub(in crate::kv) fn dump_string<'a>(
    len: usize,
    pieces: impl Iterator<Item = &'a [u8]>,
) -> Vec<u8> {
    let mut out = Output(Vec::with_capacity(len + 20));
    out.bytes(&[kind::STRING]);
    out.count(len);
    pieces.for_each(|piece| out.bytes(piece));
    out.finish(PLAIN_VERSION)
}

/// The payload of a collection. `unix_ms` converts the cluster time at which a field expires.
pub(in crate::kv) fn dump_collection(all: &Collection, unix_ms: impl Fn(u64) -> u64) -> Vec<u8> {
    let (mut out, len) = (Output(Vec::with_capacity(all.size() + 64)), all.len());
    let earliest = all.first_field_end().map(&unix_ms);
    let (kind, version) = match (all.kind, earliest) {
        (Kind::List, _) => (kind::LIST, PLAIN_VERSION),
        (Kind::Set, _) => (kind::SET, PLAIN_VERSION),
        (Kind::SortedSet, _) => (kind::SORTED_SET, PLAIN_VERSION),
        (Kind::Hash, None) => (kind::HASH, PLAIN_VERSION),
        (Kind::Hash, Some(_)) => (kind::HASH_WITH_TTLS, FIELD_TTL_VERSION),
        (Kind::Stream, _) => (kind::STREAM_2, STREAM_VERSION),
    };
    out.bytes(&[kind]);
    earliest.inspect(|it| out.bytes(&it.to_le_bytes()));
    if all.kind != Kind::Stream {
        out.count(len);
    }
    match all.kind {
        Kind::List => all.elements(0..len).for_each(|it| out.string(it)),
        Kind::Set => all.fields().for_each(|(member, _)| out.string(member)),
        Kind::SortedSet => all.scored(0..len).for_each(|(member, score)| {
            out.string(member);
            out.bytes(&score.to_le_bytes());
        }),
        Kind::Hash => all.fields().for_each(|(name, value)| {
            if let Some(earliest) = earliest {
                let end = all.field_end(name).map(&unix_ms);
                out.number(end.map_or(0, |end| end.saturating_sub(earliest) + 1));
            }
            out.string(name);
            out.string(value);
        }),
        Kind::Stream => stream(all, &mut out),
    }
    out.finish(version)
}

/// The entries of a stream that share one listpack.
struct Node<'a> {
    base: Id,
    names: Vec<&'a [u8]>,
    count: i64,
    entries: Listpack,
}

impl<'a> Node<'a> {
    fn new(base: Id, words: &[&'a [u8]]) -> Self {
        Self {
            base,
            names: words.iter().step_by(2).copied().collect(),
            count: 0,
            entries: Listpack::default(),
        }
    }

    fn push(&mut self, id: Id, words: &[&[u8]]) {
        let shares_names = words.iter().step_by(2).eq(&self.names);
        let (out, pairs) = (&mut self.entries, words.len() as i64 / 2);
        out.integer(if shares_names { SAME_FIELDS } else { 0 });
        out.integer(id.0.wrapping_sub(self.base.0).cast_signed());
        out.integer(id.1.wrapping_sub(self.base.1).cast_signed());
        if shares_names {
            words
                .iter()
                .skip(1)
                .step_by(2)
                .for_each(|it| out.string(it));
        } else {
            out.integer(pairs);
            words.iter().for_each(|it| out.string(it));
        }
        // The number of the entry's elements, by which Redis walks backwards.
        out.integer(3 + if shares_names { pairs } else { 1 + 2 * pairs });
        self.count += 1;
    }

    fn write(self, out: &mut Output) {
        let mut head = Listpack::default();
        for number in [self.count, 0, self.names.len() as i64] {
            head.integer(number);
        }
        self.names.iter().for_each(|name| head.string(name));
        head.integer(0);
        out.string(&fixed_id(self.base));
        out.string(&head.finish(&self.entries));
    }
}

fn stream(all: &Collection, out: &mut Output) {
    let (mut nodes, mut count, mut open) = (Output::default(), 0, None::<Node>);
    for (id, fields) in all.entries(0..all.len()) {
        let words = Vec::from_iter(fields);
        let is_full = |it: &mut Node| it.count == NODE_ENTRIES || it.entries.len() > NODE_BYTES;
        if let Some(full) = open.take_if(is_full) {
            full.write(&mut nodes);
        }
        count += usize::from(open.is_none());
        (open.get_or_insert_with(|| Node::new(id, &words))).push(id, &words);
    }
    if let Some(last) = open {
        last.write(&mut nodes);
    }
    out.count(count);
    out.bytes(&nodes.0);
    let (counters, first) = (all.counters(), all.entries(0..all.len()).next());
    out.count(all.len());
    out.id(counters.last);
    out.id(first.map_or(Id(0, 0), |(id, _)| id));
    out.id(counters.max_deleted);
    out.number(counters.added);
    out.count(all.groups().len());
    for (name, group) in all.groups() {
        out.string(name);
        out.id(group.last_delivered);
        out.number(group.read.unwrap_or(u64::MAX));
        let pending = |consumer| all.pending_ids(name, consumer, Id::MIN..=Id::MAX);
        out.count(pending(None).count());
        for id in pending(None) {
            let entry = all.pending(name, id).unwrap_or_default();
            out.bytes(&fixed_id(id));
            out.bytes(&entry.delivered_ms.to_le_bytes());
            out.number(entry.deliveries);
        }
        out.count(all.consumers(name).count());
        for (consumer, times) in all.consumers(name) {
            out.string(consumer);
            out.bytes(&times.seen_ms.to_le_bytes());
            out.count(pending(Some(consumer)).count());
            pending(Some(consumer)).for_each(|id| out.bytes(&fixed_id(id)));
        }
    }
}
