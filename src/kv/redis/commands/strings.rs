//! Strings and counters.

use super::conditions::Condition;
use super::expiry::{Unit, until_in};
use super::prelude::*;
use crate::kv::api::transaction::Failure;
use crate::kv::data::decimal;
use crate::kv::data::stamp::Until;
use crate::resp::number::{NOT_A_FLOAT, NOT_AN_INTEGER, integer};

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("append key value", GROW, ONE, append, "Adds bytes at the end of a value"),
    row("decr key", GROW, ONE, |cx, words| add(cx, words[1], -1), "Subtracts one from a number"),
    row("decrby key amount", GROW, ONE, decrby, "Subtracts from a number"),
    row("get key", READ, ONE, |cx, words| get(cx, words[1]), "Returns a value"),
    row("getdel key", WRITE | POP, ONE, getdel, "Returns a value and deletes its key"),
    row("getex key [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|PERSIST]", WRITE, ONE, getex,
        "Returns a value and sets its time to live"),
    row("getrange key start end", READ, ONE, getrange, "Returns a part of a value"),
    row("getset key value", GROW, ONE, getset, "Sets a value and returns the old one"),
    row("incr key", GROW, ONE, |cx, words| add(cx, words[1], 1), "Adds one to a number"),
    row("incrby key amount", GROW, ONE, |cx, words| add(cx, words[1], integer_arg(words[2])?),
        "Adds to a number"),
    row("incrbyfloat key amount", GROW, ONE, incrbyfloat, "Adds a decimal number"),
    row("mget key [key ...]", READ, ALL, mget, "Returns several values atomically"),
    row("mset key value [key value ...]", GROW, PAIRS, mset, "Sets several values atomically"),
    row("msetnx key value [key value ...]", GROW, PAIRS, msetnx,
        "Sets values if none of the keys exists"),
    row("psetex key milliseconds value", GROW, ONE, |cx, words| setex(cx, words, Unit::Millis),
        "Sets a value and its time to live, in milliseconds"),
    row("set key value [NX|XX|IFEQ value|IFNE value|IFDEQ digest|IFDNE digest] [GET] \
        [EX seconds|PX ms|EXAT unix-time|PXAT unix-time-ms|KEEPTTL]",
        GROW, ONE, set, "Sets a value"),
    row("setex key seconds value", GROW, ONE, |cx, words| setex(cx, words, Unit::Seconds),
        "Sets a value and its time to live, in seconds"),
    row("setnx key value", GROW, ONE, msetnx, "Sets a value if the key does not exist"),
    row("setrange key offset value", GROW | SLOW, ONE, setrange, "Overwrites a part of a value"),
    row("strlen key", READ, ONE, strlen, "Returns the length of a value, in bytes"),
    row("substr key start end", READ, ONE, getrange, "Returns a part of a value"),
];

const PAIRS: Keys = Keys::Range(1, -1, 2);

fn get(cx: &Context, key: &[u8]) -> Outcome {
    cx.reply_with(cx.string(key)?)
}

/// The options of `SET` and `GETEX`.
#[derive(Default)]
struct SetOptions<'a> {
    /// Whether the key must exist (`XX`) or not (`NX`).
    exists: Option<bool>,
    condition: Option<Condition<'a>>,
    get: bool,
    /// `KEEPTTL` or `PERSIST`.
    has_no_ttl: bool,
    ttl: Option<(Unit, &'a [u8])>,
}

