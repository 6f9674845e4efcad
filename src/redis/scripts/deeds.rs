//! What the known scripts do, as steps of the store. Pure.
//!
//! Each function gets the keys and the arguments of a call, as many as the script needs at least.

use bytes::Bytes;

use crate::client::{Error, Wish};
use crate::kv::{
    Comparison, Condition, Expiry, Life, Op, Outcome, Query, Reply, Step, Transaction, Versioned,
};
use crate::redis::journey::{Batch, Journey, Round, transacted};
use crate::redis::keys::time_of;
use crate::redis::plan::{Deed, Done, Plan, delete, expire, get, is_there, nonsense, peek, put};
use crate::redis::strings::{number, set};
use crate::redis::time::{Unit, left_of_value, life, stay};
use crate::redis::transactions::Seen;
use crate::redis::value::Value;

/// How many bytes the tokens of all locks of one call have at the most. The call has the token
/// once, and the transaction has it for each key: without a limit, megabytes would make gigabytes.
const MAX_TOKEN_BYTES: usize = 1 << 20;

/// A deed that the store does by itself. It is no [`Plan::Deed`], because its conditions are on
/// values. For a command that travels with others, only conditions on existence and on the time to
/// live can be checked.
fn alone(deed: Result<Deed, Value>) -> Plan {
    match deed {
        Ok(deed) => Plan::Journey(Box::new(Batch::new(vec![deed.into()]))),
        Err(error) => error.into(),
    }
}

/// Takes these steps if the first key has the first argument as its value, and says whether it had.
fn if_own(keys: &[Bytes], args: &[Bytes], steps: Vec<Step>) -> Plan {
    let own = Condition::value(keys[0].clone(), args[0].clone());
    let deed = Deed::new(steps, |done| Ok(Value::flag(done.held)));
    alone(Ok(deed.only_if(vec![own], Vec::new())))
}

/// Releases a lock.
pub fn release(keys: &[Bytes], args: &[Bytes]) -> Plan {
    if_own(keys, args, vec![delete(&keys[0])])
}

/// Releases a lock, and tells one of somebody else (0) from a free one (-1).
pub fn release_or_miss(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let own = Condition::value(keys[0].clone(), args[0].clone());
    let deed = Deed::new(vec![delete(&keys[0])], |done| {
        let is_free = !done.held && done.found()?.is_none();
        Ok(Value::Int(if is_free { -1 } else { done.held.into() }))
    });
    alone(Ok(deed.only_if(vec![own], vec![peek(&keys[0])])))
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
    Careful::plan(keys, move |found| {
        let is_own = |found: &Option<Versioned>| found.as_ref().is_some_and(|it| it.value == token);
        let own = names.iter().zip(found).filter(|(_, found)| is_own(found));
        let steps: Vec<Step> = own.map(|(key, _)| delete(key)).collect();
        let count = steps.len() as i64;
        (steps, Value::Int(count))
    })
}

/// Has a lock stay for a new time from now on.
pub fn reset(keys: &[Bytes], args: &[Bytes], unit: Unit) -> Plan {
    let command = match unit {
        Unit::Seconds => "expire",
        _ => "pexpire",
    };
    match unit.left_ms(&args[1], command) {
        Ok(left) => if_own(keys, args, vec![stay(&keys[0], left)]),
        Err(error) => error.into(),
    }
}

/// As [`reset`], but a time that is over changes nothing.
pub fn reset_unless_over(keys: &[Bytes], args: &[Bytes]) -> Plan {
    match number(&args[1]) {
        Ok(..=0) => if_own(keys, args, Vec::new()),
        _ => reset(keys, args, Unit::Millis),
    }
}

/// Takes a lock that is free, or has one's own stay for a new time. `told` makes the answer of
/// whether that was possible.
pub fn take(keys: &[Bytes], args: &[Bytes], told: fn(bool) -> Value) -> Plan {
    let (key, token) = (&keys[0], &args[0]);
    // This does not hold for a missing key.
    let is_taken = Condition {
        is: Comparison::NotEqual,
        ..Condition::value(key.clone(), token.clone())
    };
    alone(life_of_lock(args).map(|life| {
        let deed = Deed::new(Vec::new(), move |done| Ok(told(!done.held)));
        deed.only_if(vec![is_taken], vec![put(key, token, life)])
    }))
}

/// As [`take`], but leaves a free lock free unless the third argument says otherwise.
pub fn take_or_reset(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let told = |is_done| if is_done { Value::OK } else { Value::Null };
    if &args[2][..] == b"yes" {
        return take(keys, args, told);
    }
    let own = Condition::value(keys[0].clone(), args[0].clone());
    alone(life_of_lock(args).map(|life| {
        let steps = vec![put(&keys[0], &args[0], life)];
        let deed = Deed::new(steps, move |done| Ok(told(done.held)));
        deed.only_if(vec![own], Vec::new())
    }))
}

/// Whose a lock is, and for how long.
pub fn look(keys: &[Bytes], _: &[Bytes]) -> Plan {
    let steps = vec![get(&keys[0]), peek(&keys[0])];
    let deed = Deed::new(steps, |done| {
        let value = done.value()?;
        let left = time_of(done.found()?, |left| left);
        Ok(Value::Array(vec![value, left]))
    });
    deed.into()
}

/// Sets a key for so many seconds, unless it is there.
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

