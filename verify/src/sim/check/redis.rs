//! Checks the [Redis workload](crate::sim::redis). The log resolves every unknown outcome, so no
//! element may be missing. It also gives the order of pops, and what each script must have seen.

use std::collections::VecDeque;

use super::Checks;
use super::replay::Replay;
use crate::sim::client::history::{Action, Record};
use crate::sim::client::workload::redis::request;
use crate::sim::redis::{self, COUNTER_TTL_MS, Event, Op, Outcome, QUEUE, Resp, TAKEN};
use crate::sim::{Failure, Time};
use raftkv::kv::{Kv, Reply};
use raftkv::machine::StateMachine;
use raftkv::testkit::RedisRequest;

/// Checks the Redis operations in `records`. `machine` must have applied the whole log.
pub fn check(
    checks: &Checks,
    records: &[Record],
    replay: &Replay,
    machine: &Kv,
) -> Result<(), Failure> {
    let (mut events, mut logged) = (Vec::new(), Vec::new());
    for record in records {
        let Action::Redis(op) = &record.action else {
            continue;
        };
        // `Replay::answers` has already compared the clients' replies with the log.
        let (returned_us, outcome) = match (replay.execution(record), record.reply(), &record.end) {
            (Some(execution), ..) => {
                logged.push((execution.index, events.len()));
                (execution.at, outcome(op, &execution.reply))
            }
            (None, Some(reply), Some((ended, _))) => (*ended, outcome(op, reply)),
            _ => (record.called, Outcome::Refused("not in the log".into())),
        };
        events.push(Event {
            client: record.client,
            called_us: record.called,
            returned_us,
            op: op.clone(),
            outcome,
        });
    }
    if events.is_empty() {
        return Ok(());
    }
    let reads = redis::last_reads(&events).into_iter();
    let reads = reads.chain([QUEUE, TAKEN].map(|key| Op::Read(key.into())));
    events.extend(reads.map(|op| last_read(machine, op)));
    redis::check(&events)?;
    logged.sort_unstable();
    in_log_order(logged.into_iter().map(|(index, place)| {
        let entry = &checks.canonical[index as usize - 1].entry;
        let evaluated_ms = match &entry.payload {
            raftkv::raft::Payload::Command(command) => RedisRequest::evaluated_ms(command),
            _ => None,
        };
        (evaluated_ms.unwrap_or(entry.time_ms) as i64, &events[place])
    }))
}

pub(crate) fn outcome(op: &Op, reply: &Reply) -> Outcome {
    match RedisRequest::reply(reply).map(|bytes| Resp::read(&mut &bytes[..])) {
        Some(Ok(reply)) => op.outcome(&reply),
        _ => Outcome::Wrong(format!("{reply:?}")),
    }
}

pub(crate) fn last_read(machine: &Kv, op: Op) -> Event {
    let query = request(&op).query().expect("it only reads");
    Event {
        client: 0,
        called_us: Time::MAX - 1,
        returned_us: Time::MAX - 1,
        outcome: outcome(&op, &machine.query(0, &query)),
        op,
    }
}

/// Checks the writes in log order. Each comes with the cluster time at which it ran.
fn in_log_order<'a>(writes: impl Iterator<Item = (i64, &'a Event)>) -> Result<(), Failure> {
    /// The reply of `PTTL` for a missing key.
    const MISSING: i64 = -2;
    let (mut queue, mut deadline) = (VecDeque::new(), None);
    for (time_ms, event) in writes {
        match &event.outcome {
            Outcome::Pushed(_) if event.op.key() == QUEUE => queue.extend(event.op.element()),
            Outcome::Popped(element) => {
                let first = queue.pop_front();
                if first != element.as_deref() {
                    let detail = format!("{event:?} was logged when {first:?} was first");
                    return Err(Failure::new("a pop takes the first element", detail));
                }
            }
            Outcome::Counted(_, (left_ms, queued)) => {
                if *queued != queue.len() as i64 {
                    let detail = format!("{event:?} was logged when the queue was {queue:?}");
                    return Err(Failure::new("a script sees the whole log", detail));
                }
                let before = deadline.replace(time_ms + COUNTER_TTL_MS);
                let right = before.map_or(MISSING, |deadline| deadline - time_ms);
                if *left_ms != right {
                    let detail = format!("{event:?} was logged when the TTL was {right} ms");
                    return Err(Failure::new("a script has the time of its entry", detail));
                }
            }
            _ => {}
        }
    }
    Ok(())
}
