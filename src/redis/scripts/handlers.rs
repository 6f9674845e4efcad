//! Native implementations of the known scripts. No I/O.
//!
//! Each function takes `KEYS` and `ARGV`, whose minimum lengths the caller has checked.

use bytes::Bytes;

use crate::client::{Error, RequestKind};
use crate::kv::{
    Comparison, Condition, Expiry, Life, Op, Outcome, Query, Reply, Step, Transaction, Versioned,
};
use crate::redis::commands::keys::ttl_reply;
use crate::redis::commands::strings::set;
use crate::redis::errors::unexpected_reply;
use crate::redis::exec::batch::{Batch, WatchedKey, transacted};
use crate::redis::exec::plan::{
    Operation, Outcomes, Plan, Round, TxnFragment, delete, exists, expire, get, life, peek, put,
    set_ttl,
};
use crate::redis::resp::parser::integer_arg;
use crate::redis::resp::value::Value;
use crate::redis::time::{Unit, positive_ttl_ms};

/// Limit on token size times key count. The transaction repeats the token for each key, so a call
/// of megabytes could otherwise take gigabytes.
const MAX_TOKEN_BYTES: usize = 1 << 20;

/// Runs a fragment unbatched, because a batch cannot evaluate conditions on values.
fn alone(fragment: Result<TxnFragment, Value>) -> Plan {
    match fragment {
        Ok(fragment) => Plan::Operation(Box::new(Batch::new(vec![fragment.into()]))),
        Err(error) => error.into(),
    }
}

/// Runs `steps` if `KEYS[1]` equals `ARGV[1]`, and replies whether it did.
fn if_own(keys: &[Bytes], args: &[Bytes], steps: Vec<Step>) -> Plan {
    let own = Condition::value(keys[0].clone(), args[0].clone());
    let fragment = TxnFragment::new(steps, |done| Ok(Value::flag(done.held)));
    alone(Ok(fragment.only_if(vec![own], Vec::new())))
}

/// Releases a lock.
pub fn release(keys: &[Bytes], args: &[Bytes]) -> Plan {
    if_own(keys, args, vec![delete(&keys[0])])
}

/// Releases a lock. Replies 0 if it has another owner, -1 if it is free.
pub fn release_or_miss(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let own = Condition::value(keys[0].clone(), args[0].clone());
    let fragment = TxnFragment::new(vec![delete(&keys[0])], |done| {
        let is_free = !done.held && done.found()?.is_none();
        Ok(Value::Int(if is_free { -1 } else { done.held.into() }))
    });
    alone(Ok(fragment.only_if(vec![own], vec![peek(&keys[0])])))
}

/// Releases several locks, and says how many of them were held.
pub fn release_all(keys: &[Bytes], args: &[Bytes]) -> Plan {
    if let [_] = keys {
        return release(keys, args);
    }
    let (mut keys, token) = (keys.to_vec(), args[0].clone());
    keys.sort();
    keys.dedup();
    let names = keys.clone();
    ReadModifyWrite::plan(keys, move |found| {
        let is_own = |found: &Option<Versioned>| found.as_ref().is_some_and(|it| it.value == token);
        let own = names.iter().zip(found).filter(|(_, found)| is_own(found));
        let steps: Vec<Step> = own.map(|(key, _)| delete(key)).collect();
        let count = steps.len() as i64;
        (steps, Value::Int(count))
    })
}

/// Resets a lock's TTL.
pub fn reset(keys: &[Bytes], args: &[Bytes], unit: Unit) -> Plan {
    let command = match unit {
        Unit::Seconds => "expire",
        _ => "pexpire",
    };
    match unit.left_ms(&args[1], command) {
        Ok(left) => if_own(keys, args, vec![set_ttl(&keys[0], left)]),
        Err(error) => error.into(),
    }
}

/// As [`reset`], but ignores a TTL that is not positive.
pub fn reset_unless_over(keys: &[Bytes], args: &[Bytes]) -> Plan {
    match integer_arg(&args[1]) {
        Ok(..=0) => if_own(keys, args, Vec::new()),
        _ => reset(keys, args, Unit::Millis),
    }
}

