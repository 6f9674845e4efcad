//! String commands: `GET`, `SET`, `INCR` and their variants.

use bytes::Bytes;

use super::fragment::{
    self, Outcomes, Translated, TxnFragment, delete, exists, get, life, put, set_ttl,
};
use crate::kv::redis::Unit;
use crate::kv::{Life, Outcome, Step};
use crate::redis::errors::unexpected_reply;
use crate::redis::parser::MAX_ARGUMENT;
use crate::redis::time::now_ms;
use crate::resp::number::integer_arg;
use crate::resp::{SYNTAX, TOO_LONG, Value, wrong_arity};

/// `GET key`
pub fn get_value(args: &[Bytes]) -> Translated {
    TxnFragment::new(vec![get(&args[1])], |done| done.value()).into()
}

/// `SET key value [NX | XX] [GET] [KEEPTTL | EX s | PX ms | EXAT s | PXAT ms]`
///
/// The check of `NX` or `XX` and the write are one command in the log, so no other client can write
/// the key between them.
pub fn set(args: &[Bytes]) -> Translated {
    set_with(args).into()
}

#[derive(Default)]
struct Options {
    /// Whether the key must exist (`XX`) or not (`NX`).
    must_exist: Option<bool>,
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

    let mut then = if options.get { vec![get(key)] } else { Vec::new() };
    then.push(match options.ttl {
        None => put(key, value, Life::UntilDeleted),
        Some(TtlOption::AsBefore) => put(key, value, Life::AsBefore),
        // An expiry time in the past deletes the key.
        Some(TtlOption::For(left)) => life(left).map_or(delete(key), |life| put(key, value, life)),
    });

    let finish = move |done: &mut Outcomes<'_>| match (options.get, options.must_exist, done.held) {
        (true, Some(true), false) => Ok(Value::Null),
        (true, Some(false), true) => Ok(Value::Null),
        (true, ..) => done.value(),
        (false, _, true) => done.next().map(|_| Value::OK),
        (false, _, false) => Ok(Value::Null),
    };

    let Some(must_exist) = options.must_exist else {
        return Ok(TxnFragment::new(then, finish));
    };
    // With NX GET, there is an old value to read only if the condition fails.
    let (then, otherwise) = match (must_exist, options.get) {
        (false, true) => (then.split_off(1), then),
        _ => (then, Vec::new()),
    };
    Ok(TxnFragment::new(then, finish).only_if(vec![exists(key, must_exist)], otherwise))
}

fn options(mut args: &[Bytes]) -> Result<Options, Value> {
    let mut options = Options::default();
    let syntax = || Value::error(SYNTAX);
    while let Some((arg, rest)) = args.split_first() {
        args = rest;
        let is = |name: &str| arg.eq_ignore_ascii_case(name.as_bytes());
        let is_free = options.ttl.is_none();
        if is("NX") && options.must_exist != Some(true) {
            options.must_exist = Some(false);
        } else if is("XX") && options.must_exist != Some(false) {
            options.must_exist = Some(true);
        } else if is("GET") {
            options.get = true;
        } else if is("KEEPTTL") && is_free {
            options.ttl = Some(TtlOption::AsBefore);
        } else {
            let unit = Unit::of_option(arg).filter(|_| is_free).ok_or_else(syntax)?;
            let (time, rest) = args.split_first().ok_or_else(syntax)?;
            args = rest;
            options.ttl = Some(TtlOption::For(unit.positive_ms(time, now_ms(), "set")?));
        }
    }
    Ok(options)
}

/// `SETNX key value`
pub fn set_if_missing(args: &[Bytes]) -> Translated {
    let steps = vec![put(&args[1], &args[2], Life::UntilDeleted)];
    let fragment = TxnFragment::new(steps, |done| Ok(Value::flag(done.held)));
    let missing = vec![exists(&args[1], false)];
    fragment.only_if(missing, Vec::new()).into()
}

/// `SETEX key seconds value`
pub fn set_for_seconds(args: &[Bytes]) -> Translated {
    set_for(args, Unit::Seconds, "setex").into()
}

/// `PSETEX key milliseconds value`
pub fn set_for_millis(args: &[Bytes]) -> Translated {
    set_for(args, Unit::Millis, "psetex").into()
}

fn set_for(args: &[Bytes], unit: Unit, command: &str) -> Result<TxnFragment, Value> {
    let left = unit.positive_ms(&args[2], now_ms(), command)?;
    let step = life(left).map_or(delete(&args[1]), |life| put(&args[1], &args[3], life));
    Ok(TxnFragment::new(vec![step], |done| done.next().map(|_| Value::OK)))
}

/// `GETSET key value`
pub fn get_and_set(args: &[Bytes]) -> Translated {
    let put = put(&args[1], &args[2], Life::UntilDeleted);
    TxnFragment::new(vec![get(&args[1]), put], |done| done.value()).into()
}

