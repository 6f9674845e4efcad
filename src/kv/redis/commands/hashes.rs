//! Hashes.

use super::lists::length;
use super::prelude::*;
use super::strings::add_decimals;
use crate::resp::number::integer;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("hdel key field [field ...]", WRITE, ONE, |cx, words| remove(cx, words, Kind::Hash),
        "Deletes fields"),
    row("hexists key field", READ, ONE, |cx, words| contains(cx, words, Kind::Hash),
        "Tells whether a field exists"),
    row("hget key field", READ, ONE, hget, "Returns the value of a field"),
    row("hgetall key", READ | SLOW, ONE, hgetall, "Returns all fields and values"),
    row("hincrby key field amount", GROW, ONE, hincrby, "Adds to a field's number"),
    row("hincrbyfloat key field amount", GROW, ONE, hincrbyfloat, "Adds a decimal number"),
    row("hkeys key", READ | SLOW, ONE, hkeys, "Returns all fields"),
    row("hlen key", READ, ONE, |cx, words| length(cx, words, Kind::Hash), "Counts the fields"),
    row("hmget key field [field ...]", READ, ONE, hmget, "Returns the values of fields"),
    row("hmset key field value [field value ...]", GROW, ONE,
        |cx, words| hset(cx, words).map(|_| Value::OK), "Sets fields"),
    row("hrandfield key [count [WITHVALUES]]", READ | COUNTED, ONE,
        |cx, words| random(cx, words, Kind::Hash), "Returns random fields"),
    row("hscan key cursor [MATCH pattern] [COUNT count] [NOVALUES]", READ | SLOW, ONE,
        |cx, words| scan(cx, words, Kind::Hash), "Returns some fields, and a cursor"),
    row("hset key field value [field value ...]", GROW, ONE, hset,
        "Sets fields, and counts the new ones"),
    row("hsetnx key field value", GROW, ONE, hsetnx, "Sets a field that does not exist"),
    row("hstrlen key field", READ, ONE, hstrlen, "Returns the length of a field's value"),
    row("hvals key", READ | SLOW, ONE, hvals, "Returns all values"),
];

fn hset(cx: &mut Context, words: Words) -> Outcome {
    let (pairs, []) = words[2..].as_chunks::<2>() else {
        return Err(wrong_arity(&text(words[0]).to_ascii_lowercase()).into());
    };
    cx.expire_fields(words[1], pairs.iter().map(|[name, _]| *name));
    cx.update(words[1], Kind::Hash, "hset", |hash| {
        let added = pairs.iter().filter(|[name, value]| hash.set_field(name, value));
        Ok(Value::count(added.count()))
    })
}

fn hsetnx(cx: &mut Context, words: Words) -> Outcome {
    cx.expire_fields(words[1], [words[2]].into_iter());
    cx.update(words[1], Kind::Hash, "hset", |hash| {
        Ok(Value::flag(hash.field(words[2]).is_none() && hash.set_field(words[2], words[3])))
    })
}

/// `HDEL` and `SREM`.
pub(super) fn remove(cx: &mut Context, words: Words, kind: Kind) -> Outcome {
    if kind == Kind::Hash {
        cx.expire_fields(words[1], words[2..].iter().copied());
    }
    cx.update(words[1], kind, if kind == Kind::Hash { "hdel" } else { "srem" }, |all| {
        Ok(Value::count(words[2..].iter().filter(|name| all.remove_field(name)).count()))
    })
}

/// `HEXISTS` and `SISMEMBER`.
pub(super) fn contains(cx: &mut Context, words: Words, kind: Kind) -> Outcome {
    Ok(Value::flag(cx.read_fields(words[1], kind, &words[2..])?.field(words[2]).is_some()))
}

fn hget(cx: &mut Context, words: Words) -> Outcome {
    let hash = cx.read_fields(words[1], Kind::Hash, &words[2..])?;
    let values = words[2..].iter().map(|name| hash.field(name));
    cx.room.single(values.map(|value| value.map_or(Value::Null, Value::copied)))
}

fn hmget(cx: &mut Context, words: Words) -> Outcome {
    let hash = cx.read_fields(words[1], Kind::Hash, &words[2..])?;
    cx.room.array(words[2..].iter().map(|name| hash.field(name)))
}

