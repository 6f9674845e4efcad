//! Executes a batch of commands as one store transaction. No I/O.
//!
//! A pipeline, or the commands of many clients, takes a few log entries and may be split. A
//! `MULTI`/`EXEC` block takes one and is never split.
//!
//! Some commands depend on a key's existence or TTL. The store checks such a command itself if it
//! is alone. But a store transaction has only one set of conditions, so a larger batch takes two
//! rounds. The first reads the keys' metadata, and a [`View`] evaluates the commands in order. The
//! second applies the chosen steps if those decisions still hold; otherwise the batch restarts.

use std::collections::VecDeque;

use bytes::Bytes;

use super::overlay::View;
use super::plan::{Deed, Done, Finish, Journey, Plan, Round, peek};
use crate::client::{Error, WINDOW, Wish};
use crate::kv::{
    Command, Comparison, Condition, Expiry, Life, OnFailure, Op, Outcome, Query, Reply, Revision,
    SessionId, Step, Test, Transacted, Transaction, Versioned,
};
use crate::redis::errors::{cluster_error, unexpected_reply};
use crate::redis::resp::value::Value;

/// A key's state at the time of `WATCH`.
pub struct Seen {
    pub key: Bytes,
    /// The revision of its last change; 0 if it was missing.
    modified: Revision,
    /// See [`Test::TimeLeft`].
    left_ms: u64,
}

impl Seen {
    pub fn new(key: Bytes, found: Option<&Versioned>) -> Self {
        Self {
            key,
            modified: found.map_or(0, |found| found.modified),
            left_ms: found.map_or(0, |found| found.expiry.left_ms()),
        }
    }

    /// The conditions that the key is unchanged. A TTL change keeps the revision, so only an
    /// extended TTL, or a TTL added to a persistent key, can be detected.
    pub fn unchanged(&self) -> impl Iterator<Item = Condition> {
        let time = match self.left_ms {
            u64::MAX => (Comparison::Equal, u64::MAX),
            left_ms => (Comparison::Less, left_ms + 1),
        };
        let time = Condition {
            key: self.key.clone(),
            is: time.0,
            test: Test::TimeLeft(time.1),
        };
        let modified = Condition::unchanged(self.key.clone(), self.modified);
        [modified, time].into_iter()
    }
}

/// Commands that execute together.
pub struct Batch {
    plans: Vec<Plan>,
    /// The session and sequence number of a `ONCE` write.
    once: Option<(SessionId, u64)>,
    /// The watched keys of an `EXEC`; `None` for any other batch.
    watched: Option<Vec<Seen>>,
    /// Whether the commands come from several clients.
    is_shared: bool,
    stage: Stage,
    /// Commands deferred by a split.
    later: VecDeque<Plan>,
    /// Completed replies that are not sent yet.
    told: Vec<Value>,
}

enum Stage {
    /// Reading the keys that conditions depend on.
    Reads(Vec<Bytes>),
    /// Applying the steps.
    Acts(Vec<Part>),
}

/// One command's share of the transaction.
struct Part {
    /// Whether the conditions of the command held; `None` if the store checks them.
    held: Option<bool>,
    /// How many steps it has: if the conditions hold, and if not.
    steps: (usize, usize),
    finish: Option<Finish>,
}

impl Batch {
    /// One client's pipeline.
    pub fn new(plans: Vec<Plan>) -> Self {
        Self {
            plans,
            once: None,
            watched: None,
            is_shared: false,
            stage: Stage::Acts(Vec::new()),
            later: VecDeque::new(),
            told: Vec::new(),
        }
    }

    /// As [`new`](Self::new), for the commands of several clients.
    pub fn shared(plans: Vec<Plan>) -> Self {
        Self {
            is_shared: true,
            ..Self::new(plans)
        }
    }

    /// An `EXEC`: atomic, with one reply, and aborted if a watched key has changed.
    pub fn transaction(plans: Vec<Plan>, watched: Vec<Seen>) -> Self {
        Self {
            watched: Some(watched),
            ..Self::new(plans)
        }
    }