/// Acquires a free lock or renews the caller's. `to_reply` maps success to the reply.
pub fn take(keys: &[Bytes], args: &[Bytes], to_reply: fn(bool) -> Value) -> Plan {
    let (key, token) = (&keys[0], &args[0]);
    // This does not hold for a missing key.
    let is_taken = Condition {
        is: Comparison::NotEqual,
        ..Condition::value(key.clone(), token.clone())
    };
    alone(lock_ttl(args).map(|life| {
        let fragment = TxnFragment::new(Vec::new(), move |done| Ok(to_reply(!done.held)));
        fragment.only_if(vec![is_taken], vec![put(key, token, life)])
    }))
}

/// As [`take`], but leaves a free lock free unless the third argument says otherwise.
pub fn take_or_reset(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let to_reply = |is_done| if is_done { Value::OK } else { Value::Null };
    if &args[2][..] == b"yes" {
        return take(keys, args, to_reply);
    }
    let own = Condition::value(keys[0].clone(), args[0].clone());
    alone(lock_ttl(args).map(|life| {
        let steps = vec![put(&keys[0], &args[0], life)];
        let fragment = TxnFragment::new(steps, move |done| Ok(to_reply(done.held)));
        fragment.only_if(vec![own], Vec::new())
    }))
}

/// Returns a lock's token and TTL.
pub fn look(keys: &[Bytes], _: &[Bytes]) -> Plan {
    let steps = vec![get(&keys[0]), peek(&keys[0])];
    let fragment = TxnFragment::new(steps, |done| {
        let value = done.value()?;
        let left = ttl_reply(done.found()?, |left| left);
        Ok(Value::Array(vec![value, left]))
    });
    fragment.into()
}

/// Sets a key with a TTL in seconds, unless it exists.
pub fn set_if_free(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let [name, only, unit] = ["SET", "NX", "EX"].map(Bytes::from);
    set(&[
        name,
        keys[0].clone(),
        args[0].clone(),
        only,
        unit,
        args[1].clone(),
    ])
}

/// Acquires all locks or none, and replies with the count.
pub fn take_all(keys: &[Bytes], args: &[Bytes], conditions: Vec<Condition>) -> Plan {
    if keys.len().saturating_mul(args[0].len()) > MAX_TOKEN_BYTES {
        let error = format!(
            "ERR the tokens of all locks have more than {MAX_TOKEN_BYTES} bytes together; use a \
             shorter token or fewer keys"
        );
        return Value::error(error).into();
    }
    let count = keys.len() as i64;
    alone(lock_ttl(args).map(|life| {
        let steps = keys.iter().map(|key| put(key, &args[0], life));
        let fragment = TxnFragment::new(steps.collect(), move |done| {
            Ok(Value::Int(if done.held { count } else { 0 }))
        });
        fragment.only_if(conditions, Vec::new())
    }))
}

/// The TTL in `ARGV[2]`.
fn lock_ttl(args: &[Bytes]) -> Result<Life, Value> {
    let left = positive_ttl_ms(Unit::Millis, &args[1], "set")?;
    Ok(Life::For(left.unsigned_abs()))
}

/// Adds `ARGV[2]` to a lock's TTL if `ARGV[3]` is 0, else replaces the TTL. A lock without a TTL
/// counts as not held. A result that is not positive deletes the lock, unless `keep_if_expired` is
/// set.
pub fn prolong(keys: &[Bytes], args: &[Bytes], keep_if_expired: bool) -> Plan {
    let (key, token, adds) = (keys[0].clone(), args[0].clone(), &args[2][..] == b"0");
    let time = match integer_arg(&args[1]) {
        Ok(time) => time,
        Err(error) => return error.into(),
    };
    ReadModifyWrite::plan(vec![key.clone()], move |found| {
        let own = found[0].as_ref().filter(|found| found.value == token);
        let Some(Expiry::In(left)) = own.map(|found| found.expiry) else {
            return (Vec::new(), Value::Int(0));
        };
        let left = if adds {
            i64::try_from(left).unwrap_or(i64::MAX)
        } else {
            0
        };
        let steps = match life(left.saturating_add(time)) {
            Some(life) => vec![expire(&key, life)],
            None if keep_if_expired => Vec::new(),
            None => vec![delete(&key)],
        };
        (steps, Value::Int(1))
    })
}