/// Takes all locks, or none if a condition does not hold. Says how many.
pub fn take_all(keys: &[Bytes], args: &[Bytes], conditions: Vec<Condition>) -> Plan {
    if keys.len().saturating_mul(args[0].len()) > MAX_TOKEN_BYTES {
        let error = format!(
            "ERR the tokens of all locks have more than {MAX_TOKEN_BYTES} bytes together; use a \
             shorter token or fewer keys"
        );
        return Value::error(error).into();
    }
    let count = keys.len() as i64;
    alone(life_of_lock(args).map(|life| {
        let steps = keys.iter().map(|key| put(key, &args[0], life));
        let deed = Deed::new(steps.collect(), move |done| {
            Ok(Value::Int(if done.held { count } else { 0 }))
        });
        deed.only_if(conditions, Vec::new())
    }))
}

/// How long a lock stays that is taken with these arguments.
fn life_of_lock(args: &[Bytes]) -> Result<Life, Value> {
    let left = left_of_value(Unit::Millis, &args[1], "set")?;
    Ok(Life::For(left.unsigned_abs()))
}

/// Has a lock stay longer: by the time in the second argument if the third is 0, else for that time
/// from now on. A lock that stays for good is left alone, and counts as none. `spares` says whether
/// a time that is over changes nothing; else it ends the lock.
pub fn prolong(keys: &[Bytes], args: &[Bytes], spares: bool) -> Plan {
    let (key, token, adds) = (keys[0].clone(), args[0].clone(), &args[2][..] == b"0");
    let time = match number(&args[1]) {
        Ok(time) => time,
        Err(error) => return error.into(),
    };
    Careful::plan(vec![key.clone()], move |found| {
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
            None if spares => Vec::new(),
            None => vec![delete(&key)],
        };
        (steps, Value::Int(1))
    })
}

/// Adds to a number that is there.
pub fn add_if_there(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let key = keys[0].clone();
    alone(number(&args[0]).map(|amount| {
        let there = is_there(&key, true);
        let deed = Deed::new(vec![Step::Add { key, amount }], |done| match done.held {
            true => sum(done),
            false => Ok(Value::Null),
        });
        deed.only_if(vec![there], Vec::new())
    }))
}

/// Adds to a number. The first addition begins a window of time, at whose end the number vanishes.
pub fn count_in_window(keys: &[Bytes], args: &[Bytes]) -> Plan {
    let key = keys[0].clone();
    alone(number(&args[1]).and_then(|amount| {
        let ends = stay(&key, Unit::Seconds.left_ms(&args[0], "expire")?);
        // The sum is the amount if there was no number, or 0. This does not hold for either.
        let has_begun = Condition {
            is: Comparison::NotEqual,
            ..Condition::value(key.clone(), Bytes::from_static(b"0"))
        };
        let add = Step::Add { key, amount };
        Ok(Deed::new(vec![add.clone()], sum).only_if(vec![has_begun], vec![add, ends]))
    }))
}

/// The answer to an addition.
fn sum(done: &mut Done<'_>) -> Result<Value, Value> {
    match done.next()? {
        Outcome::Sum(sum) => Ok(Value::Int(sum)),
        _ => Err(nonsense("an addition was not answered as one")),
    }
}

/// Makes steps and the answer of what the keys have. Without steps, the answer is told at once.
type Decide = Box<dyn Fn(&[Option<Versioned>]) -> (Vec<Step>, Value) + Send>;

/// Reads keys, decides by them, and writes on the condition that none of them has changed since, or
/// got more time to live. If one has, it begins again.
struct Careful {
    keys: Vec<Bytes>,
    decide: Decide,
    /// The answer, while the steps are being taken.
    answer: Option<Value>,
}

impl Careful {
    fn plan(
        keys: Vec<Bytes>,
        decide: impl Fn(&[Option<Versioned>]) -> (Vec<Step>, Value) + Send + 'static,
    ) -> Plan {
        let (decide, answer) = (Box::new(decide), None);
        Plan::Journey(Box::new(Self {
            keys,
            decide,
            answer,
        }))
    }

    fn look(&self) -> Round {
        Round::Ask(Wish::Read(Query::Transact(Transaction {
            then: self.keys.iter().map(get).collect(),
            ..Transaction::default()
        })))
    }

    fn act(&mut self, found: &[Option<Versioned>]) -> Round {
        let (steps, answer) = (self.decide)(found);
        if steps.is_empty() {
            return Round::Tell(vec![answer]);
        }
        let seen = self.keys.iter().zip(found);
        let seen: Vec<Seen> = seen
            .map(|(key, found)| Seen::new(key.clone(), found.as_ref()))
            .collect();
        let transaction = Transaction {
            conditions: seen.iter().flat_map(Seen::unchanged).collect(),
            then: steps,
            ..Transaction::default()
        };
        self.answer = Some(answer);
        Round::Ask(Wish::Write(Op::Transact(transaction)))
    }
}

impl Journey for Careful {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let done = match answer.map(transacted) {
            None => return self.look(),
            Some(Err(error)) => return Round::Tell(vec![error]),
            Some(Ok(done)) => done,
        };
        match self.answer.take() {
            Some(answer) if done.held => return Round::Tell(vec![answer]),
            Some(_) => return self.look(),
            None => {}
        }
        let mut outcomes = done.outcomes.into_iter();
        let mut done = Done::new(true, &mut outcomes, self.keys.len());
        let found: Result<Vec<_>, Value> = self.keys.iter().map(|_| done.found()).collect();
        match found {
            Ok(found) => self.act(&found),
            Err(error) => Round::Tell(vec![error]),
        }
    }
}