fn hstrlen(cx: &mut Context, words: Words) -> Outcome {
    Ok(Value::count(
        cx.read_fields(words[1], Kind::Hash, &words[2..])?.field(words[2]).map_or(0, <[u8]>::len),
    ))
}

fn hgetall(cx: &mut Context, words: Words) -> Outcome {
    cx.room.pairs(Shape::Map, cx.read(words[1], Kind::Hash)?.fields())
}

fn hkeys(cx: &mut Context, words: Words) -> Outcome {
    cx.room.array(cx.read(words[1], Kind::Hash)?.fields().map(|(name, _)| name))
}

fn hvals(cx: &mut Context, words: Words) -> Outcome {
    cx.room.array(cx.read(words[1], Kind::Hash)?.fields().map(|(_, value)| value))
}

fn hincrby(cx: &mut Context, words: Words) -> Outcome {
    let amount = integer_arg(words[3])?;
    cx.expire_fields(words[1], [words[2]].into_iter());
    cx.update(words[1], Kind::Hash, "hincrby", |hash| {
        let present = hash.field(words[2]).map_or(Some(0), integer);
        let sum = present
            .ok_or("ERR hash value is not an integer")?
            .checked_add(amount)
            .ok_or(OVERFLOW)?;
        hash.update_field(words[2], sum.to_string().as_bytes());
        Ok(Value::Int(sum))
    })
}

fn hincrbyfloat(cx: &mut Context, words: Words) -> Outcome {
    if float_arg(words[3])?.is_infinite() {
        return Err("ERR value is NaN or Infinity".into());
    }
    cx.expire_fields(words[1], [words[2]].into_iter());
    cx.update(words[1], Kind::Hash, "hincrbyfloat", |hash| {
        let present = hash.field(words[2]).unwrap_or(b"0");
        let sum = add_decimals(present, words[3], "ERR hash value is not a float")?;
        hash.update_field(words[2], sum.as_bytes());
        Ok(Value::text(sum))
    })
}

/// `HRANDFIELD` and `SRANDMEMBER`.
pub(super) fn random(cx: &mut Context, words: Words, kind: Kind) -> Outcome {
    let has_count = words.len() > 2;
    let (count, with_values) =
        if has_count { random_count(&words[2..], "withvalues")? } else { (-1, false) };

    let all = cx.read(words[1], kind)?;
    let ranks = random_ranks(cx, all.len(), count)?;
    let fields = all.nth_fields(ranks)?;
    if with_values {
        return cx.room.pairs(Shape::Pairs, fields);
    }
    let names = fields.map(|(name, _)| name);
    if has_count { cx.room.array(names) } else { cx.room.single(names.map(Value::copied)) }
}

/// Removes `NOVALUES` from the options of `HSCAN`, and returns whether it was there. Every other
/// option has one argument, which may be that word.
fn take_novalues(options: &mut Vec<&[u8]>) -> bool {
    let before = options.len();
    let mut is_argument = false;
    options.retain(|word| {
        let is_flag = !is_argument && is(word, "novalues");
        is_argument = !is_argument && !is_flag;
        !is_flag
    });
    options.len() < before
}

/// `HSCAN` and `SSCAN`. A small collection is one page, as in Redis.
pub(super) fn scan(cx: &mut Context, words: Words, kind: Kind) -> Outcome {
    let cursor = cursor(words[2])?;
    let all = cx.read(words[1], kind)?;
    if !all.exists() {
        return Ok(Scan::reply(0, Value::empty(Shape::Array)));
    }

    let mut options = words[3..].to_vec();
    let has_values = kind == Kind::Hash && (cx.is_v5_or_older() || !take_novalues(&mut options));
    let scan = Scan::parse(&options, false)?;

    let count = super::pages::Page::new(cx).count_scanned(&all, cursor, scan.count);
    let (page, next): (Vec<_>, _) = match all.scan_index(cursor, count) {
        Some((page, next)) => (page.collect(), next),
        None if kind == Kind::Set => {
            (super::sets::members(&all).map(|member| (member, &b""[..])).collect(), 0)
        }
        None => (all.fields().collect(), 0),
    };

    cx.charge_v5(page.iter().map(|(name, _)| 1 + name.len() / 64).sum())?;
    let found = page.into_iter().filter(|(name, _)| scan.matches(name));
    let words = found.flat_map(|(name, value)| [Some(name), has_values.then_some(value)]);
    Ok(Scan::reply(next, cx.room.array(words.flatten())?))
}
