//! Streams: adding, trimming and reading ranges. See also `groups`, `claims` and `stream_info`.

use std::ops::RangeInclusive;

use super::lists::length;
use super::prelude::*;
use crate::kv::collection::stream::{Counters, Fields, Id};
use crate::kv::policy::cluster_version::{V6_BUDGET, V8_ISOLATION};
use crate::resp::number::ShortText;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("xadd key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value \
        [field value ...]", GROW, ONE, xadd, "Appends an entry"),
    row("xdel key id [id ...]", WRITE, ONE, xdel, "Deletes entries"),
    row("xlen key", READ, ONE, |cx, words| length(cx, words, Kind::Stream), "Counts the entries"),
    row("xrange key start end [COUNT count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, false), "Returns a range of entries"),
    row("xrevrange key end start [COUNT count]", READ | SLOW, ONE,
        |cx, words| range(cx, words, true), "Returns a range of entries, the last first"),
    row("xsetid key id [ENTRIESADDED count] [MAXDELETEDID id]", WRITE, ONE, xsetid,
        "Sets the last id of a stream"),
    row("xtrim key MAXLEN|MINID [=|~] threshold [LIMIT count]", WRITE, ONE, xtrim,
        "Deletes the oldest entries"),
];

const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
/// Approximate trimming removes multiples of this, as Redis removes whole nodes of this size.
const TRIM_STEP: usize = 100;
/// From cluster version 6, it leaves no more bytes of excess entries than such a node holds.
const TRIM_BYTES: usize = 4096;

fn number(digits: &[u8]) -> Option<u64> {
    str::from_utf8(digits).ok()?.parse().ok()
}

/// Parses `ms-seq`, or `ms` with the sequence number `missing`.
fn id_or(word: &[u8], missing: u64) -> Outcome<Id> {
    let mut parts = word.splitn(2, |byte| *byte == b'-').map(number);
    let id = parts.next().flatten().zip(parts.next().unwrap_or(Some(missing)));
    Ok(id.filter(|_| word.len() < 128).map(|(ms, seq)| Id(ms, seq)).ok_or(INVALID_ID)?)
}

pub(super) fn id(word: &[u8]) -> Outcome<Id> {
    id_or(word, 0)
}

/// As [`id_or`], and `-` and `+` are the lowest and the highest id.
pub(super) fn id_or_end(word: &[u8], missing: u64) -> Outcome<Id> {
    match word {
        b"-" => Ok(Id::MIN),
        b"+" => Ok(Id::MAX),
        _ => id_or(word, missing),
    }
}

/// The first id of a range. `(` excludes the given one.
pub(super) fn start_id(word: &[u8]) -> Outcome<Id> {
    match word.strip_prefix(b"(") {
        Some(word) => Ok(id(word)?.next().ok_or("ERR invalid start ID for the interval")?),
        None => id_or_end(word, 0),
    }
}

pub(super) fn interval(start: &[u8], end: &[u8]) -> Outcome<RangeInclusive<Id>> {
    Ok(start_id(start)?..=match end.strip_prefix(b"(") {
        Some(end) => {
            id_or(end, u64::MAX)?.previous().ok_or("ERR invalid end ID for the interval")?
        }
        None => id_or_end(end, u64::MAX)?,
    })
}

fn text_of(Id(ms, seq): Id) -> ShortText {
    let (mut first, mut second) = (itoa::Buffer::new(), itoa::Buffer::new());
    ShortText::of(&[first.format(ms).as_bytes(), b"-", second.format(seq).as_bytes()])
}

impl From<Id> for Value {
    fn from(id: Id) -> Self {
        Self::copied(text_of(id).as_ref())
    }
}

impl Element for Id {
    fn encode(self, out: &mut Vec<u8>) -> Size {
        text_of(self).as_ref().encode(out)
    }
}

/// The reply for an entry is the pair of its id and its fields.
impl Element for Fields<'_> {
    fn encode(self, out: &mut Vec<u8>) -> Size {
        Array(self).encode(out)
    }
}

#[derive(Clone, Copy)]
enum Threshold {
    Length(usize),
    Id(Id),
}

/// The options of `XADD` and `XTRIM`.
#[derive(Default)]
struct Trim {
    threshold: Option<Threshold>,
    is_approximate: bool,
    limit: Option<usize>,
    must_exist: bool,
}

impl Trim {
    /// Reads options up to the first other word.
    fn parse(options: &mut Options, is_add: bool) -> Outcome<Self> {
        let mut trim = Self::default();
        while let Some(word) = options.0.first() {
            if let Some(mut value) = options.value("maxlen").or_else(|| options.value("minid")) {
                if trim.threshold.is_some() {
                    return Err(
                        "ERR syntax error, MAXLEN and MINID options at the same time are not \
                                compatible"
                            .into(),
                    );
                }
                if let (b"~" | b"=", [next, rest @ ..]) = (value, options.0) {
                    trim.is_approximate = value == b"~";
                    value = next;
                    options.0 = rest;
                }
                trim.threshold = Some(if is(word, "maxlen") {
                    Threshold::Length(not_negative(value, "MAXLEN")?)
                } else {
                    Threshold::Id(id(value)?)
                });
            } else if let Some(value) = options.value("limit") {
                trim.limit = Some(not_negative(value, "LIMIT")?);
            } else if is_add && options.flag("nomkstream") {
                trim.must_exist = true;
            } else if is_add {
                break;
            } else {
                return Err(SYNTAX.into());
            }
        }
        Ok(trim)
    }

