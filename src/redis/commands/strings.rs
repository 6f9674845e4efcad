//! String commands: `GET`, `SET`, `INCR` and their variants.

use bytes::Bytes;

use crate::kv::{Life, Outcome, Step};
use crate::redis::errors::{SYNTAX, TOO_LONG, unexpected_reply, wrong_arity};
use crate::redis::exec::plan::{
    self, Outcomes, Plan, TxnFragment, delete, exists, get, life, put, set_ttl,
};
use crate::redis::resp::parser::{MAX_COMMAND, integer_arg};
use crate::redis::resp::value::Value;
use crate::redis::time::{Unit, positive_ttl_ms};

/// `GET key`
pub fn get_value(args: &[Bytes]) -> Plan {
    TxnFragment::new(vec![get(&args[1])], |done| done.value()).into()
}

/// `SET key value [NX | XX] [GET] [KEEPTTL | EX s | PX ms | EXAT s | PXAT ms]`
///
/// The check of `NX` or `XX` and the write are one command in the log, so no other client can write
/// the key between them.
pub fn set(args: &[Bytes]) -> Plan {
    set_with(args).into()
}

#[derive(Default)]
struct Options {
    /// Whether the key must exist (`XX`) or not (`NX`).
    there: Option<bool>,
    /// Whether to return the former value.
    get: bool,
    /// `None` without a TTL option.
    ttl: Option<TtlOption>,
}

enum TtlOption {
    AsBefore,
    For(i64),
}

fn set_with(args: &[Bytes]) -> Result<TxnFragment, Value> {
    let (key, value) = (&args[1], &args[2]);
    let options = options(&args[3..])?;
    let mut then = if options.get {
        vec![get(key)]
    } else {
        Vec::new()
    };
    then.push(match options.ttl {
        None => put(key, value, Life::UntilDeleted),
        Some(TtlOption::AsBefore) => put(key, value, Life::AsBefore),
        // An expiry time in the past deletes the key.
        Some(TtlOption::For(left)) => life(left).map_or(delete(key), |life| put(key, value, life)),
    });
    let finish = move |done: &mut Outcomes<'_>| match (options.get, options.there, done.held) {
        (true, Some(true), false) => Ok(Value::Null),
        (true, Some(false), true) => Ok(Value::Null),
        (true, ..) => done.value(),
        (false, _, true) => done.next().map(|_| Value::OK),
        (false, _, false) => Ok(Value::Null),
    };
    let Some(there) = options.there else {
        return Ok(TxnFragment::new(then, finish));
    };
    // With NX GET, there is an old value to read only if the condition fails.
    let (then, otherwise) = match (there, options.get) {
        (false, true) => (then.split_off(1), then),
        _ => (then, Vec::new()),
    };
    Ok(TxnFragment::new(then, finish).only_if(vec![exists(key, there)], otherwise))
}

fn options(mut args: &[Bytes]) -> Result<Options, Value> {
    let mut options = Options::default();
    let syntax = || Value::error(SYNTAX);
    while let Some((arg, rest)) = args.split_first() {
        args = rest;
        let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        let is_free = options.ttl.is_none();
        if is("NX") && options.there != Some(true) {
            options.there = Some(false);
        } else if is("XX") && options.there != Some(false) {
            options.there = Some(true);
        } else if is("GET") {
            options.get = true;
        } else if is("KEEPTTL") && is_free {
            options.ttl = Some(TtlOption::AsBefore);
        } else {
            let unit = Unit::of_option(arg)
                .filter(|_| is_free)
                .ok_or_else(syntax)?;
            let (time, rest) = args.split_first().ok_or_else(syntax)?;
            args = rest;
            options.ttl = Some(TtlOption::For(positive_ttl_ms(unit, time, "set")?));
        }
    }
    Ok(options)
}

/// `SETNX key value`
pub fn set_if_missing(args: &[Bytes]) -> Plan {
    let steps = vec![put(&args[1], &args[2], Life::UntilDeleted)];
    let fragment = TxnFragment::new(steps, |done| Ok(Value::flag(done.held)));
    let missing = vec![exists(&args[1], false)];
    fragment.only_if(missing, Vec::new()).into()
}

