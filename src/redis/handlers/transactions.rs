//! `MULTI`, `EXEC`, `DISCARD`, `WATCH`, `UNWATCH`, and `ONCE`.
//!
//! A transaction is one job of the store, which runs it only if no watched key has changed. Its
//! commands about the connection or the node run here, before that.

use std::collections::BTreeSet;

use bytes::Bytes;

use super::cluster::{committed_copies, wait_in_transaction};
use super::table::is_store_call;
use crate::client::RequestKind;
use crate::frontend::forwarder::Outgoing;
use crate::kv::redis::request::{self, Job, Mode, Step, Steps};
use crate::kv::{self, Digest, Reply, SessionId};
use crate::redis::client::exec_reply::ExecReply;
use crate::redis::client::queue::{MAX_QUEUE, Queue, store_call};
use crate::redis::client::state::ClientState;
use crate::redis::client::watched::{MAX_WATCHED_BYTES, MAX_WATCHED_KEYS, WatchedKeys};
use crate::redis::command::Command;
use crate::redis::errors::{cluster_error, unexpected_reply};
use crate::redis::pipeline::Part;
use crate::redis::plan::Plan;
use crate::redis::router::Task;
use crate::resp::number::integer_arg;
use crate::resp::{Value, wrong_arity};

/// Checksum bits in a `ONCE` client id.
const CHECK_BITS: u32 = 12;

/// The commands whose time depends on the node's clients, users or files, not on their arguments.
/// Those of a transaction run on the event loop without a break, so their number is limited.
const NODE_WIDE: [&str; 7] = ["acl", "client", "config", "info", "lastsave", "latency", "slowlog"];
const MAX_NODE_WIDE: usize = 64;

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
    if number < 1 << 53 { Value::Int(number as i64) } else { Value::text(number.to_string()) }
}

/// The session of a `ONCE` client id, if its checksum is valid.
fn session_of(number: i128) -> Option<SessionId> {
    let session = u64::try_from(number >> CHECK_BITS).ok()?;
    (session > 0 && number_of(session) == number).then_some(session)
}

/// `ONCE OPEN`
fn open(client: &ClientState) -> Plan {
    let forwarder = client.server.frontend.forwarder.clone();
    let principal = client.info.principal();
    // A retry only opens an extra, unused session.
    let request = Outgoing::Native(RequestKind::Submit(kv::Command::OpenSession.to_bytes()));
    Plan::handoff(move |responder| {
        forwarder.request(principal, request, |answer, replies| {
            let reply = match answer {
                Ok(Reply::Opened(id)) => opened(id),
                Ok(_) => unexpected_reply("expected a session id"),
                Err(error) => cluster_error(&error),
            };
            responder.send(&[reply], replies);
        })
    })
}

/// `MULTI`
pub fn begin(client: &mut ClientState, _: &[Bytes]) -> Plan {
    if client.queue.is_some() {
        return Value::error("ERR MULTI calls can not be nested").into();
    }
    client.queue = Some(Queue::new(client.info.database(), client.server.router.max_request()));
    Value::OK.into()
}

/// `DISCARD`
pub fn discard(client: &mut ClientState, _: &[Bytes]) -> Plan {
    if client.queue.take().is_none() {
        return Value::error("ERR DISCARD without MULTI").into();
    }
    client.info.unwatch();
    Value::OK.into()
}

/// `EXEC`
pub fn execute(client: &mut ClientState, _: &[Bytes]) -> Plan {
    let Some(mut queue) = client.queue.take() else {
        return Value::error("ERR EXEC without MULTI").into();
    };
    let watched = client.info.unwatch();
    if queue.is_broken || watched.is_broken {
        let error = "EXECABORT Transaction discarded because of previous errors.";
        return Value::error(error).into();
    }
    if let Err(error) = check_node_wide(&queue) {
        return error.into();
    }

    let selected = client.info.database();
    let mut known = Vec::new();
    let mut steps = Steps::with_capacity(queue.commands.len());
    let mut bytes = 0;
    // The calls that were kept apart, whether they precede the tail or were inserted into it.
    let mut kept = 0;
    let mut copies = None;
    for queued in queue.commands {
        let command = queued.command;
        let words = &queued.args.words();
        let mut keep = |call| {
            match queued.mark {
                Some(mark) => queue.tail.insert(mark, &call),
                None => steps.push(Step::Call(call)),
            }
            kept += 1;
        };
        if is_store_call(command, words) {
            keep(store_call(client.info.database(), command, words, queued.args.clone()));
            continue;
        }

        let args = &queued.args.to_vec();
        let plan = if matches!(command.spec.name, "wait" | "waitaof") {
            let count = || committed_copies(&client.server.context.api.status());
            wait_in_transaction(args, *copies.get_or_insert_with(count)).into()
        } else {
            command.plan(client, args)
        };
        let value = match plan {
            Plan::Call(call) => {
                keep(call.into());
                continue;
            }
            // Do not close before the other commands have replied.
            Plan::Reply(value) | Plan::Close(value) => value,
            _ => Value::error("ERR Command not allowed inside a transaction"),
        };

        // The store limits its own replies, but not those of `COMMAND` or `CLIENT LIST`.
        bytes += value.weight();
        known.push((kept + queued.after, value));
        if bytes > MAX_QUEUE {
            client.info.select(selected);
            let error = "ERR the replies of the transaction are too large; no key was changed";
            return Value::error(error).into();
        }
    }

    if steps.is_empty() && queue.tail.count() == 0 && watched.keys.is_empty() {
        return Value::Array(known.into_iter().map(|(_, value)| value).collect()).into();
    }

    let job = Job { mode: Mode::Transaction(watched.keys.into_values().collect()), steps };
    let selected = (selected != client.info.database()).then_some(selected);
    let exec = ExecReply { known, selected };
    Plan::Transaction(Part { job, exec }, queue.tail)
}

