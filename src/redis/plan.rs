//! What commands ask of the store, and how its answers become theirs. Pure.
//!
//! Nearly every command is a [`Deed`]: a few [steps](Step) of one transaction, and perhaps
//! conditions. `SET` is a put, `GETDEL` a get and a delete. So the store decides and writes at one
//! moment, and a client can number any of these commands with `ONCE`.

use std::iter::Take;
use std::vec::IntoIter;

use bytes::Bytes;

use super::door::Back;
use super::journey::Journey;
use super::value::Value;
use crate::kv::{Comparison, Condition, Failure, Life, Outcome, Step, Test, Versioned};
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::Login;

/// What becomes of a command, or the answer if it asks nothing of the store.
pub enum Plan {
    /// The answer is known.
    Answer(Value),
    /// One transaction.
    Deed(Deed),
    /// Anything else that asks the store until there is an answer.
    Journey(Box<dyn Journey>),
    /// Asks this node itself, whether it leads or not.
    Node(Ask, Tell),
    /// Another thread answers.
    Pass(Pass),
    /// The client logs in first; then the same command comes again.
    LogIn(Login),
    /// The node confirms that its users are current; then the same command comes again.
    Confirm,
    /// The connection ends after this answer.
    Farewell(Value),
}

/// Takes the way back to a client to a thread that answers the client. It must not block.
pub type Pass = Box<dyn FnOnce(Back) + Send>;

/// Makes the answer to a client of that of the node.
pub type Tell = Box<dyn FnOnce(Answer) -> Value + Send>;

/// Steps, of which those in `then` are taken if all conditions hold, and the others if not.
pub struct Deed {
    /// Conditions that only say whether a key is there, or how long it stays.
    pub conditions: Vec<Condition>,
    pub then: Vec<Step>,
    pub otherwise: Vec<Step>,
    /// Makes the answer.
    pub finish: Finish,
}

/// Makes the answer to a command of what its steps have done. An `Err` is an answer, too: the error
/// that the client gets.
pub type Finish = Box<dyn FnOnce(&mut Done<'_>) -> Result<Value, Value> + Send>;

impl From<Result<Deed, Value>> for Plan {
    fn from(deed: Result<Deed, Value>) -> Self {
        match deed {
            Ok(deed) => Self::Deed(deed),
            Err(error) => Self::Answer(error),
        }
    }
}

impl From<Value> for Plan {
    fn from(value: Value) -> Self {
        Self::Answer(value)
    }
}

impl From<Deed> for Plan {
    fn from(deed: Deed) -> Self {
        Self::Deed(deed)
    }
}

impl Plan {
    /// Asks this node for its status, and answers with what `tell` makes of it.
    pub fn status(tell: impl FnOnce(&Status) -> Value + Send + 'static) -> Self {
        let tell = |answer| match answer {
            Answer::Status(status) => tell(&status),
            _ => nonsense("a status was asked for"),
        };
        Self::Node(Ask::Status, Box::new(tell))
    }
}

impl Deed {
    /// Steps that are taken in any case.
    pub fn new(
        steps: Vec<Step>,
        finish: impl FnOnce(&mut Done<'_>) -> Result<Value, Value> + Send + 'static,
    ) -> Self {
        Self {
            conditions: Vec::new(),
            then: steps,
            otherwise: Vec::new(),
            finish: Box::new(finish),
        }
    }

    /// No steps: the answer is known.
    pub fn answer(value: Value) -> Self {
        Self::new(Vec::new(), |_| Ok(value))
    }

    /// Takes the steps only if these conditions hold, and else the other ones.
    pub fn only_if(mut self, conditions: Vec<Condition>, otherwise: Vec<Step>) -> Self {
        self.conditions = conditions;
        self.otherwise = otherwise;
        self
    }

    /// Whether the deed changes nothing, whatever it finds.
    pub fn only_reads(&self) -> bool {
        let mut steps = self.then.iter().chain(&self.otherwise);
        steps.all(Step::only_reads)
    }

    /// About how many bytes its steps take up, and how many steps and conditions there are.
    pub fn weight(&self) -> (usize, usize) {
        let steps = self.then.iter().chain(&self.otherwise);
        let bytes = steps.map(|step| match step {
            Step::Put { key, value, .. }
            | Step::Append { key, value }
            | Step::Overwrite { key, value, .. }
            | Step::AddDecimal { key, amount: value } => key.len() + value.len(),
            Step::Get { key } | Step::Delete { key } | Step::Expire { key, .. } => key.len(),
            Step::Copy { from, to } | Step::Rename { from, to } => from.len() + to.len(),
            _ => 0,
        });
        let count = self.then.len() + self.otherwise.len() + self.conditions.len();
        (bytes.sum::<usize>() + 16 * count, count)
    }
}

/// What the steps of one deed have done.
pub struct Done<'a> {
    /// Whether the conditions held.
    pub held: bool,
    outcomes: Take<&'a mut IntoIter<Outcome>>,
}

impl<'a> Done<'a> {
    /// The next `count` outcomes are those of the deed.
    pub fn new(held: bool, outcomes: &'a mut IntoIter<Outcome>, count: usize) -> Self {
        Self {
            held,
            outcomes: outcomes.take(count),
        }
    }

    /// What the next step has done.
    ///
    /// # Errors
    /// What the client is told if the step could not be done.
    pub fn next(&mut self) -> Result<Outcome, Value> {
        match self.outcomes.next() {
            Some(Outcome::Failed(failure)) => Err(told(&failure)),
            Some(outcome) => Ok(outcome),
            None => Err(nonsense("fewer steps were done than asked for")),
        }
    }

    /// What the next step, a get, has found.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn found(&mut self) -> Result<Option<Versioned>, Value> {
        match self.next()? {
            Outcome::Found(found) => Ok(found),
            // Of a range with one key.
            Outcome::Records { records, .. } => Ok(records.into_iter().next().map(|(_, it)| it)),
            _ => Err(nonsense("a get was not answered as one")),
        }
    }

    /// The value that the next step, a get, has found, as an answer.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn value(&mut self) -> Result<Value, Value> {
        let found = self.found()?;
        Ok(found.map_or(Value::Null, |found| Value::Bulk(found.value)))
    }

    /// Whether the next step has found its key. The step is a delete, a copy, a rename, or changes
    /// how long the key stays.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn was_there(&mut self) -> Result<bool, Value> {
        match self.next()? {
            Outcome::Deleted(was_there)
            | Outcome::Expiry(was_there)
            | Outcome::Copied(was_there) => Ok(was_there),
            _ => Err(nonsense("a delete was not answered as one")),
        }
    }

    /// How long the value is that the next step has made longer, or written over.
    ///
    /// # Errors
    /// As [`next`](Self::next).
    pub fn length(&mut self) -> Result<Value, Value> {
        match self.next()? {
            Outcome::Length(len) => Ok(Value::Int(len as i64)),
            _ => Err(nonsense("an append was not answered as one")),
        }
    }
}

