//! Serves Redis clients while the cluster is below cluster version 5, as it is during a rolling
//! upgrade from 0.2.0. Nothing else uses this module, and it gets no new commands.
//!
//! Such a cluster has only strings in database 0, and executes only native transactions. So a
//! command is translated into a [`fragment`] of one. A script, or a transaction whose commands have
//! conditions, runs at this node on a copy of its keys instead ([`optimistic`]).

mod fragment;
mod keys;
mod keyspace;
pub(super) mod optimistic;
mod strings;
pub(super) mod turns;

use std::sync::Arc;

use bytes::Bytes;

use super::errors::unexpected_reply;
use super::router::Router;
use super::router::{Task, numbered};
use crate::client::RequestKind;
use crate::frontend::forwarder::Outgoing;
use crate::kv::redis::request::{Call, Mode, Watched};
use crate::kv::redis::response::{End, JobResult};
use crate::kv::{
    Command, Comparison, Condition, Expiry, Life, OnFailure, Op, Outcome, Query, Reply, SessionSeq,
    Step, Test, Transacted, Transaction, Versioned,
};
use crate::net::Replies;
use crate::resp::Value;
use fragment::{Outcomes, Translated, TxnFragment, exists};

/// What a node keeps for scripts below cluster version 5.
pub struct State {
    scripts: optimistic::ScriptCache,
    turns: Arc<turns::Turns>,
}

impl State {
    /// Scripts are too slow for the event loop, so `run_on_feed` gets them.
    pub fn new(run_on_feed: impl Fn(turns::Job) + Send + Sync + 'static) -> Self {
        Self {
            scripts: optimistic::ScriptCache::default(),
            turns: Arc::new(turns::Turns::new(run_on_feed)),
        }
    }
}

/// Translates a call into part of a native transaction. `None` for a command that needs cluster
/// version 5, or that must run in [`optimistic`].
fn translate(call: &Call<Bytes>) -> Option<TxnFragment> {
    let translate: fn(&[Bytes]) -> Translated = match &call.words[0].to_ascii_lowercase()[..] {
        _ if call.database != 0 => return None,
        b"append" => strings::append,
        b"copy" if call.words.len() < 5 => keys::copy,
        b"decr" => strings::decrement,
        b"decrby" => strings::decrement_by,
        b"del" | b"unlink" => keys::remove,
        b"exists" | b"touch" => keys::exist,
        b"expire" => keys::expire,
        b"expireat" => keys::expire_at,
        b"expiretime" => keys::expires_at,
        b"flushsome" => keyspace::flush_some,
        b"get" => strings::get_value,
        b"getdel" => strings::get_and_delete,
        b"getex" => strings::get_and_expire,
        b"getset" => strings::get_and_set,
        b"incr" => strings::increment,
        b"incrby" => strings::increment_by,
        b"incrbyfloat" => strings::increment_float,
        b"mget" => strings::get_many,
        b"mset" => strings::set_many,
        b"msetnx" => strings::set_many_if_missing,
        b"persist" => keys::persist,
        b"pexpire" => keys::expire_millis,
        b"pexpireat" => keys::expire_at_millis,
        b"pexpiretime" => keys::expires_at_millis,
        b"psetex" => strings::set_for_millis,
        b"pttl" => keys::millis_left,
        b"rename" => keys::rename,
        b"renamenx" => keys::rename_if_missing,
        b"set" => strings::set,
        b"setex" => strings::set_for_seconds,
        b"setnx" => strings::set_if_missing,
        b"setrange" => strings::set_part,
        // The cluster keeps no counts yet. The sender needs only the revision.
        b"subscribers" => |_| TxnFragment::answer(Value::Int(0)).into(),
        b"ttl" => keys::time_left,
        b"type" => keys::kind,
        _ => return None,
    };
    Some(translate(&call.words).0)
}

/// The conditions that no watched key has changed. A TTL change keeps the revision, so only an
/// extended TTL, or a TTL added to a persistent key, can be detected.
fn unchanged(watched: &[Watched<Bytes>]) -> Vec<Condition> {
    let conditions = watched.iter().flat_map(|Watched { key, revision, left_ms, .. }| {
        let condition = |is, test| Condition { key: key.clone(), is, test };
        let time = left_ms.map(|left| match left {
            u64::MAX => condition(Comparison::Equal, Test::TimeLeft(left)),
            _ => condition(Comparison::Less, Test::TimeLeft(left + 1)),
        });
        let modified = left_ms.map(|_| condition(Comparison::Less, Test::Modified(revision + 1)));
        [Some(exists(key, left_ms.is_some())), modified, time]
    });
    conditions.flatten().collect()
}