fn check_node_wide(queue: &Queue) -> Result<(), Value> {
    if queue.len() <= MAX_NODE_WIDE {
        return Ok(());
    }

    let is_node_wide = |command: &Command, args: &[&[u8]]| match command.spec.name {
        // A filter searches all commands, and its reply may be too short for the limit on replies.
        "command" => args.len() > 2 && args[1].eq_ignore_ascii_case(b"LIST"),
        "memory" => !command.is_of_store(),
        name => NODE_WIDE.contains(&name),
    };
    let commands =
        queue.commands().filter(|(command, args)| is_node_wide(command, &args.first_words(3)));
    if commands.count() <= MAX_NODE_WIDE {
        return Ok(());
    }

    let names = NODE_WIDE.join(", ").to_ascii_uppercase();
    Err(Value::error(format!(
        "ERR a transaction takes at most {MAX_NODE_WIDE} commands of {names}, MEMORY STATS \
         and COMMAND LIST FILTERBY"
    )))
}

/// `WATCH key...`
pub fn watch(client: &mut ClientState, args: &[Bytes]) -> Plan {
    if client.queue.is_some() {
        return Value::error("ERR WATCH inside MULTI is not allowed").into();
    }

    let info = client.info.clone();
    let database = client.info.database();
    let Some(keys) = unwatched(&info.watched.lock(), database, &args[1..]) else {
        info.watched.lock().is_broken = true;
        let error = format!(
            "ERR a client can watch at most {MAX_WATCHED_KEYS} keys of {MAX_WATCHED_BYTES} bytes \
             together"
        );
        return Value::error(error).into();
    };

    // A read has a revision of its own: every later change has a higher one.
    let calls = keys.iter().map(|key| client.call(vec!["pttl".into(), key.clone()]));
    let job = Job::of(Mode::Pipeline, calls);
    Plan::job(client, job, move |result| {
        let mut watched = info.watched.lock();
        // A client that pipelines may not see the error, and its EXEC would be unguarded.
        let result = match result {
            Ok(result) => result,
            Err(error) => {
                watched.is_broken = true;
                return error;
            }
        };

        for (key, reply) in keys.into_iter().zip(result.replies) {
            let Value::Int(pttl) = reply else {
                watched.is_broken = true;
                return reply;
            };
            let revision = result.revision;
            // `PTTL` replies -2 for a missing key.
            let left_ms = (pttl != -2).then_some(pttl as u64);
            watched.bytes += key.len();
            watched.keys.insert(
                (database, key.clone()),
                request::Watched { database, key, revision, left_ms },
            );
        }
        Value::OK
    })
}

/// The keys that are not watched yet, as only the first `WATCH` of a key counts. `None` if they
/// exceed the limits.
fn unwatched(watched: &WatchedKeys, database: u8, keys: &[Bytes]) -> Option<Vec<Bytes>> {
    let mut new = BTreeSet::new();
    let mut bytes = watched.bytes;
    for key in keys {
        if !watched.keys.contains_key(&(database, key.clone())) && new.insert(&key[..]) {
            bytes += key.len();
        }
        if watched.keys.len() + new.len() > MAX_WATCHED_KEYS || bytes > MAX_WATCHED_BYTES {
            return None;
        }
    }

    // A slice would keep the whole input buffer alive.
    Some(new.into_iter().map(Bytes::copy_from_slice).collect())
}

/// `UNWATCH`
pub fn unwatch(client: &mut ClientState, _: &[Bytes]) -> Plan {
    client.info.unwatch();
    Value::OK.into()
}

/// `ONCE OPEN` returns a client id. `ONCE client number command ...` runs a write with a sequence
/// number, so that it can be retried on any node.
pub fn once(state: &mut ClientState, args: &[Bytes]) -> Plan {
    if args.len() == 2 && args[1].eq_ignore_ascii_case(b"OPEN") {
        return open(state);
    }
    if args.len() < 4 {
        return wrong_arity("once").into();
    }

    let client = str::from_utf8(&args[1]).ok().and_then(|text| session_of(text.parse().ok()?));
    let (Some(client), Ok(seq @ 1..)) = (client, integer_arg(&args[2])) else {
        let error = "ERR ONCE needs a client id from ONCE OPEN and a positive sequence number";
        return Value::error(error).into();
    };
    if let Err(error) = Command::find(&args[3..]) {
        return error.into();
    }
    if Command::of_store(&args[3]).is_none() {
        return Value::error("ERR ONCE supports only key commands").into();
    }

    let job = Job::single(state.info.database(), args[3..].to_vec());
    let server = state.server.clone();
    let principal = state.info.principal();
    Plan::handoff(move |responder| {
        let mut task = Task::for_client(principal, job, responder);
        task.once = Some((client, seq as u64));
        server.router.run(task);
    })
}