/// Increments a counter if it exists.
pub fn add_if_there(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let key = keys[0].clone();
    alone(integer_arg(&args[0]).map(|amount| {
        let there = exists(&key, true);
        let fragment = TxnFragment::new(vec![Step::Add { key, amount }], |done| {
            if done.held {
                sum(done)
            } else {
                Ok(Value::Null)
            }
        });
        fragment.only_if(vec![there], Vec::new())
    }))
}

/// Increments a fixed-window counter. The first increment sets its TTL.
pub fn count_in_window(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let key = keys[0].clone();
    alone(integer_arg(&args[1]).and_then(|amount| {
        let ends = set_ttl(&key, Unit::Seconds.left_ms(&args[0], "expire")?);
        // A window starts if the key is missing or 0. This condition fails for both.
        let has_begun = Condition {
            is: Comparison::NotEqual,
            ..Condition::value(key.clone(), Bytes::from_static(b"0"))
        };
        let add = Step::Add { key, amount };
        Ok(TxnFragment::new(vec![add.clone()], sum).only_if(vec![has_begun], vec![add, ends]))
    }))
}

fn sum(done: &mut Outcomes<'_>) -> Result<Value, Value> {
    match done.next()? {
        Outcome::Sum(sum) => Ok(Value::Int(sum)),
        _ => Err(unexpected_reply("expected an increment result")),
    }
}

/// Computes the writes and the reply from the keys' records.
type Decide = Box<dyn Fn(&[Option<Versioned>]) -> (Vec<Step>, Value) + Send>;

/// An optimistic read-modify-write. It retries if a key was modified or its TTL extended.
struct ReadModifyWrite {
    keys: Vec<Bytes>,
    decide: Decide,
    /// The reply, held while the write is in flight.
    answer: Option<Value>,
}

impl ReadModifyWrite {
    fn plan(
        keys: Vec<Bytes>,
        decide: impl Fn(&[Option<Versioned>]) -> (Vec<Step>, Value) + Send + 'static,
    ) -> Plan {
        let (decide, answer) = (Box::new(decide), None);
        Plan::Operation(Box::new(Self {
            keys,
            decide,
            answer,
        }))
    }

    fn look(&self) -> Round {
        Round::Request(RequestKind::Read(Query::Transact(Transaction {
            then: self.keys.iter().map(get).collect(),
            ..Transaction::default()
        })))
    }

    fn apply(&mut self, found: &[Option<Versioned>]) -> Round {
        let (steps, answer) = (self.decide)(found);
        if steps.is_empty() {
            return Round::Reply(vec![answer]);
        }
        let seen = self.keys.iter().zip(found);
        let seen: Vec<WatchedKey> = seen
            .map(|(key, found)| WatchedKey::new(key.clone(), found.as_ref()))
            .collect();
        let transaction = Transaction {
            conditions: seen.iter().flat_map(WatchedKey::unchanged).collect(),
            then: steps,
            ..Transaction::default()
        };
        self.answer = Some(answer);
        Round::Request(RequestKind::Write(Op::Transact(transaction)))
    }
}

impl Operation for ReadModifyWrite {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let done = match answer.map(transacted) {
            None => return self.look(),
            Some(Err(error)) => return Round::Reply(vec![error]),
            Some(Ok(done)) => done,
        };
        match self.answer.take() {
            Some(answer) if done.held => return Round::Reply(vec![answer]),
            Some(_) => return self.look(),
            None => {}
        }
        let mut outcomes = done.outcomes.into_iter();
        let mut done = Outcomes::new(true, &mut outcomes, self.keys.len());
        let found: Result<Vec<_>, Value> = self.keys.iter().map(|_| done.found()).collect();
        match found {
            Ok(found) => self.apply(&found),
            Err(error) => Round::Reply(vec![error]),
        }
    }
}
