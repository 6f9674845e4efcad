//! String commands: `GET`, `SET`, `INCR` and their variants.

use bytes::Bytes;

use crate::kv::{Life, Outcome, Step};
use crate::redis::errors::{SYNTAX, TOO_LONG, unexpected_reply, wrong_arity};
use crate::redis::exec::plan::{self, Deed, Done, Plan, delete, get, is_there, life, put, stay};
use crate::redis::resp::parser::{MAX_COMMAND, integer_arg};
use crate::redis::resp::value::Value;
use crate::redis::time::{Unit, left_of_value};

/// `GET key`
pub fn get_value(words: &[Bytes]) -> Plan {
    Deed::new(vec![get(&words[1])], |done| done.value()).into()
}

/// `SET key value [NX | XX] [GET] [KEEPTTL | EX s | PX ms | EXAT s | PXAT ms]`
///
/// The check of `NX` or `XX` and the write are one command in the log, so no other client can write
/// the key between them.
pub fn set(words: &[Bytes]) -> Plan {
    set_with(words).into()
}

#[derive(Default)]
struct Options {
    /// Whether the key must exist (`XX`) or not (`NX`).
    there: Option<bool>,
    /// Whether to return the former value.
    get: bool,
    /// `None` without a TTL option.
    stays: Option<Stays>,
}

enum Stays {
    AsBefore,
    For(i64),
}

fn set_with(words: &[Bytes]) -> Result<Deed, Value> {
    let (key, value) = (&words[1], &words[2]);
    let options = options(&words[3..])?;
    let mut then = if options.get {
        vec![get(key)]
    } else {
        Vec::new()
    };
    then.push(match options.stays {
        None => put(key, value, Life::UntilDeleted),
        Some(Stays::AsBefore) => put(key, value, Life::AsBefore),
        // An expiry time in the past deletes the key.
        Some(Stays::For(left)) => life(left).map_or(delete(key), |life| put(key, value, life)),
    });
    let finish = move |done: &mut Done<'_>| match (options.get, options.there, done.held) {
        (true, Some(true), false) => Ok(Value::Null),
        (true, Some(false), true) => Ok(Value::Null),
        (true, ..) => done.value(),
        (false, _, true) => done.next().map(|_| Value::OK),
        (false, _, false) => Ok(Value::Null),
    };
    let Some(there) = options.there else {
        return Ok(Deed::new(then, finish));
    };
    // With NX GET, there is an old value to read only if the condition fails.
    let (then, otherwise) = match (there, options.get) {
        (false, true) => (then.split_off(1), then),
        _ => (then, Vec::new()),
    };
    Ok(Deed::new(then, finish).only_if(vec![is_there(key, there)], otherwise))
}

fn options(mut words: &[Bytes]) -> Result<Options, Value> {
    let mut options = Options::default();
    let syntax = || Value::error(SYNTAX);
    while let Some((word, rest)) = words.split_first() {
        words = rest;
        let is = |name: &str| word.eq_ignore_ascii_case(name.as_bytes());
        let is_free = options.stays.is_none();
        if is("NX") && options.there != Some(true) {
            options.there = Some(false);
        } else if is("XX") && options.there != Some(false) {
            options.there = Some(true);
        } else if is("GET") {
            options.get = true;
        } else if is("KEEPTTL") && is_free {
            options.stays = Some(Stays::AsBefore);
        } else {
            let unit = Unit::of_option(word)
                .filter(|_| is_free)
                .ok_or_else(syntax)?;
            let (time, rest) = words.split_first().ok_or_else(syntax)?;
            words = rest;
            options.stays = Some(Stays::For(left_of_value(unit, time, "set")?));
        }
    }
    Ok(options)
}

/// `SETNX key value`
pub fn set_if_missing(words: &[Bytes]) -> Plan {
    let steps = vec![put(&words[1], &words[2], Life::UntilDeleted)];
    let deed = Deed::new(steps, |done| Ok(Value::flag(done.held)));
    let missing = vec![is_there(&words[1], false)];
    deed.only_if(missing, Vec::new()).into()
}

/// `SETEX key seconds value`
pub fn set_for_seconds(words: &[Bytes]) -> Plan {
    set_for(words, Unit::Seconds, "setex").into()
}

/// `PSETEX key milliseconds value`
pub fn set_for_millis(words: &[Bytes]) -> Plan {
    set_for(words, Unit::Millis, "psetex").into()
}

fn set_for(words: &[Bytes], unit: Unit, command: &str) -> Result<Deed, Value> {
    let left = left_of_value(unit, &words[2], command)?;
    let step = life(left).map_or(delete(&words[1]), |life| put(&words[1], &words[3], life));
    Ok(Deed::new(vec![step], |done| done.next().map(|_| Value::OK)))
}

/// `GETSET key value`
pub fn get_and_set(words: &[Bytes]) -> Plan {
    let put = put(&words[1], &words[2], Life::UntilDeleted);
    Deed::new(vec![get(&words[1]), put], |done| done.value()).into()
}

/// `GETDEL key`
pub fn get_and_delete(words: &[Bytes]) -> Plan {
    Deed::new(vec![get(&words[1]), delete(&words[1])], |done| done.value()).into()
}

