//! A command as a few transaction [steps](Step), with optional conditions. `SET` is a put, `GETDEL`
//! a get and a delete.

use std::iter::Take;
use std::vec::IntoIter;

use bytes::Bytes;

use crate::kv::{Comparison, Condition, Failure, Life, Outcome, Step, Test, Versioned};
use crate::redis::errors::unexpected_reply;
use crate::resp::number::NOT_AN_INTEGER;
use crate::resp::{TOO_LONG, Value};

/// A command's fragment. An immediate reply is one without steps.
pub struct Translated(pub TxnFragment);

/// One command's steps: `then` if all conditions hold, else `otherwise`.
pub struct TxnFragment {
    pub conditions: Vec<Condition>,
    pub then: Vec<Step>,
    pub otherwise: Vec<Step>,
    pub finish: Finish,
}

/// Builds a command's reply from its steps' outcomes. `Err` is an error reply.
pub type Finish = Box<dyn FnOnce(&mut Outcomes<'_>) -> Result<Value, Value> + Send>;

impl From<Result<TxnFragment, Value>> for Translated {
    fn from(fragment: Result<TxnFragment, Value>) -> Self {
        Self(fragment.unwrap_or_else(TxnFragment::answer))
    }
}

impl From<Value> for Translated {
    fn from(value: Value) -> Self {
        Self(TxnFragment::answer(value))
    }
}

impl From<TxnFragment> for Translated {
    fn from(fragment: TxnFragment) -> Self {
        Self(fragment)
    }
}

impl TxnFragment {
    /// Unconditional steps.
    pub fn new(
        steps: Vec<Step>,
        finish: impl FnOnce(&mut Outcomes<'_>) -> Result<Value, Value> + Send + 'static,
    ) -> Self {
        Self {
            conditions: Vec::new(),
            then: steps,
            otherwise: Vec::new(),
            finish: Box::new(finish),
        }
    }

    /// A fixed reply without steps.
    pub fn answer(value: Value) -> Self {
        Self::new(Vec::new(), |_| Ok(value))
    }

    /// Makes the steps conditional.
    pub fn only_if(mut self, conditions: Vec<Condition>, otherwise: Vec<Step>) -> Self {
        self.conditions = conditions;
        self.otherwise = otherwise;
        self
    }
}

/// The reply for a failed step, in Redis's wording where it has one.
fn step_failure(failure: &Failure) -> Value {
    Value::error(match failure {
        Failure::NotANumber => NOT_AN_INTEGER.into(),
        Failure::Overflow => "ERR increment or decrement would overflow".into(),
        Failure::NotADecimal => "ERR value is not a valid float".into(),
        Failure::Infinite => "ERR increment would produce NaN or Infinity".into(),
        Failure::TooLong { .. } => TOO_LONG.into(),
        other => format!("ERR {other}"),
    })
}

/// The outcomes of one fragment. Each accessor consumes one; a failed step yields its error reply.
pub struct Outcomes<'a> {
    /// Whether the conditions held.
    pub held: bool,
    outcomes: Take<&'a mut IntoIter<Outcome>>,
}

impl<'a> Outcomes<'a> {
    /// Takes the next `count` outcomes.
    pub fn new(held: bool, outcomes: &'a mut IntoIter<Outcome>, count: usize) -> Self {
        Self { held, outcomes: outcomes.take(count) }
    }

    pub fn next(&mut self) -> Result<Outcome, Value> {
        match self.outcomes.next() {
            Some(Outcome::Failed(failure)) => Err(step_failure(&failure)),
            Some(outcome) => Ok(outcome),
            None => Err(unexpected_reply("missing step result")),
        }
    }

    /// The record that a get or [`peek`] found.
    pub fn found(&mut self) -> Result<Option<Versioned>, Value> {
        match self.next()? {
            Outcome::Found(found) => Ok(found),
            Outcome::Records { records, .. } => {
                Ok(records.into_iter().next().map(|(_, found)| found))
            }
            _ => Err(unexpected_reply("expected a get result")),
        }
    }

    /// The value that a get found, as a reply.
    pub fn value(&mut self) -> Result<Value, Value> {
        let found = self.found()?;
        Ok(found.map_or(Value::Null, |found| Value::Bulk(found.value)))
    }

    /// Whether a delete, copy, rename or expire found its key.
    pub fn existed(&mut self) -> Result<bool, Value> {
        match self.next()? {
            Outcome::Deleted(existed) | Outcome::Expiry(existed) | Outcome::Copied(existed) => {
                Ok(existed)
            }
            _ => Err(unexpected_reply("expected a delete result")),
        }
    }

    /// The value's length after an append or overwrite.
    pub fn length(&mut self) -> Result<Value, Value> {
        match self.next()? {
            Outcome::Length(len) => Ok(Value::Int(len as i64)),
            _ => Err(unexpected_reply("expected an append result")),
        }
    }
}

impl Drop for Outcomes<'_> {
    /// Skips unread outcomes, so that the next fragment starts at its own.
    fn drop(&mut self) {
        self.outcomes.by_ref().for_each(drop);
    }
}

pub fn get(key: &Bytes) -> Step {
    Step::Get { key: key.clone() }
}

/// Reads a key's metadata without its value.
pub fn peek(key: &Bytes) -> Step {
    Step::Range {
        start: key.clone(),
        // Appending a zero byte gives the key's immediate successor.
        end: Some([&key[..], b"\0"].concat().into()),
        limit: 1,
        keys_only: true,
    }
}

pub fn put(key: &Bytes, value: &Bytes, life: Life) -> Step {
    Step::Put { key: key.clone(), value: value.clone(), life }
}

pub fn delete(key: &Bytes) -> Step {
    Step::Delete { key: key.clone() }
}

pub fn expire(key: &Bytes, life: Life) -> Step {
    let key = key.clone();
    Step::Expire { key, life }
}

/// The step that sets a key's TTL, or deletes the key if the TTL is not positive.
pub fn set_ttl(key: &Bytes, left_ms: i64) -> Step {
    match life(left_ms) {
        Some(life) => expire(key, life),
        None => delete(key),
    }
}

/// Converts a TTL into a key's lifetime. `None` if the TTL is not positive.
pub fn life(left_ms: i64) -> Option<Life> {
    let left_ms = u64::try_from(left_ms).ok()?;
    (left_ms > 0).then_some(Life::For(left_ms))
}

/// The condition that the key exists, or that it does not.
pub fn exists(key: &Bytes, must_exist: bool) -> Condition {
    Condition {
        key: key.clone(),
        is: if must_exist { Comparison::NotEqual } else { Comparison::Equal },
        // A missing key has the version 0.
        test: Test::Version(0),
    }
}