    /// A `ONCE` write, which is applied once even if it is retried through another node.
    pub fn once(plan: Plan, session: SessionId, number: u64) -> Self {
        Self {
            once: Some((session, number)),
            ..Self::new(vec![plan])
        }
    }

    fn begin(&mut self) -> Round {
        let is_alone = self.plans.len() == 1 && self.watched.as_ref().is_none_or(Vec::is_empty);
        let keys = if is_alone {
            Vec::new()
        } else {
            self.decisive_keys()
        };
        if keys.is_empty() {
            return self.act(None);
        }
        let read = Transaction {
            conditions: self.unchanged(),
            then: keys.iter().map(peek).collect(),
            ..Transaction::default()
        };
        self.stage = Stage::Reads(keys);
        Round::Ask(Wish::Read(Query::Transact(read)))
    }

    fn deeds(&self) -> impl Iterator<Item = &Deed> {
        self.plans.iter().filter_map(|plan| match plan {
            Plan::Deed(deed) => Some(deed),
            _ => None,
        })
    }

    /// The keys that the commands' conditions depend on.
    fn decisive_keys(&self) -> Vec<Bytes> {
        let conditions = self.deeds().flat_map(|deed| &deed.conditions);
        let mut keys: Vec<Bytes> = conditions.map(|it| it.key.clone()).collect();
        if !keys.is_empty() {
            // Also read COPY and RENAME sources: a later condition may test their destination.
            let steps = self
                .deeds()
                .flat_map(|deed| deed.then.iter().chain(&deed.otherwise));
            keys.extend(steps.filter_map(|step| match step {
                Step::Copy { from, .. } | Step::Rename { from, .. } => Some(from.clone()),
                _ => None,
            }));
        }
        keys.sort();
        keys.dedup();
        keys
    }

    /// The condition that no watched key has changed.
    fn unchanged(&self) -> Vec<Condition> {
        let watched = self.watched.iter().flatten();
        watched.flat_map(Seen::unchanged).collect()
    }

    /// Builds the transaction. `seen` is the result of the read round, if there was one.
    fn act(&mut self, seen: Option<View>) -> Round {
        let mut transaction = Transaction {
            conditions: self.unchanged(),
            on_failure: OnFailure::GoOn,
            ..Transaction::default()
        };
        let mut seen = seen;
        let mut parts = Vec::with_capacity(self.plans.len());
        for plan in &self.plans {
            parts.push(part(plan, seen.as_mut(), &mut transaction));
        }
        // The read round was atomic, so a batch that chose no steps is already complete.
        let is_known = seen.is_some() || transaction.conditions.is_empty();
        let is_done = transaction.then.is_empty() && is_known;
        if let Some(seen) = seen {
            transaction.conditions.extend(seen.guards());
        }
        let mut steps = transaction.then.iter().chain(&transaction.otherwise);
        let only_reads = steps.all(|step| step.only_reads());
        self.stage = Stage::Acts(parts);
        if is_done {
            return self.finish(true, Vec::new());
        }
        Round::Ask(match (wish(transaction, only_reads), self.once) {
            (Wish::Write(op), Some(number)) => Wish::Submit(numbered(op, number)),
            (wish, _) => wish,
        })
    }

    fn acted(&mut self, answer: Result<Reply, Error>) -> Round {
        let is_refused = matches!(answer, Err(Error::No { .. } | Error::Denied { .. }));
        if is_refused && self.is_shared {
            // One client's error must not fail the others.
            return Round::Part(std::mem::take(&mut self.plans));
        }
        if is_refused && self.may_part() {
            // One command may be at fault, or the combined reply may be too large.
            return self.halve();
        }
        match transacted(answer) {
            // Another client changed a key that a condition depends on. Retrying the whole batch
            // could starve; halving ends at single commands, which the store decides itself.
            Ok(done) if !done.held && self.may_part() => self.halve(),
            // An EXEC cannot be split. Its next read round detects a changed watched key.
            Ok(done) if !done.held && self.depends() => self.begin_again(),
            Ok(done) => self.finish(done.held, done.outcomes),
            Err(error) if is_refused && self.watched.is_none() => self.go_on(vec![error]),
            Err(error) => self.fail(&error),
        }
    }

    fn may_part(&self) -> bool {
        self.watched.is_none() && self.plans.len() > 1
    }