/// `GETEX key [PERSIST | EX s | PX ms | EXAT s | PXAT ms]`
pub fn get_and_expire(words: &[Bytes]) -> Plan {
    let key = &words[1];
    let expire = match &words[2..] {
        [] => None,
        [word] if word.eq_ignore_ascii_case(b"PERSIST") => {
            Some(plan::expire(key, Life::UntilDeleted))
        }
        [option, time] if let Some(unit) = Unit::of_option(option) => {
            match left_of_value(unit, time, "getex") {
                Ok(left) => Some(stay(key, left)),
                // An invalid TTL is an error only if the key exists.
                Err(error) => {
                    let told = |done: &mut Done<'_>| match done.found()? {
                        Some(_) => Err(error),
                        None => Ok(Value::Null),
                    };
                    return Deed::new(vec![plan::peek(key)], told).into();
                }
            }
        }
        _ => return Value::error(SYNTAX).into(),
    };
    let steps = [get(key)].into_iter().chain(expire);
    Deed::new(steps.collect(), |done| done.value()).into()
}

/// `APPEND key value`
pub fn append(words: &[Bytes]) -> Plan {
    let (key, value) = (words[1].clone(), words[2].clone());
    Deed::new(vec![Step::Append { key, value }], |done| done.length()).into()
}

/// `STRLEN key`
pub fn length(words: &[Bytes]) -> Plan {
    let deed = Deed::new(vec![get(&words[1])], |done| {
        let found = done.found()?;
        Ok(Value::Int(
            found.map_or(0, |found| found.value.len() as i64),
        ))
    });
    deed.into()
}

/// `GETRANGE key start end`
pub fn part(words: &[Bytes]) -> Plan {
    let bounds = integer_arg(&words[2]).and_then(|start| Ok((start, integer_arg(&words[3])?)));
    let deed = bounds.map(|bounds| {
        Deed::new(vec![get(&words[1])], move |done| {
            let value = done.found()?.map_or(Bytes::new(), |found| found.value);
            Ok(Value::Bulk(slice(&value, bounds)))
        })
    });
    deed.into()
}

/// The bytes in `[start, end]`. Negative offsets count from the end.
fn slice(value: &Bytes, (start, end): (i64, i64)) -> Bytes {
    let len = value.len() as i64;
    if start < 0 && end < 0 && start > end {
        return Bytes::new();
    }
    let from_front = |place: i64| {
        if place < 0 {
            (len.saturating_add(place)).max(0)
        } else {
            place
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
pub fn set_part(words: &[Bytes]) -> Plan {
    let offset = match integer_arg(&words[2]) {
        Ok(offset) if offset < 0 => return Value::error("ERR offset is out of range").into(),
        Ok(offset) => offset as u64,
        Err(error) => return error.into(),
    };
    let (key, value) = (words[1].clone(), words[3].clone());
    if !value.is_empty() && offset.saturating_add(value.len() as u64) > MAX_COMMAND as u64 {
        return Value::error(TOO_LONG).into();
    }
    let step = Step::Overwrite { key, offset, value };
    Deed::new(vec![step], |done| done.length()).into()
}

/// `INCR key`
pub fn increment(words: &[Bytes]) -> Plan {
    add(&words[1], 1)
}

/// `DECR key`
pub fn decrement(words: &[Bytes]) -> Plan {
    add(&words[1], -1)
}

/// `INCRBY key amount`
pub fn increment_by(words: &[Bytes]) -> Plan {
    integer_arg(&words[2]).map_or_else(Plan::Answer, |amount| add(&words[1], amount))
}

/// `DECRBY key amount`
pub fn decrement_by(words: &[Bytes]) -> Plan {
    match integer_arg(&words[2]).map(i64::checked_neg) {
        Ok(Some(amount)) => add(&words[1], amount),
        Ok(None) => Value::error("ERR decrement would overflow").into(),
        Err(error) => error.into(),
    }
}

fn add(key: &Bytes, amount: i64) -> Plan {
    let key = key.clone();
    let deed = Deed::new(vec![Step::Add { key, amount }], |done| {
        match done.next()? {
            Outcome::Sum(sum) => Ok(Value::Int(sum)),
            _ => Err(unexpected_reply("expected an increment result")),
        }
    });
    deed.into()
}

/// `INCRBYFLOAT key amount`
pub fn increment_float(words: &[Bytes]) -> Plan {
    let (key, amount) = (words[1].clone(), words[2].clone());
    let deed = Deed::new(vec![Step::AddDecimal { key, amount }], |done| {
        match done.next()? {
            Outcome::Decimal(sum) => Ok(Value::Bulk(sum)),
            _ => Err(unexpected_reply("expected an increment result")),
        }
    });
    deed.into()
}

/// `MGET key...`
pub fn get_many(words: &[Bytes]) -> Plan {
    let keys = &words[1..];
    let count = keys.len();
    let deed = Deed::new(keys.iter().map(get).collect(), move |done| {
        let values = (0..count).map(|_| done.value());
        Ok(Value::Array(values.collect::<Result<_, _>>()?))
    });
    deed.into()
}

/// `MSET key value...`
pub fn set_many(words: &[Bytes]) -> Plan {
    match pairs(words) {
        Some(puts) => Deed::new(puts, |done| done.next().map(|_| Value::OK)).into(),
        None => wrong_arity("mset").into(),
    }
}

/// `MSETNX key value...`
pub fn set_many_if_missing(words: &[Bytes]) -> Plan {
    let Some(puts) = pairs(words) else {
        return wrong_arity("msetnx").into();
    };
    let keys = words[1..].iter().step_by(2);
    let missing = keys.map(|key| is_there(key, false)).collect();
    let deed = Deed::new(puts, |done| Ok(Value::flag(done.held)));
    deed.only_if(missing, Vec::new()).into()
}

fn pairs(words: &[Bytes]) -> Option<Vec<Step>> {
    let (pairs, rest) = words[1..].as_chunks::<2>();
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