/// `GETDEL key`
pub fn get_and_delete(args: &[Bytes]) -> Translated {
    TxnFragment::new(vec![get(&args[1]), delete(&args[1])], |done| done.value()).into()
}

/// `GETEX key [PERSIST | EX s | PX ms | EXAT s | PXAT ms]`
pub fn get_and_expire(args: &[Bytes]) -> Translated {
    let key = &args[1];
    let expire = match &args[2..] {
        [] => None,
        [arg] if arg.eq_ignore_ascii_case(b"PERSIST") => {
            Some(fragment::expire(key, Life::UntilDeleted))
        }
        [option, time] if let Some(unit) = Unit::of_option(option) => {
            match unit.positive_ms(time, now_ms(), "getex") {
                Ok(left) => Some(set_ttl(key, left)),
                // An invalid TTL is an error only if the key exists.
                Err(error) => {
                    let to_reply = |done: &mut Outcomes<'_>| match done.found()? {
                        Some(_) => Err(error),
                        None => Ok(Value::Null),
                    };
                    return TxnFragment::new(vec![fragment::peek(key)], to_reply).into();
                }
            }
        }
        _ => return Value::error(SYNTAX).into(),
    };

    let steps = [get(key)].into_iter().chain(expire);
    TxnFragment::new(steps.collect(), |done| done.value()).into()
}

/// `APPEND key value`
pub fn append(args: &[Bytes]) -> Translated {
    let (key, value) = (args[1].clone(), args[2].clone());
    TxnFragment::new(vec![Step::Append { key, value }], |done| done.length()).into()
}

/// `SETRANGE key offset value`
pub fn set_part(args: &[Bytes]) -> Translated {
    let offset = match integer_arg(&args[2]) {
        Ok(offset) if offset < 0 => return Value::error("ERR offset is out of range").into(),
        Ok(offset) => offset as u64,
        Err(error) => return error.into(),
    };
    let (key, value) = (args[1].clone(), args[3].clone());
    if !value.is_empty() && offset.saturating_add(value.len() as u64) > MAX_ARGUMENT as u64 {
        return Value::error(TOO_LONG).into();
    }
    let step = Step::Overwrite { key, offset, value };
    TxnFragment::new(vec![step], |done| done.length()).into()
}

/// `INCR key`
pub fn increment(args: &[Bytes]) -> Translated {
    add(&args[1], 1)
}

/// `DECR key`
pub fn decrement(args: &[Bytes]) -> Translated {
    add(&args[1], -1)
}

/// `INCRBY key amount`
pub fn increment_by(args: &[Bytes]) -> Translated {
    integer_arg(&args[2]).map_or_else(Translated::from, |amount| add(&args[1], amount))
}

/// `DECRBY key amount`
pub fn decrement_by(args: &[Bytes]) -> Translated {
    match integer_arg(&args[2]).map(i64::checked_neg) {
        Ok(Some(amount)) => add(&args[1], amount),
        Ok(None) => Value::error("ERR decrement would overflow").into(),
        Err(error) => error.into(),
    }
}

fn add(key: &Bytes, amount: i64) -> Translated {
    let key = key.clone();
    let fragment = TxnFragment::new(vec![Step::Add { key, amount }], |done| match done.next()? {
        Outcome::Sum(sum) => Ok(Value::Int(sum)),
        _ => Err(unexpected_reply("expected an increment result")),
    });
    fragment.into()
}

/// `INCRBYFLOAT key amount`
pub fn increment_float(args: &[Bytes]) -> Translated {
    let key = args[1].clone();
    let amount = args[2].clone();
    let fragment =
        TxnFragment::new(vec![Step::AddDecimal { key, amount }], |done| match done.next()? {
            Outcome::Decimal(sum) => Ok(Value::Bulk(sum)),
            _ => Err(unexpected_reply("expected an increment result")),
        });
    fragment.into()
}

/// `MGET key...`
pub fn get_many(args: &[Bytes]) -> Translated {
    let keys = &args[1..];
    let count = keys.len();
    let fragment = TxnFragment::new(keys.iter().map(get).collect(), move |done| {
        let values = (0..count).map(|_| done.value());
        Ok(Value::Array(values.collect::<Result<_, _>>()?))
    });
    fragment.into()
}

/// `MSET key value...`
pub fn set_many(args: &[Bytes]) -> Translated {
    match pairs(args) {
        Some(puts) => TxnFragment::new(puts, |done| done.next().map(|_| Value::OK)).into(),
        None => wrong_arity("mset").into(),
    }
}

/// `MSETNX key value...`
pub fn set_many_if_missing(args: &[Bytes]) -> Translated {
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
    let puts = pairs.iter().map(|[key, value]| put(key, value, Life::UntilDeleted));
    rest.is_empty().then(|| puts.collect())
}
