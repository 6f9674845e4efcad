//! Internal commands that run a native request in the databases 1 to 15, so that `kvcli` and HTTP
//! have the same operations, versions and errors there as in database 0. Only leases are missing.
//!
//! The argument is an encoded [`Query`] or [`Op`](crate::kv::Op), and the reply an encoded
//! [`Reply`]. A refusal is an error reply.

use std::ops::Deref;

use super::prelude::*;
use crate::kv::policy::authorize::Authorizer;
use crate::kv::redis::context::denied;
use crate::kv::{Life, OpOf, Query, Reply, StepOf, TransactionOf};
use crate::wire::codec;

const NATIVE: Flags = SLOW | INTERNAL | SINCE_V6;

pub(crate) const QUERY: &str = "nativequery";
const WRITES: &str = "nativewrite";
const GROWS: &str = "nativegrow";

#[rustfmt::skip]
pub(super) const ROWS: Rows = &[
    row("nativegrow operation", GROW | NATIVE, NONE, write, "Executes a native operation"),
    row("nativequery query", READ | NATIVE, NONE, read, "Answers a native query"),
    row("nativewrite operation", WRITE | NATIVE, NONE, write,
        "Executes a native operation that a full store allows"),
];

const NO_LEASES: &str = "leases exist only in database 0; use a TTL";
const NO_KEYS: &str = "this request does not concern the keys of a database";

/// The command that executes an operation.
pub(crate) fn command_for<B>(op: &OpOf<B>) -> &'static str {
    if op.may_grow() { GROWS } else { WRITES }
}

/// The executor keeps the history of database 0 open, which a native transaction would close.
fn check_database(cx: &Context) -> Outcome<()> {
    if cx.database == 0 {
        return Err(refusal("database 0 takes native requests directly"));
    }
    Ok(())
}

fn check_no_lease<B: Deref<Target = [u8]>>(transaction: &TransactionOf<B>) -> Outcome<()> {
    let uses_lease = |step: &StepOf<B>| match step {
        StepOf::Put { life, .. } | StepOf::Expire { life, .. } => {
            matches!(life, Life::Lease(_) | Life::Granted)
        }
        StepOf::Grant { .. } | StepOf::Renew { .. } | StepOf::Revoke { .. } => true,
        _ => false,
    };
    if transaction.all_steps().any(uses_lease) {
        return Err(refusal(NO_LEASES));
    }
    Ok(())
}

fn authorize(
    cx: &mut Context,
    check: impl FnOnce(&Authorizer) -> Result<(), String>,
) -> Outcome<()> {
    let authorizer = Authorizer { users: cx.users, principal: cx.principal, store: cx.keys_mut() };
    check(&authorizer).map_err(denied)
}

fn write(cx: &mut Context, words: Words) -> Outcome {
    check_database(cx)?;
    let op: OpOf<&[u8]> = codec::decode(words[1]).map_err(refusal)?;
    if !is(words[0], command_for(&op)) {
        return Err(Stop::Refused(SYNTAX.into()));
    }

    match &op {
        OpOf::Transact(transaction) => check_no_lease(transaction)?,
        OpOf::ChangeUsers(_) => return Err(refusal(NO_KEYS)),
        _ => {}
    }
    cx.limits.check_op(&op).map_err(refusal)?;
    authorize(cx, |authorizer| authorizer.op(&op))?;

    let at = cx.at;
    let source = cx.source;
    let limits = cx.limits;
    let reply = cx.keys_mut().execute(at, source, op, limits);
    encoded(cx, reply)
}

fn read(cx: &mut Context, words: Words) -> Outcome {
    check_database(cx)?;
    let query = Query::decode(words[1]).map_err(refusal)?;

    let checked = match &query {
        Query::Get { key } => cx.limits.check_key(key),
        Query::Transact(transaction) => cx.limits.check_reading(transaction),
        _ => Ok(()),
    };
    checked.map_err(refusal)?;
    authorize(cx, |authorizer| authorizer.query(&query))?;

    let at = cx.at;
    let limits = cx.limits;
    let room = cx.room.bytes;
    let time = cx.read_time();
    let keys = cx.keys_mut();
    let reply = match &query {
        Query::Get { key } => keys.get_within(key, time.settled_ms, room),
        Query::Scan(scan) => keys.scan_within(scan, time.settled_ms, limits, room).map(Reply::Page),
        Query::Transact(transaction) => keys.read(at.index, time, transaction, room, limits),
        Query::Size => Some(Reply::Size { keys: keys.len() as u64, bytes: keys.bytes() }),
        Query::Leases { .. } | Query::LeaseKeys { .. } => return Err(refusal(NO_LEASES)),
        Query::Users => return Err(refusal(NO_KEYS)),
    };

    query.for_each_get(|key| {
        if cx.keys().is_some_and(|keys| keys.value(key).is_some()) {
            cx.keyspace.eviction_of(cx.database).note_read(cx.database, key);
        }
    });
    encoded(cx, reply.ok_or_else(Room::exceeded)?)
}

fn encoded(cx: &Context, reply: Reply) -> Outcome {
    match reply {
        Reply::Refused(why) => Err(refusal(why)),
        Reply::Failed { step, failure } => {
            Err(refusal(format!("step {step}: {failure}; nothing was changed")))
        }
        reply => {
            let reply = Value::Bulk(codec::to_bytes(&reply));
            { cx.room }.take_value(&reply).map(|()| reply)
        }
    }
}