/// Executes as much of a job as one transaction can.
pub fn run(router: &Arc<Router>, task: Task, replies: &mut Replies) {
    let mut fragments: Vec<TxnFragment> = task.job.calls().map_while(translate).collect();
    let plain = fragments.iter().take_while(|fragment| fragment.conditions.is_empty()).count();
    let (conditions, is_translated) = match &task.job.mode {
        Mode::Transaction(watched) => {
            let is_first_database = watched.iter().all(|watched| watched.database == 0);
            (unchanged(watched), plain == task.job.steps.len() && is_first_database)
        }
        _ => {
            // A transaction has only one set of conditions.
            fragments.truncate(plain.max(1));
            (Vec::new(), !fragments.is_empty() || task.job.steps.is_empty())
        }
    };
    if !is_translated {
        return keyspace::run(router, task, replies)
            .map_or((), |task| optimistic::run(router, task, replies));
    }

    let mut transaction =
        Transaction { conditions, on_failure: OnFailure::GoOn, ..Transaction::default() };
    for fragment in &fragments {
        transaction.conditions.extend_from_slice(&fragment.conditions);
        transaction.then.extend_from_slice(&fragment.then);
        transaction.otherwise.extend_from_slice(&fragment.otherwise);
    }
    send(router, task, transaction, fragments);
}

fn send(router: &Arc<Router>, task: Task, transaction: Transaction, fragments: Vec<TxnFragment>) {
    let request = match (to_request(transaction), task.once.map(numbered)) {
        (RequestKind::Write(op), Some(numbers)) => {
            let SessionSeq { session, seq, lowest_unanswered } = numbers;
            RequestKind::Submit(Command::Execute { session, seq, lowest_unanswered, op }.to_bytes())
        }
        (request, _) => request,
    };

    let shared = router.clone();
    router.forwarder.request(task.principal, Outgoing::Native(request), move |answer, replies| {
        match answer.map(|reply| finish(&task, fragments, reply)) {
            Ok(Some(result)) => shared.deliver(task, result, replies),
            Ok(None) => task.fail(unexpected_reply("wrong reply type"), replies),
            Err(error) => shared.refused(task, &error, replies),
        }
    });
}

/// The result of a `ONCE` write that was first executed before the upgrade.
pub fn retried(task: &Task, reply: Reply) -> Option<JobResult> {
    let fragment = translate(task.job.calls().next().filter(|_| task.once.is_some())?)?;
    finish(task, vec![fragment], reply)
}

fn finish(task: &Task, fragments: Vec<TxnFragment>, reply: Reply) -> Option<JobResult> {
    let Transacted { revision, held, outcomes } = transacted(reply)?;
    let end = match task.job.mode {
        Mode::Transaction(_) if !held => {
            return Some(JobResult::of(revision, vec![Value::NullArray], End::Aborted));
        }
        Mode::Transaction(_) => End::Committed,
        _ => End::Stopped,
    };

    let mut outcomes = outcomes.into_iter();
    let replies = fragments.into_iter().map(|fragment| {
        let count = if held { fragment.then.len() } else { fragment.otherwise.len() };
        (fragment.finish)(&mut Outcomes::new(held, &mut outcomes, count))
            .unwrap_or_else(|error| error)
    });
    Some(JobResult::of(revision, replies.collect(), end))
}

/// The simplest request for a transaction. Single-key forms work at every cluster version.
fn to_request(mut transaction: Transaction) -> RequestKind {
    let only_reads = transaction.then.iter().chain(&transaction.otherwise).all(Step::only_reads);
    if let ([], [step]) = (&transaction.conditions[..], &transaction.then[..]) {
        match step.clone() {
            Step::Get { key } => return RequestKind::Read(Query::Get { key }),
            Step::Put { key, value, life: Life::UntilDeleted } => {
                return RequestKind::Write(Op::Put { key, value });
            }
            Step::Append { key, value } => return RequestKind::Write(Op::Append { key, value }),
            Step::Delete { key } => return RequestKind::Write(Op::Delete { key }),
            _ => {}
        }
    }

    if !only_reads {
        return RequestKind::Write(Op::Transact(transaction));
    }
    // A read returns all its results or fails.
    transaction.on_failure = OnFailure::Undo;
    RequestKind::Read(Query::Transact(transaction))
}

/// Converts any reply to a transaction's. For the single-key forms, the revision, version and
/// expiry are placeholders that callers must not use.
fn transacted(reply: Reply) -> Option<Transacted> {
    let outcome = match reply {
        Reply::Transacted(transacted) => return Some(transacted),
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
        _ => return None,
    };
    Some(Transacted { revision: 0, held: true, outcomes: vec![outcome] })
}

#[cfg(test)]
mod tests;
