//! Short descriptions of requests for the node's log and for `kvnode inspect`. They truncate and
//! escape keys and omit values, because more people can read logs than the store.

#[cfg(feature = "cli")]
mod log_context;
pub(crate) mod sampled;

use super::etcd;
use super::etcd::request::{Op, Request};
use super::redis::native;
use super::redis::request::{self, Body, Effects, EncodedCall, Envelope};
use super::redis::table;
use super::redis::upload::Upload;
use crate::kv::api::administration::{Administration, DatabaseOp};
use crate::kv::api::command::{CommandOf, OpOf, Query};
use crate::kv::api::key_sizes::SIZES_QUERY;
use crate::kv::api::logged::Logged;
use crate::kv::api::maintenance::Maintenance;
use crate::kv::api::transaction::{StepOf, TransactionOf};
use crate::load::sampler;
use crate::users::{Principal, UserId};
use crate::wire::codec;
#[cfg(feature = "cli")]
pub(crate) use log_context::LogContext;

/// How many bytes of a key are shown.
pub(crate) const SHOWN: usize = 40;

/// What a command does: `put "user:17"`.
pub(crate) fn command(bytes: &[u8]) -> String {
    match Logged::open(bytes) {
        Logged::Native => native_request(bytes),
        Logged::Redis(envelope) => redis(envelope.body),
        Logged::Etcd(envelope) => etcd_request(envelope.body),
        Logged::Maintenance(_, command) => maintenance(command).into(),
        Logged::Administration(_, command) => administration(&command),
        Logged::Reads(_) => "a sample of reads, for eviction".into(),
    }
}

fn native_request(bytes: &[u8]) -> String {
    match CommandOf::decode(without_header(bytes)) {
        Ok(CommandOf::Execute { op, .. }) => operation(&op),
        Ok(CommandOf::OpenSession) => "the opening of a session".into(),
        Ok(CommandOf::Expire) => "the expiry of keys and leases".into(),
        Ok(CommandOf::CloseSession { .. }) => "the closing of a session".into(),
        Ok(CommandOf::Raise { cluster_version }) => {
            format!("the raise to cluster version {cluster_version}")
        }
        Ok(CommandOf::Begin { .. }) => "a change of the users".into(),
        _ => "a command without a key".into(),
    }
}

fn maintenance(command: Maintenance) -> &'static str {
    match command {
        Maintenance::Fork { .. } | Maintenance::ShortFork { .. } => "the start of a new history",
        Maintenance::Checkpoint => "a comparison of the replicas",
        Maintenance::Clock { .. }
        | Maintenance::ClockBounds { .. }
        | Maintenance::EndOutage { .. }
        | Maintenance::IgnoreOutage => "an adjustment of the clock",
        Maintenance::Restore { .. } => "the start of a restore of keys",
        Maintenance::ReleaseHistory => "a reduction of the history",
        Maintenance::HistorySize { .. } => "a change of the history's size",
        _ => "a change of the quota",
    }
}

fn administration(command: &Administration) -> String {
    match command {
        Administration::Execute { op: DatabaseOp::ChangeUsers(_), .. }
        | Administration::ChangeRoles(..) => "a change of the users".into(),
        Administration::Execute { database, .. } => {
            format!("a change of the quota of database {database}")
        }
        Administration::Limit(..) => "a change of a user's limits".into(),
        Administration::Import(..) => "a part of an import from etcd".into(),
        Administration::AddTokenKey(_) => "a node's key for login tokens".into(),
    }
}

/// What a query asks for: `get "user:17"`.
pub(super) fn query(bytes: &[u8]) -> String {
    match without_header(bytes) {
        [request::PREFIX | request::CAPPED, body @ ..] => redis(body),
        [etcd::request::PREFIX, body @ ..] => etcd_request(body),
        body if body.starts_with(SIZES_QUERY) => "a page of du".into(),
        body => native_query(body),
    }
}

/// What a sampled command does: `eval "report" in database 3`.
pub(crate) fn sample(command: &sampler::Command) -> String {
    let text = command.key.as_ref().map_or(command.name.into(), |key| with_key(command.name, key));
    match command.database {
        0 => text,
        database => format!("{text} in database {database}"),
    }
}

fn etcd_request(body: &[u8]) -> String {
    match Request::decode(body) {
        Some(Request::Op(op)) => format!("etcd {}", etcd_op(&op)),
        Some(Request::Revoke(id)) => format!("etcd revoke lease {id:#x}"),
        Some(Request::Compact(revision) | Request::Erase(revision)) => {
            format!("the etcd compaction at {revision}")
        }
        Some(Request::Revision) | None => "an etcd request".into(),
        Some(_) => "an etcd request about leases".into(),
    }
}