    fn check(&self, is_add: bool) -> Outcome<()> {
        Err(match (self.threshold, self.limit) {
            (None, Some(1..)) => {
                "ERR syntax error, LIMIT cannot be used without specifying a trimming strategy"
            }
            (None, _) if !is_add => {
                "ERR syntax error, XTRIM must be called with a trimming strategy"
            }
            (_, Some(_)) if !self.is_approximate => {
                "ERR syntax error, LIMIT cannot be used without the special ~ option"
            }
            _ => return Ok(()),
        }
        .into())
    }

    /// Returns how many entries it has removed.
    fn apply(&self, stream: &mut Collection, version: u32) -> usize {
        let is_v5_or_older = version < V6_BUDGET;
        let mut count = match self.threshold {
            Some(Threshold::Length(len)) => stream.len().saturating_sub(len),
            Some(Threshold::Id(id)) => stream.ranks_of(id..=id).start,
            None => 0,
        };

        if self.is_approximate {
            let limit = self.limit.map_or(100 * TRIM_STEP, unlimited_if_zero);
            count = count.min(limit);
            // As a node in Redis, a step begins at a fixed entry, whatever was trimmed before.
            let removed = || stream.counters().added.saturating_sub(stream.len() as u64);
            let offset = if is_v5_or_older { 0 } else { removed() % TRIM_STEP as u64 };
            let excess = count.saturating_sub((offset as usize + count) % TRIM_STEP)..count;
            if count < stream.len()
                && (is_v5_or_older || fits_a_node(stream, excess.clone(), version))
            {
                count = excess.start;
            }
        }

        stream.splice(0..count, None);
        count
    }
}

/// Redis stores the names of the fields once for a node, so only the values count.
fn fits_a_node(stream: &Collection, ranks: std::ops::Range<usize>, version: u32) -> bool {
    // Earlier versions charge the budget for visiting each value.
    if version >= V8_ISOLATION && stream.most_value_bytes(ranks.clone()) <= TRIM_BYTES {
        return true;
    }
    let entries = stream.entries(ranks);
    let mut bytes = 0;
    let mut values = entries.flat_map(|(_, fields)| fields.skip(1).step_by(2));
    values.all(|value| {
        // Empty values count too, or every `XADD` could visit millions of them.
        bytes += value.len().max(1);
        bytes <= TRIM_BYTES
    })
}

fn not_negative(word: &[u8], name: &str) -> Outcome<usize> {
    let number = usize::try_from(integer_arg(word)?);
    Ok(number.map_err(|_| format!("ERR The {name} argument must be >= 0."))?)
}

/// The id of a new entry. Ids never go back, even if the clocks of nodes differ.
fn next_id(last: Id, wanted: (Option<u64>, Option<u64>), unix_ms: u64) -> Outcome<Id> {
    let error = "ERR The stream has exhausted the last possible ID, unable to add more items";
    let next = last.next().ok_or(error)?;
    let id = match wanted {
        (None, _) => next.max(Id(unix_ms, 0)),
        (Some(ms), None) if ms == next.0 => next,
        (Some(ms), seq) => Id(ms, seq.unwrap_or(0)),
    };
    let error = "ERR The ID specified in XADD is equal or smaller than the target stream top item";
    if id <= last {
        return Err(error.into());
    }
    Ok(id)
}

fn xadd(cx: &mut Context, words: Words) -> Outcome {
    let mut options = Options(&words[2..]);
    let trim = Trim::parse(&mut options, true)?;
    let wanted = match options.0.first().copied() {
        None | Some(b"*") => (None, None),
        Some([ms @ .., b'-', b'*']) => (Some(number(ms).ok_or(INVALID_ID)?), None),
        Some(word) => id(word).map(|id| (Some(id.0), Some(id.1)))?,
    };

    trim.check(true)?;
    let fields = options.0.get(1..).unwrap_or_default();
    if fields.is_empty() || fields.len() % 2 == 1 {
        return Err(wrong_arity("xadd").into());
    }
    if wanted == (Some(0), Some(0)) {
        return Err("ERR The ID specified in XADD must be greater than 0-0".into());
    }
    let bytes = fields.iter().map(|field| field.len()).sum();
    cx.limits.check_value("the entry", bytes).map_err(refusal)?;

    let unix_ms = cx.unix_ms as u64;
    let version = cx.version;
    let packs = cx.packs();
    let mut trimmed = 0;
    let reply = cx.update(words[1], Kind::Stream, "xadd", |stream| {
        if trim.must_exist && !stream.exists() {
            return Ok(Value::Null);
        }
        let id = next_id(stream.counters().last, wanted, unix_ms)?;
        stream.append_entry(id, fields, packs);
        trimmed = trim.apply(stream, version);
        Ok(id.into())
    })?;

    if trimmed > 0 {
        cx.stream_event("xtrim", words[1]);
    }
    Ok(reply)
}

