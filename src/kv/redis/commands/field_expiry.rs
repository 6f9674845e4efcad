//! The TTLs of hash fields. Absolute times are converted as for [keys](super::expiry).

use super::expiry::Unit;
use super::prelude::*;
use crate::kv::collection::field_ttls::MAX_FIELD_TTL_MS;

const SETS: Flags = GROW | SINCE_V6;
const READS: Flags = READ | SINCE_V6;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("hexpire key seconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", SETS, ONE,
        |cx, words| expire(cx, words, Unit::Seconds), "Sets the TTL of fields, in seconds"),
    row("hexpireat key unix-time [NX|XX|GT|LT] FIELDS numfields field [field ...]", SETS, ONE,
        |cx, words| expire(cx, words, Unit::AtSeconds), "Sets when fields expire, in Unix seconds"),
    row("hexpiretime key FIELDS numfields field [field ...]", READS, ONE,
        |cx, words| ttl(cx, words, Unit::AtSeconds), "Returns when fields expire, in Unix seconds"),
    row("hpersist key FIELDS numfields field [field ...]", WRITE | SINCE_V6, ONE, persist,
        "Removes the TTL of fields"),
    row("hpexpire key milliseconds [NX|XX|GT|LT] FIELDS numfields field [field ...]", SETS, ONE,
        |cx, words| expire(cx, words, Unit::Millis), "Sets the TTL of fields, in milliseconds"),
    row("hpexpireat key unix-time-ms [NX|XX|GT|LT] FIELDS numfields field [field ...]", SETS, ONE,
        |cx, words| expire(cx, words, Unit::AtMillis), "Sets when fields expire, in Unix ms"),
    row("hpexpiretime key FIELDS numfields field [field ...]", READS, ONE,
        |cx, words| ttl(cx, words, Unit::AtMillis), "Returns when fields expire, in Unix ms"),
    row("hpttl key FIELDS numfields field [field ...]", READS, ONE,
        |cx, words| ttl(cx, words, Unit::Millis), "Returns the TTL of fields, in milliseconds"),
    row("httl key FIELDS numfields field [field ...]", READS, ONE,
        |cx, words| ttl(cx, words, Unit::Seconds), "Returns the TTL of fields, in seconds"),
];

// The reply for each field.
const NO_FIELD: i64 = -2;
const NO_TTL: i64 = -1;
const CONDITION_FAILED: i64 = 0;
const DONE: i64 = 1;
const DELETED: i64 = 2;

pub(super) const BAD_COUNT: &str = "ERR Number of fields must be a positive integer";

/// Parses `FIELDS numfields field...`.
pub(super) fn names<'a>(words: Words<'a>, bad_count: &'static str) -> Outcome<Words<'a>> {
    let mut options = Options(words);
    let count = options
        .value("fields")
        .ok_or("ERR Mandatory argument FIELDS is missing or not at the right position")?;
    if at_least(count, 1, bad_count)? != options.0.len() {
        return Err("ERR The `numfields` parameter must match the number of arguments".into());
    }
    Ok(options.0)
}

/// Parses an expiry argument to a TTL in milliseconds; below 1 if it is past.
pub(super) fn left_ms(cx: &Context, command: &[u8], time: &[u8], unit: Unit) -> Outcome<i64> {
    if integer_arg(time)? < 0 {
        return Err("ERR invalid expire time, must be >= 0".into());
    }
    let command = text(command).to_ascii_lowercase();
    let left = unit.left_ms(time, cx.unix_ms, &command)?;
    if left.saturating_add(cx.unix_ms) > MAX_FIELD_TTL_MS as i64 {
        return Err(super::expiry::invalid(&command).into());
    }
    Ok(left)
}

fn expire(cx: &mut Context, words: Words, unit: Unit) -> Outcome {
    // The type is checked before the arguments.
    cx.read_fields(words[1], Kind::Hash, &[])?;

    let left = left_ms(cx, words[0], words[2], unit)?;
    let mut options = Options(&words[3..]);
    let condition = ["nx", "xx", "gt", "lt"].into_iter().find(|name| options.flag(name));
    let bad_count = "ERR Parameter `numFields` should be greater than 0";
    let names = names(options.0, bad_count)?;

    let expires_ms = cx.ttl_time().saturating_add_signed(left);
    let is_allowed = |old: Option<u64>| match condition {
        Some("nx") => old.is_none(),
        Some("xx") => old.is_some(),
        Some("gt") => old.is_some_and(|old| expires_ms > old),
        Some(_) => old.is_none_or(|old| expires_ms < old),
        None => true,
    };

    let event = if left > 0 { "hexpire" } else { "hdel" };
    change_each(cx, words[1], names, event, |hash, name| {
        if !is_allowed(hash.field_end(name)) {
            CONDITION_FAILED
        } else if left > 0 {
            hash.set_field_end(name, expires_ms);
            DONE
        } else {
            hash.remove_field(name);
            DELETED
        }
    })
}

fn persist(cx: &mut Context, words: Words) -> Outcome {
    cx.read_fields(words[1], Kind::Hash, &[])?;
    let names = names(&words[2..], BAD_COUNT)?;
    change_each(cx, words[1], names, "hpersist", |hash, name| {
        if hash.persist_field(name) { DONE } else { NO_TTL }
    })
}

/// Calls `change` for each named field that exists, and replies with the results.
fn change_each(
    cx: &mut Context,
    key: &[u8],
    names: Words,
    event: &'static str,
    mut change: impl FnMut(&mut Collection, &[u8]) -> i64,
) -> Outcome {
    cx.expire_fields(key, names.iter().copied());
    let room = cx.room;
    cx.update(key, Kind::Hash, event, |hash| {
        let results = names.iter().map(|name| match hash.field(name) {
            Some(_) => change(hash, name),
            None => NO_FIELD,
        });
        room.array(results.map(Value::Int))
    })
}

fn ttl(cx: &mut Context, words: Words, unit: Unit) -> Outcome {
    let names = names(&words[2..], BAD_COUNT);
    let hash = cx.read_fields(words[1], Kind::Hash, names.as_deref().unwrap_or_default())?;

    let results = names?.iter().map(|name| {
        if hash.field(name).is_none() {
            return NO_FIELD;
        }
        let Some(end) = hash.field_end(name) else {
            return NO_TTL;
        };

        let left = end.saturating_sub(cx.ttl_time()).min(i64::MAX as u64) as i64;
        unit.of_ttl(left, cx.unix_ms, 999)
    });
    cx.room.array(results.map(Value::Int))
}
