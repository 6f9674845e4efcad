//! Executes a batch of commands as one store transaction. No I/O.
//!
//! A pipeline, or the commands of many clients, takes a few log entries and may be split. A
//! `MULTI`/`EXEC` block takes one and is never split.
//!
//! Some commands depend on a key's existence or TTL. The store checks such a command itself if it
//! is alone. But a store transaction has only one set of conditions, so a larger batch takes two
//! rounds. The first reads the keys' metadata, and an [`Overlay`] evaluates the commands in order.
//! The second applies the chosen steps if those decisions still hold; otherwise the batch restarts.

use std::collections::VecDeque;

use bytes::Bytes;

use super::overlay::Overlay;
use super::plan::{Finish, Operation, Outcomes, Plan, Round, TxnFragment, peek};
use crate::client::{Error, RequestKind, WINDOW};
use crate::kv::{
    Command, Comparison, Condition, Expiry, Life, OnFailure, Op, Outcome, Query, Reply, Revision,
    SessionId, Step, Test, Transacted, Transaction, Versioned,
};
use crate::redis::errors::{cluster_error, unexpected_reply};
use crate::redis::resp::value::Value;

/// A key's state at the time of `WATCH`.
pub struct WatchedKey {
    pub key: Bytes,
    /// The revision of its last change; 0 if it was missing.
    modified: Revision,
    /// See [`Test::TimeLeft`].
    left_ms: u64,
}

impl WatchedKey {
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
    watched: Option<Vec<WatchedKey>>,
    /// Whether the commands come from several clients.
    is_shared: bool,
    stage: Stage,
    /// Commands deferred by a split.
    later: VecDeque<Plan>,
    /// Completed replies that are not sent yet.
    replies: Vec<Value>,
}