    /// Defers the second half of the batch until the first completes.
    fn halve(&mut self) -> Round {
        let half = self.plans.split_off(self.plans.len() / 2);
        half.into_iter()
            .rev()
            .for_each(|plan| self.later.push_front(plan));
        self.begin()
    }

    /// Whether every command's conditions were evaluated here rather than by the store.
    fn depends(&self) -> bool {
        matches!(&self.stage, Stage::Acts(parts) if parts.iter().all(|part| part.held.is_some()))
    }

    fn begin_again(&mut self) -> Round {
        let has_read = self.deeds().any(|deed| !deed.conditions.is_empty());
        if has_read {
            self.begin()
        } else {
            Round::Tell(vec![Value::NullArray])
        }
    }

    fn finish(&mut self, held: bool, outcomes: Vec<Outcome>) -> Round {
        let Stage::Acts(parts) = &mut self.stage else {
            return self.fail(&unexpected_reply("no request was pending"));
        };
        let mut outcomes = outcomes.into_iter();
        let mut values = Vec::with_capacity(parts.len());
        for (part, plan) in parts.drain(..).zip(self.plans.drain(..)) {
            let held = part.held.unwrap_or(held);
            let count = if held { part.steps.0 } else { part.steps.1 };
            let finish = match (part.finish, plan) {
                (Some(finish), _) => finish,
                (None, Plan::Deed(deed)) => deed.finish,
                (None, _) => {
                    Box::new(|_: &mut Done<'_>| Err(unexpected_reply("the command has no result")))
                }
            };
            let mut done = Done::new(held, &mut outcomes, count);
            values.push(finish(&mut done).unwrap_or_else(|error| error));
        }
        if self.watched.is_some() {
            return Round::Tell(vec![Value::Array(values)]);
        }
        self.go_on(values)
    }

    /// Records these replies and continues with at most twice as many deferred commands.
    fn go_on(&mut self, mut answers: Vec<Value>) -> Round {
        let most = self.later.len().min(2 * answers.len());
        self.told.append(&mut answers);
        self.plans = self.later.drain(..most).collect();
        if self.plans.is_empty() {
            Round::Tell(std::mem::take(&mut self.told))
        } else {
            self.begin()
        }
    }

    /// Fails all remaining commands.
    fn fail(&mut self, error: &Value) -> Round {
        let mut told = std::mem::take(&mut self.told);
        let left = match self.watched {
            Some(_) => 1,
            None => self.plans.len() + self.later.len(),
        };
        told.extend((0..left).map(|_| error.clone()));
        Round::Tell(told)
    }
}

impl Journey for Batch {
    fn first_answers(&mut self) -> Vec<Value> {
        std::mem::take(&mut self.told)
    }

    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let Some(answer) = answer else {
            return self.begin();
        };
        let Stage::Reads(keys) = &mut self.stage else {
            return self.acted(answer);
        };
        let keys = std::mem::take(keys);
        if answer.is_err() {
            return self.acted(answer);
        }
        match transacted(answer) {
            Ok(done) if !done.held => Round::Tell(vec![Value::NullArray]),
            Ok(done) => {
                let found = done.outcomes.into_iter().map(|outcome| match outcome {
                    Outcome::Records { records, .. } => records.into_iter().next(),
                    _ => None,
                });
                let found = found.map(|found| found.map(|(_, found)| found));
                self.act(Some(View::new(keys.into_iter().zip(found))))
            }
            Err(error) => self.fail(&error),
        }
    }
}

