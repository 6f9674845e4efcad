//! Names the commands that the [sampler](crate::load::sampler) picks.

use bytes::Bytes;

use super::without_header;
use crate::kv::api::command::{CommandOf, OpOf, Query};
use crate::kv::api::key_sizes::SIZES_QUERY;
use crate::kv::api::logged::Logged;
use crate::kv::api::transaction::{StepOf, TransactionOf};
use crate::kv::etcd::request::{Op, Request};
use crate::kv::redis::native;
use crate::kv::redis::request::{Effects, EncodedCall, Step};
use crate::load::sampler::{Command, PROBE_KEY, fingerprint};
use crate::wire::codec;

/// A logged command.
pub(crate) fn command(bytes: &[u8]) -> Command {
    let command = match Logged::open(bytes) {
        Logged::Etcd(envelope) => match Request::decode(envelope.body) {
            Some(request) => etcd(&request),
            None => Command::without_key("etcd request"),
        },
        Logged::Native => match CommandOf::decode(without_header(bytes)) {
            Ok(CommandOf::Execute { op, .. }) => operation(&op),
            Ok(CommandOf::Expire) => Command::own("expiry"),
            Ok(CommandOf::OpenSession | CommandOf::CloseSession { .. }) => Command::own("session"),
            _ => Command::own("maintenance"),
        },
        Logged::Redis(envelope) => redis_request(envelope.body),
        Logged::Reads(_) | Logged::Maintenance(..) => Command::own("maintenance"),
        Logged::Administration(..) => Command::without_key("administration"),
    };
    Command { bytes: bytes.len(), ..command }
}

/// A native client's query.
pub(crate) fn query(bytes: &[u8]) -> Command {
    match without_header(bytes) {
        [super::request::PREFIX | super::request::CAPPED, body @ ..] => redis_request(body),
        body if body.starts_with(SIZES_QUERY) => Command::without_key("du"),
        body => match Query::decode(body) {
            Ok(query) => read(&query),
            Err(_) => Command::own("native query"),
        },
    }
}

/// The first command of a Redis request, which is how `kvcli` reaches a database other than 0.
fn redis_request(body: &[u8]) -> Command {
    let mut first = None;
    super::each_call(body, &mut |call, _| _ = first.get_or_insert_with(|| redis(call)));
    first.unwrap_or(Command::without_key("upload"))
}

pub(crate) fn read(query: &Query) -> Command {
    match query {
        Query::Get { key } => Command::new("native get", 0, [key]),
        Query::Scan(scan) => Command::new("native scan", 0, [&scan.start]),
        // An empty transaction asks for the revision.
        Query::Transact(transaction) if *transaction == Default::default() => {
            Command::own("native txn")
        }
        Query::Transact(transaction) => steps(transaction),
        Query::Leases { .. } | Query::LeaseKeys { .. } => Command::without_key("native query"),
        _ => Command::own("native query"),
    }
}

pub(crate) fn operation<B: AsRef<[u8]>>(op: &OpOf<B>) -> Command {
    let (name, key) = match op {
        OpOf::Get { key } => ("native get", key),
        OpOf::Put { key, .. } => ("native put", key),
        OpOf::Append { key, .. } => ("native append", key),
        OpOf::Delete { key } => ("native delete", key),
        OpOf::Cas { key, .. } => ("native cas", key),
        OpOf::Transact(transaction) => return steps(transaction),
        OpOf::ChangeUsers(_) => return Command::without_key("administration"),
    };
    Command::new(name, 0, [key])
}

/// A transaction of one step is named after that step, because clients send many commands so.
fn steps<B: AsRef<[u8]>>(transaction: &TransactionOf<B>) -> Command {
    let name = match &transaction.then[..] {
        [only] => step(only).0,
        _ => "native txn",
    };
    Command::new(name, 0, transaction.all_steps().filter_map(|each| step(each).1))
}

fn step<B>(step: &StepOf<B>) -> (&'static str, Option<&B>) {
    match step {
        StepOf::Get { key } => ("native get", Some(key)),
        StepOf::Range { start, .. } => ("native scan", Some(start)),
        StepOf::Put { key, .. } | StepOf::Overwrite { key, .. } => ("native put", Some(key)),
        StepOf::Append { key, .. } => ("native append", Some(key)),
        StepOf::Add { key, .. } | StepOf::AddDecimal { key, .. } => ("native incr", Some(key)),
        StepOf::Delete { key } | StepOf::DeleteRange { start: key, .. } => {
            ("native delete", Some(key))
        }
        StepOf::Expire { key, .. } => ("native expire", Some(key)),
        StepOf::Copy { from, .. } => ("native copy", Some(from)),
        StepOf::Rename { from, .. } => ("native rename", Some(from)),
        StepOf::Grant { .. } | StepOf::Renew { .. } | StepOf::Revoke { .. } => {
            ("native lease", None)
        }
    }
}

pub(crate) fn etcd(request: &Request) -> Command {
    let mut keys = Vec::new();
    if let Request::Op(op) = request {
        add_keys(op, &mut keys);
    }
    let is_own = matches!(request, Request::Revision);
    Command { is_own, ..Command::new(etcd_name(request), 0, keys) }
}

pub(crate) fn etcd_name(request: &Request) -> &'static str {
    match request {
        Request::Op(Op::Range(_)) => "etcd range",
        Request::Op(Op::Put(_)) => "etcd put",
        Request::Op(Op::Delete { .. }) => "etcd delete",
        Request::Op(Op::Txn(_)) => "etcd txn",
        Request::Compact(_) | Request::Erase(_) => "etcd compact",
        Request::Revision => "etcd request",
        _ => "etcd lease",
    }
}

fn add_keys<'a>(op: &'a Op, keys: &mut Vec<&'a Bytes>) {
    match op {
        Op::Range(range) => keys.push(&range.keys.key),
        Op::Put(put) => keys.push(&put.key),
        Op::Delete { keys: range, .. } => keys.push(&range.key),
        // The failure branch is left out. Kubernetes names the same key there, which would count
        // twice.
        Op::Txn(txn) => txn.success.iter().for_each(|op| add_keys(op, keys)),
    }
}

pub(in crate::kv) fn redis_step(step: &Step<&[u8]>) -> Command {
    match step {
        Step::Call(call) => redis(call),
        Step::Effects(effects) => {
            let mut database = 0;
            let stop_at_first = |_, call: &EncodedCall<&[u8]>| {
                database = call.database;
                None
            };
            Effects::decode(effects).and_then(|effects| effects.for_each(stop_at_first));
            Command { database, bytes: effects.len(), ..Command::without_key("script writes") }
        }
    }
}

pub(in crate::kv) fn redis(call: &EncodedCall<&[u8]>) -> Command {
    let words = call.words();
    let command = match (call.spec, &words[..]) {
        (None, _) => Command::without_key("unknown"),
        (Some(spec), [_, bytes]) if spec.name == native::QUERY => {
            Query::decode(bytes).map_or(Command::without_key("native query"), |query| read(&query))
        }
        (Some(spec), [_, op])
            if spec.group == "native"
                && let Ok(op) = codec::decode::<OpOf<&[u8]>>(op) =>
        {
            operation(&op)
        }
        (Some(spec), _) => Command {
            is_own: spec.name == "subscribers" || spec.name == "exists" && words[1] == PROBE_KEY,
            fingerprint: fingerprint(spec.name, &words[1..]),
            ..Command::new(spec.name, 0, spec.keys(&words))
        },
    };
    Command { database: call.database, bytes: call.size(), ..command }
}
