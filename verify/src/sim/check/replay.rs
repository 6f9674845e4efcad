//! Replays the committed log on a fresh state machine and on the model. This gives each command's
//! expected reply, and shows whether each scan page matches the state at some index.

use std::collections::BTreeMap;

use super::Checks;
use super::model::ModelChecker;
use super::redis::{is_script_without_write, is_unlogged_empty_poll};
use crate::sim::client::history::{Action, End, Record, number_of};
use crate::sim::{Failure, Time};
use raftkv::kv::{Kv, Limits, Op, Reply, SessionId};
use raftkv::machine::{At, StateMachine};
use raftkv::raft::{Index, Payload};
use raftkv::testkit::{Model, RedisRequest, usage_outside_database_0};

/// The execution of one numbered operation in the log.
#[derive(Clone, Debug)]
pub struct Execution {
    pub index: Index,
    /// When its entry was first known to be committed.
    pub at: Time,
    pub reply: Reply,
}

/// The operations that the log executes.
pub struct Replay {
    executed: BTreeMap<(SessionId, u64), Execution>,
    /// The model after the whole log.
    pub model: Model,
}

impl Replay {
    /// Replays the log, and checks that each scan page matches the state at a single index.
    pub fn of(checks: &Checks, records: &[Record], limits: &Limits) -> Result<Self, Failure> {
        let mut machine = Kv::new(limits.clone());
        let mut executed = BTreeMap::new();
        let mut checker = ModelChecker::new(checks, records, limits);
        let mut scans = scans(checks, records);
        let mut true_at = |machine: &Kv, index: usize| {
            scans.retain(|scan| {
                let within = (scan.first..=scan.last).contains(&index);
                !(within && machine.query(0, &scan.query) == scan.reply)
            });
        };
        true_at(&machine, 0);
        for (index, committed) in (1..).zip(&checks.canonical) {
            if let Payload::Command(command) = &committed.entry.payload {
                let at = At { index: committed.entry.id.index, time_ms: committed.entry.time_ms };
                let reply = machine.apply(at, command);
                checker.execute(at, command, &reply, usage_outside_database_0(&machine))?;
                let is_executed = was_executed(&reply) && !is_withdrawn(command, &reply);
                if let Some(number) = number_of(command).filter(|_| is_executed) {
                    let at = committed.at;
                    let index = committed.entry.id.index;
                    let execution = Execution { index, at, reply };
                    executed.entry(number).or_insert(execution);
                }
            }
            true_at(&machine, index);
        }
        let model = checker.finish()?;
        match scans.first() {
            None => Ok(Self { executed, model }),
            Some(scan) => Err(Failure::new(
                "a scan page is atomic",
                format!(
                    "{:?} returned {:?}, which matches no state from entry {} to {}",
                    scan.record.action, scan.reply, scan.first, scan.last
                ),
            )),
        }
    }

    /// The execution of an operation, if the log contains and executes it.
    pub fn execution(&self, record: &Record) -> Option<&Execution> {
        self.executed.get(&record.number?)
    }

    /// Compares the clients' replies with the log. Each operation must be committed between its
    /// call and its reply, so the log preserves real-time order across all keys.
    pub fn answers(&self, checks: &Checks, records: &[Record]) -> Result<(), Failure> {
        for number in &checks.resent_numbers {
            if let Some(execution) = self.executed.get(number) {
                return Err(Failure::new(
                    "only an unexecuted script is sent again",
                    format!("entry {} executes {number:?}", execution.index),
                ));
            }
        }
        for record in records {
            let op = &record.action;
            let unkept = record.number.and_then(|it| checks.unkept_replies.get(&it));
            let is_unkept = unkept.zip(record.reply()).is_some_and(|(all, it)| all.contains(it));
            if op.query().is_some() || is_unkept || is_unlogged_empty_poll(record) {
                continue;
            }
            let execution = self.execution(record);
            // Such a script needs no entry, and another copy of it may have read something else.
            if record.reply().is_some_and(|it| is_script_without_write(op, it)) {
                if let Some(write) = execution.filter(|it| !is_script_without_write(op, &it.reply))
                {
                    return Err(Failure::new(
                        "a script that was answered as a read never writes",
                        format!("entry {} executes {record:?}", write.index),
                    ));
                }
                continue;
            }
            if let (Some(execution), Some((ended, End::Reply(_)))) = (execution, &record.end)
                && !(record.called..=*ended).contains(&execution.at)
            {
                return Err(Failure::new(
                    "an operation takes effect between its call and its reply",
                    format!(
                        "entry {} of {record:?} was committed at {} us",
                        execution.index, execution.at
                    ),
                ));
            }
            let execution = execution.map(|execution| &execution.reply);
            let wrong = match (record.reply(), execution) {
                (Some(told), Some(executed)) if told == executed => continue,
                // A failed transaction changes nothing, and its client gets an error.
                (None, Some(Reply::Failed { .. })) => continue,
                (None, None) => continue,
                (None, Some(_)) if !record.was_refused() => continue,
                // A get changes nothing, so executing a refused one is harmless.
                (None, Some(_)) if matches!(op, Action::Execute(Op::Get { .. })) => continue,
                (Some(told), said) => format!("got {told:?}, but the log gives {said:?}"),
                (None, _) => format!("got {:?}, but the log executes it", record.end),
            };
            return Err(Failure::new(
                "replies match the log",
                format!("client {} sent {op:?} and {wrong}", record.client),
            ));
        }
        Ok(())
    }
}

/// Whether the operation with this reply was executed, even if it had no effect.
pub(super) fn was_executed(reply: &Reply) -> bool {
    !matches!(
        reply,
        Reply::NoSession(_) | Reply::AnswerDropped | Reply::TooManyInFlight | Reply::Refused(_)
    )
}

/// Whether an empty request has taken the number of a withdrawn script, which therefore never runs.
fn is_withdrawn(command: &[u8], reply: &Reply) -> bool {
    RedisRequest::number_of(command).is_some()
        && matches!(reply, Reply::Value(Some(_)))
        && RedisRequest::reply(reply).is_none()
}

/// A scan and its reply, which must match the state at an index in `first..=last`: the commit
/// indexes at its call and at its return.
struct Scanned<'a> {
    record: &'a Record,
    query: bytes::Bytes,
    reply: Reply,
    first: usize,
    last: usize,
}

fn scans<'a>(checks: &Checks, records: &'a [Record]) -> Vec<Scanned<'a>> {
    let committed_by = |time: Time| checks.canonical.partition_point(|entry| entry.at < time);
    let scan = |record: &'a Record| match (&record.action, record.reply(), &record.end) {
        (Action::Scan(_), Some(reply), Some((ended, _))) => Some(Scanned {
            record,
            query: record.action.query()?,
            reply: reply.clone(),
            first: committed_by(record.called),
            last: committed_by(ended + 1),
        }),
        _ => None,
    };
    records.iter().filter_map(scan).collect()
}