impl Drop for Done<'_> {
    /// The outcomes that the deed did not care for must not be taken for those of the next one.
    fn drop(&mut self) {
        self.outcomes.by_ref().for_each(drop);
    }
}

/// What a client is told if the store cannot take a step. Where Redis has a sentence for it, it is
/// that sentence.
pub fn told(failure: &Failure) -> Value {
    Value::error(match failure {
        Failure::NotANumber => "ERR value is not an integer or out of range".into(),
        Failure::Overflow => "ERR increment or decrement would overflow".into(),
        Failure::NotADecimal => "ERR value is not a valid float".into(),
        Failure::Infinite => "ERR increment would produce NaN or Infinity".into(),
        Failure::TooLong { .. } => {
            "ERR string exceeds maximum allowed size (proto-max-bulk-len)".into()
        }
        other => format!("ERR {other}"),
    })
}

/// An answer of the store that does not fit the question.
pub fn nonsense(what: &str) -> Value {
    Value::error(format!(
        "ERR the answer of the cluster makes no sense: {what}"
    ))
}

/// Reads a key.
pub fn get(key: &Bytes) -> Step {
    Step::Get { key: key.clone() }
}

/// Finds out what is known of a key without reading its value.
pub fn peek(key: &Bytes) -> Step {
    Step::Range {
        start: key.clone(),
        // No key lies between this one and the same with a zero behind it.
        end: Some([&key[..], b"\0"].concat().into()),
        limit: 1,
        keys_only: true,
    }
}

/// Sets a key.
pub fn put(key: &Bytes, value: &Bytes, life: Life) -> Step {
    Step::Put {
        key: key.clone(),
        value: value.clone(),
        life,
    }
}

/// Removes a key.
pub fn delete(key: &Bytes) -> Step {
    Step::Delete { key: key.clone() }
}

/// Changes how long a key stays.
pub fn expire(key: &Bytes, life: Life) -> Step {
    let key = key.clone();
    Step::Expire { key, life }
}

/// The key must be there, or must be missing.
pub fn is_there(key: &Bytes, there: bool) -> Condition {
    Condition {
        key: key.clone(),
        is: match there {
            true => Comparison::NotEqual,
            false => Comparison::Equal,
        },
        // A missing key has the version 0.
        test: Test::Version(0),
    }
}
