//! Encodes a value as a payload. Redis refuses a payload of a newer version than its own, so each
//! type uses the oldest encoding that holds it.

use super::packed::{Listpack, is_disputed};
use super::streams::SAME_FIELDS;
use super::{CHECKSUM, Dialect, kind};
use crate::kv::collection::stream::Id;
use crate::kv::collection::{Collection, Kind};
use crate::kv::policy::budget;
use crate::kv::policy::cluster_version::V8_ISOLATION;

/// The default size of a stream's nodes in Redis.
const NODE_ENTRIES: i64 = 100;
const NODE_BYTES: usize = 4096;

#[derive(Default)]
pub(super) struct Output {
    pub buffer: Vec<u8>,
    /// Whether a stream with a [disputed](is_disputed) string was written.
    is_disputed: bool,
}

impl Output {
    fn with_capacity(bytes: usize) -> Self {
        Self { buffer: Vec::with_capacity(bytes), is_disputed: false }
    }

    pub fn bytes(&mut self, bytes: &[u8]) {
        budget::allocate(bytes.len());
        self.buffer.extend_from_slice(bytes);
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

    pub fn count(&mut self, count: usize) {
        self.number(count as u64);
    }

    pub fn string(&mut self, bytes: &[u8]) {
        self.count(bytes.len());
        self.bytes(bytes);
    }

    fn id(&mut self, id: Id) {
        self.number(id.0);
        self.number(id.1);
    }

    fn finish(mut self, dialect: Dialect) -> Vec<u8> {
        self.bytes(&dialect.version().to_le_bytes());
        budget::work(self.buffer.len());
        let checksum = CHECKSUM.checksum(&self.buffer);
        self.bytes(&checksum.to_le_bytes());
        self.buffer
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
    let mut out = Output::with_capacity(len + 20);
    out.bytes(&[kind::STRING]);
    out.count(len);
    pieces.for_each(|piece| out.bytes(piece));
    out.finish(Dialect::Redis5)
}

/// The payload of a collection. `unix_ms` converts the cluster time at which a field expires.
pub(in crate::kv) fn dump_collection(
    all: &Collection,
    cluster_version: u32,
    unix_ms: impl Fn(u64) -> u64,
) -> Vec<u8> {
    let encoded = |dialect| {
        let mut out = Output::with_capacity(all.size() + 64);
        out.bytes(&[type_byte(all, dialect)]);
        collection(all, dialect, &unix_ms, &mut out);
        out
    };

    let oldest = Dialect::for_type_of(all);
    let out = encoded(oldest);
    if !out.is_disputed || cluster_version < V8_ISOLATION {
        return out.finish(oldest);
    }

    // Every server that would crash on the new form refuses this version. No version could keep
    // the old form from a new server.
    budget::free(out.buffer.len());
    drop(out);
    encoded(Dialect::Redis8_8).finish(Dialect::Redis8_8)
}

pub(super) fn type_byte(all: &Collection, dialect: Dialect) -> u8 {
    match all.kind {
        Kind::List => kind::LIST,
        Kind::Set => kind::SET,
        Kind::SortedSet => kind::SORTED_SET,
        Kind::Hash if !all.has_field_ttls() => kind::HASH,
        Kind::Hash if dialect.is_valkey() => kind::VALKEY_HASH_WITH_TTLS,
        Kind::Hash => kind::HASH_WITH_TTLS,
        Kind::Stream if dialect >= Dialect::Redis7_2 => kind::STREAM_3,
        Kind::Stream if dialect >= Dialect::Redis7_0 => kind::STREAM_2,
        Kind::Stream => kind::STREAM_1,
    }
}

/// Writes the value that follows a collection's [`type_byte`].
pub(super) fn collection(
    all: &Collection,
    dialect: Dialect,
    unix_ms: &dyn Fn(u64) -> u64,
    out: &mut Output,
) {
    let len = all.len();
    // Redis counts the fields' times from the earliest, and Valkey writes each behind its field.
    let earliest = all.first_field_end().filter(|_| !dialect.is_valkey()).map(unix_ms);
    let appends_ends = dialect.is_valkey() && all.has_field_ttls();
    earliest.inspect(|end| out.bytes(&end.to_le_bytes()));
    if all.kind != Kind::Stream {
        out.count(len);
    }

    match all.kind {
        Kind::List => all.elements(0..len).for_each(|element| out.string(element)),
        Kind::Set => all.fields().for_each(|(member, _)| out.string(member)),
        Kind::SortedSet => all.scored(0..len).for_each(|(member, score)| {
            out.string(member);
            out.bytes(&score.to_le_bytes());
        }),
        Kind::Hash => all.fields().for_each(|(name, value)| {
            if let Some(earliest) = earliest {
                let expires_ms = all.field_end(name).map(unix_ms);
                out.number(expires_ms.map_or(0, |ms| ms.saturating_sub(earliest) + 1));
            }
            out.string(name);
            out.string(value);
            if appends_ends {
                out.bytes(&all.field_end(name).map_or(u64::MAX, unix_ms).to_le_bytes());
            }
        }),
        Kind::Stream => {
            stream(all, dialect, out);
            groups(all, dialect, out);
        }
    }
}

/// The entries of a stream that share one listpack.
struct Node<'a> {
    base: Id,
    names: Vec<&'a [u8]>,
    count: i64,
    entries: Listpack,
}

impl<'a> Node<'a> {
    fn new(base: Id, words: &[&'a [u8]], dialect: Dialect) -> Self {
        Self {
            base,
            names: words.iter().step_by(2).copied().collect(),
            count: 0,
            entries: Listpack::new(dialect),
        }
    }

    fn push(&mut self, id: Id, words: &[&[u8]]) {
        let shares_names = words.iter().step_by(2).eq(&self.names);
        let out = &mut self.entries;
        let pairs = words.len() as i64 / 2;
        out.integer(if shares_names { SAME_FIELDS } else { 0 });
        out.integer(id.0.wrapping_sub(self.base.0).cast_signed());
        out.integer(id.1.wrapping_sub(self.base.1).cast_signed());

        if shares_names {
            words.iter().skip(1).step_by(2).for_each(|value| out.string(value));
        } else {
            out.integer(pairs);
            words.iter().for_each(|word| out.string(word));
        }

        // The number of the entry's elements, by which Redis walks backwards.
        out.integer(3 + if shares_names { pairs } else { 1 + 2 * pairs });
        self.count += 1;
    }

    fn write(self, dialect: Dialect, out: &mut Output) {
        let mut head = Listpack::new(dialect);
        for number in [self.count, 0, self.names.len() as i64] {
            head.integer(number);
        }
        self.names.iter().for_each(|name| head.string(name));
        head.integer(0);

        out.string(&fixed_id(self.base));
        out.string(&head.finish(&self.entries));
    }
}

fn stream(all: &Collection, dialect: Dialect, out: &mut Output) {
    let mut nodes = Output::default();
    let mut count = 0;
    let mut open = None::<Node>;
    for (id, fields) in all.entries(0..all.len()) {
        let words = Vec::from_iter(fields);
        out.is_disputed |= words.iter().copied().any(is_disputed);
        let is_full =
            |node: &mut Node| node.count == NODE_ENTRIES || node.entries.len() > NODE_BYTES;
        if let Some(full) = open.take_if(is_full) {
            full.write(dialect, &mut nodes);
        }
        count += usize::from(open.is_none());
        open.get_or_insert_with(|| Node::new(id, &words, dialect)).push(id, &words);
    }
    if let Some(last) = open {
        last.write(dialect, &mut nodes);
    }

    out.count(count);
    out.bytes(&nodes.buffer);

    let counters = all.counters();
    let first = all.entries(0..all.len()).next();
    out.count(all.len());
    out.id(counters.last);
    if dialect >= Dialect::Redis7_0 {
        out.id(first.map_or(Id(0, 0), |(id, _)| id));
        out.id(counters.max_deleted);
        out.number(counters.added);
    }
}

fn groups(all: &Collection, dialect: Dialect, out: &mut Output) {
    out.count(all.groups().len());
    for (name, group) in all.groups() {
        out.string(name);
        out.id(group.last_delivered);
        if dialect >= Dialect::Redis7_0 {
            out.number(group.read.unwrap_or(u64::MAX));
        }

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
            if dialect >= Dialect::Redis7_2 {
                out.bytes(&times.active_ms.unwrap_or(u64::MAX).to_le_bytes());
            }
            out.count(pending(Some(consumer)).count());
            pending(Some(consumer)).for_each(|id| out.bytes(&fixed_id(id)));
        }
    }
}
