//! `SCAN` and `FLUSHDB`.

use std::sync::Arc;

use bytes::Bytes;

use crate::audit::{Event, REDIS, Record};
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

    Plan::job(client, job, move |result| {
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
        reply.unwrap_or_else(|error| error)
    })
}

/// Whether these words are a valid `[ASYNC | SYNC]`.
pub fn is_flush_mode(words: &[Bytes]) -> bool {
    let is_mode =
        |word: &Bytes| word.eq_ignore_ascii_case(b"ASYNC") || word.eq_ignore_ascii_case(b"SYNC");
    words.len() < 2 && words.iter().all(is_mode)
}

/// `FLUSHDB [ASYNC | SYNC]`, and `FLUSHALL`
pub fn flush(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if !is_flush_mode(&args[1..]) {
        return Value::error(SYNTAX).into();
    }

    let flush = Flush {
        server: client.server.clone(),
        principal: client.info.principal(),
        call: client.call(vec!["flushsome".into(), args[0].clone()]),
        record: flush_record(client, &args[0]),
        has_started: false,
    };
    Plan::handoff(|responder| flush.step(responder))
}

/// Deletes keys in steps, until none is left.
struct Flush {
    server: Arc<Server>,
    principal: Principal,
    call: Call,
    /// Only this node knows the client's address, and which steps belong to one command.
    record: Record,
    has_started: bool,
}

impl Flush {
    fn step(self, responder: Responder) {
        let job = Job::of(Mode::Pipeline, [self.call.clone()]);
        let router = self.server.router.clone();
        router.run_and_wake(Task::new(self.principal, job, |result, replies| {
            self.on_result(result, responder, replies);
        }));
    }

    fn on_result(
        mut self,
        result: Result<JobResult, Value>,
        responder: Responder,
        replies: &mut Replies,
    ) {
        // A recovery must leave out all steps, so every record names the first.
        if !self.has_started
            && let Ok(JobResult { revision, .. }) = result
        {
            self.record = self.record.with("revision", revision);
            if let Some(node) = self.server.notifier.node() {
                let index = node.api.log_index(revision);
                let lineage = node.api.identity().map_or(0, |(_, _, lineage)| lineage);
                self.record = self.record.at_entry(gauge::shorten(lineage), index);
            }
        }

        let left = only_reply(result);
        if matches!(left, Value::Int(0)) {
            self.record.write();
            responder.send(&[Value::OK], replies);
        } else if let Some(error) = left.error_text() {
            self.record.refused_by_redis(error).write();
            responder.send(&[left], replies);
        } else {
            if !std::mem::replace(&mut self.has_started, true) {
                self.record.clone().started().write();
            }
            self.step(responder);
        }
    }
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
