//! The [audit records](crate::audit) of Redis commands, also in transactions and scripts.

use std::collections::BTreeMap;

use super::context::{Caller, Context, Outcome, Stop};
use super::table::Spec;
use crate::audit::{Event, REDIS, Record};
use crate::kv::replicated::audit;
use crate::kv::{OpOf, Reply};
use crate::resp::Value;
use crate::wire::codec;

/// From this many changes on, a request gets no second record of the same flush.
const MAX_REPEATED: usize = 64;

/// Any user can cause refusals, so a request has at most this many records of them.
const MAX_REFUSALS: usize = 64;

/// The records of one request.
#[derive(Default)]
pub(super) struct Records {
    changes: Vec<Record>,
    /// Where each distinct flush was last put in `changes`. It may have been undone since.
    flushes: BTreeMap<Record, usize>,
    refusals: Vec<Record>,
}

impl Records {
    /// Called after each write.
    pub fn note(&mut self, cx: &Context, spec: &Spec, words: &[&[u8]], result: &Outcome) {
        let record = match spec.name {
            "flushall" | "flushdb" | "flushsome" | "swapdb" => flush(cx, spec, words, result),
            "deletelibrary" | "flushlibraries" | "putlibraries" => {
                libraries(cx, spec, words, result)
            }
            "setmemory" => Some(setting(cx, words, result)),
            _ if spec.group == "native" => native(cx, words, result),
            _ => None,
        };
        if let Some(record) = record {
            self.add(record, cx.caller);
        }
    }

    fn add(&mut self, record: Record, caller: Caller) {
        if record.outcome.is_refusal() {
            if self.refusals.len() < MAX_REFUSALS {
                self.refusals.push(record);
            }
            return;
        }

        if matches!(record.event, Event::Flush | Event::Function) {
            // A script may flush in a loop.
            let omits_repeats = caller == Caller::Script || self.changes.len() >= MAX_REPEATED;
            let earlier = self.flushes.get(&record);
            if omits_repeats
                && earlier.and_then(|position| self.changes.get(*position)) == Some(&record)
            {
                return;
            }
            self.flushes.insert(record.clone(), self.changes.len());
        }
        self.changes.push(record);
    }

    pub fn count(&self) -> usize {
        self.changes.len()
    }

    /// Removes the records of the changes that were undone.
    pub fn undo_after(&mut self, count: usize) {
        self.changes.truncate(count);
    }

    pub fn into_vec(mut self) -> Vec<Record> {
        self.changes.append(&mut self.refusals);
        self.changes
    }
}

fn by_redis_client(cx: &Context, event: Event) -> Record {
    let mut record = Record::new(event, cx.principal, cx.users);
    record.protocol = Some(REDIS);
    record
}

fn concluded(record: Record, result: &Outcome) -> Record {
    match result {
        Err(Stop::Refused(error) | Stop::Limit(error)) => record.refused_by_redis(error),
        Err(Stop::Error(error)) => record.refused_by_redis(error),
        _ => record,
    }
}

fn flush(cx: &Context, spec: &Spec, words: &[&[u8]], result: &Outcome) -> Option<Record> {
    // Invalid arguments are no attempt to flush.
    if matches!(result, Err(Stop::Error(_))) {
        return None;
    }
    let mut record = by_redis_client(cx, Event::Flush);
    let is_step = spec.name == "flushsome";
    record.is_left_to_front_end = is_step;

    let command = words.get(usize::from(is_step))?;
    let record = match words {
        [_, one, other] if spec.name == "swapdb" => {
            record.with("action", "swapdb").with_bytes("db", one).with_bytes("other_db", other)
        }
        _ if command.eq_ignore_ascii_case(b"flushall") => record.with("action", "flushall"),
        _ => record.with("action", "flushdb").with("db", cx.database),
    };

    Some(match result {
        Ok(Value::Int(1..)) => record.started(),
        result => concluded(record, result),
    })
}

/// The audit record of a command that may remove or replace a function library; `None` for others.
fn libraries(cx: &Context, spec: &Spec, words: &[&[u8]], result: &Outcome) -> Option<Record> {
    let record = by_redis_client(cx, Event::Function);
    let record = match (spec.name, words) {
        ("flushlibraries", _) => record.with("action", "flush"),
        ("deletelibrary", [_, name]) => record.with("action", "delete").with_bytes("name", name),
        (_, [_, _, policy]) if !policy.eq_ignore_ascii_case(b"append") => {
            record.with("action", "replace")
        }
        _ => return None,
    };
    Some(concluded(record, result))
}

fn setting(cx: &Context, words: &[&[u8]], result: &Outcome) -> Record {
    let mut record = by_redis_client(cx, Event::Quota).with("action", "set");
    let (pairs, _) = words[1..].as_chunks::<2>();
    let last = |name: &str| pairs.iter().rfind(|pair| pair[0] == name.as_bytes());
    for (name, field) in [("maxmemory", "maxmemory"), ("maxmemory-policy", "policy")] {
        if let Some([_, value]) = last(name) {
            record = record.with_bytes(field, value);
        }
    }

    let address = last("client").and_then(|pair| str::from_utf8(pair[1]).ok()?.parse().ok());
    if let Some(address) = address {
        record = record.client(address, REDIS);
    }
    concluded(record, result)
}

/// A native operation in one of the databases 1 to 15.
fn native(cx: &Context, words: &[&[u8]], result: &Outcome) -> Option<Record> {
    let op: OpOf<&[u8]> = codec::decode(words.get(1).copied()?).ok()?;
    if !matches!(op, OpOf::Transact(_)) || !audit::is_audited(&op) {
        return None;
    }

    let reply = match result {
        Ok(Value::Bulk(reply)) => Reply::decode(reply).ok()?,
        _ => Reply::Done,
    };
    let record = audit::operation(&op, cx.database, cx.principal, cx.users, &reply)?;
    Some(concluded(record, result))
}
