//! Checks the [Redis workload](crate::sim::redis). The log resolves every unknown outcome, so no
//! element may be missing. It also gives the order of pops, and what each script must have seen.

use std::collections::VecDeque;

use super::Checks;
use super::replay::Replay;
use crate::sim::client::history::{Action, Record};
use crate::sim::client::workload::redis::request;
use crate::sim::redis::{
    self, COUNTER_TTL_MS, Event, LOCK_TTL_MS, Op, Outcome, QUEUE, Resp, TAKEN, Variant,
};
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
        let is_read = |reply: &Reply| is_script_without_write(&record.action, reply);
        let execution = replay.execution(record);
        let execution =
            execution.filter(|it| !is_read(&it.reply) || record.reply() == Some(&it.reply));
        let (returned_us, outcome) = match (execution, record.reply(), &record.end) {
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
    let logged = logged.into_iter().map(|(index, place)| {
        let entry = &checks.canonical[index as usize - 1].entry;
        let evaluated_ms = match &entry.payload {
            raftkv::raft::Payload::Command(command) => RedisRequest::evaluated_ms(command),
            _ => None,
        };
        (evaluated_ms.unwrap_or(entry.time_ms) as i64, &events[place])
    });
    let logged: Vec<_> = logged.collect();
    in_log_order(logged.iter().copied())?;
    lock_times(checks, &logged, &events)
}

/// Whether the action is a script, and the reply says that it has not written.
pub(super) fn is_script_without_write(action: &Action, reply: &Reply) -> bool {
    matches!(action, Action::Redis(op @ Op::Count { .. }) if outcome(op, reply).rules_out_a_push())
}

/// Whether a query has answered a poll, and has found the queue empty.
pub(super) fn is_unlogged_empty_poll(record: &Record) -> bool {
    matches!(record.action, Action::Redis(Op::Poll))
        && record.number.is_none()
        && record.reply().is_some_and(|it| outcome(&Op::Poll, it) == Outcome::Popped(None))
}

/// Checks the lock that each script has seen against the cluster time of the committed log. The
/// leader's own time does not prove an expiry, because the next leader's may be earlier.
fn lock_times(checks: &Checks, logged: &[(i64, &Event)], events: &[Event]) -> Result<(), Failure> {
    let wrong = |event: &Event, deadline: i64| {
        let detail = format!("the lock ends at {deadline} ms of cluster time: {event:?}");
        Err(Failure::new("a script sees a key until its TTL ends in the log", detail))
    };
    // The deadline of the lock at each count. As in Redis, a key still exists in that millisecond.
    let mut deadlines = vec![-1];
    for &(time_ms, event) in logged {
        if let (Op::Count { variant, .. }, Outcome::Counted(..)) = (&event.op, &event.outcome) {
            let deadline = deadlines[deadlines.len() - 1];
            if *variant == Variant::IfExpired && time_ms <= deadline {
                return wrong(event, deadline);
            }
            deadlines.push(time_ms + LOCK_TTL_MS);
        }
    }
    let time_before = |time: Time| {
        let known = &checks.canonical[..checks.canonical.partition_point(|it| it.at < time)];
        known.last().map_or(0, |it| it.entry.time_ms as i64)
    };
    for event in events {
        if let Outcome::Saw { count, is_locked, .. } = event.outcome {
            let is_right = if is_locked {
                time_before(event.called_us) <= deadlines[count]
            } else {
                time_before(event.returned_us + 1) > deadlines[count]
            };
            if !is_right {
                return wrong(event, deadlines[count]);
            }
        }
    }
    Ok(())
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
