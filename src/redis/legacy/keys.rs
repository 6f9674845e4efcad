//! Type-independent key commands: `DEL`, `EXISTS`, `RENAME`, `COPY`, `EXPIRE`, `TTL` and others.

use bytes::Bytes;

use super::fragment::{self, Translated, TxnFragment, delete, exists, peek, set_ttl};
use crate::kv::redis::Unit;
use crate::kv::{Comparison, Condition, Expiry, Life, Step, Test, Versioned};
use crate::redis::time::now_ms;
use crate::resp::{SYNTAX, Value, shown};

/// `DEL key...`
pub fn remove(args: &[Bytes]) -> Translated {
    let keys = &args[1..];
    let count = keys.len();
    let fragment = TxnFragment::new(keys.iter().map(delete).collect(), move |done| {
        counted(count, || done.existed())
    });
    fragment.into()
}

/// `EXISTS key...`
pub fn exist(args: &[Bytes]) -> Translated {
    let keys = &args[1..];
    let count = keys.len();
    let fragment = TxnFragment::new(keys.iter().map(peek).collect(), move |done| {
        counted(count, || Ok(done.found()?.is_some()))
    });
    fragment.into()
}

/// Counts how many of `times` calls return true.
fn counted(times: usize, mut test: impl FnMut() -> Result<bool, Value>) -> Result<Value, Value> {
    let mut count = 0;
    for _ in 0..times {
        count += i64::from(test()?);
    }
    Ok(Value::Int(count))
}

/// `TYPE key`
pub fn kind(args: &[Bytes]) -> Translated {
    peeking(&args[1], |found| Value::Simple(found.map_or("none", |_| "string").into()))
}

fn peeking(key: &Bytes, to_reply: fn(Option<Versioned>) -> Value) -> Translated {
    TxnFragment::new(vec![peek(key)], move |done| Ok(to_reply(done.found()?))).into()
}

/// `RENAME key newkey`
pub fn rename(args: &[Bytes]) -> Translated {
    let (from, to) = (args[1].clone(), args[2].clone());
    let fragment = TxnFragment::new(vec![Step::Rename { from, to }], |done| {
        if done.existed()? { Ok(Value::OK) } else { Err(no_key()) }
    });
    fragment.into()
}

/// `RENAMENX key newkey`
pub fn rename_if_missing(args: &[Bytes]) -> Translated {
    let (from, to) = (args[1].clone(), args[2].clone());
    let missing = vec![exists(&to, false)];
    let otherwise = vec![peek(&from)];
    let fragment = TxnFragment::new(vec![Step::Rename { from, to }], |done| {
        let existed = if done.held { done.existed()? } else { done.found()?.is_some() };
        if existed { Ok(Value::flag(done.held)) } else { Err(no_key()) }
    });
    fragment.only_if(missing, otherwise).into()
}

fn no_key() -> Value {
    Value::error("ERR no such key")
}

/// `COPY source destination [REPLACE]`
pub fn copy(args: &[Bytes]) -> Translated {
    let (from, to) = (args[1].clone(), args[2].clone());
    let replaces = match &args[3..] {
        [] => false,
        [arg] if arg.eq_ignore_ascii_case(b"REPLACE") => true,
        _ => return Value::error(SYNTAX).into(),
    };
    if from == to {
        return Value::error("ERR source and destination objects are the same").into();
    }

    let missing = if replaces { Vec::new() } else { vec![exists(&to, false)] };
    let fragment = TxnFragment::new(vec![Step::Copy { from, to }], |done| {
        Ok(Value::flag(done.held && done.existed()?))
    });
    fragment.only_if(missing, Vec::new()).into()
}

/// `EXPIRE key seconds [NX | XX | GT | LT]`
pub fn expire(args: &[Bytes]) -> Translated {
    expire_in(args, Unit::Seconds, "expire")
}

/// `PEXPIRE key milliseconds [NX | XX | GT | LT]`
pub fn expire_millis(args: &[Bytes]) -> Translated {
    expire_in(args, Unit::Millis, "pexpire")
}

/// `EXPIREAT key seconds-since-1970 [NX | XX | GT | LT]`
pub fn expire_at(args: &[Bytes]) -> Translated {
    expire_in(args, Unit::AtSeconds, "expireat")
}

/// `PEXPIREAT key milliseconds-since-1970 [NX | XX | GT | LT]`
pub fn expire_at_millis(args: &[Bytes]) -> Translated {
    expire_in(args, Unit::AtMillis, "pexpireat")
}