/// Names the most destructive step of a transaction, which an operator may have to undo.
fn etcd_op(op: &Op) -> String {
    match op {
        Op::Range(range) => with_key("range", &range.keys.key),
        Op::Put(put) => with_key("put", &put.key),
        Op::Delete { keys, .. } if keys.is_all() => "delete all keys".into(),
        Op::Delete { keys, .. } if keys.is_one() => with_key("delete", &keys.key),
        Op::Delete { keys, .. } => with_key("delete from", &keys.key),
        Op::Txn(txn) => {
            // Reversed, so that the first of equal operations is the maximum.
            let ops = txn.success.iter().chain(&txn.failure).rev().enumerate();
            let Some((place, op)) = ops.max_by_key(|(_, op)| impact(op)) else {
                return "transaction".into();
            };

            let branch = if place < txn.failure.len() { " in its else branch" } else { "" };
            let others = match txn.success.len() + txn.failure.len() - 1 {
                0 => String::new(),
                count => format!(", and {count} more"),
            };
            format!("transaction with {}{branch}{others}", etcd_op(op))
        }
    }
}

/// Orders operations by the data that they can destroy.
fn impact(op: &Op) -> u8 {
    match op {
        Op::Range(_) => 0,
        Op::Put(_) => 1,
        Op::Delete { keys, .. } => 2 + u8::from(!keys.is_one()) + u8::from(keys.is_all()),
        Op::Txn(txn) => txn.success.iter().chain(&txn.failure).map(impact).max().unwrap_or(0),
    }
}

fn native_query(bytes: &[u8]) -> String {
    match Query::decode(bytes) {
        Ok(Query::Get { key }) => with_key("get", &key),
        Ok(Query::Scan(scan)) => with_key("scan from", &scan.start),
        Ok(Query::Transact(transaction)) => steps(&transaction),
        Ok(Query::Leases { .. } | Query::LeaseKeys { .. }) => "a query about leases".into(),
        _ => "a query without a key".into(),
    }
}

/// A Redis request, by its first command and the number of all.
fn redis(body: &[u8]) -> String {
    match Upload::open(body) {
        Some(Upload::Part { .. }) => return "a part of a large Redis request".into(),
        Some(Upload::Execute(name)) => return format!("a Redis request of {} bytes", name.len),
        None => {}
    }

    let mut first = None;
    let mut count = 0;
    each_call(body, &mut |call, is_scripted| {
        first.get_or_insert_with(|| redis_call(call, is_scripted));
        count += 1;
    });
    let first = first.unwrap_or_else(|| "a Redis script or transaction".into());
    match count {
        0 | 1 => first,
        count => format!("{first} ({count} commands)"),
    }
}

/// Visits the commands of a Redis request, each with whether a script has made it.
fn each_call(body: &[u8], visit: &mut dyn FnMut(&EncodedCall<&[u8]>, bool)) {
    let jobs = Body::open(body).and_then(Body::decode).into_iter().flat_map(|request| request.jobs);
    for step in jobs.flat_map(|job| job.steps) {
        match step {
            request::Step::Call(call) => visit(&call, false),
            request::Step::Effects(effects) => {
                let scripted = |_, call: &_| {
                    visit(call, true);
                    Some(())
                };
                Effects::decode(&effects).and_then(|effects| effects.for_each(scripted));
            }
        }
    }
}

fn redis_call(call: &EncodedCall<&[u8]>, is_scripted: bool) -> String {
    let words = call.words();
    let Some(spec) = table::spec(words[0]) else {
        return "an unknown Redis command".into();
    };

    // Operators search for the command that the client has sent.
    let name = match (spec.name, words.get(1)) {
        ("flushsome", Some(word)) if word.eq_ignore_ascii_case(b"flushall") => "flushall",
        ("flushsome", _) => "flushdb",
        (name, _) => name,
    };

    let key = spec.keys(&words).next();
    let mut text = match words[..] {
        [_, query] if name == native::QUERY => native_query(query),
        [_, op]
            if spec.group == "native"
                && let Ok(op) = codec::decode(op) =>
        {
            operation(&op)
        }
        _ => key.map_or(name.into(), |key| with_key(name, key)),
    };

    if call.database != 0 {
        text += &format!(" in database {}", call.database);
    }
    if is_scripted {
        text += " by a script";
    }
    text
}

/// Describes each command of a Redis request, or each step of a transaction. Any other command has
/// no parts.
#[cfg(feature = "cli")]
pub(crate) fn each_part(bytes: &[u8], visit: &mut dyn FnMut(String)) {
    if let Some(envelope) = Envelope::open(bytes) {
        each_call(envelope.body, &mut |call, is_scripted| {
            visit(redis_call(call, is_scripted));
        });
    } else if let Ok(CommandOf::Execute { op: OpOf::Transact(transaction), .. }) =
        CommandOf::decode(without_header(bytes))
    {
        transaction.then.iter().for_each(|then_step| visit(step(then_step)));
        let otherwise = transaction.otherwise.iter();
        otherwise.for_each(|else_step| visit(step(else_step) + " otherwise"));
    }
}

