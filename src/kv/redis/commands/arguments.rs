//! Arguments that commands of several types share.

use std::collections::BTreeMap;
use std::ops::Range;

use super::prelude::Words;
use crate::kv::policy::budget;
use crate::kv::redis::context::{Context, Outcome};
use crate::kv::redis::request::DATABASES;
use crate::kv::redis::table;
use crate::resp::glob::Pattern;
use crate::resp::number::{NOT_A_FLOAT, float, integer, integer_arg};
use crate::resp::{SYNTAX, Value};

pub(super) const NO_KEY: &str = "ERR no such key";
pub(super) const NOT_POSITIVE: &str = "ERR value is out of range, must be positive";
pub(super) const OVERFLOW: &str = "ERR increment or decrement would overflow";

pub(super) fn is(word: &[u8], name: &str) -> bool {
    word.eq_ignore_ascii_case(name.as_bytes())
}

/// An argument as a part of an error message.
pub(super) fn text(word: &[u8]) -> std::borrow::Cow<'_, str> {
    String::from_utf8_lossy(crate::resp::shown(word))
}

/// The remaining words of a command, for reading options.
pub(super) struct Options<'a>(pub Words<'a>);

impl<'a> Options<'a> {
    pub fn remain(&self) -> bool {
        !self.0.is_empty()
    }

    /// Takes the option `name` with its `N` arguments, if it is next and has them.
    pub fn take<const N: usize>(&mut self, name: &str) -> Option<[&'a [u8]; N]> {
        let (word, rest) = self.0.split_first()?;
        let (values, rest) = rest.split_first_chunk().filter(|_| is(word, name))?;
        self.0 = rest;
        Some(*values)
    }

    /// Takes the option `name`, which has no argument, if it is next. Returns whether it was.
    pub fn flag(&mut self, name: &str) -> bool {
        self.take::<0>(name).is_some()
    }

    pub fn value(&mut self, name: &str) -> Option<&'a [u8]> {
        self.take(name).map(|[value]| value)
    }
}

/// The reply to a subcommand that is unknown or has the wrong number of arguments.
pub(super) fn unknown_subcommand(cx: &Context, words: Words) -> Outcome {
    let spec = table::spec(words[0]).ok_or(SYNTAX)?;
    match spec.unknown_subcommand(words) {
        error @ Value::Error(_) => Err(error.into()),
        // At cluster version 5, the help has no heading.
        Value::Array(mut help) if cx.is_v5_or_older() => Ok(Value::Array(help.split_off(1))),
        help => Ok(help),
    }
}

/// An integer of at least `least`. Anything else gets `error`.
pub(super) fn at_least(word: &[u8], least: i64, error: &'static str) -> Outcome<usize> {
    Ok(integer(word).filter(|number| *number >= least).ok_or(error)? as usize)
}

/// An integer whose sign can be reversed.
pub(super) fn negatable(word: &[u8]) -> Outcome<i64> {
    let number = integer_arg(word)?;
    let (least, most) = (-i64::MAX, i64::MAX);
    if number < least {
        let error = format!("ERR value is out of range, value must between {least} and {most}");
        return Err(error.into());
    }
    Ok(number)
}

pub(super) fn float_arg(word: &[u8]) -> Outcome<f64> {
    Ok(float(word).ok_or(NOT_A_FLOAT)?)
}

/// The number of a database.
pub(crate) fn database(word: &[u8]) -> Result<u8, Value> {
    let number = i32::try_from(integer_arg(word)?).map_err(|_| {
        Value::error("ERR value is out of range, value must between -2147483648 and 2147483647")
    })?;
    let number = u8::try_from(number).ok().filter(|number| *number < DATABASES);
    number.ok_or(Value::error("ERR DB index is out of range"))
}

/// The ranks from `start` to `stop` inclusive. Negative ones count from the end.
pub(super) fn ranks((start, stop): (i64, i64), len: usize) -> Range<usize> {
    let from_front = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
    let (start, stop) = (from_front(start).max(0), from_front(stop).min(len as i64 - 1));
    if start > stop { 0..0 } else { start as usize..stop as usize + 1 }
}

pub(super) fn two_integers(first: &[u8], second: &[u8]) -> Outcome<(i64, i64)> {
    Ok((integer_arg(first)?, integer_arg(second)?))
}

/// An iterator from its front, or from its back.
pub(super) fn directed<I: DoubleEndedIterator>(items: I, is_reversed: bool) -> Directed<I> {
    Directed { items, is_reversed }
}

pub(super) struct Directed<I> {
    items: I,
    is_reversed: bool,
}

impl<I: DoubleEndedIterator> Iterator for Directed<I> {
    type Item = I::Item;

    fn next(&mut self) -> Option<I::Item> {
        if self.is_reversed { self.items.next_back() } else { self.items.next() }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.items.size_hint()
    }
}

/// The ranks of the first `count` elements, or of the last.
pub(super) fn end_ranks(len: usize, count: usize, is_back: bool) -> Range<usize> {
    let count = count.min(len);
    if is_back { len - count..len } else { 0..count }
}

/// The timeout of a blocking command, from seconds to milliseconds.
pub(super) fn timeout(cx: &Context, word: &[u8]) -> Outcome<u64> {
    let seconds = float(word).ok_or("ERR timeout is not a float or out of range")?;
    if seconds * 1000.0 > i64::MAX as f64 {
        return Err("ERR timeout is out of range".into());
    }
    timeout_ms(cx, (seconds * 1000.0).ceil() as i64)
}

