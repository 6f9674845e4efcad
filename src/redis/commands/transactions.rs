//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`, and `ONCE`.
//!
//! A transaction is one log entry, conditional on the revisions of the watched keys.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::spec::Handler;
use super::table::find;
use crate::client::{Error, RequestKind};
use crate::kv::{Command, Digest, Reply, SessionId};
use crate::redis::client::state::{
    ClientState, MAX_QUEUE, MAX_WATCHED, Queue, Watched, WatchedKeys,
};
use crate::redis::errors::{cluster_error, unexpected_reply, wrong_arity};
use crate::redis::exec::batch::{Batch, WatchedKey};
use crate::redis::exec::plan::{Operation, Plan, Round, TxnFragment, peek};
use crate::redis::resp::parser::integer_arg;
use crate::redis::resp::value::Value;

/// Checksum bits in a `ONCE` client id.
const CHECK_BITS: u32 = 12;

/// The `ONCE` client id of a session. The checksum keeps an invented id out of another client's
/// session, whose writes would then be dropped as duplicates.
fn number_of(session: SessionId) -> i128 {
    let mut digest = Digest::new();
    digest.number(session);
    let check = digest.finish() >> (u64::BITS - CHECK_BITS);
    (i128::from(session) << CHECK_BITS) | i128::from(check)
}

/// The reply to `ONCE OPEN`. After a restore the number exceeds 2^53, where clients in JavaScript
/// would round an integer.
fn opened(session: SessionId) -> Value {
    let number = number_of(session);
    if number < 1 << 53 {
        Value::Int(number as i64)
    } else {
        Value::text(number.to_string())
    }
}

/// The session of a `ONCE` client id, if its checksum is valid.
fn session_of(number: i128) -> Option<SessionId> {
    let session = u64::try_from(number >> CHECK_BITS).ok()?;
    (session > 0 && number_of(session) == number).then_some(session)
}

/// `ONCE OPEN`
struct Opening;

impl Operation for Opening {
    fn next(&mut self, answer: Option<Result<Reply, Error>>) -> Round {
        Round::Reply(vec![match answer {
            // A retry only opens an extra, unused session.
            None => return Round::Request(RequestKind::Submit(Command::OpenSession.to_bytes())),
            Some(Ok(Reply::Opened(id))) => opened(id),
            Some(Ok(_)) => unexpected_reply("expected a session id"),
            Some(Err(error)) => cluster_error(&error),
        }])
    }
}

/// `MULTI`
pub fn begin(client: &mut ClientState, _: &[Bytes]) -> Plan {
    if client.queue.is_some() {
        return Value::error("ERR MULTI calls can not be nested").into();
    }
    client.queue = Some(Queue::default());
    Value::OK.into()
}

/// `DISCARD`
pub fn discard(client: &mut ClientState, _: &[Bytes]) -> Plan {
    if client.queue.take().is_none() {
        return Value::error("ERR DISCARD without MULTI").into();
    }
    client.watched = Watched::default();
    Value::OK.into()
}

/// `EXEC`
pub fn execute(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let Some(queue) = client.queue.take() else {
        return Value::error("ERR EXEC without MULTI").into();
    };
    let watched = std::mem::take(&mut *client.watched.0.lock());
    if queue.is_broken || watched.is_broken {
        let error = "EXECABORT Transaction discarded because of previous errors.";
        return Value::error(error).into();
    }
    let (mut plans, mut bytes) = (Vec::with_capacity(queue.len()), 0);
    for (spec, args) in queue.commands {
        let plan = match spec.plan(client, &args) {
            // Do not close before the other commands have replied.
            Plan::Close(value) => value.into(),
            plan => plan,
        };
        // The store limits its own replies, but not those of `COMMAND` or `CLIENT LIST`.
        if let Plan::Reply(value) = &plan {
            bytes += value.weight();
        }
        if bytes > MAX_QUEUE {
            let error = "ERR the replies of the transaction are too large; no key was changed";
            return Value::error(error).into();
        }
        plans.push(plan);
    }
    let watched = watched.keys.into_values().collect();
    Plan::Operation(Box::new(Batch::transaction(plans, watched)))
}