impl<'a> SetOptions<'a> {
    fn parse(cx: &Context, words: Words<'a>, is_set: bool) -> Outcome<Self> {
        let mut rest = Options(words);
        let mut options = Self::default();
        while let Some(word) = rest.0.first() {
            let is_plain = is_set && options.condition.is_none();
            if is_set
                && cx.is_v7_or_newer()
                && let Some(condition) = Condition::take(&mut rest)
            {
                let differs = |earlier: Condition| earlier.name != condition.name;
                if options.exists.is_some() || options.condition.is_some_and(differs) {
                    return Err(SYNTAX.into());
                }
                options.condition = Some(condition);
            } else if is_plain && options.exists != Some(true) && rest.flag("nx") {
                options.exists = Some(false);
            } else if is_plain && options.exists != Some(false) && rest.flag("xx") {
                options.exists = Some(true);
            } else if is_set && rest.flag("get") {
                options.get = true;
            } else if options.ttl.is_none() && rest.flag(if is_set { "keepttl" } else { "persist" })
            {
                options.has_no_ttl = true;
            } else {
                let is_free = |unit: &Unit| {
                    !options.has_no_ttl && options.ttl.is_none_or(|(earlier, _)| earlier == *unit)
                };
                let unit = Unit::of_option(word).filter(is_free).ok_or(SYNTAX)?;
                options.ttl = Some((unit, rest.0.get(1).ok_or(SYNTAX)?));
                rest.0 = &rest.0[2..];
            }
        }
        Ok(options)
    }
}

/// Sets a value with a TTL. A TTL that is not positive deletes the key.
fn set_for(cx: &mut Context, key: &[u8], value: &[u8], left_ms: i64) -> Outcome<()> {
    match until_in(cx, left_ms) {
        Some(until) => cx.set_string(key, value, Some(until)),
        None => cx.delete(key).map(drop),
    }
}

fn set(cx: &mut Context, words: Words) -> Outcome {
    let (key, value) = (words[1], words[2]);
    let options = SetOptions::parse(cx, &words[3..], true)?;
    let left = options.ttl.map(|(unit, time)| unit.positive_ms(time, cx.unix_ms, "set"));
    let left = left.transpose()?;

    let old = options.get.then(|| get(cx, key)).transpose()?;
    if let Some(wanted) = options.exists
        && cx.exists(key)? != wanted
    {
        return Ok(old.unwrap_or(Value::Null));
    }
    if let Some(condition) = options.condition
        && !condition.holds(cx.string(key)?)?
    {
        return Ok(old.unwrap_or(Value::Null));
    }

    match left {
        Some(left) => set_for(cx, key, value, left)?,
        None => cx.set_string(key, value, (!options.has_no_ttl).then_some(Until::Deleted))?,
    }
    Ok(old.unwrap_or(Value::OK))
}

fn setex(cx: &mut Context, words: Words, unit: Unit) -> Outcome {
    let left = unit.positive_ms(words[2], cx.unix_ms, &text(words[0]).to_ascii_lowercase())?;
    set_for(cx, words[1], words[3], left).map(|()| Value::OK)
}

fn getset(cx: &mut Context, words: Words) -> Outcome {
    let old = get(cx, words[1])?;
    cx.set_string(words[1], words[2], Some(Until::Deleted)).map(|()| old)
}

fn getdel(cx: &mut Context, words: Words) -> Outcome {
    let old = get(cx, words[1])?;
    cx.delete(words[1]).map(|_| old)
}

fn getex(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let options = SetOptions::parse(cx, &words[2..], false)?;
    let value = get(cx, key)?;
    let at = cx.at;
    if value == Value::Null {
        return Ok(value);
    }

    let until = match options.ttl {
        Some((unit, time)) => until_in(cx, unit.positive_ms(time, cx.unix_ms, "getex")?),
        None if options.has_no_ttl => Some(Until::Deleted),
        None => return Ok(value),
    };
    match until {
        Some(until) => cx.writing(key)?.set_until(at, key, until),
        None => cx.delete(key)?,
    };
    Ok(value)
}

fn length(cx: &Context, key: &[u8]) -> Outcome<usize> {
    Ok(cx.string(key)?.map_or(0, |value| value.len()))
}

fn strlen(cx: &mut Context, words: Words) -> Outcome {
    length(cx, words[1]).map(Value::count)
}

fn append(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let part = words[2];
    let len = length(cx, key)? + part.len();
    cx.check_length(len)?;

    let at = cx.at;
    let source = cx.source;
    let limits = cx.limits;
    let keys = cx.writing(key)?;
    keys.with_event("append", |keys| keys.append_unchecked(at, source, key, part, limits));
    Ok(Value::count(len))
}