pub(super) fn timeout_ms(cx: &Context, ms: i64) -> Outcome<u64> {
    let timeout = u64::try_from(ms).map_err(|_| "ERR timeout is negative")?;
    ms.checked_add(cx.unix_ms).ok_or("ERR timeout is out of range")?;
    Ok(timeout)
}

/// The arguments of `LMPOP` and `ZMPOP`: `numkeys key... side [COUNT count]`.
pub(super) struct MultiPop<'a> {
    pub keys: Words<'a>,
    pub is_back: bool,
    pub count: usize,
}

impl<'a> MultiPop<'a> {
    pub fn parse(words: Words<'a>, sides: [&str; 2]) -> Outcome<Self> {
        let keys = at_least(words[0], 1, "ERR numkeys should be greater than 0")?;
        let Some((keys, [side, rest @ ..])) = words[1..].split_at_checked(keys) else {
            return Err(SYNTAX.into());
        };
        let is_back = sides.iter().position(|name| is(side, name)).ok_or(SYNTAX)? == 1;

        let mut options = Options(rest);
        let count = options
            .value("count")
            .map(|word| at_least(word, 1, "ERR count should be greater than 0"));
        let count = count.transpose()?.unwrap_or(1);
        if options.remain() { Err(SYNTAX.into()) } else { Ok(Self { keys, is_back, count }) }
    }
}

/// A limit for which 0 means none.
pub(super) fn unlimited_if_zero(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// The count of `SRANDMEMBER` and its relatives, and whether the option `with` follows it.
pub(super) fn random_count(words: Words, with: &str) -> Outcome<(i64, bool)> {
    let count = negatable(words[0])?;
    match &words[1..] {
        [] => Ok((count, false)),
        [option] if is(option, with) && count.abs() <= i64::MAX / 2 => Ok((count, true)),
        [option] if is(option, with) => Err("ERR value is out of range".into()),
        _ => Err(SYNTAX.into()),
    }
}

/// Picks random positions in a collection of `len` elements. As in `SRANDMEMBER`, a positive
/// `count` picks distinct positions, and a negative one allows repeats. The request seeds the
/// generator, so all replicas pick the same positions.
pub(super) fn random_ranks(cx: &mut Context, len: usize, count: i64) -> Outcome<Vec<usize>> {
    let wanted = count.unsigned_abs() as usize;
    if len == 0 || count >= 0 && wanted >= len {
        cx.charge_v5(len)?;
        { cx.room }.take(5 * len)?;
        return Ok(budget::collect::<_, 8>(0..len)?);
    }

    { cx.room }.take(wanted.saturating_mul(5))?;
    cx.charge_v5(wanted)?;
    if count < 0 {
        let ranks = (0..wanted).map(|_| cx.random_below(len));
        return Ok(budget::collect::<_, 8>(ranks)?);
    }

    budget::allocate(32 * wanted);
    budget::work(400 * wanted);
    // A partial Fisher-Yates shuffle. Only the swapped positions are stored, not the whole array.
    let mut moved = BTreeMap::new();
    let draw = |drawn: usize| {
        let place = drawn + cx.random_below(len - drawn);
        let replacement = moved.get(&drawn).copied().unwrap_or(drawn);
        moved.insert(place, replacement).unwrap_or(place)
    };
    Ok(budget::collect::<_, 8>((0..wanted).map(draw))?)
}

/// Compiles a glob pattern.
pub(super) fn pattern(text: &[u8]) -> Outcome<Pattern> {
    budget::allocate(96 * text.len());
    Ok(Pattern::new(text)?)
}

/// Whether a pattern matches. After the budget is exceeded, none does.
pub(super) fn matches(pattern: &Pattern, name: &[u8]) -> bool {
    budget::work(20 + 6 * name.len());
    budget::check().is_ok() && pattern.matches(name)
}

/// The options of `SCAN` and its relatives.
pub(super) struct Scan<'a> {
    pub pattern: Pattern,
    pub count: usize,
    pub kind: Option<&'a [u8]>,
}

pub(super) fn cursor(word: &[u8]) -> Outcome<u64> {
    let text = str::from_utf8(word).unwrap_or("?");
    let wrapped = || text.parse::<i64>().ok().map(|cursor| cursor as u64);
    let cursor = text.parse().ok().or_else(wrapped).or(text.is_empty().then_some(0));
    Ok(cursor.ok_or("ERR invalid cursor")?)
}

impl<'a> Scan<'a> {
    pub fn parse(words: Words<'a>, has_types: bool) -> Outcome<Self> {
        let mut options = Options(words);
        let mut pattern = &b"*"[..];
        let mut count = 10;
        let mut kind = None;
        while options.remain() {
            if let Some(value) = options.value("count") {
                count = Some(integer_arg(value)?).filter(|count| *count > 0).ok_or(SYNTAX)?;
            } else if let Some(value) = options.value("match") {
                pattern = value;
            } else {
                kind = Some(options.value("type").filter(|_| has_types).ok_or(SYNTAX)?);
            }
        }

        let count = count.min(crate::kv::redis::MAX_SCAN_COUNT) as usize;
        Ok(Self { pattern: self::pattern(pattern)?, count, kind })
    }

    pub fn matches(&self, name: &[u8]) -> bool {
        matches(&self.pattern, name)
    }

    pub fn reply(cursor: u64, found: Value) -> Value {
        Value::Array(vec![Value::text(cursor.to_string()), found])
    }
}