enum Stage {
    /// Reading the keys that conditions depend on.
    Read(Vec<Bytes>),
    /// Applying the steps.
    Apply(Vec<Part>),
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
            stage: Stage::Apply(Vec::new()),
            later: VecDeque::new(),
            replies: Vec::new(),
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
    pub fn transaction(plans: Vec<Plan>, watched: Vec<WatchedKey>) -> Self {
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
            self.condition_keys()
        };
        if keys.is_empty() {
            return self.apply(None);
        }
        let read = Transaction {
            conditions: self.unchanged(),
            then: keys.iter().map(peek).collect(),
            ..Transaction::default()
        };
        self.stage = Stage::Read(keys);
        Round::Request(RequestKind::Read(Query::Transact(read)))
    }

    fn fragments(&self) -> impl Iterator<Item = &TxnFragment> {
        self.plans.iter().filter_map(|plan| match plan {
            Plan::Txn(fragment) => Some(fragment),
            _ => None,
        })
    }

    /// The keys that the commands' conditions depend on.
    fn condition_keys(&self) -> Vec<Bytes> {
        let conditions = self.fragments().flat_map(|fragment| &fragment.conditions);
        let mut keys: Vec<Bytes> = conditions.map(|it| it.key.clone()).collect();
        if !keys.is_empty() {
            // Also read COPY and RENAME sources: a later condition may test their destination.
            let steps = self
                .fragments()
                .flat_map(|fragment| fragment.then.iter().chain(&fragment.otherwise));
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
        watched.flat_map(WatchedKey::unchanged).collect()
    }

    /// Builds the transaction. `overlay` is the result of the read round, if there was one.
    fn apply(&mut self, overlay: Option<Overlay>) -> Round {
        let mut transaction = Transaction {
            conditions: self.unchanged(),
            on_failure: OnFailure::GoOn,
            ..Transaction::default()
        };
        let mut overlay = overlay;
        let mut parts = Vec::with_capacity(self.plans.len());
        for plan in &self.plans {
            parts.push(part(plan, overlay.as_mut(), &mut transaction));
        }
        // The read round was atomic, so a batch that chose no steps is already complete.
        let is_known = overlay.is_some() || transaction.conditions.is_empty();
        let is_done = transaction.then.is_empty() && is_known;
        if let Some(overlay) = overlay {
            transaction.conditions.extend(overlay.guards());
        }
        let mut steps = transaction.then.iter().chain(&transaction.otherwise);
        let only_reads = steps.all(|step| step.only_reads());
        self.stage = Stage::Apply(parts);
        if is_done {
            return self.finish(true, Vec::new());
        }
        Round::Request(match (to_request(transaction, only_reads), self.once) {
            (RequestKind::Write(op), Some(number)) => RequestKind::Submit(numbered(op, number)),
            (request, _) => request,
        })
    }

    fn on_result(&mut self, answer: Result<Reply, Error>) -> Round {
        let is_refused = matches!(answer, Err(Error::No { .. } | Error::Denied { .. }));
        if is_refused && self.is_shared {
            // One client's error must not fail the others.
            return Round::Split(std::mem::take(&mut self.plans));
        }
        if is_refused && self.may_split() {
            // One command may be at fault, or the combined reply may be too large.
            return self.halve();
        }
        match transacted(answer) {
            // Another client changed a key that a condition depends on. Retrying the whole batch
            // could starve; halving ends at single commands, which the store decides itself.
            Ok(done) if !done.held && self.may_split() => self.halve(),
            // An EXEC cannot be split. Its next read round detects a changed watched key.
            Ok(done) if !done.held && self.is_decided_locally() => self.restart(),
            Ok(done) => self.finish(done.held, done.outcomes),
            Err(error) if is_refused && self.watched.is_none() => self.advance(vec![error]),
            Err(error) => self.fail(&error),
        }
    }

    fn may_split(&self) -> bool {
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
    fn is_decided_locally(&self) -> bool {
        matches!(&self.stage, Stage::Apply(parts) if parts.iter().all(|part| part.held.is_some()))
    }

    fn restart(&mut self) -> Round {
        let has_read = self
            .fragments()
            .any(|fragment| !fragment.conditions.is_empty());
        if has_read {
            self.begin()
        } else {
            Round::Reply(vec![Value::NullArray])
        }
    }

    fn finish(&mut self, held: bool, outcomes: Vec<Outcome>) -> Round {
        let Stage::Apply(parts) = &mut self.stage else {
            return self.fail(&unexpected_reply("no request was pending"));
        };
        let mut outcomes = outcomes.into_iter();
        let mut values = Vec::with_capacity(parts.len());
        for (part, plan) in parts.drain(..).zip(self.plans.drain(..)) {
            let held = part.held.unwrap_or(held);
            let count = if held { part.steps.0 } else { part.steps.1 };
            let finish = match (part.finish, plan) {
                (Some(finish), _) => finish,
                (None, Plan::Txn(fragment)) => fragment.finish,
                (None, _) => Box::new(|_: &mut Outcomes<'_>| {
                    Err(unexpected_reply("the command has no result"))
                }),
            };
            let mut done = Outcomes::new(held, &mut outcomes, count);
            values.push(finish(&mut done).unwrap_or_else(|error| error));
        }
        if self.watched.is_some() {
            return Round::Reply(vec![Value::Array(values)]);
        }
        self.advance(values)
    }

    /// Records these replies and continues with at most twice as many deferred commands.
    fn advance(&mut self, mut answers: Vec<Value>) -> Round {
        let most = self.later.len().min(2 * answers.len());
        self.replies.append(&mut answers);
        self.plans = self.later.drain(..most).collect();
        if self.plans.is_empty() {
            Round::Reply(std::mem::take(&mut self.replies))
        } else {
            self.begin()
        }
    }

    /// Fails all remaining commands.
    fn fail(&mut self, error: &Value) -> Round {
        let mut replies = std::mem::take(&mut self.replies);
        let left = match self.watched {
            Some(_) => 1,
            None => self.plans.len() + self.later.len(),
        };
        replies.extend((0..left).map(|_| error.clone()));
        Round::Reply(replies)
    }
}

impl Operation for Batch {
    fn take_replies(&mut self) -> Vec<Value> {
        std::mem::take(&mut self.replies)
    }

    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        let Some(answer) = answer else {
            return self.begin();
        };
        let Stage::Read(keys) = &mut self.stage else {
            return self.on_result(answer);
        };
        let keys = std::mem::take(keys);
        if answer.is_err() {
            return self.on_result(answer);
        }
        match transacted(answer) {
            Ok(done) if !done.held => Round::Reply(vec![Value::NullArray]),
            Ok(done) => {
                let found = done.outcomes.into_iter().map(|outcome| match outcome {
                    Outcome::Records { records, .. } => records.into_iter().next(),
                    _ => None,
                });
                let found = found.map(|found| found.map(|(_, found)| found));
                self.apply(Some(Overlay::new(keys.into_iter().zip(found))))
            }
            Err(error) => self.fail(&error),
        }
    }
}