/// As [`ranks`], except that a negative end before the start of the value is clamped to 0.
pub(super) fn span((start, end): (i64, i64), len: usize) -> std::ops::Range<usize> {
    ranks((start, if end < 0 { end.max(-(len as i64)) } else { end }), len)
}

fn getrange(cx: &mut Context, words: Words) -> Outcome {
    let (start, end) = two_integers(words[2], words[3])?;
    let Some(value) = cx.string(words[1])?.filter(|_| end >= 0 || start >= 0 || start <= end)
    else {
        return Ok(Value::text(""));
    };
    let wanted = span((start, end), value.len());
    { cx.room }.take(wanted.len())?;
    Ok(Value::Bulk(value.read(wanted).into()))
}

fn setrange(cx: &mut Context, words: Words) -> Outcome {
    let offset =
        usize::try_from(integer_arg(words[2])?).map_err(|_| "ERR offset is out of range")?;
    let key = words[1];
    let part = words[3];
    if part.is_empty() {
        return strlen(cx, words);
    }
    let len = cx.padded_length(key, offset + part.len())?;
    cx.overwrite("setrange", key, len, &[(offset, part)])?;
    Ok(Value::count(len))
}

fn add(cx: &mut Context, key: &[u8], amount: i64) -> Outcome {
    let present = match cx.string(key)? {
        Some(value) if value.len() > 20 => None,
        Some(value) => value.pieces().next().and_then(integer),
        None => Some(0),
    };
    let sum = present.ok_or(NOT_AN_INTEGER)?.checked_add(amount).ok_or(OVERFLOW)?;
    cx.set_string_as("incrby", key, sum.to_string().as_bytes(), None).map(|()| Value::Int(sum))
}

fn decrby(cx: &mut Context, words: Words) -> Outcome {
    let amount = integer_arg(words[2])?.checked_neg();
    add(cx, words[1], amount.ok_or("ERR decrement would overflow")?)
}

/// Adds decimal numbers. `invalid` is the error if one is malformed.
pub(super) fn add_decimals(
    present: &[u8],
    amount: &[u8],
    invalid: &'static str,
) -> Outcome<String> {
    decimal::add(present, amount).map_err(|failure| match failure {
        Failure::Infinite => "ERR increment would produce NaN or Infinity".into(),
        _ => invalid.into(),
    })
}

fn incrbyfloat(cx: &mut Context, words: Words) -> Outcome {
    let present = if cx.exists(words[1])? { cx.bytes(words[1])? } else { "0".into() };
    let sum = add_decimals(&present, words[2], NOT_A_FLOAT)?;
    cx.set_string_as("incrbyfloat", words[1], sum.as_bytes(), None).map(|()| Value::text(sum))
}

fn mget(cx: &mut Context, words: Words) -> Outcome {
    let mut values = Packer::default();
    let mut room = cx.room;
    for (place, key) in words[1..].iter().enumerate() {
        cx.prefetch(&words[1..], place);
        let value = cx.reply_with(cx.value(key)?.filter(|value| value.kind().is_none()))?;
        room.push(&mut values, value)?;
    }
    Ok(values.finish(Shape::Array))
}

fn pairs<'a>(words: Words<'a>) -> Outcome<&'a [[&'a [u8]; 2]]> {
    match words[1..].as_chunks() {
        (pairs, []) => Ok(pairs),
        _ => Err(wrong_arity(&text(words[0]).to_ascii_lowercase()).into()),
    }
}

fn mset(cx: &mut Context, words: Words) -> Outcome {
    for [key, value] in pairs(words)? {
        cx.set_string(key, value, Some(Until::Deleted))?;
    }
    Ok(Value::OK)
}

fn msetnx(cx: &mut Context, words: Words) -> Outcome {
    for [key, _] in pairs(words)? {
        if cx.exists(key)? {
            return Ok(Value::Int(0));
        }
    }
    mset(cx, words).map(|_| Value::Int(1))
}
