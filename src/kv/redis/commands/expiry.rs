//! Times to live. They count in cluster time, so absolute times are converted with the
//! cluster's Unix clock.

use super::prelude::*;
use crate::kv::data::stamp::Until;

#[rustfmt::skip]
pub const ROWS: Rows = &[
    row("expire key seconds [NX|XX|GT|LT]", WRITE, ONE,
        |cx, words| expire(cx, words, Unit::Seconds), "Sets the time to live, in seconds"),
    row("expireat key unix-time [NX|XX|GT|LT]", WRITE, ONE,
        |cx, words| expire(cx, words, Unit::AtSeconds), "Sets when a key expires, in Unix seconds"),
    row("expiretime key", READ, ONE, |cx, words| ttl(cx, words, Unit::AtSeconds),
        "Returns when a key expires, in Unix seconds"),
    row("persist key", WRITE, ONE, persist, "Removes the time to live"),
    row("pexpire key milliseconds [NX|XX|GT|LT]", WRITE, ONE,
        |cx, words| expire(cx, words, Unit::Millis), "Sets the time to live, in milliseconds"),
    row("pexpireat key unix-time-ms [NX|XX|GT|LT]", WRITE, ONE,
        |cx, words| expire(cx, words, Unit::AtMillis), "Sets when a key expires, in Unix ms"),
    row("pexpiretime key", READ, ONE, |cx, words| ttl(cx, words, Unit::AtMillis),
        "Returns when a key expires, in Unix ms"),
    row("pttl key", READ, ONE, |cx, words| ttl(cx, words, Unit::Millis),
        "Returns the time to live, in milliseconds"),
    row("ttl key", READ, ONE, |cx, words| ttl(cx, words, Unit::Seconds),
        "Returns the time to live, in seconds"),
];

/// The unit of an expiry argument. The `At` variants are Unix timestamps.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Unit {
    Seconds,
    Millis,
    AtSeconds,
    AtMillis,
}

impl Unit {
    /// The unit that an option has: `EX`, `PX`, `EXAT` or `PXAT`.
    pub fn of_option(option: &[u8]) -> Option<Self> {
        let names = [
            ("ex", Self::Seconds),
            ("px", Self::Millis),
            ("exat", Self::AtSeconds),
            ("pxat", Self::AtMillis),
        ];
        names.into_iter().find(|(name, _)| is(option, name)).map(|(_, unit)| unit)
    }

    /// Parses an expiry argument of `command` to a TTL in milliseconds; below 1 if it is past.
    pub fn left_ms(self, number: &[u8], unix_ms: i64, command: &str) -> Result<i64, Value> {
        let number = integer_arg(number)?;
        let ms = match self {
            Self::Seconds | Self::AtSeconds => number.checked_mul(1000),
            Self::Millis | Self::AtMillis => Some(number),
        };
        let left = ms.and_then(|ms| match self {
            // Redis stores the deadline, and rejects one that overflows.
            Self::Seconds | Self::Millis => ms.checked_add(unix_ms).map(|_| ms),
            Self::AtSeconds | Self::AtMillis => Some(ms.saturating_sub(unix_ms)),
        });
        left.ok_or_else(|| invalid(command))
    }

    /// Converts a TTL to this unit. Seconds are rounded down after adding `rounding_ms`.
    pub(super) fn of_ttl(self, left_ms: i64, unix_ms: i64, rounding_ms: i64) -> i64 {
        let seconds = |ms: i64| ms.saturating_add(rounding_ms) / 1000;
        match self {
            Self::Millis => left_ms,
            Self::Seconds => seconds(left_ms),
            Self::AtMillis => left_ms.saturating_add(unix_ms),
            Self::AtSeconds => seconds(left_ms.saturating_add(unix_ms)),
        }
    }

    /// As [`left_ms`](Self::left_ms), but rejects numbers below 1, as `SET` does.
    pub fn positive_ms(self, number: &[u8], unix_ms: i64, command: &str) -> Result<i64, Value> {
        match integer_arg(number)? {
            ..1 => Err(invalid(command)),
            _ => self.left_ms(number, unix_ms, command),
        }
    }
}

pub(super) fn invalid(command: &str) -> Value {
    Value::error(format!("ERR invalid expire time in '{command}' command"))
}

/// Converts a TTL to a deadline; `None` if the TTL is not positive.
pub(super) fn until_in(cx: &Context, left_ms: i64) -> Option<Until> {
    (left_ms > 0).then(|| Until::Time(cx.ttl_time().saturating_add(left_ms as u64)))
}

/// A key that is attached to a lease has no TTL of its own.
fn left_ms(cx: &Context, until: Until) -> Option<i64> {
    match until {
        Until::Time(end) => Some(end.saturating_sub(cx.ttl_time()).min(i64::MAX as u64) as i64),
        Until::Deleted | Until::Lease(_) => None,
    }
}

fn expire(cx: &mut Context, words: Words, unit: Unit) -> Outcome {
    let mut given = [false; 4];
    for word in &words[3..] {
        let place = ["nx", "xx", "gt", "lt"].iter().position(|name| is(word, name));
        given[place.ok_or_else(|| format!("ERR Unsupported option {}", text(word)))?] = true;
    }

    let [nx, xx, gt, lt] = given;
    if nx && (xx || gt || lt) {
        return Err("ERR NX and XX, GT or LT options at the same time are not compatible".into());
    }
    if gt && lt {
        return Err("ERR GT and LT options at the same time are not compatible".into());
    }

    let key = words[1];
    let at = cx.at;
    let new = unit.left_ms(words[2], cx.unix_ms, &text(words[0]).to_ascii_lowercase())?;
    let is_refused = match cx.until(key)?.map(|until| left_ms(cx, until)) {
        None => true,
        Some(None) => xx || gt,
        Some(Some(old)) => nx || gt && new <= old || lt && new >= old,
    };

    Ok(Value::flag(match until_in(cx, new) {
        _ if is_refused => false,
        Some(until) => cx.writing(key)?.set_until(at, key, until),
        None => cx.delete(key)?,
    }))
}

fn persist(cx: &mut Context, words: Words) -> Outcome {
    let key = words[1];
    let at = cx.at;
    let expires = cx.until(key)?.is_some_and(|until| until != Until::Deleted);
    Ok(Value::flag(expires && cx.writing(key)?.set_until(at, key, Until::Deleted)))
}

fn ttl(cx: &mut Context, words: Words, unit: Unit) -> Outcome {
    Ok(Value::Int(match cx.until(words[1])?.map(|until| left_ms(cx, until)) {
        None => -2,
        Some(None) => -1,
        Some(Some(left)) => unit.of_ttl(left, cx.unix_ms, 500),
    }))
}