/// `SETEX key seconds value`
pub fn set_for_seconds(args: &[Bytes]) -> Plan {
    set_for(args, Unit::Seconds, "setex").into()
}

/// `PSETEX key milliseconds value`
pub fn set_for_millis(args: &[Bytes]) -> Plan {
    set_for(args, Unit::Millis, "psetex").into()
}

fn set_for(args: &[Bytes], unit: Unit, command: &str) -> Result<TxnFragment, Value> {
    let left = positive_ttl_ms(unit, &args[2], command)?;
    let step = life(left).map_or(delete(&args[1]), |life| put(&args[1], &args[3], life));
    Ok(TxnFragment::new(vec![step], |done| {
        done.next().map(|_| Value::OK)
    }))
}

/// `GETSET key value`
pub fn get_and_set(args: &[Bytes]) -> Plan {
    let put = put(&args[1], &args[2], Life::UntilDeleted);
    TxnFragment::new(vec![get(&args[1]), put], |done| done.value()).into()
}

/// `GETDEL key`
pub fn get_and_delete(args: &[Bytes]) -> Plan {
    TxnFragment::new(vec![get(&args[1]), delete(&args[1])], |done| done.value()).into()
}

/// `GETEX key [PERSIST | EX s | PX ms | EXAT s | PXAT ms]`
pub fn get_and_expire(args: &[Bytes]) -> Plan {
    let key = &args[1];
    let expire = match &args[2..] {
        [] => None,
        [arg] if arg.eq_ignore_ascii_case(b"PERSIST") => {
            Some(plan::expire(key, Life::UntilDeleted))
        }
        [option, time] if let Some(unit) = Unit::of_option(option) => {
            match positive_ttl_ms(unit, time, "getex") {
                Ok(left) => Some(set_ttl(key, left)),
                // An invalid TTL is an error only if the key exists.
                Err(error) => {
                    let to_reply = |done: &mut Outcomes<'_>| match done.found()? {
                        Some(_) => Err(error),
                        None => Ok(Value::Null),
                    };
                    return TxnFragment::new(vec![plan::peek(key)], to_reply).into();
                }
            }
        }
        _ => return Value::error(SYNTAX).into(),
    };
    let steps = [get(key)].into_iter().chain(expire);
    TxnFragment::new(steps.collect(), |done| done.value()).into()
}

/// `APPEND key value`
pub fn append(args: &[Bytes]) -> Plan {
    let (key, value) = (args[1].clone(), args[2].clone());
    TxnFragment::new(vec![Step::Append { key, value }], |done| done.length()).into()
}

/// `STRLEN key`
pub fn length(args: &[Bytes]) -> Plan {
    let fragment = TxnFragment::new(vec![get(&args[1])], |done| {
        let found = done.found()?;
        Ok(Value::Int(
            found.map_or(0, |found| found.value.len() as i64),
        ))
    });
    fragment.into()
}

/// `GETRANGE key start end`
pub fn part(args: &[Bytes]) -> Plan {
    let bounds = integer_arg(&args[2]).and_then(|start| Ok((start, integer_arg(&args[3])?)));
    let fragment = bounds.map(|bounds| {
        TxnFragment::new(vec![get(&args[1])], move |done| {
            let value = done.found()?.map_or(Bytes::new(), |found| found.value);
            Ok(Value::Bulk(slice(&value, bounds)))
        })
    });
    fragment.into()
}

/// The bytes in `[start, end]`. Negative offsets count from the end.
fn slice(value: &Bytes, (start, end): (i64, i64)) -> Bytes {
    let len = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return Bytes::new();
    }
    let from_front = |index: i64| {
        if index < 0 {
            (len.saturating_add(index)).max(0)
        } else {
            index
        }
    };
    let (start, end) = (from_front(start), from_front(end).min(len - 1));
    if start > end || len == 0 {
        Bytes::new()
    } else {
        value.slice(start as usize..=end as usize)
    }
}

