//! `SCAN` and `FLUSHDB`.

use std::sync::Arc;

use bytes::Bytes;

use crate::audit::{Event, REDIS, Record};
use crate::kv::Revision;
use crate::kv::redis::request::{Call, Job, Mode};
use crate::kv::redis::response::JobResult;
use crate::net::Replies;
use crate::redis::client::responder::Responder;
use crate::redis::client::state::ClientState;
use crate::redis::cursors::Progress;
use crate::redis::errors::unexpected_reply;
use crate::redis::plan::Plan;
use crate::redis::router::{Task, only_reply};
use crate::redis::server::Server;
use crate::resp::number::integer;
use crate::resp::{SYNTAX, Value};
use crate::users::Principal;
use crate::wire::replica::gauge;

/// The keys of a page without `COUNT`.
const DEFAULT_COUNT: u64 = 10;

/// A reply, and the revision of its request if that was executed.
type Step = (Value, Option<Revision>);

/// Sends a call repeatedly. `next` takes each reply or error; it changes the call for the next
/// request, or returns the client's reply.
fn repeat<F>(
    server: Arc<Server>,
    principal: Principal,
    mut call: Call,
    client: Responder,
    mut next: F,
) where
    F: FnMut(&mut Call, Step) -> Option<Value> + Send + 'static,
{
    let job = Job::of(Mode::Pipeline, [call.clone()]);
    let shared = server.clone();
    server.router.run_and_wake(Task::new(
        principal,
        job,
        move |result: Result<JobResult, Value>, replies: &mut Replies| {
            let revision = result.as_ref().ok().map(|result| result.revision);
            match next(&mut call, (only_reply(result), revision)) {
                Some(reply) => client.send(&[reply], replies),
                None => repeat(shared, principal, call, client, next),
            }
        },
    ));
}

fn repeated(
    client: &ClientState,
    words: Vec<Bytes>,
    next: impl FnMut(&mut Call, Step) -> Option<Value> + Send + 'static,
) -> Plan {
    let server = client.server.clone();
    let principal = client.info.principal();
    let call = client.call(words);
    Plan::handoff(move |responder| repeat(server, principal, call, responder, next))
}

/// Splits the reply to `SCANFROM` into the next cursor, the keys and the next key.
fn page(reply: Value) -> Result<(Bytes, Vec<Value>, Option<Bytes>), Value> {
    if reply.error_text().is_some() {
        return Err(reply);
    }

    if let Value::Array(mut parts) = reply
        && let [Value::Array(scan), next] = &mut parts[..]
        && let [Value::Bulk(cursor), Value::Array(keys)] = &mut scan[..]
    {
        let next = if let Value::Bulk(key) = next { Some(key.clone()) } else { None };
        return Ok((cursor.clone(), std::mem::take(keys), next));
    }
    Err(unexpected_reply("expected a page"))
}

/// `SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]`
pub fn scan(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let server = client.server.clone();
    let principal = client.info.principal();
    let database = client.info.database();
    let (from, progress) = server.cursors.find(&(principal, database, args[1].clone())).unzip();

    let mut options = args[2..].as_chunks::<2>().0.iter();
    let asked = options.rfind(|option| option[0].eq_ignore_ascii_case(b"COUNT"));
    let asked = asked.and_then(|option| u64::try_from(integer(&option[1])?).ok());
    let asked = asked.unwrap_or(DEFAULT_COUNT);
    let count = progress.map_or(asked, |progress| progress.next_count(asked));

    let mut words = vec!["scanfrom".into(), from.unwrap_or_default()];
    words.extend_from_slice(&args[1..]);
    if count > asked {
        words.extend(["count".into(), count.to_string().into()]);
    }
    let size = progress.is_none().then(|| client.call(vec!["dbsize".into()]));
    let job = Job::of(Mode::Pipeline, size.into_iter().chain([client.call(words)]));

    Plan::handoff(move |responder| {
        let router = server.router.clone();
        router.run(Task::new(principal, job, move |result, replies| {
            let size = match result.as_ref().map(|result| &result.replies[..]) {
                Ok([Value::Int(size), _]) => size.cast_unsigned(),
                _ => 0,
            };
            let progress = progress.unwrap_or(Progress::of_new_scan(size)).after_page(count);

            let reply = page(only_reply(result)).map(|(cursor, keys, next)| {
                if let Some(key) = next {
                    let issued = (principal, database, Bytes::copy_from_slice(&cursor));
                    server.cursors.remember(issued, &key, progress);
                }
                Value::Array(vec![Value::Bulk(cursor), Value::Array(keys)])
            });
            responder.send(&[reply.unwrap_or_else(|error| error)], replies);
        }));
    })
}

/// `FLUSHDB [ASYNC | SYNC]`, and `FLUSHALL`
pub fn flush(client: &mut ClientState, args: &[Bytes]) -> Plan {
    let is_known =
        |arg: &Bytes| arg.eq_ignore_ascii_case(b"ASYNC") || arg.eq_ignore_ascii_case(b"SYNC");
    if args.len() > 2 || !args[1..].iter().all(is_known) {
        return Value::error(SYNTAX).into();
    }

    let words = vec!["flushsome".into(), args[0].clone()];
    // Only this node knows the client's address, and which steps belong to one command.
    let mut record = flush_record(client, &args[0]);
    let mut has_started = false;
    let server = client.server.clone();

    repeated(client, words, move |_, (left, revision)| {
        // A recovery must leave out all steps, so every record names the first.
        if let Some(revision) = revision.filter(|_| !has_started) {
            record = record.clone().with("revision", revision);
            if let Some(index) = server.notifier.log_index(revision) {
                let lineage = gauge::shorten(server.notifier.lineage());
                record = record.clone().at_entry(lineage, index);
            }
        }

        match left {
            Value::Int(0) => {
                record.clone().write();
                Some(Value::OK)
            }
            Value::Error(ref error) | Value::Failed(_, ref error) => {
                record.clone().refused_by_redis(error).write();
                Some(left)
            }
            _ => {
                if !std::mem::replace(&mut has_started, true) {
                    record.clone().started().write();
                }
                None
            }
        }
    })
}

fn flush_record(client: &ClientState, command: &[u8]) -> Record {
    let info = &client.info;
    let users = client.server.context.api.users();
    let record = Record::new(Event::Flush, info.principal(), &users);
    let record = record.client(info.conn.address(), REDIS);
    if command.eq_ignore_ascii_case(b"FLUSHALL") {
        record.with("action", "flushall")
    } else {
        record.with("action", "flushdb").with("db", info.database())
    }
}