/// The conditions that `EXPIRE` can place on the current TTL.
#[derive(Clone, Copy, Default)]
struct ExpireFlags {
    /// If there is none (`NX`).
    without: bool,
    /// If there is one (`XX`).
    with: bool,
    /// If the new one is longer (`GT`).
    longer: bool,
    /// If the new one is shorter (`LT`).
    shorter: bool,
}

impl ExpireFlags {
    fn read(args: &[Bytes]) -> Result<Self, Value> {
        let mut only = Self::default();
        for arg in args {
            match &arg.to_ascii_uppercase()[..] {
                b"NX" => only.without = true,
                b"XX" => only.with = true,
                b"GT" => only.longer = true,
                b"LT" => only.shorter = true,
                _ => {
                    let arg = shown(arg).escape_ascii();
                    return Err(Value::error(format!("ERR Unsupported option {arg}")));
                }
            }
        }

        let message = match only {
            Self { without: true, .. } if only.with || only.longer || only.shorter => {
                "ERR NX and XX, GT or LT options at the same time are not compatible"
            }
            Self { longer: true, shorter: true, .. } => {
                "ERR GT and LT options at the same time are not compatible"
            }
            _ => return Ok(only),
        };
        Err(Value::error(message))
    }

    /// The conditions for setting the TTL to `left_ms`. If a missing key passes, the step is a
    /// no-op.
    fn conditions(self, key: &Bytes, left_ms: i64) -> Vec<Condition> {
        let new = u64::try_from(left_ms).unwrap_or(0);
        let all = [
            (self.without, Comparison::Equal, u64::MAX),
            (self.with, Comparison::NotEqual, u64::MAX),
            // No expiry counts as an infinite TTL.
            (self.longer, Comparison::Less, new),
            (self.shorter, Comparison::Greater, new),
        ];
        let asked = all.into_iter().filter(|(is_asked, ..)| *is_asked);
        let condition =
            |(_, is, left_ms)| Condition { key: key.clone(), is, test: Test::TimeLeft(left_ms) };
        asked.map(condition).collect()
    }
}

fn expire_in(args: &[Bytes], unit: Unit, command: &str) -> Translated {
    let key = &args[1];
    let only = match ExpireFlags::read(&args[3..]) {
        Ok(only) => only,
        Err(error) => return error.into(),
    };
    let left = match unit.left_ms(&args[2], now_ms(), command) {
        Ok(left) => left,
        Err(error) => return error.into(),
    };

    let fragment = TxnFragment::new(vec![set_ttl(key, left)], |done| {
        Ok(Value::flag(done.held && done.existed()?))
    });
    fragment.only_if(only.conditions(key, left), Vec::new()).into()
}

/// The TTL in milliseconds, if any. A key attached to a lease has no TTL of its own.
fn left_ms(found: &Versioned) -> Option<i64> {
    match found.expiry {
        Expiry::Never | Expiry::Lease(_) => None,
        Expiry::In(left) => Some(i64::try_from(left).unwrap_or(i64::MAX)),
    }
}

/// `PERSIST key`
pub fn persist(args: &[Bytes]) -> Translated {
    let key = &args[1];
    let steps = vec![peek(key), fragment::expire(key, Life::UntilDeleted)];
    let fragment = TxnFragment::new(steps, |done| {
        let found = done.found()?;
        let had_ttl = found.is_some_and(|found| found.expiry != Expiry::Never);
        Ok(Value::flag(had_ttl))
    });
    fragment.into()
}

/// `TTL key`
pub fn time_left(args: &[Bytes]) -> Translated {
    peeking(&args[1], |found| ttl_reply(found, |left| (left.saturating_add(500)) / 1000))
}

/// `PTTL key`
pub fn millis_left(args: &[Bytes]) -> Translated {
    peeking(&args[1], |found| ttl_reply(found, |left| left))
}

/// `EXPIRETIME key`
pub fn expires_at(args: &[Bytes]) -> Translated {
    peeking(&args[1], |found| ttl_reply(found, |left| (left.saturating_add(now_ms() + 500)) / 1000))
}

/// `PEXPIRETIME key`
pub fn expires_at_millis(args: &[Bytes]) -> Translated {
    peeking(&args[1], |found| ttl_reply(found, |left| left.saturating_add(now_ms())))
}

/// The TTL converted by `show`; -1 if the key has none, -2 if it is missing.
fn ttl_reply(found: Option<Versioned>, show: fn(i64) -> i64) -> Value {
    Value::Int(match found.as_ref().map(left_ms) {
        None => -2,
        Some(None) => -1,
        Some(Some(left)) => show(left),
    })
}