/// `SETRANGE key offset value`
pub fn set_part(args: &[Bytes]) -> Plan {
    let offset = match integer_arg(&args[2]) {
        Ok(offset) if offset < 0 => return Value::error("ERR offset is out of range").into(),
        Ok(offset) => offset as u64,
        Err(error) => return error.into(),
    };
    let (key, value) = (args[1].clone(), args[3].clone());
    if !value.is_empty() && offset.saturating_add(value.len() as u64) > MAX_COMMAND as u64 {
        return Value::error(TOO_LONG).into();
    }
    let step = Step::Overwrite { key, offset, value };
    TxnFragment::new(vec![step], |done| done.length()).into()
}

/// `INCR key`
pub fn increment(args: &[Bytes]) -> Plan {
    add(&args[1], 1)
}

/// `DECR key`
pub fn decrement(args: &[Bytes]) -> Plan {
    add(&args[1], -1)
}

/// `INCRBY key amount`
pub fn increment_by(args: &[Bytes]) -> Plan {
    integer_arg(&args[2]).map_or_else(Plan::Reply, |amount| add(&args[1], amount))
}

/// `DECRBY key amount`
pub fn decrement_by(args: &[Bytes]) -> Plan {
    match integer_arg(&args[2]).map(i64::checked_neg) {
        Ok(Some(amount)) => add(&args[1], amount),
        Ok(None) => Value::error("ERR decrement would overflow").into(),
        Err(error) => error.into(),
    }
}

fn add(key: &Bytes, amount: i64) -> Plan {
    let key = key.clone();
    let fragment = TxnFragment::new(vec![Step::Add { key, amount }], |done| {
        match done.next()? {
            Outcome::Sum(sum) => Ok(Value::Int(sum)),
            _ => Err(unexpected_reply("expected an increment result")),
        }
    });
    fragment.into()
}

/// `INCRBYFLOAT key amount`
pub fn increment_float(args: &[Bytes]) -> Plan {
    let (key, amount) = (args[1].clone(), args[2].clone());
    let fragment = TxnFragment::new(vec![Step::AddDecimal { key, amount }], |done| {
        match done.next()? {
            Outcome::Decimal(sum) => Ok(Value::Bulk(sum)),
            _ => Err(unexpected_reply("expected an increment result")),
        }
    });
    fragment.into()
}

/// `MGET key...`
pub fn get_many(args: &[Bytes]) -> Plan {
    let keys = &args[1..];
    let count = keys.len();
    let fragment = TxnFragment::new(keys.iter().map(get).collect(), move |done| {
        let values = (0..count).map(|_| done.value());
        Ok(Value::Array(values.collect::<Result<_, _>>()?))
    });
    fragment.into()
}

/// `MSET key value...`
pub fn set_many(args: &[Bytes]) -> Plan {
    match pairs(args) {
        Some(puts) => TxnFragment::new(puts, |done| done.next().map(|_| Value::OK)).into(),
        None => wrong_arity("mset").into(),
    }
}

/// `MSETNX key value...`
pub fn set_many_if_missing(args: &[Bytes]) -> Plan {
    let Some(puts) = pairs(args) else {
        return wrong_arity("msetnx").into();
    };
    let keys = args[1..].iter().step_by(2);
    let missing = keys.map(|key| exists(key, false)).collect();
    let fragment = TxnFragment::new(puts, |done| Ok(Value::flag(done.held)));
    fragment.only_if(missing, Vec::new()).into()
}

fn pairs(args: &[Bytes]) -> Option<Vec<Step>> {
    let (pairs, rest) = args[1..].as_chunks::<2>();
    let puts = pairs
        .iter()
        .map(|[key, value]| put(key, value, Life::UntilDeleted));
    rest.is_empty().then(|| puts.collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_part_has_both_its_ends_and_places_below_zero_count_from_the_end() {
        let value = Bytes::from("This is a string");
        for (bounds, part) in [
            ((0, 3), "This"),
            ((-3, -1), "ing"),
            ((0, -1), "This is a string"),
            ((10, 100), "string"),
            ((5, 3), ""),
            ((-1, -5), ""),
            ((-100, 3), "This"),
            ((i64::MIN, i64::MAX), "This is a string"),
            ((16, 20), ""),
        ] {
            assert_eq!(slice(&value, bounds), part, "{bounds:?}");
        }
        assert_eq!(slice(&Bytes::new(), (0, 0)), "");
    }
}