/// Adds the steps of one command to a transaction. Returns the command's part in it.
fn part(plan: &Plan, overlay: Option<&mut Overlay>, transaction: &mut Transaction) -> Part {
    let mut decided = None;
    let (fragment, found) = match (plan, overlay) {
        (Plan::Txn(fragment), overlay) => (fragment, overlay),
        (Plan::Reply(answer), overlay) => (
            &*decided.insert(TxnFragment::answer(answer.clone())),
            overlay,
        ),
        _ => {
            let error = Value::error("ERR Command not allowed inside a transaction");
            (&*decided.insert(TxnFragment::answer(error)), None)
        }
    };
    let mut part = Part {
        held: Some(true),
        steps: (fragment.then.len(), fragment.otherwise.len()),
        finish: None,
    };
    let mut steps = &fragment.then;
    match found {
        Some(overlay) => {
            let held = overlay.evaluate(&fragment.conditions);
            if !held {
                steps = &fragment.otherwise;
            }
            part.held = Some(held);
            steps.iter().for_each(|step| overlay.apply(step));
        }
        None if !fragment.conditions.is_empty() => {
            part.held = None;
            transaction
                .conditions
                .extend(fragment.conditions.iter().cloned());
            transaction
                .otherwise
                .extend(fragment.otherwise.iter().cloned());
        }
        None => {}
    }
    transaction.then.extend(steps.iter().cloned());
    part.finish = decided.map(|fragment| fragment.finish);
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
fn to_request(mut transaction: Transaction, only_reads: bool) -> RequestKind {
    if let ([], [_]) = (&transaction.conditions[..], &transaction.then[..])
        && let Some(step) = transaction.then.pop()
    {
        match step {
            Step::Get { key } if only_reads => return RequestKind::Read(Query::Get { key }),
            Step::Put {
                key,
                value,
                life: Life::UntilDeleted,
            } => return RequestKind::Write(Op::Put { key, value }),
            Step::Append { key, value } => return RequestKind::Write(Op::Append { key, value }),
            Step::Delete { key } => return RequestKind::Write(Op::Delete { key }),
            other => transaction.then.push(other),
        }
    }
    if !only_reads {
        return RequestKind::Write(Op::Transact(transaction));
    }
    // A read returns all its results or fails.
    transaction.on_failure = OnFailure::Undo;
    RequestKind::Read(Query::Transact(transaction))
}

/// Converts any reply to a transaction result. For the single-key forms, the revision, version and
/// expiry are placeholders that callers must not use.
pub fn transacted(answer: Result<Reply, Error>) -> Result<Transacted, Value> {
    let outcome = match answer.map_err(|error| cluster_error(&error))? {
        Reply::Transacted(transacted) => return Ok(transacted),
        Reply::Done => Outcome::Put(0),
        Reply::Appended(len) => Outcome::Length(len),
        Reply::Deleted(existed) => Outcome::Deleted(existed),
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
pub trait PagedScan: Send {
    fn step(&self) -> Step;

    /// Consumes a step's outcome. Returns the reply after the last page.
    fn on_page(&mut self, outcome: Outcome) -> Option<Value>;
}

/// Runs each step of a [`PagedScan`] as a separate transaction.
pub struct ScanOperation<W>(pub W);

impl<W: PagedScan + 'static> ScanOperation<W> {
    pub fn plan(scan: W) -> Plan {
        Plan::Operation(Box::new(Self(scan)))
    }
}

impl<W: PagedScan> Operation for ScanOperation<W> {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        if let Some(answer) = answer {
            let outcome = transacted(answer).map(|done| done.outcomes.into_iter().next());
            let replies = match outcome {
                Ok(Some(outcome)) => self.0.on_page(outcome),
                Ok(None) => Some(unexpected_reply("missing step result")),
                Err(error) => Some(error),
            };
            if let Some(replies) = replies {
                return Round::Reply(vec![replies]);
            }
        }
        let step = self.0.step();
        let only_reads = step.only_reads();
        let transaction = Transaction {
            then: vec![step],
            ..Transaction::default()
        };
        Round::Request(to_request(transaction, only_reads))
    }
}

#[cfg(test)]
mod tests;
