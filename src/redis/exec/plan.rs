//! What a command handler returns: the work to do, and how to build the reply. No I/O.
//!
//! Most commands are a [`TxnFragment`]: a few transaction [steps](Step), with optional conditions.
//! `SET` is a put, `GETDEL` a get and a delete. Each is atomic, and can be wrapped in `ONCE`.

use std::iter::Take;
use std::vec::IntoIter;

use bytes::Bytes;

use crate::client::{Error, RequestKind};
use crate::kv::{Comparison, Condition, Life, Outcome, Reply, Seek, Step, Test, Versioned};
use crate::redis::client::responder::Responder;
use crate::redis::errors::{step_failure, unexpected_reply};
use crate::redis::resp::value::Value;
use crate::wire::client::{Answer, Ask, Status};
use crate::wire::handshake::Login;

/// How to execute a command.
pub enum Plan {
    /// Reply immediately.
    Reply(Value),
    /// Run these steps, possibly batched with other commands.
    Txn(TxnFragment),
    /// Run an operation on its own.
    Operation(Box<dyn Operation>),
    /// Send a request to this node, leader or not.
    Node(Ask, MapAnswer),
    /// Let another thread reply.
    Handoff(Handoff),
    /// Authenticate, then dispatch the command again.
    LogIn(Login),
    /// Confirm that the node's users are current, then dispatch the command again.
    Confirm,
    /// Reply, then close the connection.
    Close(Value),
    /// The handler does not know this subcommand. `Spec::plan` turns that into a reply.
    UnknownSubcommand,
}

/// Hands the responder to another thread. Must not block.
pub type Handoff = Box<dyn FnOnce(Responder) + Send>;

/// Converts the node's response to a Redis reply.
pub type MapAnswer = Box<dyn FnOnce(Answer) -> Value + Send>;

/// A sequence of store requests that ends in replies.
pub trait Operation: Send {
    /// Takes the previous round's result (`None` at first) and returns the next action.
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round;

    /// Takes the replies completed so far, in order. Holding them would take unbounded memory.
    fn take_replies(&mut self) -> Vec<Value> {
        Vec::new()
    }
}

/// An operation's next action.
pub enum Round {
    Request(RequestKind),
    /// Read keys by rank. A leader of an older release answers [`Error::No`].
    Seek(Seek),
    /// Finish with exactly one reply for each remaining command, in order.
    Reply(Vec<Value>),
    /// Let another thread reply.
    Handoff(Handoff),
    /// Retry a shared batch separately for each client.
    Split(Vec<Plan>),
}

/// One command's steps: `then` if all conditions hold, else `otherwise`.
pub struct TxnFragment {
    /// In a batch, these may test only a key's existence or TTL.
    pub conditions: Vec<Condition>,
    pub then: Vec<Step>,
    pub otherwise: Vec<Step>,
    pub finish: Finish,
}

/// Builds a command's reply from its steps' outcomes. `Err` is an error reply.
pub type Finish = Box<dyn FnOnce(&mut Outcomes<'_>) -> Result<Value, Value> + Send>;

impl From<Result<TxnFragment, Value>> for Plan {
    fn from(fragment: Result<TxnFragment, Value>) -> Self {
        match fragment {
            Ok(fragment) => Self::Txn(fragment),
            Err(error) => Self::Reply(error),
        }
    }
}

impl From<Value> for Plan {
    fn from(value: Value) -> Self {
        Self::Reply(value)
    }
}

impl From<TxnFragment> for Plan {
    fn from(fragment: TxnFragment) -> Self {
        Self::Txn(fragment)
    }
}

impl Plan {
    /// Builds the reply from this node's status.
    pub fn status(to_reply: impl FnOnce(&Status) -> Value + Send + 'static) -> Self {
        let to_reply = |answer| match answer {
            Answer::Status(status) => to_reply(&status),
            _ => unexpected_reply("expected a status"),
        };
        Self::Node(Ask::Status, Box::new(to_reply))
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

    /// Whether both branches are read-only.
    pub fn only_reads(&self) -> bool {
        let mut steps = self.then.iter().chain(&self.otherwise);
        steps.all(Step::only_reads)
    }

    /// The approximate size in bytes, and the number of steps and conditions.
    pub fn weight(&self) -> (usize, usize) {
        let steps = self.then.iter().chain(&self.otherwise);
        let bytes = steps.map(|step| match step {
            Step::Put { key, value, .. }
            | Step::Append { key, value }
            | Step::Overwrite { key, value, .. }
            | Step::AddDecimal { key, amount: value } => key.len() + value.len(),
            Step::Get { key } | Step::Delete { key } | Step::Expire { key, .. } => key.len(),
            Step::Copy { from, to } | Step::Rename { from, to } => from.len() + to.len(),
            Step::Range { start, end, .. } => start.len() + end.as_ref().map_or(0, Bytes::len),
            _ => 0,
        });
        let count = self.then.len() + self.otherwise.len() + self.conditions.len();
        (bytes.sum::<usize>() + 16 * count, count)
    }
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
        Self {
            held,
            outcomes: outcomes.take(count),
        }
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
            Outcome::Records { records, .. } => Ok(records.into_iter().next().map(|(_, it)| it)),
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
    Step::Put {
        key: key.clone(),
        value: value.clone(),
        life,
    }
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

/// `None` if the TTL is not positive.
pub fn life(left_ms: i64) -> Option<Life> {
    let left_ms = u64::try_from(left_ms).ok()?;
    (left_ms > 0).then_some(Life::For(left_ms))
}

/// The condition that the key exists, or that it does not.
pub fn exists(key: &Bytes, there: bool) -> Condition {
    Condition {
        key: key.clone(),
        is: if there {
            Comparison::NotEqual
        } else {
            Comparison::Equal
        },
        // A missing key has the version 0.
        test: Test::Version(0),
    }
}