/// `WATCH key...`
pub fn watch(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if client.queue.is_some() {
        return Value::error("ERR WATCH inside MULTI is not allowed").into();
    }
    let watched = client.watched.clone();
    let Some(keys) = unwatched(&watched.0.lock(), &args[1..]) else {
        client.watched.0.lock().is_broken = true;
        let (keys, bytes) = MAX_WATCHED;
        let error = format!("ERR a client can watch at most {keys} keys of {bytes} bytes together");
        return Value::error(error).into();
    };
    let fragment = TxnFragment::new(keys.iter().map(peek).collect(), move |done| {
        let mut seen = Vec::with_capacity(keys.len());
        for key in keys {
            seen.push(WatchedKey::new(key, done.found()?.as_ref()));
        }
        let mut watched = watched.0.lock();
        for seen in seen {
            watched.bytes += seen.key.len();
            watched.keys.insert(seen.key.clone(), seen);
        }
        Ok(Value::OK)
    });
    // Never batched: all writes in a transaction share a revision, so a write after this read would
    // look like one before it.
    Plan::Operation(Box::new(Batch::new(vec![fragment.into()])))
}

/// The keys that are not watched yet, as only the first `WATCH` of a key counts. `None` if they
/// exceed the limits.
fn unwatched(watched: &WatchedKeys, keys: &[Bytes]) -> Option<Vec<Bytes>> {
    let (mut new, mut bytes) = (BTreeSet::new(), watched.bytes);
    for key in keys {
        if !watched.keys.contains_key(key) && new.insert(&key[..]) {
            bytes += key.len();
        }
        if watched.keys.len() + new.len() > MAX_WATCHED.0 || bytes > MAX_WATCHED.1 {
            return None;
        }
    }
    // A slice would keep the whole input buffer alive.
    Some(new.into_iter().map(Bytes::copy_from_slice).collect())
}

/// `UNWATCH`
pub fn unwatch(client: &mut ClientState, _: &[Bytes]) -> Plan {
    client.watched = Watched::default();
    Value::OK.into()
}

/// `ONCE OPEN` returns a client id. `ONCE client number command ...` runs a write with a sequence
/// number, so that it can be retried on any node.
pub fn once(_: &mut ClientState, args: &[Bytes]) -> Plan {
    if args.len() == 2 && args[1].eq_ignore_ascii_case(b"OPEN") {
        return Plan::Operation(Box::new(Opening));
    }
    if args.len() < 4 {
        return wrong_arity("once").into();
    }
    let client = str::from_utf8(&args[1])
        .ok()
        .and_then(|text| session_of(text.parse().ok()?));
    let (Some(client), Ok(seq @ 1..)) = (client, integer_arg(&args[2])) else {
        let error = "ERR ONCE needs a client id from ONCE OPEN and a positive sequence number";
        return Value::error(error).into();
    };
    let command = &args[3..];
    let spec = match find(command) {
        Ok(spec) => spec,
        Err(error) => return error.into(),
    };
    let plan = match spec.handler {
        Handler::Store(plan) => plan(command),
        Handler::Client(_) => {
            let error = "ERR ONCE supports only key commands";
            return Value::error(error).into();
        }
    };
    Plan::Operation(Box::new(Batch::once(plan, client, seq as u64)))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_that_clients_make_up_are_no_clients() {
        for session in [1, 52, 1 << 40, (1 << 53) - 1] {
            assert_eq!(session_of(number_of(session)), Some(session));
        }
        let made_up = (-10..100_000).filter_map(session_of).count();
        assert!(made_up < 50, "{made_up} of 100,000");
    }
}