/// Who sent a command. `name` looks a user up.
pub(crate) fn user<'a>(bytes: &[u8], name: impl Fn(UserId) -> Option<&'a str>) -> String {
    match Principal::read(bytes).map_or(Principal::Anonymous, |(principal, _)| principal) {
        Principal::Anonymous => "anonymous".into(),
        Principal::Node => "node".into(),
        Principal::User(id) | Principal::NodeFor(id) => match name(id) {
            Some(name) => format!("\"{}\"", name.as_bytes().escape_ascii()),
            None => format!("#{id}"),
        },
    }
}

/// The Unix time in milliseconds at which a node received a Redis request. Other commands have
/// none.
pub(crate) fn sent_ms(bytes: &[u8]) -> Option<u64> {
    let body = Body::open(Envelope::open(bytes)?.body)?;
    Some(body.unix_us / 1000).filter(|ms| *ms > 0)
}

/// Strips the principal header.
fn without_header(bytes: &[u8]) -> &[u8] {
    Principal::read(bytes).map_or(bytes, |(_, body)| body)
}

fn operation(op: &OpOf<&[u8]>) -> String {
    match op {
        OpOf::Get { key } => with_key("get", key),
        OpOf::Put { key, .. } => with_key("put", key),
        OpOf::Append { key, .. } => with_key("append to", key),
        OpOf::Delete { key } => with_key("delete", key),
        OpOf::Cas { key, .. } => with_key("compare and swap", key),
        OpOf::Transact(transaction) => steps(transaction),
        OpOf::ChangeUsers(_) => "a change of the users".into(),
    }
}

/// A transaction, by its first step and the number of all.
fn steps<B: AsRef<[u8]>>(transaction: &TransactionOf<B>) -> String {
    let more = match transaction.all_steps().count() {
        0 | 1 => String::new(),
        count => format!(" ({count} steps)"),
    };
    let first = transaction.all_steps().next().map(step);
    first.unwrap_or_else(|| "a transaction without a key".into()) + &more
}

fn step<B: AsRef<[u8]>>(step: &StepOf<B>) -> String {
    match step {
        StepOf::Get { key } => with_key("get", key.as_ref()),
        StepOf::Range { start, .. } => with_key("scan from", start.as_ref()),
        StepOf::Put { key, .. } => with_key("put", key.as_ref()),
        StepOf::Append { key, .. } => with_key("append to", key.as_ref()),
        StepOf::Add { key, .. } => with_key("add to", key.as_ref()),
        StepOf::Delete { key } => with_key("delete", key.as_ref()),
        StepOf::DeleteRange { start, .. } => with_key("delete from", start.as_ref()),
        StepOf::Expire { key, .. } => with_key("expire", key.as_ref()),
        StepOf::Overwrite { key, .. } => with_key("write over", key.as_ref()),
        StepOf::AddDecimal { key, .. } => with_key("add to", key.as_ref()),
        StepOf::Copy { from, .. } => with_key("copy", from.as_ref()),
        StepOf::Rename { from, .. } => with_key("rename", from.as_ref()),
        StepOf::Grant { .. } => "grant a lease".into(),
        StepOf::Renew { lease } => format!("renew lease {lease}"),
        StepOf::Revoke { lease } => format!("revoke lease {lease}"),
    }
}

fn with_key(what: &str, key: &[u8]) -> String {
    let shown = key[..key.len().min(SHOWN)].escape_ascii();
    let rest = if key.len() > SHOWN { "…" } else { "" };
    format!("{what} \"{shown}\"{rest}")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kv::{Command, Life, Op, Scan, Step, Transaction};

    #[test]
    fn descriptions_show_the_start_of_the_key_and_never_a_value() {
        let put = |key: &str| Op::Put { key: key.to_string().into(), value: "secret".into() };
        let transaction = Transaction {
            conditions: Vec::new(),
            then: vec![
                Step::Put { key: "a\n".into(), value: "secret".into(), life: Life::AsBefore },
                Step::Delete { key: "b".into() },
            ],
            otherwise: Vec::new(),
            on_failure: Default::default(),
        };
        let long = format!("put \"{}\"…", "k".repeat(SHOWN));
        let cases = [
            (put("user:17"), "put \"user:17\""),
            (put(&"k".repeat(SHOWN + 1)), &long),
            (Op::Transact(transaction), "put \"a\\n\" (2 steps)"),
        ];
        for (op, told) in cases {
            let execute = Command::Execute { session: 1, seq: 1, lowest_unanswered: 1, op };
            assert_eq!(command(&execute.to_bytes()), told);
            assert_eq!(command(&Principal::User(1).with_header(&execute.to_bytes())), told);
        }
        assert_eq!(query(&Query::Scan(Scan::all()).to_bytes()), "scan from \"\"");
        assert_eq!(query(&bytes::Bytes::from_static(b"\xff")), "a query without a key");
    }
}