fn xtrim(cx: &mut Context, words: Words) -> Outcome {
    let trim = Trim::parse(&mut Options(&words[2..]), false)?;
    trim.check(false)?;
    let version = cx.version;
    cx.update(words[1], Kind::Stream, "xtrim", |stream| {
        Ok(Value::count(trim.apply(stream, version)))
    })
}

pub(super) fn ids(words: Words) -> Outcome<Vec<Id>> {
    words.iter().map(|word| id(word)).collect()
}

fn xdel(cx: &mut Context, words: Words) -> Outcome {
    cx.update(words[1], Kind::Stream, "xdel", |stream| {
        let before = stream.len();
        for id in if stream.exists() { ids(&words[2..])? } else { Vec::new() } {
            let ranks = stream.ranks_of(id..=id);
            let old = stream.counters();
            if !ranks.is_empty() {
                stream.splice(ranks, None);
                stream.set_counters(Counters { max_deleted: old.max_deleted.max(id), ..old });
            }
        }
        Ok(Value::count(before - stream.len()))
    })
}

fn range(cx: &mut Context, words: Words, is_reversed: bool) -> Outcome {
    let ids =
        if is_reversed { interval(words[3], words[2])? } else { interval(words[2], words[3])? };
    let mut options = Options(&words[4..]);
    let mut count = usize::MAX;
    while options.remain() {
        count = integer_arg(options.value("count").ok_or(SYNTAX)?)?.max(0) as usize;
    }

    let stream = cx.read(words[1], Kind::Stream)?;
    if count == 0 && stream.exists() {
        return Ok(Value::NullArray);
    }
    let entries = directed(stream.entries(stream.ranks_of(ids)), is_reversed);
    cx.room.array(entries.take(count))
}

fn xsetid(cx: &mut Context, words: Words) -> Outcome {
    let last = id(words[2])?;
    let mut options = Options(&words[3..]);
    let mut added = None;
    let mut max_deleted = Id::MIN;
    while options.remain() {
        if let Some(value) = options.value("entriesadded") {
            let count = u64::try_from(integer_arg(value)?);
            added = Some(count.map_err(|_| "ERR entries_added must be positive")?);
        } else {
            max_deleted = id(options.value("maxdeletedid").ok_or(SYNTAX)?)?;
            if last < max_deleted {
                return Err("ERR The ID specified in XSETID is smaller than the provided \
                            max_deleted_entry_id"
                    .into());
            }
        }
    }

    let is_v5_or_older = cx.is_v5_or_older();
    cx.update(words[1], Kind::Stream, "xsetid", |stream| {
        let old = stream.exists().then(|| stream.counters()).ok_or(NO_KEY)?;
        // `XADD` could otherwise use the id of a deleted entry again.
        if last < old.max_deleted && !is_v5_or_older {
            let error = "ERR The ID specified in XSETID is smaller than current";
            return Err(format!("{error} max_deleted_entry_id").into());
        }
        if stream.entries(0..stream.len()).next_back().is_some_and(|(top, _)| last < top) {
            return Err(
                "ERR The ID specified in XSETID is smaller than the target stream top item".into(),
            );
        }
        if added.is_some_and(|added| added < stream.len() as u64) {
            return Err(
                "ERR The entries_added specified in XSETID is smaller than the target stream \
                        length"
                    .into(),
            );
        }

        let max_deleted = if max_deleted == Id::MIN { old.max_deleted } else { max_deleted };
        stream.set_counters(Counters { last, max_deleted, added: added.unwrap_or(old.added) });
        Ok(Value::OK)
    })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::data::digest::mix;
    use crate::kv::policy::cluster_version::V7_DATABASES;

    /// Adds generated entries to a capped stream. Returns what each trim removed, and their work.
    fn trims(version: u32, longest: u64) -> (Vec<usize>, u64) {
        let trim = Trim {
            threshold: Some(Threshold::Length(50)),
            is_approximate: true,
            ..Trim::default()
        };
        let mut stream = Collection::new(Kind::Stream);
        let mut counts = Vec::new();
        let mut work = 0;
        for number in 1..400 {
            let value = vec![b'v'; (mix(number) % longest) as usize];
            stream.append_entry(Id(number, 0), &[&b"name"[..], &value[..]], true);
            let unit = budget::start(budget::Budget::UNLIMITED);
            counts.push(trim.apply(&mut stream, version));
            work += unit.finish();
        }
        (counts, work)
    }

    #[test]
    fn approximate_trimming_removes_the_same_entries_without_visiting_them() {
        for longest in [1, 30, 80, 90] {
            let (old_counts, old_work) = trims(V7_DATABASES, longest);
            let (counts, work) = trims(V8_ISOLATION, longest);
            assert_eq!(counts, old_counts, "values below {longest} bytes");
            assert!(2 * work < old_work, "{longest}: {work} of {old_work}");
        }
    }
}
