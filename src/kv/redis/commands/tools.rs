//! Internal commands: reading the clock, previewing a key, and loading [rows](RowType).

use super::keys::type_name;
use super::prelude::*;
use crate::kv::collection::rows::{Row, RowType};
use crate::kv::data::stamp::Until;
use crate::users::{Range, Right};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("clock", READ | SINCE_V6 | INTERNAL, NONE, clock, "Returns the reply to TIME"),
    row("loadrows key type length word [word ...]", GROW | SLOW | INTERNAL, ONE, load_rows,
        "Adds rows to a collection. Each is its number of words, then the words"),
    row("preview key count", READ | SLOW | INTERNAL, ONE, preview,
        "Returns the type, length, TTL, lease, revision and first rows of a key"),
];

/// A preview truncates each word to this many bytes, and each row to [`PREVIEW_ROW`] words.
const PREVIEW_WORD: usize = 1024;
const PREVIEW_ROW: usize = 201;
/// A preview gets no further row once it has this many bytes.
const PREVIEW_BYTES: usize = 256 << 10;

fn clock(cx: &mut Context, _: Words) -> Outcome {
    let now = cx.unix_us_or(cx.unix_ms as u64 * 1000);
    let parts = [now / 1_000_000, now % 1_000_000];
    Ok(Value::Array(parts.map(|part| Value::text(part.to_string())).into()))
}

/// Adds imported rows to a collection. An import deletes the key and loads the rows in one
/// transaction. An invalid row returns `Stop::Refused`, which rolls that transaction back; an
/// ordinary error would commit the deletion and lose the old value.
fn load_rows(cx: &mut Context, words: Words) -> Outcome {
    let now_ms = cx.ttl_time();
    let is_v5_or_older = cx.is_v5_or_older();
    let packs = cx.packs();
    let is_known = |row_type: &RowType| *row_type != RowType::IdleConsumer || !is_v5_or_older;
    let row_type = RowType::named(words[2]).filter(is_known);
    let row_type = row_type.ok_or_else(|| Stop::Refused(SYNTAX.into()))?;

    cx.update(words[1], row_type.kind(), "restore", |collection| {
        let mut copy = collection.clone();
        let mut rest = &words[3..];
        while let [length, after @ ..] = rest {
            let length = usize::try_from(integer_arg(length)?).ok();
            let split = length.and_then(|length| after.split_at_checked(length));
            let (row, after) = split.ok_or_else(|| Stop::Refused(SYNTAX.into()))?;
            if is_v5_or_older && row_type == RowType::Hash && row.len() == 3 {
                return Err(refusal("expected [field, value]"));
            }

            let added = row_type.parse(row).and_then(|row| copy.add_row(row, now_ms, packs));
            added.map_err(refusal)?;
            rest = after;
        }

        *collection = copy;
        Ok(Value::OK)
    })
}

/// Returns a key's type, length and first elements. It is a native read: a Redis read of an overdue
/// key needs a log entry, and `kvcli` also previews backup files, which have no log.
fn preview(cx: &mut Context, words: Words) -> Outcome {
    let count = usize::try_from(integer_arg(words[2])?).map_err(|_| SYNTAX)?;
    cx.allow(Right::Read, Range::one(words[1]))?;
    let settled_ms = cx.read_time().settled_ms;
    let found = cx
        .keys()
        .and_then(|keys| keys.value(words[1]).filter(|value| !keys.hides(value, settled_ms)));
    let Some(value) = found else {
        return Ok(Value::Null);
    };

    let (length, rows) = match value.collection() {
        Some(collection) => {
            let rows = collection.rows().take(count.min(collection.len()));
            (collection.len(), first_rows(rows.map(|(_, row)| row)))
        }
        None => {
            let start = value.pieces().flatten().take(PREVIEW_WORD);
            let start: Vec<u8> = start.copied().collect();
            let row = Value::Array(vec![Value::count(1), word(&start, value.len())]);
            (value.len(), Vec::from_iter((count > 0).then_some(row)))
        }
    };

    let number = |number: u64| Value::Int(number as i64);
    let (ttl_ms, lease) = match value.until() {
        Until::Time(end) => (number(end.saturating_sub(cx.ttl_time())), Value::Null),
        Until::Lease(id) => (Value::Null, number(id)),
        Until::Deleted => (Value::Null, Value::Null),
    };

    let details = cx.keys().and_then(|keys| keys.details());
    let reply = Value::Array(vec![
        Value::text(type_name(value)),
        Value::count(length),
        ttl_ms,
        lease,
        number(details.map_or(0, |details| details.stamp(value).modified)),
        Value::Array(rows),
    ]);
    cx.charge_v5(reply.size() / 64)?;
    { cx.room }.take_value(&reply).map(|()| reply)
}

/// Each row as its number of words, then its first words.
fn first_rows<'a>(rows: impl Iterator<Item = Row<'a>>) -> Vec<Value> {
    let rows = rows.map(|row| {
        let words = row.iter().take(PREVIEW_ROW).map(|bytes| word(bytes, bytes.len()));
        Value::Array([Value::count(row.len())].into_iter().chain(words).collect())
    });

    let mut bytes = 0;
    let fitting = rows.take_while(|row| {
        let before = bytes;
        bytes += row.size();
        before < PREVIEW_BYTES
    });
    fitting.collect()
}

/// A word's length and its first bytes. Text is cut between characters, so that it remains text.
fn word(bytes: &[u8], length: usize) -> Value {
    let mut start = &bytes[..bytes.len().min(PREVIEW_WORD)];
    if let Err(error) = str::from_utf8(start)
        && error.error_len().is_none()
        && start.len() < length
    {
        start = &start[..error.valid_up_to()];
    }
    Value::Array(vec![Value::count(length), Value::copied(start)])
}