/// Adds the steps of one command to a transaction. Returns the command's part in it.
fn part(plan: &Plan, seen: Option<&mut View>, transaction: &mut Transaction) -> Part {
    let mut decided = None;
    let (deed, found) = match (plan, seen) {
        (Plan::Deed(deed), seen) => (deed, seen),
        (Plan::Answer(answer), seen) => (&*decided.insert(Deed::answer(answer.clone())), seen),
        _ => {
            let error = Value::error("ERR Command not allowed inside a transaction");
            (&*decided.insert(Deed::answer(error)), None)
        }
    };
    let mut part = Part {
        held: Some(true),
        steps: (deed.then.len(), deed.otherwise.len()),
        finish: None,
    };
    let mut steps = &deed.then;
    match found {
        Some(seen) => {
            let held = seen.hold(&deed.conditions);
            if !held {
                steps = &deed.otherwise;
            }
            part.held = Some(held);
            steps.iter().for_each(|step| seen.take(step));
        }
        None if !deed.conditions.is_empty() => {
            part.held = None;
            transaction
                .conditions
                .extend(deed.conditions.iter().cloned());
            transaction.otherwise.extend(deed.otherwise.iter().cloned());
        }
        None => {}
    }
    transaction.then.extend(steps.iter().cloned());
    part.finish = decided.map(|deed| deed.finish);
    part
}

/// Encodes a `ONCE` write. The last [`WINDOW`] sequence numbers are deduplicated.
fn numbered(op: Op, (session, seq): (SessionId, u64)) -> Bytes {
    let command = Command::Execute {
        session,
        seq,
        lowest_unanswered: seq.saturating_sub(WINDOW - 1).max(1),
        op,
    };
    command.to_bytes()
}

/// The simplest request for a transaction. Single-key forms work at every cluster version.
fn wish(mut transaction: Transaction, only_reads: bool) -> Wish {
    if let ([], [_]) = (&transaction.conditions[..], &transaction.then[..])
        && let Some(step) = transaction.then.pop()
    {
        match step {
            Step::Get { key } if only_reads => return Wish::Read(Query::Get { key }),
            Step::Put {
                key,
                value,
                life: Life::UntilDeleted,
            } => return Wish::Write(Op::Put { key, value }),
            Step::Append { key, value } => return Wish::Write(Op::Append { key, value }),
            Step::Delete { key } => return Wish::Write(Op::Delete { key }),
            other => transaction.then.push(other),
        }
    }
    if !only_reads {
        return Wish::Write(Op::Transact(transaction));
    }
    // A read returns all its results or fails.
    transaction.on_failure = OnFailure::Undo;
    Wish::Read(Query::Transact(transaction))
}

/// Converts any reply to a transaction result. For the single-key forms, the revision, version and
/// expiry are placeholders that callers must not use.
pub fn transacted(answer: Result<Reply, Error>) -> Result<Transacted, Value> {
    let outcome = match answer.map_err(|error| cluster_error(&error))? {
        Reply::Transacted(transacted) => return Ok(transacted),
        Reply::Done => Outcome::Put(0),
        Reply::Appended(len) => Outcome::Length(len),
        Reply::Deleted(was_there) => Outcome::Deleted(was_there),
        Reply::Value(value) => Outcome::Found(value.map(|value| Versioned {
            value,
            version: 1,
            created: 0,
            modified: 0,
            expiry: Expiry::Never,
        })),
        _ => return Err(unexpected_reply("wrong reply type")),
    };
    Ok(Transacted {
        revision: 0,
        held: true,
        outcomes: vec![outcome],
    })
}

/// Iterates over the keyspace, one page per step.
pub trait Walk: Send {
    fn step(&self) -> Step;

    /// Consumes a step's outcome. Returns the reply after the last page.
    fn took(&mut self, outcome: Outcome) -> Option<Value>;
}

/// Runs each step of a [`Walk`] as a separate transaction.
pub struct Tour<W>(W);

impl<W: Walk + 'static> Tour<W> {
    pub fn plan(walk: W) -> Plan {
        Plan::Journey(Box::new(Self(walk)))
    }
}

impl<W: Walk> Journey for Tour<W> {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        if let Some(answer) = answer {
            let outcome = transacted(answer).map(|done| done.outcomes.into_iter().next());
            let told = match outcome {
                Ok(Some(outcome)) => self.0.took(outcome),
                Ok(None) => Some(unexpected_reply("missing step result")),
                Err(error) => Some(error),
            };
            if let Some(told) = told {
                return Round::Tell(vec![told]);
            }
        }
        let step = self.0.step();
        let only_reads = step.only_reads();
        let transaction = Transaction {
            then: vec![step],
            ..Transaction::default()
        };
        Round::Ask(wish(transaction, only_reads))
    }
}

#[cfg(test)]
mod tests;
